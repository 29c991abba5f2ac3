//! A read as a stream whose consumer may pause (PROTOCOLS 16).
//!
//! A paused consumer holds no read budget. Its read-ahead is discarded and fetched again when it
//! resumes. The chunks that it already has are copies, or count against
//! [`crate::settings::PathSettings::sending_memory`].

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use enfilade_cluster::api::key::ObjectKey;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::task::AbortOnDropHandle;

use super::get::{Chunk, Reader, verified_inline};
use crate::path::Inner;
use crate::path::budget::{CONTENDED_PATIENCE, guarded};
use crate::path::types::{ReadContent, ReadError, ReadStream};

/// How long a consumer may pause and keep its read-ahead while nobody waits for budget.
const PATIENCE: Duration = Duration::from_secs(1);

/// Opens a range of an object; see [`super::DataPath::read`].
pub(crate) async fn open(
    inner: Arc<Inner>,
    at: ObjectKey,
    content: ReadContent,
    range: Range<u64>,
) -> Result<ReadStream, ReadError> {
    if let Some(bytes) = verified_inline(&content, &range) {
        inner.metrics.read_bytes.inc_by(bytes.len() as u64);
        return Ok(stream::iter([Ok(bytes)]).boxed());
    }
    // Boxed, so that inline reads do not carry this larger future.
    Box::pin(fetch(inner, at, content, range)).await
}

async fn fetch(
    inner: Arc<Inner>,
    at: ObjectKey,
    content: ReadContent,
    range: Range<u64>,
) -> Result<ReadStream, ReadError> {
    let mut reader = Box::new(Reader::new(Arc::clone(&inner), at, content, range));
    reader.fill().await?;
    if let Some(complete) = hand_over(&inner, &reader) {
        return Ok(complete);
    }
    let slot = Arc::new(Mutex::new(Slot {
        reader: Some(reader),
        since: Duration::ZERO,
        watcher: None,
    }));
    let download = Download { inner, slot };
    let Some(first) = download.next().await? else {
        return Ok(stream::empty().boxed());
    };
    let rest = stream::try_unfold(download, |download| async {
        let chunk = download.next().await?;
        Ok(chunk.map(|chunk| (chunk, download)))
    });
    Ok(stream::iter([Ok(first)]).chain(rest).boxed())
}

/// Returns a read that has arrived in full as a stream that needs no reader, if its memory can be
/// reserved for as long as the consumer takes.
fn hand_over(inner: &Inner, reader: &Reader) -> Option<ReadStream> {
    let (chunks, memory) = reader.rest()?;
    let reservation = Arc::new(reserve(inner, memory)?);
    let len: usize = chunks.iter().map(Bytes::len).sum();
    inner.metrics.read_bytes.inc_by(len as u64);
    let reserved = |chunk: &Bytes| Ok(guarded(chunk.clone(), Arc::clone(&reservation)));
    Some(stream::iter(chunks.iter().map(reserved).collect::<Vec<_>>()).boxed())
}

/// Reserves memory that a consumer may keep.
fn reserve(inner: &Inner, bytes: u64) -> Option<OwnedSemaphorePermit> {
    let sending = Arc::clone(&inner.sending);
    sending.try_acquire_many_owned(bytes.try_into().ok()?).ok()
}

struct Download {
    inner: Arc<Inner>,
    slot: Arc<Mutex<Slot>>,
}

/// Holds the reader between two chunks.
struct Slot {
    /// `None` while the consumer waits for a chunk.
    reader: Option<Box<Reader>>,
    /// When the consumer received its last chunk.
    since: Duration,
    /// Runs [`release_when_stalled`] while the reader holds budget.
    watcher: Option<AbortOnDropHandle<()>>,
}

impl Download {
    async fn next(&self) -> Result<Option<Bytes>, ReadError> {
        let reader = self.slot.lock().reader.take();
        let mut reader = reader.expect("the stream ends after an error or its last chunk");
        let Some(chunk) = reader.next().await? else {
            return Ok(None);
        };
        let stalled = reader.has_stalled();
        self.inner
            .metrics
            .read_bytes
            .inc_by(chunk.bytes.len() as u64);
        let mut slot = self.slot.lock();
        if slot.watcher.is_none() && reader.holds_budget() {
            let watch = release_when_stalled(Arc::clone(&self.inner), Arc::downgrade(&self.slot));
            slot.watcher = Some(AbortOnDropHandle::new(tokio::spawn(watch)));
        }
        (slot.reader, slot.since) = (Some(reader), self.inner.env.clock.now());
        drop(slot);
        Ok(Some(match stalled {
            // A slow consumer would keep a reservation from the fast ones.
            true => Bytes::copy_from_slice(&chunk.bytes),
            false => self.share_or_copy(chunk),
        }))
    }

    /// A chunk is a slice of a much larger buffer and keeps all of it in memory, outside the read
    /// budget. It is therefore copied unless that memory can be reserved.
    fn share_or_copy(&self, Chunk { bytes, buffer }: Chunk) -> Bytes {
        match reserve(&self.inner, buffer) {
            Some(reservation) => guarded(bytes, reservation),
            None => Bytes::copy_from_slice(&bytes),
        }
    }
}

/// Releases the reader's read-ahead once its consumer has stalled, and then ends.
async fn release_when_stalled(inner: Arc<Inner>, slot: Weak<Mutex<Slot>>) {
    loop {
        inner.env.clock.sleep(CONTENDED_PATIENCE).await;
        let patience = match inner.read_budget.is_contended() {
            true => CONTENDED_PATIENCE,
            false => PATIENCE,
        };
        let Some(slot) = slot.upgrade() else { return };
        let mut slot = slot.lock();
        let stalled = inner.env.clock.now().saturating_sub(slot.since) >= patience;
        if let Some(reader) = slot.reader.as_mut().filter(|_| stalled) {
            reader.release();
            slot.watcher = None;
            return;
        }
    }
}
