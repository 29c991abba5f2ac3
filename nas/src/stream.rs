//! Reads of a stub: ranges of its version, with read-ahead that grows while they are sequential.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinError;
use tokio_util::task::AbortOnDropHandle;

use crate::cluster::routes::{Progress, Routes};
use crate::mark::Object;

const SPAN_MIN: u64 = 256 << 10;
const SPAN_MAX: u64 = 8 << 20;

/// The spans that are requested beyond the one being read.
const AHEAD: usize = 3;

/// The spans that one file keeps.
const SPANS_MAX: usize = 16;

/// A span is dropped after this time without a read, unless the file still receives data.
const IDLE: Duration = Duration::from_secs(10);

/// The bytes of read-ahead of all files together.
static READ_AHEAD: Semaphore = Semaphore::const_new(192 << 20);

type Download = Shared<BoxFuture<'static, Result<Arc<Vec<Bytes>>, (String, Instant)>>>;

/// A range that one request fetches.
struct Span {
    range: Range<u64>,
    data: Download,
    used: Instant,
    /// The bytes that reads have asked of it.
    taken: u64,
    _memory: Option<SemaphorePermit<'static>>,
}

#[derive(Default)]
struct Spans {
    all: Vec<Span>,
    /// The bytes that were read.
    read: u64,
}

pub(crate) struct Stream {
    pub(crate) object: Arc<Object>,
    spans: Mutex<Spans>,
    /// Under a bandwidth limit, one span may wait while others arrive.
    progress: Arc<Progress>,
}

impl Stream {
    pub(crate) fn new(object: Object) -> Arc<Self> {
        Arc::new(Self {
            object: Arc::new(object),
            spans: Mutex::default(),
            progress: Arc::new(Progress::new()),
        })
    }

    pub(crate) fn is_mostly_read(&self) -> bool {
        self.spans.lock().read > self.object.size / 2
    }

    pub(crate) fn drop_idle_spans(&self) {
        let is_receiving = self.progress.stalled() < IDLE;
        // The kernel repeats a failed read, and must find its failure.
        let is_awaited = |span: &Span| {
            span.data.strong_count() > Some(1) || matches!(span.data.peek(), Some(Err(_)))
        };
        let is_wanted =
            |span: &Span| is_receiving || span.used.elapsed() < IDLE || is_awaited(span);
        self.spans.lock().all.retain(is_wanted);
    }

    /// Starts a read. Its result is the whole range up to the end of the file, or an error.
    pub(crate) fn read(
        &self,
        routes: &Arc<Routes>,
        offset: u64,
        len: u32,
    ) -> impl Future<Output = Result<Vec<u8>, String>> + use<> {
        let end = offset.saturating_add(len.into()).min(self.object.size);
        let mut spans = self.spans.lock();
        spans.read += end.saturating_sub(offset);
        // The kernel repeats a failed read at once, which must not wait a second time.
        let is_old = |at: &Instant| at.elapsed() > Duration::from_millis(250);
        spans
            .all
            .retain(|span| !matches!(span.data.peek(), Some(Err((_, at))) if is_old(at)));
        let (mut parts, mut at) = (Vec::new(), offset);
        while at < end {
            let found = spans.all.iter().position(|span| span.range.contains(&at));
            let index = found.unwrap_or_else(|| {
                let range = self.gap(&spans, at, (end - at).max(SPAN_MIN));
                spans.all.push(self.fetch(routes, range, None));
                spans.all.len() - 1
            });
            let span = &mut spans.all[index];
            let (range, stop) = (span.range.clone(), span.range.end.min(end));
            (span.used, span.taken) = (Instant::now(), span.taken + stop - at);
            parts.push((span.data.clone(), at - range.start..stop - range.start));
            if span.taken > SPAN_MIN / 2 {
                self.read_ahead(routes, &mut spans, range);
            }
            at = stop;
        }
        spans.trim(offset);
        async move {
            let mut data = Vec::with_capacity(end.saturating_sub(offset) as usize);
            for (download, range) in parts {
                copy(
                    &download.await.map_err(|(error, _)| error)?,
                    range,
                    &mut data,
                );
            }
            Ok(data)
        }
    }

