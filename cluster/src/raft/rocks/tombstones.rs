//! Compacts away the deleted rows of listed tables (see [`super::rows`]).
//!
//! Only compactions into the bottommost level drop them. Dropping one higher up would leave a
//! native tombstone to cover lower levels, and scans skip those silently and without bound. RocksDB
//! compacts the bottommost level once in 30 days, so a background thread compacts a range as soon
//! as a scan meets many deleted rows in it. Deletions then slow listings only for seconds.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::{io, thread};

use enfilade_meta::rows::Table;
use rocksdb::compaction_filter::Decision;
use rocksdb::{BottommostLevelCompaction, CompactOptions, DB, Options};

use super::family;
use super::rows::is_removed;
use crate::metrics::metrics;

/// Deleted rows in one scan that trigger a compaction.
const MANY: usize = 1_000;
/// The compacted range extends while at least half of this many consecutive rows are deleted.
const WINDOW: usize = 4_096;
/// Maximum number of rows in one compaction.
const RANGE_ROWS_MAX: usize = 4_000_000;
/// RocksDB has levels 0 to 6; compactions from level 5 write to the bottommost level.
const LAST_BUT_ONE: u32 = 5;
/// Queue limit. Further requests are dropped, since the next scan repeats them.
const QUEUE_MAX: usize = 16;

/// The start of a scan that met many deleted rows.
struct Request {
    table: Table,
    from: Vec<u8>,
}

/// Handle of the compaction thread, which ends when this is dropped.
pub(crate) struct TombstoneCompactor {
    db: Arc<DB>,
    queue: Option<SyncSender<Request>>,
    thread: Option<thread::JoinHandle<()>>,
}

/// Installs a compaction filter that drops deleted rows entering or already in the bottommost
/// level. `level` is the input level, so rows that go straight from level 0 to the bottom are
/// dropped by the next compaction.
pub(super) fn forgets_removed(options: &mut Options) {
    options.set_compaction_filter("removed-rows", |level, _, value| {
        if value.is_empty() && level >= LAST_BUT_ONE {
            Decision::Remove
        } else {
            Decision::Keep
        }
    });
}

impl TombstoneCompactor {
    pub(crate) fn start(db: Arc<DB>) -> io::Result<Self> {
        let (queue, requests) = mpsc::sync_channel(QUEUE_MAX);
        let of_thread = Arc::clone(&db);
        let thread = thread::Builder::new()
            .name("meta-forget".to_owned())
            .spawn(move || run(&of_thread, &requests))?;
        Ok(Self {
            db,
            queue: Some(queue),
            thread: Some(thread),
        })
    }

    /// Reports that a scan starting at `from` met `removed` deleted rows.
    pub(crate) fn met(&self, table: Table, from: &[u8], removed: usize) {
        if removed < MANY {
            return;
        }
        if let Some(queue) = &self.queue {
            let from = from.to_vec();
            // When the queue is full, another scan will ask again.
            let _ = queue.try_send(Request { table, from });
        }
    }
}

impl Drop for TombstoneCompactor {
    fn drop(&mut self) {
        self.queue = None;
        // The database is no longer in use; a cancelled compaction is requested again later.
        self.db.cancel_all_background_work(false);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn run(db: &DB, requests: &Receiver<Request>) {
    while let Ok(Request { table, from }) = requests.recv() {
        // `None` if an earlier request already covered the range.
        let Some(to) = extent(db, table, &from) else {
            continue;
        };
        let timer = metrics().forget_seconds.start_timer();
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
        let (from, to) = (Some(from.as_slice()), Some(to.as_slice()));
        db.compact_range_cf_opt(family(db, table.name()), from, to, &options);
        timer.observe_duration();
    }
}

/// The last row of a run of mostly deleted rows; `None` if there are few.
fn extent(db: &DB, table: Table, from: &[u8]) -> Option<Vec<u8>> {
    let mut rows = db.raw_iterator_cf(family(db, table.name()));
    rows.seek(from);
    let (mut visited, mut removed, mut window, mut last) = (0, 0, 0, Vec::new());
    while let Some((key, value)) = rows.item() {
        visited += 1;
        if is_removed(table, value) {
            (removed, window) = (removed + 1, window + 1);
            last.clear();
            last.extend_from_slice(key);
        }
        if visited % WINDOW == 0 {
            if window < WINDOW / 2 {
                break;
            }
            window = 0;
        }
        if visited >= RANGE_ROWS_MAX {
            break;
        }
        rows.next();
    }
    (removed >= MANY).then_some(last)
}
