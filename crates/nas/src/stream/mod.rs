//! Reads of a stub: ranges of its version, with read-ahead within one memory budget.
//!
//! All readers of a file share its downloads. One that nobody holds any more is cancelled, and its
//! memory returns to the budget only then.

pub(crate) mod frames;
mod windows;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinError;
use tokio_util::task::AbortOnDropHandle;

use self::windows::Windows;
use crate::cluster::routes::{Progress, Routes};
use crate::mark::Object;

/// A reader ends after this time without a read, unless the file still receives data.
const IDLE: Duration = Duration::from_secs(10);

/// The kernel repeats a failed read within this time, and must not wait again.
const FAILURE: Duration = Duration::from_millis(250);

/// The bytes of read-ahead of all files together.
const BUDGET: usize = 256 << 20;
static MEMORY: Semaphore = Semaphore::const_new(BUDGET);

/// The readers that divide the budget.
static STREAMS: AtomicUsize = AtomicUsize::new(0);

/// The most that is fetched of a file before it is opened.
const EXPECTED_MAX: u64 = 64 << 20;

struct Data {
    pieces: Vec<Bytes>,
    _memory: Option<SemaphorePermit<'static>>,
}

type Download = Shared<BoxFuture<'static, Result<Arc<Data>, (String, Instant)>>>;

pub(crate) struct Stream {
    pub(crate) object: Arc<Object>,
    windows: Mutex<Windows<Download>>,
    /// The bytes that clients have read.
    taken: AtomicU64,
    began: Instant,
    /// Under a bandwidth limit, one span may wait while others arrive.
    progress: Arc<Progress>,
}

impl Drop for Stream {
    fn drop(&mut self) {
        STREAMS.fetch_sub(self.windows.lock().streams(), Relaxed);
    }
}

impl Stream {
    pub(crate) fn new(object: Object) -> Arc<Self> {
        Arc::new(Self {
            windows: Mutex::new(Windows::new(object.size)),
            object: Arc::new(object),
            taken: AtomicU64::new(0),
            began: Instant::now(),
            progress: Arc::new(Progress::new()),
        })
    }

    pub(crate) fn count(&self, bytes: u64) {
        self.taken.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn is_mostly_read(&self) -> bool {
        self.taken.load(Relaxed) > self.object.size / 2
    }

    /// Changes the windows, and drops the spans that are of no more use.
    fn with<T>(&self, work: impl FnOnce(&mut Windows<Download>) -> T) -> T {
        let mut windows = self.windows.lock();
        let prune = |windows: &mut Windows<Download>| {
            windows.retain(|data, is_wanted| match data.peek() {
                Some(Err((_, at))) => at.elapsed() < FAILURE,
                Some(Ok(_)) => is_wanted,
                None => is_wanted || data.strong_count() > Some(1),
            });
        };
        let before = windows.streams();
        prune(&mut windows);
        let result = work(&mut windows);
        prune(&mut windows);
        STREAMS.fetch_add(windows.streams(), Relaxed);
        STREAMS.fetch_sub(before, Relaxed);
        result
    }

    /// Cancels the read-ahead of one open file, or of all.
    pub(crate) fn close(&self, handle: Option<u64>) {
        self.with(|it| it.end_readers(|other, _| handle.is_none_or(|it| it == other)));
    }

    pub(crate) fn end_idle_readers(&self) {
        let is_receiving = self.progress.stalled() < IDLE / 2;
        let patience = if is_receiving { 6 * IDLE } else { IDLE };
        self.with(|it| it.end_readers(|_, used| used + patience < self.began.elapsed()));
    }

    /// Starts a read. Its result is the whole range up to the end of the file, or an error.
    pub(crate) fn read(
        &self,
        (routes, handle): (&Arc<Routes>, u64),
        offset: u64,
        len: u32,
    ) -> impl Future<Output = Result<Bytes, String>> + use<> {
        let end = offset.saturating_add(len.into()).min(self.object.size);
        let range = offset.min(end)..end;
        self.count(end - range.start);
        let share = BUDGET / (STREAMS.load(Relaxed) + 1);
        let turn = (self.began.elapsed(), share as u64);
        let fetch = &mut |range, is_awaited| self.fetch(routes, range, is_awaited);
        let parts = self.with(|it| it.read((handle, range), turn, fetch));
        async move {
            let mut pieces = Vec::new();
            for (download, range) in parts {
                let data = download.await.map_err(|(error, _)| error)?;
                pieces.extend(slices(&data.pieces, range));
            }
            Ok(match &pieces[..] {
                [only] => only.clone(),
                _ => pieces.concat().into(),
            })
        }
    }

    /// Fetches the start of a file that is about to be opened. Returns `false` if that would leave
    /// less than a quarter of the budget to the files that are being read.
    fn expect(&self, routes: &Arc<Routes>) -> bool {
        let len = self.object.size.min(EXPECTED_MAX);
        let has_room = MEMORY.available_permits() >= BUDGET / 4 + len as usize;
        if has_room {
            let fetch = &mut |range, is_awaited| self.fetch(routes, range, is_awaited);
            self.with(|it| it.expect(len, self.began.elapsed(), fetch));
        }
        has_room
    }

    fn fetch(&self, routes: &Arc<Routes>, range: Range<u64>, is_awaited: bool) -> Option<Download> {
        let len = (range.end - range.start) as u32;
        let memory = MEMORY.try_acquire_many(len).ok();
        if memory.is_none() && !is_awaited {
            return None;
        }
        let sender = Arc::clone(routes);
        let object = Arc::clone(&self.object);
        let progress = Arc::clone(&self.progress);
        let task = AbortOnDropHandle::new(routes.runtime.spawn(async move {
            let mut pieces = Vec::new();
            let take = |piece| {
                pieces.push(piece);
                Ok(())
            };
            match sender.download((&object, range), &progress, take).await {
                Ok(()) => Ok(Arc::new(Data {
                    pieces,
                    _memory: memory,
                })),
                Err(error) => Err((format!("{error:#}"), Instant::now())),
            }
        }));
        let lost = |error: JoinError| Err((error.to_string(), Instant::now()));
        let data = task.map(move |result| result.unwrap_or_else(lost));
        Some(data.boxed().shared())
    }
}

/// The parts of the pieces that make up a range of their concatenation.
fn slices(pieces: &[Bytes], range: Range<u64>) -> impl Iterator<Item = Bytes> {
    let mut at = 0;
    pieces.iter().filter_map(move |piece| {
        let inside = |offset: u64| (offset as usize).saturating_sub(at).min(piece.len());
        let part = inside(range.start)..inside(range.end);
        at += piece.len();
        (!part.is_empty()).then(|| piece.slice(part))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_range_of_uneven_pieces_is_copied_exactly() {
        let pieces = ["ab", "", "c", "defg"].map(Bytes::from);
        for (start, end) in (0..=7).flat_map(|start| (start..=7).map(move |end| (start, end))) {
            let data = Vec::from_iter(slices(&pieces, start as u64..end as u64)).concat();
            assert_eq!(data, b"abcdefg"[start..end]);
        }
    }
}
