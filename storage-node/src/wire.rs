//! The wire format between a node and its remote clients: HTTP/1.1, one call per request.
//!
//! A body is a head in the cluster's encoding, prefixed with its length (u32, little-endian) and
//! followed by raw bytes:
//!
//! | call | request | response |
//! |---|---|---|
//! | `POST /shard/v1/append` | `AppendHeader`, fragments | `AppendAck` |
//! | `POST /shard/v1/read` | `ReadRequest` | one [`RangeHead`] per range, blocks |
//! | `POST /shard/v1/inventory` | `InventoryRequest` | `InventoryPage` |
//! | `POST /shard/v1/probe` | [`PortProbe`] | status 204; 404 from the first release |
//!
//! An error is a status of 400 or more with a `ShardError` as the head. Every request carries the
//! cluster's credential as a bearer token. A connection that begins with a TLS handshake uses
//! mutual TLS.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use enfilade_cluster::api::encoding;
use enfilade_placement::EnclosureId;
use http::StatusCode;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::api::error::ShardError;
use crate::api::read::FragmentFault;
use crate::host::Lease;

pub(crate) const APPEND: &str = "/shard/v1/append";
pub(crate) const READ: &str = "/shard/v1/read";
pub(crate) const INVENTORY: &str = "/shard/v1/inventory";
pub(crate) const PROBE: &str = "/shard/v1/probe";

/// The maximum head size: enough for an inventory page of 10,000 blobs with their owners' keys.
pub(crate) const HEAD_MAX: usize = 32 * 1024 * 1024;
/// The maximum request head size: enough for 1,024 fragments, 4,096 marks and an owner.
pub(crate) const REQUEST_HEAD_MAX: usize = 256 * 1024;

/// Tells a node that another node can reach its data port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PortProbe {
    /// The sender.
    pub(crate) from: EnclosureId,
    /// The node that the sender expects at this address.
    pub(crate) to: EnclosureId,
}

/// The response for one range. Its blocks follow the heads of all ranges.
pub(crate) type RangeHead = Result<BlocksHead, FragmentFault>;

/// Describes the blocks of one range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BlocksHead {
    /// Number of the first block within its fragment.
    pub(crate) first: u32,
    /// The total length of the blocks.
    pub(crate) len: u32,
    /// One CRC32C per block, as stored.
    pub(crate) checksums: Vec<u32>,
}

/// A truncated or malformed body.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct BodyError(pub(crate) String);

/// Encodes a head with its length prefix.
pub(crate) fn head<T: Serialize>(value: &T) -> Bytes {
    let encoded = encoding::encode(value);
    let len = u32::try_from(encoded.len()).unwrap_or(u32::MAX);
    let mut bytes = BytesMut::with_capacity(4 + encoded.len());
    bytes.extend_from_slice(&len.to_le_bytes());
    bytes.extend_from_slice(&encoded);
    bytes.freeze()
}

/// A body whose chunks are sent without being concatenated.
pub(crate) struct Chunks {
    chunks: VecDeque<Bytes>,
    left: u64,
    /// The memory lease, held until the chunks are sent.
    _lease: Option<Lease>,
    _sending: Option<SendingGuard>,
}

/// Marks the response as sent when dropped.
pub(crate) struct SendingGuard(pub(crate) Arc<AtomicU64>);

