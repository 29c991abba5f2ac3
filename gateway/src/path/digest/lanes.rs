//! The process-wide MD5 scheduler: a few threads hash pieces of all bodies in parallel lanes.
//!
//! Each body queues its pieces in order, up to a limit in bytes. A thread takes the next piece of
//! one body per lane, hashes for a bounded time, and moves those bodies to the end of the queue.
//! Scheduling is therefore round-robin, and a dropped body leaves at the next turn.
//!
//! `schedule` decides when a turn starts. A body is urgent when its result is awaited, its queue is
//! nearly full, or no turn has started for [`LINGER`].

mod schedule;

use std::collections::{HashMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use tokio::sync::Notify;

use self::schedule::Load;
use super::kernel::{BLOCK, Kernel, Lane};
use super::md5::Md5;

/// The bytes that a body may queue, unless [`Md5Stream::limit_backlog`] sets another limit.
const BACKLOG: usize = 1 << 20;

/// The longest that the threads wait for lanes to fill. No request waits that long, because an
/// awaited body is urgent; the limit releases the memory of bodies whose clients have stalled.
const LINGER: Duration = Duration::from_millis(500);

/// Blocks of one turn: about 60 us.
const TURN_BLOCKS: usize = 512;

/// A value that is kept alive until its piece has been hashed.
pub type PieceGuard = Option<Arc<dyn Send + Sync>>;

/// The hashing threads and their queue of bodies.
pub struct Lanes {
    shared: Arc<Shared>,
}

/// A body being hashed. Dropping it cancels the work.
pub struct Md5Stream {
    shared: Arc<Shared>,
    id: u64,
    changed: Arc<Notify>,
}

/// The lanes were shut down, or hashing this body failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("failed to compute the body's MD5 digest")]
pub struct DigestError;

/// Counters for measuring lane utilization.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LaneCounts {
    /// Bytes that were hashed.
    pub bytes: u64,
    /// Blocks processed per row of lanes, regardless of how many lanes were occupied.
    pub row_blocks: u64,
}

