//! Concurrent writes to the logs of a group, which keep several requests queued at the device.
//!
//! Threads make the writes, not io_uring. ext4 hands a write that extends a file to a kernel thread
//! anyway. Elsewhere a ring's write can outlive a killed process and its lock on the drive, and
//! land on records that the next process has acknowledged. A process cannot exit during a blocking
//! write.

use std::io::IoSlice;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use crate::drive::{DriveError, DriveFile, STAGED_BYTES_MAX, WRITE_MEMORY, staged_len};
use crate::engine::{Engine, EngineError};
use crate::sync;

/// Maximum number of threads that write besides the committer's own.
const HELPERS_MAX: usize = 3;

/// Smaller writes finish too soon to pay for a thread switch.
const QUEUED_BYTES_MIN: usize = 256 * 1024;

/// Each helper's share of the committer's staging memory.
const HELPER_STAGED_MAX: usize = (WRITE_MEMORY - STAGED_BYTES_MAX) / HELPERS_MAX;

/// Consecutive records of one log.
pub(super) struct LogWrite {
    /// Index of the log in its group.
    pub(super) log: usize,
    pub(super) engine: Arc<Engine>,
    pub(super) file: Arc<dyn DriveFile>,
    pub(super) offset: u64,
    pub(super) data: Vec<Bytes>,
}

/// The index of a log, and the result of writing to it.
type Outcome = (usize, Result<(), EngineError>);

/// A helper's writes, and the channel for their outcomes.
type Job = (Vec<LogWrite>, oneshot::Sender<Vec<Outcome>>);

impl LogWrite {
    fn slices(&self) -> Vec<IoSlice<'_>> {
        self.data.iter().map(|bytes| IoSlice::new(bytes)).collect()
    }

    fn suits_helper(&self) -> bool {
        self.data.iter().map(Bytes::len).sum::<usize>() >= QUEUED_BYTES_MIN
            && staged_len(&self.slices()) <= HELPER_STAGED_MAX
    }

    /// Writes, unless the drive has failed. An error other than a lack of space fails the drive.
    fn run(self) -> Outcome {
        let failed = |error| match error {
            DriveError::NoSpace => EngineError::Full,
            error => self.engine.fail_at("write to a log", &error),
        };
        let write = |()| {
            self.file
                .write_at(self.offset, &self.slices())
                .map_err(failed)
        };
        (self.log, self.engine.check_alive().and_then(write))
    }
}

/// The helper threads of a committer. They start on demand and exit when the queue is dropped.
#[derive(Default)]
pub(in crate::engine) struct WriteQueue {
    helpers: Vec<mpsc::Sender<Job>>,
}

impl WriteQueue {
    /// Completes the large writes concurrently. The iterator then makes the others one at a time,
    /// so that the caller can free the space of a rejected write before the next one needs it.
    pub(super) fn write(&mut self, writes: Vec<LogWrite>) -> impl Iterator<Item = Outcome> + use<> {
        let (large, others): (Vec<_>, Vec<_>) =
            writes.into_iter().partition(LogWrite::suits_helper);
        let done = self.write_concurrently(large);
        done.into_iter()
            .chain(others.into_iter().map(LogWrite::run))
    }

    fn write_concurrently(&mut self, writes: Vec<LogWrite>) -> Vec<Outcome> {
        let helpers = self.start_helpers(writes.len().saturating_sub(1));
        let mut shares: Vec<Vec<LogWrite>> = (0..=helpers).map(|_| Vec::new()).collect();
        for (number, write) in writes.into_iter().enumerate() {
            shares[number % (helpers + 1)].push(write);
        }
        let own = shares.pop().unwrap_or_default();
        let mut pending = Vec::new();
        for (share, helper) in shares.into_iter().zip(&self.helpers) {
            let engines: Vec<_> = share.iter().map(|w| Arc::clone(&w.engine)).collect();
            let (reply, outcomes) = oneshot::channel();
            // A helper exits only on a bug. The reply channel then closes, which is handled below.
            let _ = helper.try_send((share, reply));
            pending.push((engines, outcomes));
        }
        let mut done: Vec<_> = own.into_iter().map(LogWrite::run).collect();
        for (engines, outcomes) in pending {
            match sync::wait(outcomes) {
                Ok(outcomes) => done.extend(outcomes),
                Err(_) => engines.iter().for_each(|engine| drop(engine.stopped())),
            }
        }
        done
    }