impl Drop for SendingGuard {
    fn drop(&mut self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

impl Chunks {
    pub(crate) fn new(chunks: impl IntoIterator<Item = Bytes>) -> Self {
        let chunks: VecDeque<Bytes> = chunks.into_iter().filter(|c| !c.is_empty()).collect();
        let left = chunks.iter().map(|chunk| chunk.len() as u64).sum();
        Self {
            chunks,
            left,
            _lease: None,
            _sending: None,
        }
    }

    pub(crate) fn with(self, lease: Lease) -> Self {
        Self {
            _lease: Some(lease),
            ..self
        }
    }
}

impl Chunks {
    pub(crate) fn watched(self, sending: SendingGuard) -> Self {
        Self {
            _sending: Some(sending),
            ..self
        }
    }
}

impl Body for Chunks {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let chunk = self.chunks.pop_front();
        self.left -= chunk.as_ref().map_or(0, |chunk| chunk.len() as u64);
        Poll::Ready(chunk.map(|chunk| Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.chunks.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}

/// Reads a body incrementally.
pub(crate) struct BodyReader<B> {
    body: B,
    rest: Bytes,
}

impl<B> BodyReader<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: std::fmt::Display,
{
    pub(crate) fn new(body: B) -> Self {
        Self {
            body,
            rest: Bytes::new(),
        }
    }

    /// The next chunk as received; `None` at the end.
    async fn piece(&mut self) -> Result<Option<Bytes>, BodyError> {
        loop {
            if !self.rest.is_empty() {
                return Ok(Some(std::mem::take(&mut self.rest)));
            }
            match self.body.frame().await {
                None => return Ok(None),
                Some(Err(error)) => return Err(BodyError(error.to_string())),
                Some(Ok(frame)) => self.rest = frame.into_data().unwrap_or_default(),
            }
        }
    }

    /// Reads exactly `len` bytes, without copying if they are in one chunk.
    pub(crate) async fn take(&mut self, len: usize) -> Result<Bytes, BodyError> {
        let mut joined = BytesMut::new();
        while joined.len() < len {
            let piece = self.piece().await?;
            let mut piece = piece.ok_or_else(|| BodyError("the body is truncated".to_owned()))?;
            let want = len - joined.len();
            if piece.len() > want {
                self.rest = piece.split_off(want);
            }
            if joined.is_empty() && piece.len() == len {
                return Ok(piece);
            }
            if joined.is_empty() {
                joined.reserve(len);
            }
            joined.extend_from_slice(&piece);
        }
        Ok(joined.freeze())
    }

    /// Reads and decodes a head of at most `most` bytes.
    pub(crate) async fn head<T: DeserializeOwned>(&mut self, most: usize) -> Result<T, BodyError> {
        let len = self.take(4).await?;
        let len = len
            .as_ref()
            .try_into()
            .map(u32::from_le_bytes)
            .unwrap_or(u32::MAX) as usize;
        if len > most {
            return Err(BodyError(format!("header of {len} bytes exceeds {most}")));
        }
        let bytes = self.take(len).await?;
        encoding::decode(&bytes).map_err(|error| BodyError(error.to_string()))
    }

    /// Discards up to `most` remaining bytes. A response sent before the request is fully read
    /// could otherwise be lost when the connection closes.
    pub(crate) async fn discard(&mut self, most: usize) {
        let mut left = most;
        while let Ok(Some(piece)) = self.piece().await {
            match left.checked_sub(piece.len()) {
                Some(rest) => left = rest,
                None => return,
            }
        }
    }
}

/// The HTTP status of an error. The body carries the full error.
pub(crate) const fn status(error: &ShardError) -> StatusCode {
    match error {
        ShardError::StaleEpoch { .. } | ShardError::NotOpen(_) => StatusCode::CONFLICT,
        ShardError::NotHere(_) => StatusCode::NOT_FOUND,
        ShardError::DriveFailed(_) => StatusCode::INTERNAL_SERVER_ERROR,
        ShardError::Full => StatusCode::INSUFFICIENT_STORAGE,
        ShardError::Busy => StatusCode::TOO_MANY_REQUESTS,
        ShardError::Invalid(_) => StatusCode::BAD_REQUEST,
        ShardError::Unreachable(_) => StatusCode::GATEWAY_TIMEOUT,
        ShardError::Forbidden(_) => StatusCode::FORBIDDEN,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_body_is_read_in_other_pieces_than_it_came_in() {
        let text = Bytes::from_static(b"0123456789");
        let body = Chunks::new([head(&7u32), text.slice(..3), text.slice(3..)]);
        assert_eq!(body.size_hint().exact(), Some(16));
        let mut reader = BodyReader::new(body);
        assert_eq!(reader.head::<u32>(16).await, Ok(7));
        assert_eq!(reader.take(2).await.unwrap(), "01");
        assert_eq!(reader.take(5).await.unwrap(), "23456");
        assert_eq!(reader.take(3).await.unwrap(), "789");
        assert!(reader.take(1).await.is_err());
    }

    #[tokio::test]
    async fn a_head_that_claims_too_much_is_refused() {
        let mut reader = BodyReader::new(Chunks::new([Bytes::from_static(&[255; 8])]));
        let error = reader.head::<u32>(16).await.unwrap_err();
        assert_eq!(error.0, "header of 4294967295 bytes exceeds 16");
    }
}
