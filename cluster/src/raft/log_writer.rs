//! Group commit: one thread writes the logs of all groups of a process.
//!
//! It puts all queued writes into one batch, syncs once, and then runs their callbacks. One syncing
//! thread is over ten times faster than many, because ext4 shares one journal.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread;

use enfilade_placement::PartitionId;
use rocksdb::{DB, WriteBatch};

use super::rocks::{LOG, RAFT, RaftRow, family, kept_key, log_key};
use super::store::{LogWrite, WriteCallback};
use super::watermark::Watermark;
use crate::metrics::metrics;

/// Batch size limit: about what a device writes at once.
const BATCH_BYTES_MAX: usize = 8 << 20;

/// Queue limit, beyond which submitters block. openraft submits few, large writes.
const QUEUE_MAX: usize = 4096;

struct Submission {
    group: PartitionId,
    write: LogWrite,
    done: WriteCallback,
}

/// The handle of the thread; it ends when the last handle is dropped and its queue is empty.
pub(super) struct LogWriter {
    queue: Option<SyncSender<Submission>>,
    thread: Option<thread::JoinHandle<()>>,
}

impl LogWriter {
    /// Without a watermark nothing is synced, which only tests may ask for.
    pub(super) fn start(db: Arc<DB>, sync: Option<Arc<Watermark>>) -> io::Result<Self> {
        let (queue, submissions) = mpsc::sync_channel(QUEUE_MAX);
        let run = move || {
            Writer {
                db,
                sync,
                submissions,
                failed: None,
            }
            .run()
        };
        let thread = thread::Builder::new()
            .name("raft-log".to_owned())
            .spawn(run)?;
        Ok(Self {
            queue: Some(queue),
            thread: Some(thread),
        })
    }

    pub(super) fn submit(&self, group: PartitionId, write: LogWrite, done: WriteCallback) {
        let queue = self
            .queue
            .as_ref()
            .expect("the queue lives as long as the handle");
        if let Err(refused) = queue.send(Submission { group, write, done }) {
            (refused.0.done)(Err(io::Error::other("the log writer has stopped")));
        }
    }
}

impl Drop for LogWriter {
    fn drop(&mut self) {
        self.queue = None;
        // Callbacks hold no handle to the writer, but one may drop the last database handle, which
        // runs this on the writer thread.
        if let Some(thread) = self
            .thread
            .take()
            .filter(|t| t.thread().id() != thread::current().id())
        {
            let _ = thread.join();
        }
    }
}

struct Writer {
    db: Arc<DB>,
    sync: Option<Arc<Watermark>>,
    submissions: Receiver<Submission>,
    /// Set by the first failure. Its effect is unknown, so nothing is written after it (PROTOCOLS
    /// 25).
    failed: Option<String>,
}

impl Writer {
    fn run(mut self) {
        while let Ok(first) = self.submissions.recv() {
            let mut batch = WriteBatch::default();
            let mut waiting = Vec::new();
            let mut next = Some(first);
            while let Some(submission) = next.take() {
                self.add(&mut batch, submission.group, submission.write);
                waiting.push(submission.done);
                if batch.size_in_bytes() < BATCH_BYTES_MAX {
                    next = self.submissions.try_recv().ok();
                }
            }
            metrics().log_batch_writes.observe(waiting.len() as f64);
            let result = self.commit(batch);
            for done in waiting {
                done(
                    result
                        .as_ref()
                        .map_err(|error| io::Error::other(error.clone()))
                        .copied(),
                );
            }
        }
    }

    fn commit(&mut self, batch: WriteBatch) -> Result<(), String> {
        if let Some(failed) = &self.failed {
            return Err(format!("an earlier raft log write failed: {failed}"));
        }
        let timer = metrics().log_sync_seconds.start_timer();
        let written = match &self.sync {
            Some(watermark) => watermark.write(&self.db, batch),
            None => self.db.write(batch).map_err(io::Error::other),
        };
        let written = written.map_err(|error| error.to_string());
        timer.observe_duration();
        if let Err(error) = &written {
            tracing::error!(
                error,
                "failed to write the raft log; check the metadata device"
            );
            self.failed = Some(error.clone());
        }
        written
    }

    fn add(&self, batch: &mut WriteBatch, group: PartitionId, write: LogWrite) {
        let (log, raft) = (family(&self.db, LOG), family(&self.db, RAFT));
        match write {
            LogWrite::Append(entries) => {
                for (index, entry) in entries {
                    batch.put_cf(log, log_key(group, index), entry);
                }
            }
            LogWrite::Truncate(from) => {
                batch.delete_range_cf(log, log_key(group, from), log_key(group, u64::MAX));
            }
            LogWrite::Purge(before, purged) => {
                batch.delete_range_cf(log, log_key(group, 0), log_key(group, before));
                batch.put_cf(raft, kept_key(group, RaftRow::Purged), purged);
            }
            LogWrite::Vote(vote) => batch.put_cf(raft, kept_key(group, RaftRow::Vote), vote),
        }
    }
}