/// The compression function: [`Kernel::compress`], except in tests.
type Compress = Box<dyn Fn(&mut [Lane<'_>]) + Send + Sync>;

struct Shared {
    kernel: Kernel,
    threads: usize,
    /// [`LINGER`], except in tests.
    linger: Duration,
    compress: Compress,
    state: Mutex<State>,
    work: Condvar,
}

#[derive(Default)]
struct State {
    bodies: HashMap<u64, Body>,
    next: u64,
    /// Bodies with queued pieces that no thread is hashing, in scheduling order.
    ready: VecDeque<u64>,
    /// The number of bodies being hashed by a thread.
    taken: usize,
    /// The number of bodies that must not wait for lanes to fill.
    urgent: usize,
    /// The number of bodies that have queued a piece since they last settled.
    active: usize,
    counts: LaneCounts,
    closed: bool,
}

struct Body {
    /// `None` while a thread is hashing the body.
    md5: Option<Md5>,
    pieces: VecDeque<Piece>,
    /// The total length of `pieces`.
    backlog: usize,
    /// The backlog at which the next piece has to wait.
    backlog_max: usize,
    changed: Arc<Notify>,
    /// Whether it stays urgent until its queue is empty.
    draining: bool,
    /// Whether it is counted in [`State::active`].
    active: bool,
    /// Whether it is counted in [`State::urgent`].
    urgent: bool,
    lost: bool,
}

#[derive(Clone)]
struct Piece {
    bytes: Bytes,
    /// The number of bytes already hashed.
    at: usize,
    #[expect(dead_code, reason = "dropped with the piece")]
    held: PieceGuard,
}

/// A body that a thread is hashing.
struct Job {
    id: u64,
    md5: Md5,
    piece: Piece,
    lost: bool,
}

impl Lanes {
    /// The lanes of this process, with the fastest kernel of this CPU.
    pub fn shared() -> &'static Self {
        static LANES: OnceLock<Lanes> = OnceLock::new();
        LANES.get_or_init(|| {
            let kernel = Kernel::best();
            let cores = std::thread::available_parallelism().map_or(1, usize::from);
            // The other cores receive and encode the bodies; see `schedule`.
            let threads = cores.div_ceil(2);
            tracing::debug!(kernel = kernel.name(), threads, "starting MD5 threads");
            Self::new(kernel, threads)
        })
    }

    /// Creates separate lanes with `threads` threads, which exit when this is dropped.
    pub fn new(kernel: Kernel, threads: usize) -> Self {
        let compress = move |lanes: &mut [Lane<'_>]| kernel.compress(lanes);
        Self::with(kernel, Box::new(compress), threads, LINGER)
    }

    fn with(kernel: Kernel, compress: Compress, threads: usize, linger: Duration) -> Self {
        let shared = Arc::new(Shared {
            kernel,
            threads: threads.max(1),
            linger,
            compress,
            state: Mutex::default(),
            work: Condvar::new(),
        });
        let mut started = 0;
        for number in 0..shared.threads {
            let thread = std::thread::Builder::new().name(format!("md5-{number}"));
            let of_thread = Arc::clone(&shared);
            match thread.spawn(move || of_thread.serve()) {
                Ok(_) => started += 1,
                Err(error) => tracing::error!(%error, "failed to start an MD5 thread"),
            }
        }
        // Without any thread, fail every body instead of blocking it forever.
        shared.state.lock().closed = started == 0;
        Self { shared }
    }

    /// Opens a stream that continues from the state `md5`.
    pub fn open(&self, md5: Md5) -> Md5Stream {
        let changed = Arc::new(Notify::new());
        let mut state = self.shared.state.lock();
        let id = state.next;
        state.next += 1;
        let body = Body {
            md5: Some(md5),
            pieces: VecDeque::new(),
            backlog: 0,
            backlog_max: BACKLOG,
            changed: Arc::clone(&changed),
            draining: false,
            active: false,
            urgent: false,
            lost: false,
        };
        state.bodies.insert(id, body);
        let shared = Arc::clone(&self.shared);
        Md5Stream {
            shared,
            id,
            changed,
        }
    }

    /// The counters so far.
    pub fn counts(&self) -> LaneCounts {
        self.shared.state.lock().counts
    }
}

impl Drop for Lanes {
    fn drop(&mut self) {
        self.shared.close();
    }
}

impl Md5Stream {
    /// Sets the bytes that may be queued. A longer queue lets the body wait for others to fill the
    /// lanes, and keeps the thread of a lone body busy.
    pub fn limit_backlog(&mut self, bytes: usize) {
        if let Some(body) = self.shared.state.lock().bodies.get_mut(&self.id) {
            body.backlog_max = bytes.max(1);
        }
    }

    /// Queues the next bytes, keeping `held` alive until they are hashed. Waits while the queue is
    /// full.
    ///
    /// # Errors
    /// When the lanes were shut down or hashing failed.
    pub async fn push(&mut self, bytes: Bytes, held: PieceGuard) -> Result<(), DigestError> {
        if bytes.is_empty() {
            return Ok(());
        }
        self.wait_for(false, |body| body.backlog < body.backlog_max)
            .await?;
        let mut state = self.shared.state.lock();
        let begins = state.ready.is_empty();
        let body = state.bodies.get_mut(&self.id).ok_or(DigestError)?;
        let idle = body.md5.is_some() && body.pieces.is_empty();
        body.backlog += bytes.len();
        body.pieces.push_back(Piece { bytes, at: 0, held });
        if !std::mem::replace(&mut body.active, true) {
            state.active += 1;
        }
        if idle {
            state.ready.push_back(self.id);
        }
        state.weigh(self.id);
        // The first ready body wakes a thread, which starts the linger timeout.
        let wake = begins || self.shared.due(&state) > 0;
        drop(state);
        if wake {
            self.shared.work.notify_one();
        }
        Ok(())
    }

    /// Waits until all queued bytes are hashed and released. Other bodies do not wait for this one
    /// to fill a lane until it queues bytes again.
    ///
    /// # Errors
    /// When the lanes were shut down or hashing failed.
    pub async fn settle(&mut self) -> Result<(), DigestError> {
        self.wait_for(true, |body| body.pieces.is_empty() && body.md5.is_some())
            .await?;
        let mut state = self.shared.state.lock();
        let body = state.bodies.get_mut(&self.id).ok_or(DigestError)?;
        if std::mem::take(&mut body.active) {
            state.active -= 1;
        }
        self.shared.wake_if_due(&state);
        Ok(())
    }

    /// Returns the MD5 of all bytes.
    ///
    /// # Errors
    /// When the lanes were shut down or hashing failed.
    pub async fn finish(mut self) -> Result<[u8; 16], DigestError> {
        self.settle().await?;
        let md5 = self
            .shared
            .state
            .lock()
            .bodies
            .get_mut(&self.id)
            .map(|body| body.md5.take());
        Ok(md5.flatten().ok_or(DigestError)?.finish())
    }

    /// Waits until the body satisfies `wanted`. With `drain`, its whole queue becomes urgent.
    async fn wait_for(
        &mut self,
        drain: bool,
        wanted: impl Fn(&Body) -> bool,
    ) -> Result<(), DigestError> {
        loop {
            {
                let mut state = self.shared.state.lock();
                let closed = state.closed;
                let body = state.bodies.get_mut(&self.id).ok_or(DigestError)?;
                if body.lost || closed {
                    return Err(DigestError);
                }
                if wanted(body) {
                    return Ok(());
                }
                body.draining |= drain;
                state.weigh(self.id);
                self.shared.wake_if_due(&state);
            }
            self.changed.notified().await;
        }
    }
}

impl Drop for Md5Stream {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        let body = state.bodies.remove(&self.id);
        if let Some(body) = &body {
            state.urgent -= usize::from(body.urgent);
            state.active -= usize::from(body.active);
        }
        let id = self.id;
        state.ready.retain(|ready| *ready != id);
        self.shared.wake_if_due(&state);
        drop(state);
        // Drop the pieces outside the lock.
        drop(body);
    }
}

impl State {
    /// Updates whether a body counts as urgent.
    fn weigh(&mut self, id: u64) {
        let Some(body) = self.bodies.get_mut(&id) else {
            return;
        };
        body.draining &= !body.pieces.is_empty();
        let urgent = body.draining || body.backlog >= body.backlog_max - body.backlog_max / 4;
        match (std::mem::replace(&mut body.urgent, urgent), urgent) {
            (false, true) => self.urgent += 1,
            (true, false) => self.urgent -= 1,
            _ => {}
        }
    }

    /// Makes the whole queue of every ready body urgent.
    fn drain_ready(&mut self) {
        for id in self.ready.clone() {
            if let Some(body) = self.bodies.get_mut(&id) {
                body.draining = true;
            }
            self.weigh(id);
        }
    }
}

impl Shared {
    /// The number of bodies that a free thread takes now.
    fn due(&self, state: &State) -> usize {
        let load = Load {
            active: state.active,
            ready: state.ready.len(),
            taken: state.taken,
            urgent: state.urgent,
        };
        load.due(self.kernel, self.threads)
    }

    fn wake_if_due(&self, state: &State) {
        if self.due(state) > 0 {
            self.work.notify_one();
        }
    }

    fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        for body in state.bodies.values() {
            body.changed.notify_one();
        }
        self.work.notify_all();
    }

    /// Hashes until the lanes are closed.
    fn serve(&self) {
        let mut jobs: Vec<Job> = Vec::with_capacity(self.kernel.lanes());
        while self.take(&mut jobs) {
            let row_blocks = self.run(&mut jobs);
            self.give_back(&mut jobs, row_blocks);
        }
    }

    /// Waits for bodies that are due, and takes the next pieces of some; false when closed.
    fn take(&self, jobs: &mut Vec<Job>) -> bool {
        let mut state = self.state.lock();
        while self.due(&state) == 0 {
            if state.closed {
                return false;
            }
            // A busy thread starts the timeout itself after its turn.
            if state.ready.is_empty() || state.taken > 0 {
                self.work.wait(&mut state);
            } else if self.work.wait_for(&mut state, self.linger).timed_out() {
                state.drain_ready();
            }
        }
        let due = self.due(&state);
        while jobs.len() < due
            && let Some(id) = state.ready.pop_front()
        {
            let Some(body) = state.bodies.get_mut(&id) else {
                continue;
            };
            if let (Some(md5), Some(piece)) = (body.md5.take(), body.pieces.front_mut()) {
                let piece = piece.clone();
                jobs.push(Job {
                    id,
                    md5,
                    piece,
                    lost: false,
                });
            }
        }
        state.taken += jobs.len();
        // There may be enough for another thread.
        self.wake_if_due(&state);
        true
    }

    /// Hashes a turn of each job. Returns the blocks that a row of lanes was run for.
    fn run(&self, jobs: &mut [Job]) -> u64 {
        let mut count = TURN_BLOCKS;
        for job in jobs.iter_mut() {
            let (all, at) = (job.piece.bytes.len(), job.piece.at);
            let rest = job.md5.fill_tail(&job.piece.bytes[at..]).len();
            job.piece.at = all - rest;
            if rest > 0 {
                count = count.min(rest / BLOCK);
            }
        }
        let mut going: Vec<&mut Job> = jobs.iter_mut().filter(|job| job.left() > 0).collect();
        if going.is_empty() {
            return 0;
        }
        let before: Vec<Md5> = going.iter().map(|job| job.md5.clone()).collect();
        let together = catch_unwind(AssertUnwindSafe(|| self.compress(&mut going, count)));
        if together.is_err() {
            // Retry each body alone from its saved state, so that only the faulty one fails.
            for (job, before) in going.iter_mut().zip(before) {
                job.md5 = before;
                let alone = || self.compress(std::slice::from_mut(job), count);
                let failed = catch_unwind(AssertUnwindSafe(alone)).is_err();
                job.lost = failed;
            }
        }
        let rows = going.len().div_ceil(self.kernel.row());
        for job in going {
            job.md5.advance(count);
            job.piece.at += count * BLOCK;
            // Buffer a remainder shorter than a block.
            let rest = job.md5.fill_tail(if job.left() < BLOCK {
                &job.piece.bytes[job.piece.at..]
            } else {
                &[]
            });
            if job.left() < BLOCK {
                debug_assert!(rest.is_empty());
                job.piece.at = job.piece.bytes.len();
            }
        }
        (rows * count) as u64
    }

    fn compress(&self, jobs: &mut [&mut Job], count: usize) {
        let mut lanes: Vec<Lane<'_>> = jobs
            .iter_mut()
            .map(|job| {
                let Job { md5, piece, .. } = &mut **job;
                let blocks = &piece.bytes[piece.at..piece.at + count * BLOCK];
                md5.lane(blocks.as_chunks().0)
            })
            .collect();
        (self.compress)(&mut lanes);
    }

    /// Puts bodies back, those with more pieces at the end of the queue. Hashed pieces are dropped
    /// under the lock, so that a body that has settled holds nothing.
    fn give_back(&self, jobs: &mut Vec<Job>, row_blocks: u64) {
        let mut state = self.state.lock();
        state.taken -= jobs.len();
        state.counts.row_blocks += row_blocks;
        for job in jobs.drain(..) {
            let at = job.piece.at;
            drop(job.piece);
            let State {
                bodies,
                ready,
                counts,
                ..
            } = &mut *state;
            let Some(body) = bodies.get_mut(&job.id) else {
                continue;
            };
            body.md5 = Some(job.md5);
            body.lost |= job.lost;
            let queued = body.pieces.len();
            if body.lost {
                body.backlog = 0;
                body.pieces.clear();
            } else if let Some(first) = body.pieces.front_mut() {
                counts.bytes += (at - first.at) as u64;
                first.at = at;
                if at == first.bytes.len() {
                    body.backlog -= at;
                    body.pieces.pop_front();
                }
            }
            if body.pieces.len() < queued {
                body.changed.notify_one();
            }
            if !body.pieces.is_empty() {
                ready.push_back(job.id);
            }
            state.weigh(job.id);
        }
    }
}

impl Job {
    fn left(&self) -> usize {
        self.piece.bytes.len() - self.piece.at
    }
}

#[cfg(test)]
mod tests;
