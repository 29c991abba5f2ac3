//! Asynchronous reads with io_uring. Completions wake the waiting tasks, so no thread blocks on the
//! device and a read changes threads only once, like a blocking read.
//!
//! The caller submits to its own thread's ring, because the kernel locks a ring during submission.
//! Rings are shared only when threads outnumber CPUs. A watcher task on the first runtime to read
//! reaps completions; if that runtime shuts down, another takes over. If io_uring is unavailable or
//! forbidden, callers fall back to blocking threads.
//!
//! An otherwise idle thread briefly waits inline for its only read, because going through the
//! runtime would wake one or two more threads. These reads use separate rings, which need no
//! watcher while reads complete quickly.
//!
//! The ring owns a read's resources until it completes. A cancelled caller leaves its buffer, file
//! and guard (memory budget, drive permit) with the ring.

use std::any::Any;
use std::future::Future;
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, RawFd};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use io_uring::{IoUring, Probe, opcode, squeue, types};
use parking_lot::{Mutex, MutexGuard};
use rustix::io::Errno;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::drive::handle::FileHandle;
use crate::pool::Buffer;

/// Maximum number of threads with their own rings. Further threads share them.
const THREADS_MAX: usize = 16;

/// Maximum number of rings in the process. Each uses a file descriptor.
pub(super) const RINGS_MAX: usize = 2 * THREADS_MAX;

/// Maximum reads in flight per ring. Further reads fall back to blocking threads.
const READS_MAX: u32 = 256;

/// Timeout of an inline wait: a few times the latency of a fast drive. After a timeout, the next
/// `HASTY_READS` reads do not wait inline.
const PATIENCE: Duration = Duration::from_micros(200);
const HASTY_READS: u32 = 16;
/// Reads up to this size are busy-polled: sleeping and waking would cost a tenth of their latency.
const AWAKE_BYTES_MAX: usize = 8 * 1024;
/// Larger reads never wait inline.
const ALONE_BYTES_MAX: usize = 256 * 1024;

/// A ring is no longer used after this many consecutive runtimes without an I/O driver.
const UNWATCHABLE_MAX: u32 = 8;

/// A resource that stays alive until a read completes, even if the caller is cancelled.
pub type ReadGuard = Arc<dyn Any + Send + Sync>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RingKind {
    /// General reads.
    Many,
    /// A thread's only read, awaited inline.
    Alone,
}

/// Returns the calling thread's ring, or `None` without io_uring.
fn ring(of: RingKind) -> Option<&'static Ring> {
    static RINGS: [OnceLock<Option<Ring>>; RINGS_MAX] = [const { OnceLock::new() }; RINGS_MAX];
    /// One ring of each kind per CPU.
    static COUNT: LazyLock<usize> = LazyLock::new(|| {
        thread::available_parallelism().map_or(1, |all| all.get().min(THREADS_MAX))
    });
    static THREADS: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static MINE: usize = THREADS.fetch_add(1, Ordering::Relaxed) % *COUNT;
    }
    let ring = |number: usize| RINGS[number].get_or_init(|| Ring::new(of)).as_ref();
    let mine = MINE.with(|mine| *mine);
    match of {
        // If no further ring can be created, share the first.
        RingKind::Many => ring(mine).or_else(|| ring(0)),
        RingKind::Alone => ring(THREADS_MAX + mine),
    }
}

/// Returns the ring for an inline wait if the calling thread is otherwise idle. A small read may
/// share it with one other read, that of its record header.
fn ring_alone(len: usize) -> Option<&'static Ring> {
    let flying = |ring: &Ring| ring.flying.load(Ordering::Relaxed);
    if !runtime_is_idle() || ring(RingKind::Many).is_none_or(|many| flying(many) > 0) {
        return None;
    }
    let alone = ring(RingKind::Alone)?;
    if flying(alone) > u32::from(len <= AWAKE_BYTES_MAX) {
        // The read in flight may belong to a cancelled caller, and the ring may have no watcher.
        alone.drain();
        return None;
    }
    let less = |left: u32| left.checked_sub(1);
    let hasty = alone
        .hasty
        .try_update(Ordering::Relaxed, Ordering::Relaxed, less);
    hasty.is_err().then_some(alone)
}

