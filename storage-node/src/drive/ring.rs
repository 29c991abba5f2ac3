//! Reads that complete by themselves: io_uring, whose completions wake the tasks that wait for
//! them. No thread waits for the device, and a read changes threads once, as one of a thread that
//! blocks does.
//!
//! The caller submits, to a ring that its thread has for itself as long as there are no more
//! threads than processors: the kernel locks a ring while it hands a read to the device, and others
//! would wait for that. A task of the runtime that reads first watches the ring; when that runtime
//! ends, one of another takes over. Where the system has no io_uring, or forbids it, there is no
//! ring, and callers read on threads that may block.
//!
//! When a thread has nothing else to do, it waits for its only read itself, for a short while: the
//! way over the runtime wakes another thread, or two. Such reads have rings of their own, which
//! nobody watches as long as they are quick.
//!
//! What the kernel writes to belongs to the ring until it is done: a caller that goes away leaves
//! its buffer, its file and its hold (room in memory, a turn at the drive) there.

use std::any::Any;
use std::fs::File;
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
use io_uring::{IoUring, Probe, opcode, types};
use parking_lot::{Mutex, MutexGuard};
use rustix::io::Errno;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::{Handle, RuntimeFlavor};

use super::buffer::Buffer;

/// Threads that have rings of their own; others share them.
const THREADS_MAX: usize = 16;

/// Rings of the process, each an open file.
pub(super) const RINGS_MAX: usize = 2 * THREADS_MAX;

/// Reads in flight on a ring; more go to threads that may block.
const READS_MAX: u32 = 256;

/// For so long a thread that has nothing else to do waits for its only read: some times what a
/// quick drive takes. Then it goes on, and so many reads are not waited for.
const PATIENCE: Duration = Duration::from_micros(200);
const HASTY_READS: u32 = 16;
/// For reads up to this it does not go to sleep: that and to be woken take a tenth of their time.
const AWAKE_BYTES_MAX: usize = 8 * 1024;
/// Longer reads are not waited for.
const ALONE_BYTES_MAX: usize = 256 * 1024;

/// After so many runtimes without I/O of their own there is no ring.
const UNWATCHABLE_MAX: u32 = 8;

/// Something that is to live as long as a read does, whoever waits for it.
pub type ReadGuard = Arc<dyn Any + Send + Sync>;

/// What a ring is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RingKind {
    /// Any reads.
    Many,
    /// The only read of a thread.
    Alone,
}

/// The ring of the calling thread; none where there is no io_uring.
fn ring(of: RingKind) -> Option<&'static Ring> {
    static RINGS: [OnceLock<Option<Ring>>; RINGS_MAX] = [const { OnceLock::new() }; RINGS_MAX];
    /// As many as threads can run at once.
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
        // When the system has no more of them, the first serves all.
        RingKind::Many => ring(mine).or_else(|| ring(0)),
        RingKind::Alone => ring(THREADS_MAX + mine),
    }
}

/// The ring for a read that the calling thread may wait for, when it has nothing else to do. A
/// small one may come with another: that of its header.
fn ring_alone(len: usize) -> Option<&'static Ring> {
    let flying = |ring: &Ring| ring.flying.load(Ordering::Relaxed);
    if !runtime_is_idle() || ring(RingKind::Many).is_none_or(|many| flying(many) > 0) {
        return None;
    }
    let alone = ring(RingKind::Alone)?;
    if flying(alone) > u32::from(len <= AWAKE_BYTES_MAX) {
        // Of a reader that went away, perhaps, which nobody watches for.
        alone.drain();
        return None;
    }
    let less = |left: u32| left.checked_sub(1);
    let hasty = alone
        .hasty
        .fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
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
    /// Reads that the kernel has.
    flying: AtomicU32,
    /// So many reads will not be waited for, because one took long.
    hasty: AtomicU32,
    /// Whether a task watches it.
    watched: AtomicBool,
    /// How often in a row a runtime could not watch it.
    unwatchable: AtomicU32,
}

/// The reads that were submitted, by the number that the kernel knows them by. Whoever touches the
/// queues of the ring holds its lock.
#[derive(Default)]
struct Table {
    slots: Vec<Slot>,
    free: Vec<usize>,
}

enum Slot {
    Free,
    /// The kernel has it.
    Flying {
        buffer: Buffer,
        file: Arc<File>,
        hold: ReadGuard,
        waker: Option<Waker>,
        /// Whether somebody still waits.
        wanted: bool,
    },
    /// The kernel is done.
    Landed {
        buffer: Buffer,
        result: i32,
    },
}

