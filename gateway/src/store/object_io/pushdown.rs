//! Reads a range of an object as the results of a query that the nodes evaluate.
//!
//! Every byte for which there is no usable result comes from an ordinary read, and so does every
//! error.

use std::ops::Range;

use bytes::Bytes;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::FetchedObject;
use enfilade_query::select::{Filtered, Request};
use futures::TryStreamExt;

use crate::path::types::{ReadError, ReadStream};
use crate::path::{FilteredRead, Span};
use crate::store::Store;

/// The next part of the range.
pub(crate) enum Segment {
    /// Bytes of the object.
    Bytes(Bytes),
    /// A node's result for one unit.
    Filtered(Filtered),
}

/// A range of an object as consecutive segments. Dropping it cancels the work of the nodes.
pub(crate) struct Pushdown {
    store: Store,
    at: ObjectKey,
    found: FetchedObject,
    spans: FilteredRead,
    /// The bytes that the last span covers.
    last: Range<u64>,
    /// Whether an ordinary read of the last span is to be opened.
    unread: bool,
    stream: Option<ReadStream>,
    /// The bytes that ordinary reads have returned.
    streamed: u64,
}

impl Pushdown {
    /// Opens `range`, truncated to the object's length. Returns `None` if nodes cannot evaluate the
    /// query, for example because they do not store the object's bytes as the client wrote them.
    pub(crate) fn open(
        store: &Store,
        at: &ObjectKey,
        found: &FetchedObject,
        query: Request,
        range: Range<u64>,
    ) -> Option<Self> {
        let (record, extensions) = (&found.record, found.record.extensions());
        let plain = extensions.compressed().is_none() && extensions.encryption().is_none();
        if !plain || !record.is_local() || !found.inline.is_empty() {
            return None;
        }
        let (start, end) = (range.start, range.end.min(record.stored_len()));
        let content = found.clone().into();
        Some(Self {
            spans: store.path.filter(at.clone(), content, query, start..end)?,
            store: store.clone(),
            at: at.clone(),
            found: found.clone(),
            last: start..start,
            unread: false,
            stream: None,
            streamed: 0,
        })
    }

    /// The next segment; `None` at the end of the range. The read ends with its first error, or if
    /// this future is dropped.
    ///
    /// # Errors
    /// As [`super::read`].
    pub(crate) async fn next(&mut self) -> Result<Option<Segment>, ReadError> {
        loop {
            if std::mem::take(&mut self.unread) {
                let (at, found) = (self.at.clone(), self.found.clone());
                let read = super::read(&self.store, at, found, None, self.last.clone());
                self.stream = Some(Box::pin(read).await?);
            }
            if let Some(stream) = &mut self.stream {
                if let Some(bytes) = stream.try_next().await? {
                    self.streamed += bytes.len() as u64;
                    self.last.start += bytes.len() as u64;
                    return Ok(Some(Segment::Bytes(bytes)));
                }
                self.stream = None;
                // The list of blobs ends early if the version was deleted. The caller must not
                // receive later segments, whose offsets would be wrong.
                if !self.last.is_empty() {
                    return Ok(None);
                }
            }
            let Some(span) = self.spans.next().await else {
                return Ok(None);
            };
            self.last = self.last.end..self.last.end + span.len();
            match span {
                Span::Filtered(result) => return Ok(Some(Segment::Filtered(result))),
                Span::Bytes(bytes) => return Ok(Some(Segment::Bytes(bytes))),
                Span::Unread(_) => self.unread = true,
            }
        }
    }

    /// Rejects the last segment, which was a result. The next segments are the bytes of its unit.
    pub(crate) fn reject(&mut self) {
        self.spans.rejected(self.last.end - self.last.start);
        self.unread = true;
    }

    /// The bytes of results and of object data that have arrived so far.
    pub(crate) fn received(&self) -> u64 {
        self.spans.received() + self.streamed
    }
}