/// Whether no task waits for this thread. Stable tokio does not show the local run queues, but it
/// wakes a parked worker when one of them fills, so a parked worker means that there is no backlog.
fn runtime_is_idle() -> bool {
    let Ok(runtime) = Handle::try_current() else {
        return false;
    };
    #[expect(clippy::disallowed_methods, reason = "only stable metrics are read")]
    let metrics = runtime.metrics();
    let workers = metrics.num_workers();
    let is_parked = |worker| metrics.worker_park_unpark_count(worker) % 2 == 1;
    runtime.runtime_flavor() == RuntimeFlavor::MultiThread
        && tokio::task::try_id().is_some()
        && metrics.global_queue_depth() == 0
        && (workers == 1 || (0..workers).any(is_parked))
}

struct Ring {
    uring: IoUring,
    of: RingKind,
    table: Mutex<Table>,
    /// Number of reads in flight.
    flying: AtomicU32,
    /// Number of upcoming reads that skip the inline wait after a timeout.
    hasty: AtomicU32,
    /// Whether a watcher task is running.
    watched: AtomicBool,
    /// Consecutive failures to register the ring with a runtime.
    unwatchable: AtomicU32,
}

/// Submitted reads, indexed by their `user_data`. Its lock also guards the ring's queues.
#[derive(Default)]
struct Table {
    slots: Vec<Slot>,
    free: Vec<usize>,
}

enum Slot {
    Free,
    /// In flight.
    Flying {
        buffer: Buffer,
        file: Arc<FileHandle>,
        hold: ReadGuard,
        waker: Option<Waker>,
        /// Whether the caller is still waiting.
        wanted: bool,
    },
    /// Completed.
    Landed {
        buffer: Buffer,
        result: i32,
    },
}

/// The result of a read.
pub(super) enum Outcome {
    /// All requested bytes.
    Read(Bytes),
    /// The file rejects this kind of read (`EINVAL`).
    Refused,
    /// A failed or short read. The caller repeats it on a blocking thread to learn the cause.
    Failed,
}

