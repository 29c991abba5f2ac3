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
use tokio_util::task::AbortOnDropHandle;

use super::get::{Reader, verified_inline};
use crate::path::Inner;
use crate::path::budget::CONTENDED_PATIENCE;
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
    if let Some(chunks) = reader.take_rest() {
        return Ok(stream::iter(chunks.into_iter().map(Ok)).boxed());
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
        let mut slot = self.slot.lock();
        if slot.watcher.is_none() && reader.holds_budget() {
            let watch = release_when_stalled(Arc::clone(&self.inner), Arc::downgrade(&self.slot));
            slot.watcher = Some(AbortOnDropHandle::new(tokio::spawn(watch)));
        }
        (slot.reader, slot.since) = (Some(reader), self.inner.env.clock.now());
        Ok(Some(chunk))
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