/// What came of a read.
pub(super) enum Outcome {
    /// All that was asked for.
    Read(Bytes),
    /// The file does not take reads like this one.
    Refused,
    /// It failed, or ended early: to be read again where a thread may wait, to find out why.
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
                tracing::info!("kernel lacks required io_uring features; using blocking reads");
                None
            }
            Err(error) => {
                tracing::info!(%error, "io_uring is unavailable; using blocking reads");
                None
            }
        }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    /// Begins a read of `len` bytes into a buffer; none when that has no room, or there are too
    /// many reads.
    fn begin(
        &self,
        file: &Arc<File>,
        (offset, len): (u64, usize),
        (mut buffer, hold): (Buffer, ReadGuard),
    ) -> Option<usize> {
        let count = u32::try_from(len).ok()?;
        if buffer.bytes().len() < len {
            return None;
        }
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
        let entry = opcode::Read::new(fd, address.as_ptr(), count)
            .offset(offset)
            .build()
            .user_data(key as u64);
        // SAFETY: the buffer has `len` bytes or more, and stands in the table, which is never
        // dropped, with the open file, until the kernel completes the entry: only `drain` takes it
        // out. The lock is held, so nobody else touches the submission queue.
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

    /// Hands what was begun to the kernel.
    fn submit(&self) -> bool {
        loop {
            match self.uring.submitter().submit() {
                Ok(_) => return true,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return false,
            }
        }
    }

    /// Waits for a read of so many bytes, not for long.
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
            // That it took too long, or was interrupted, is told by what is still flying.
            let _ = self.uring.submitter().submit_with_args(1, &args);
        }
        self.drain();
        if self.flying.load(Ordering::Relaxed) > 0 {
            self.hasty.store(HASTY_READS, Ordering::Relaxed);
        }
    }

    /// Takes what the kernel completed, and wakes who waits for it.
    fn drain(&self) {
        let (mut wakers, mut unwanted) = (Vec::new(), Vec::new());
        let mut table = self.table();
        // SAFETY: the lock is held, so nobody else touches the completion queue.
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
                // File and hold go here: who finds the read done finds them gone.
            } else {
                table.free.push(key);
                unwanted.push((buffer, file, hold));
            }
        }
        drop(table);
        drop(unwanted);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Has a task of the caller's runtime watch the ring, unless one does already; whether one
    /// does.
    fn watch(&'static self) -> bool {
        if self.watched.load(Ordering::Acquire) {
            return true;
        }
        let Ok(runtime) = Handle::try_current() else {
            return false;
        };
        // One without threads of its own may stand still as long as it likes.
        let works = runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
        if !works || self.unwatchable.load(Ordering::Relaxed) >= UNWATCHABLE_MAX {
            return false;
        }
        if self.watched.swap(true, Ordering::AcqRel) {
            return true;
        }
        let watching = WatchGuard(self);
        runtime.spawn(async move {
            // All of it: what ends with the task is told by its end.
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
                // First: what completes while the queue is emptied makes it ready again.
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

/// The ring as something that becomes readable when a read is complete.
struct Descriptor(&'static Ring);

impl AsRawFd for Descriptor {
    fn as_raw_fd(&self) -> RawFd {
        self.0.uring.as_raw_fd()
    }
}

/// Held by the task that watches the ring.
struct WatchGuard(&'static Ring);

impl Drop for WatchGuard {
    /// The runtime ends, or nothing is left to be watched: whoever waits has it watched anew.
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
    /// Whether it is to be waited for.
    waits: bool,
}

/// Begins to read `len` bytes of a file, of which a part is wanted; none where that cannot be done.
pub(super) fn read(
    file: &Arc<File>,
    place: (u64, usize),
    part: Range<usize>,
    hold: &ReadGuard,
) -> Option<PendingRead> {
    let buffer = |len| Some((Buffer::take(len), Arc::clone(hold)));
    let alone = if place.1 <= ALONE_BYTES_MAX {
        ring_alone(place.1)
    } else {
        None
    };
    begin(alone, file, place, part, buffer)
}

/// As [`read`], for nobody yet, and into memory that is kept for reads: none when that is used up.
pub(super) fn read_for_later(file: &Arc<File>, place: (u64, usize)) -> Option<PendingRead> {
    let buffer = |len| Some((Buffer::take_kept(len)?, Arc::new(()) as ReadGuard));
    begin(None, file, place, 0..0, buffer)
}

fn begin(
    alone: Option<&'static Ring>,
    file: &Arc<File>,
    place: (u64, usize),
    part: Range<usize>,
    buffer: impl FnOnce(usize) -> Option<(Buffer, ReadGuard)>,
) -> Option<PendingRead> {
    let ring = match alone {
        Some(alone) => alone,
        None => ring(RingKind::Many).filter(|ring| ring.watch())?,
    };
    let key = ring.begin(file, place, buffer(place.1)?)?;
    let reading = PendingRead {
        ring,
        key: Some(key),
        part,
        waits: alone.is_some(),
    };
    if !ring.submit() {
        // The system is short of memory for a moment. The entry stays in the queue.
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
    /// Somebody wants a part of it now, and has that hold.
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
            Ok(read) if read >= self.part.end => buffer
                .share(self.part.clone())
                .map_or(Outcome::Failed, Outcome::Read),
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
        // Else somebody has taken the completion already, and no other one comes.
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
                // After the waker is there: the task that watches may just have ended.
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
                    // Nobody has waited for it, and nobody may watch: its hold is to be let go of.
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