    /// Returns how many of the `wanted` helpers are available.
    fn start_helpers(&mut self, wanted: usize) -> usize {
        self.helpers.retain(|helper| !helper.is_closed());
        while self.helpers.len() < wanted.min(HELPERS_MAX) {
            let (helper, mut jobs) = mpsc::channel::<Job>(1);
            let serve = move || {
                while let Some((writes, reply)) = sync::wait(jobs.recv()) {
                    let _ = reply.send(writes.into_iter().map(LogWrite::run).collect());
                }
            };
            if sync::spawn(format!("write-{}", self.helpers.len()), serve).is_err() {
                break;
            }
            self.helpers.push(helper);
        }
        self.helpers.len().min(wanted)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::thread::{self, ThreadId};

    use parking_lot::Mutex;

    use super::*;
    use crate::drive::Result as DriveResult;
    use crate::engine::tests::Rig;
    use crate::pool::Buffer;

    /// A file that records which threads write to it, and panics at offset 1.
    #[derive(Default)]
    struct Watched(Mutex<Vec<ThreadId>>);

    impl DriveFile for Watched {
        fn write_at(&self, offset: u64, _: &[IoSlice<'_>]) -> DriveResult<()> {
            assert_ne!(offset, 1, "an injected defect");
            self.0.lock().push(thread::current().id());
            Ok(())
        }

        fn read_at(&self, _: u64, _: &mut [u8]) -> DriveResult<usize> {
            Ok(0)
        }

        fn size(&self) -> DriveResult<u64> {
            Ok(0)
        }

        fn start_write_back(&self, _: u64, _: u64) {}

        fn sync(&self) -> DriveResult<()> {
            Ok(())
        }

        fn set_len(&self, _: u64) -> DriveResult<()> {
            Ok(())
        }

        fn punch(&self, _: u64, _: u64) -> DriveResult<u64> {
            Ok(0)
        }
    }

    fn writes(rig: &Rig, file: &Arc<Watched>, count: usize, data: &Bytes) -> Vec<LogWrite> {
        let write = |log| LogWrite {
            log,
            engine: Arc::clone(&rig.engine),
            file: Arc::clone(file) as Arc<dyn DriveFile>,
            offset: 0,
            data: vec![data.clone()],
        };
        (0..count).map(write).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn only_several_large_writes_that_need_little_staging_leave_the_committer() {
        let (rig, mut queue) = (Rig::new(), WriteQueue::default());
        let aligned = Buffer::for_overwrite(1 << 20).freeze();
        for (count, data, threads) in [
            (9, aligned.clone(), HELPERS_MAX + 1),
            (2, aligned.clone(), 2),
            (1, aligned.clone(), 1),
            (9, aligned.slice(..QUEUED_BYTES_MIN - 1), 1),
            (9, aligned.slice(1..), 1),
        ] {
            let file = Arc::default();
            let mut outcomes: Vec<_> = queue.write(writes(&rig, &file, count, &data)).collect();
            outcomes.sort_by_key(|(log, _)| *log);
            assert!(outcomes.into_iter().eq((0..count).map(|log| (log, Ok(())))));
            let writers = file.0.lock();
            assert_eq!(writers.len(), count);
            assert!(writers.contains(&thread::current().id()));
            assert_eq!(writers.iter().collect::<HashSet<_>>().len(), threads);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_whose_helper_dies_fails_the_drive() {
        let rig = Rig::new();
        let data = Buffer::for_overwrite(1 << 20).freeze();
        let mut writes = writes(&rig, &Arc::default(), 2, &data);
        writes[0].offset = 1;
        let outcomes: Vec<_> = WriteQueue::default().write(writes).collect();
        assert_eq!(outcomes.len(), 1);
        assert!(rig.engine.failure().is_some());
    }
}