impl Ring {
    fn new(of: RingKind) -> Option<Self> {
        let ring = IoUring::builder()
            .setup_clamp()
            .setup_cqsize(2 * READS_MAX)
            .build(READS_MAX);
        let usable = |uring: &IoUring| {
            let mut probe = Probe::new();
            uring.submitter().register_probe(&mut probe).is_ok()
                && probe.is_supported(opcode::Read::CODE)
                && uring.params().is_feature_nodrop()
                && uring.params().is_feature_native_workers()
                && (of == RingKind::Many || uring.params().is_feature_ext_arg())
        };
        match ring {
            Ok(uring) if usable(&uring) => Some(Self {
                uring,
                of,
                table: Mutex::default(),
                flying: AtomicU32::new(0),
                hasty: AtomicU32::new(0),
                watched: AtomicBool::new(false),
                unwatchable: AtomicU32::new(0),
            }),
            Ok(_) => {
                tracing::debug!("kernel lacks required io_uring features; using blocking reads");
                None
            }
            Err(error) => {
                tracing::debug!(%error, "io_uring is unavailable; using blocking reads");
                None
            }
        }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    /// Queues a read of `len` bytes. Returns `None` if the ring is full.
    fn begin(
        &self,
        file: &Arc<FileHandle>,
        (offset, len): (u64, usize),
        hold: ReadGuard,
    ) -> Option<usize> {
        let count = u32::try_from(len).ok()?;
        let mut buffer = Buffer::for_overwrite(len);
        let address = buffer.address();
        let mut table = self.table();
        let key = table.free.pop().or_else(|| {
            let key = table.slots.len();
            (key < READS_MAX as usize).then(|| {
                table.slots.push(Slot::Free);
                key
            })
        })?;
        let fd = types::Fd(file.as_raw_fd());
        // The kernel hands such an entry to its own threads without trying it first.
        let mut flags = squeue::Flags::empty();
        flags.set(squeue::Flags::ASYNC, !file.submits_at_once);
        let entry = opcode::Read::new(fd, address.as_ptr(), count)
            .offset(offset)
            .build()
            .flags(flags)
            .user_data(key as u64);
        // SAFETY: the buffer holds at least `len` bytes. It stays in the table with the open file
        // until the kernel completes the entry: the table is never dropped, and only `drain`
        // removes them. The table lock gives exclusive access to the submission queue.
        #[expect(unsafe_code, reason = "the kernel writes to the buffer")]
        let pushed = unsafe { self.uring.submission_shared().push(&entry) };
        if pushed.is_err() {
            table.free.push(key);
            return None;
        }
        table.slots[key] = Slot::Flying {
            buffer,
            file: Arc::clone(file),
            hold,
            waker: None,
            wanted: true,
        };
        self.flying.fetch_add(1, Ordering::Relaxed);
        Some(key)
    }

    /// Submits the queued reads to the kernel.
    fn submit(&self) -> bool {
        loop {
            match self.uring.submitter().submit() {
                Ok(_) => return true,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return false,
            }
        }
    }

    /// Waits inline, for at most `PATIENCE`, for a read of `len` bytes.
    fn wait(&self, len: usize) {
        if len <= AWAKE_BYTES_MAX {
            // tidy: allow environment: the time of a real device, which no simulation has
            let began = Instant::now();
            while self.flying.load(Ordering::Relaxed) > 0 && began.elapsed() < PATIENCE {
                self.drain();
            }
        } else {
            let patience = PATIENCE.into();
            let args = types::SubmitArgs::new().timespec(&patience);
            // A timeout or interruption shows up below as a read still in flight.
            let _ = self.uring.submitter().submit_with_args(1, &args);
        }
        self.drain();
        if self.flying.load(Ordering::Relaxed) > 0 {
            self.hasty.store(HASTY_READS, Ordering::Relaxed);
        }
    }

    /// Reaps completions and wakes their waiters.
    fn drain(&self) {
        let (mut wakers, mut unwanted) = (Vec::new(), Vec::new());
        let mut table = self.table();
        // SAFETY: the table lock gives exclusive access to the completion queue.
        #[expect(unsafe_code, reason = "the queue is shared under a lock")]
        let completions = unsafe { self.uring.completion_shared() };
        for completion in completions {
            let key = usize::try_from(completion.user_data()).unwrap_or(usize::MAX);
            let Some(place) = table.slots.get_mut(key) else {
                continue;
            };
            let Slot::Flying {
                buffer,
                file,
                hold,
                waker,
                wanted,
            } = std::mem::replace(place, Slot::Free)
            else {
                continue;
            };
            self.flying.fetch_sub(1, Ordering::Relaxed);
            if wanted {
                let result = completion.result();
                *place = Slot::Landed { buffer, result };
                wakers.extend(waker);
                // The file and guard are dropped here, before the waiter can see the completion.
            } else {
                table.free.push(key);
                unwanted.push((buffer, file, hold));
            }
        }
        drop(table);
        drop(unwanted);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Spawns a watcher on the caller's runtime unless one is running. Returns whether the ring is
    /// watched.
    fn watch(&'static self) -> bool {
        if self.watched.load(Ordering::Acquire) {
            return true;
        }
        let Ok(runtime) = Handle::try_current() else {
            return false;
        };
        // A current-thread runtime may go undriven indefinitely.
        let works = runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
        if !works || self.unwatchable.load(Ordering::Relaxed) >= UNWATCHABLE_MAX {
            return false;
        }
        if self.watched.swap(true, Ordering::AcqRel) {
            return true;
        }
        let watching = WatchGuard(self);
        runtime.spawn(async move {
            // Capture the whole guard, so that it is dropped when the task ends.
            let watching = watching;
            let ring = watching.0;
            ring.unwatchable.fetch_add(1, Ordering::Relaxed);
            // SAFETY: the ring, and its descriptor, are never closed.
            #[expect(unsafe_code, reason = "a descriptor that is only borrowed")]
            let fd =
                unsafe { AsyncFd::register_with_interest(Descriptor(ring), Interest::READABLE) };
            let Ok(fd) = fd else { return };
            ring.unwatchable.store(0, Ordering::Relaxed);
            while let Ok(mut ready) = fd.readable().await {
                // Clear first, so that a completion during the drain sets readiness again.
                ready.clear_ready();
                ring.drain();
                if ring.of == RingKind::Alone && ring.flying.load(Ordering::Relaxed) == 0 {
                    break;
                }
            }
        });
        true
    }
}

/// The ring's descriptor, which is readable when a completion is pending.
struct Descriptor(&'static Ring);

impl AsRawFd for Descriptor {
    fn as_raw_fd(&self) -> RawFd {
        self.0.uring.as_raw_fd()
    }
}

/// Held by the watcher task.
struct WatchGuard(&'static Ring);

impl Drop for WatchGuard {
    /// Runs when the runtime shuts down or nothing is left to watch. Wakes the waiters so that they
    /// start a new watcher.
    fn drop(&mut self) {
        self.0.watched.store(false, Ordering::Release);
        let mut waiting = Vec::new();
        for slot in &mut self.0.table().slots {
            if let Slot::Flying { waker, .. } = slot {
                waiting.extend(waker.take());
            }
        }
        waiting.into_iter().for_each(Waker::wake);
    }
}

/// A read that was submitted.
pub(super) struct PendingRead {
    ring: &'static Ring,
    key: Option<usize>,
    part: Range<usize>,
    /// Whether the first poll waits inline.
    waits: bool,
}

/// Starts reading `place` (offset, length), of which `part` is returned. `None` if the read cannot
/// be queued.
pub(super) fn read(
    file: &Arc<FileHandle>,
    place: (u64, usize),
    part: Range<usize>,
    hold: &ReadGuard,
) -> Option<PendingRead> {
    let alone = if place.1 <= ALONE_BYTES_MAX && file.submits_at_once {
        ring_alone(place.1)
    } else {
        None
    };
    begin(alone, file, place, part, Arc::clone(hold))
}

/// Like [`read`], but for a caller that may claim the result later.
pub(super) fn read_for_later(file: &Arc<FileHandle>, place: (u64, usize)) -> Option<PendingRead> {
    begin(None, file, place, 0..0, Arc::new(()))
}

fn begin(
    alone: Option<&'static Ring>,
    file: &Arc<FileHandle>,
    place: (u64, usize),
    part: Range<usize>,
    hold: ReadGuard,
) -> Option<PendingRead> {
    let ring = match alone {
        Some(alone) => alone,
        None => ring(RingKind::Many).filter(|ring| ring.watch())?,
    };
    let key = ring.begin(file, place, hold)?;
    let reading = PendingRead {
        ring,
        key: Some(key),
        part,
        waits: alone.is_some(),
    };
    if !ring.submit() {
        // The kernel is temporarily short of memory. The entry stays queued, so retry.
        let again = async move {
            while !ring.submit() {
                tokio::task::yield_now().await;
            }
        };
        Handle::try_current().ok()?.spawn(again);
    }
    Some(reading)
}

impl PendingRead {
    /// Claims a prefetch: sets the range to return and attaches the caller's guard.
    pub(super) fn wanted(mut self, part: Range<usize>, by: &ReadGuard) -> Self {
        self.part = part;
        if let Some(key) = self.key
            && let Slot::Flying { hold, .. } = &mut self.ring.table().slots[key]
        {
            *hold = Arc::clone(by);
        }
        self
    }

    fn outcome(&self, buffer: Buffer, result: i32) -> Outcome {
        match usize::try_from(result) {
            Ok(read) if read >= self.part.end => {
                Outcome::Read(buffer.freeze().slice(self.part.clone()))
            }
            Err(_) if result == -Errno::INVAL.raw_os_error() => Outcome::Refused,
            _ => Outcome::Failed,
        }
    }
}

impl Future for PendingRead {
    type Output = Outcome;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome> {
        let Some(key) = self.key else {
            return Poll::Ready(Outcome::Failed);
        };
        let ring = self.ring;
        // With nothing in flight, the completion was already reaped and a wait would time out.
        if std::mem::take(&mut self.waits) && ring.flying.load(Ordering::Relaxed) > 0 {
            ring.wait(self.part.len());
        }
        let mut table = ring.table();
        match &mut table.slots[key] {
            Slot::Flying { waker, .. } => {
                match waker {
                    Some(known) if known.will_wake(context.waker()) => {}
                    waker => *waker = Some(context.waker().clone()),
                }
                drop(table);
                // Check after storing the waker, because the watcher may have just exited.
                if ring.watch() {
                    return Poll::Pending;
                }
                Poll::Ready(Outcome::Failed)
            }
            slot => {
                let landed = std::mem::replace(slot, Slot::Free);
                table.free.push(key);
                drop(table);
                self.key = None;
                Poll::Ready(match landed {
                    Slot::Landed { buffer, result } => self.outcome(buffer, result),
                    _ => Outcome::Failed,
                })
            }
        }
    }
}

impl Drop for PendingRead {
    fn drop(&mut self) {
        let Some(key) = self.key else {
            return;
        };
        let mut table = self.ring.table();
        match &mut table.slots[key] {
            Slot::Flying { wanted, waker, .. } => {
                *wanted = false;
                *waker = None;
                drop(table);
                if self.waits {
                    // The read was never polled and may have no watcher. One is needed to release
                    // the guard.
                    self.ring.watch();
                }
            }
            slot => {
                let landed = std::mem::replace(slot, Slot::Free);
                table.free.push(key);
                drop(table);
                drop(landed);
            }
        }
    }
}

#[cfg(test)]
mod tests;
