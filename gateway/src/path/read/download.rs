//! A read as a stream whose consumer may pause (PROTOCOLS 16).
//!
//! A paused consumer holds neither read budget nor large buffers. Its read-ahead is discarded and
//! fetched again when it resumes, and the chunks that it already has are mostly copies.

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use enfilade_cluster::api::key::ObjectKey;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use super::get::Reader;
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
    let reader = Box::new(Reader::new(Arc::clone(&inner), at, content, range));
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
        drop(slot);
        Ok(Some(self.share_or_copy(chunk)))
    }

    /// A chunk is a slice of a much larger buffer and keeps all of it in memory, outside the
    /// budget. Only a fixed number of chunks are therefore handed out without a copy.
    fn share_or_copy(&self, chunk: Bytes) -> Bytes {
        match Arc::clone(&self.inner.shared_chunks).try_acquire_owned() {
            Ok(permit) => guarded(chunk, permit),
            Err(_) => Bytes::copy_from_slice(&chunk),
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
