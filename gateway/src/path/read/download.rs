//! A read as a stream whose consumer may pause (PROTOCOLS 16).
//!
//! A paused consumer holds no read budget. Its read-ahead is discarded and fetched again when it
//! resumes. The chunks that it already has are copies, or count against
//! [`crate::path::settings::PathSettings::sending_memory`].

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use enfilade_meta::api::key::ObjectKey;
use futures::{StreamExt, stream};

use super::get::{Reader, verified_inline};
use super::pause::Pausable;
use crate::path::Inner;
use crate::path::types::{ReadContent, ReadError, ReadStream};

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
    let download = Pausable::new(inner, reader);
    let Some(first) = next(&download).await? else {
        return Ok(stream::empty().boxed());
    };
    let rest = stream::try_unfold(download, |download| async {
        let chunk = next(&download).await?;
        Ok(chunk.map(|chunk| (chunk, download)))
    });
    Ok(stream::iter([Ok(first)]).chain(rest).boxed())
}

async fn next(download: &Pausable<Reader>) -> Result<Option<Bytes>, ReadError> {
    let mut reader = download.resume();
    let chunk = reader.next().await?;
    if chunk.is_some() {
        download.pause(reader);
    }
    Ok(chunk)
}