    /// The range of up to `len` bytes from `start` that no span has.
    fn gap(&self, spans: &Spans, start: u64, len: u64) -> Range<u64> {
        let starts = spans.all.iter().map(|span| span.range.start);
        let next = starts.filter(|other| *other > start).min();
        start..(start + len).min(next.unwrap_or(self.object.size))
    }

    fn read_ahead(&self, routes: &Arc<Routes>, spans: &mut Spans, mut last: Range<u64>) {
        // A short read, as for a preview, must not fetch many times its size.
        let depth = if last.end - last.start > 4 * SPAN_MIN {
            AHEAD
        } else {
            1
        };
        for _ in 0..depth {
            if let Some(next) = spans
                .all
                .iter_mut()
                .find(|span| span.range.contains(&last.end))
            {
                (last, next.used) = (next.range.clone(), Instant::now());
                continue;
            }
            let len = (2 * (last.end - last.start)).clamp(SPAN_MIN, SPAN_MAX);
            last = self.gap(spans, last.end, len);
            let memory = READ_AHEAD.try_acquire_many((last.end - last.start) as u32);
            let Some(memory) = memory.ok().filter(|_| !last.is_empty()) else {
                return;
            };
            spans
                .all
                .push(self.fetch(routes, last.clone(), Some(memory)));
        }
    }

    fn fetch(
        &self,
        routes: &Arc<Routes>,
        range: Range<u64>,
        memory: Option<SemaphorePermit<'static>>,
    ) -> Span {
        let sender = Arc::clone(routes);
        let object = Arc::clone(&self.object);
        let progress = Arc::clone(&self.progress);
        let wanted = range.clone();
        let task = AbortOnDropHandle::new(routes.runtime.spawn(async move {
            let mut pieces = Vec::new();
            let take = |piece| {
                pieces.push(piece);
                Ok(())
            };
            match sender.download((&object, wanted), &progress, take).await {
                Ok(()) => Ok(Arc::new(pieces)),
                Err(error) => Err((format!("{error:#}"), Instant::now())),
            }
        }));
        let lost = |error: JoinError| Err((error.to_string(), Instant::now()));
        let data = task.map(move |result| result.unwrap_or_else(lost));
        Span {
            range,
            data: data.boxed().shared(),
            used: Instant::now(),
            taken: 0,
            _memory: memory,
        }
    }
}

impl Spans {
    /// Drops the spans that a sequential reader has left behind, and the oldest beyond the limit.
    fn trim(&mut self, offset: u64) {
        let is_spent = |span: &Span| {
            span.taken >= span.range.end - span.range.start
                && matches!(span.data.peek(), Some(Ok(_)))
        };
        self.all
            .retain(|span| !is_spent(span) || span.range.contains(&offset));
        if self.all.len() > SPANS_MAX {
            self.all.sort_by_key(|span| std::cmp::Reverse(span.used));
            self.all.truncate(SPANS_MAX);
        }
    }
}

/// Appends a range of the concatenated pieces.
fn copy(pieces: &[Bytes], range: Range<u64>, to: &mut Vec<u8>) {
    let (mut skip, mut left) = (range.start as usize, (range.end - range.start) as usize);
    for piece in pieces {
        let rest = piece.get(skip..).unwrap_or_default();
        let part = &rest[..rest.len().min(left)];
        to.extend_from_slice(part);
        (skip, left) = (skip.saturating_sub(piece.len()), left - part.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_range_of_uneven_pieces_is_copied_exactly() {
        let pieces = ["ab", "", "c", "defg"].map(Bytes::from);
        for (start, end) in (0..=7).flat_map(|start| (start..=7).map(move |end| (start, end))) {
            let mut data = Vec::new();
            copy(&pieces, start as u64..end as u64, &mut data);
            assert_eq!(data, b"abcdefg"[start..end]);
        }
    }
}
