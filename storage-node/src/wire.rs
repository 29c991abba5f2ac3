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
//! | `POST /shard/v1/filter` | [`Checksum`], `FilterRequest` | [`Checksum`], the results |
//! | `POST /shard/v1/probe` | [`PortProbe`] | status 204 |
//!
//! An error is a status of 400 or more with a `ShardError` as the head. Every request carries the
//! cluster's credential as a bearer token. A connection that begins with a TLS handshake uses
//! mutual TLS.
//!
//! Every message states its `Content-Length`. A read may carry `Verifier: receiver`;
//! see [`crate::api::read::Verifier`].
//!
//! A connection carries one call at a time, unless it is *shared*. Then every message has
//! a header `Call: NUMBER`, a client sends appends and reads without waiting for earlier ones, and
//! the node responds in any order.

mod channel;
mod outbox;
mod preamble;

use bytes::{Bytes, BytesMut};
use enfilade_digest::crc::CrcAlgorithm;
use enfilade_meta::api::encoding;
use enfilade_placement::EnclosureId;
use http::StatusCode;
use serde::{Deserialize, Serialize};

pub(crate) use self::channel::{Body, Channel, WireError};
pub(crate) use self::outbox::{Outbox, next_batch};
pub(crate) use self::preamble::{Preamble, Start};
use crate::api::error::ShardError;
use crate::api::read::FragmentFault;

pub(crate) const APPEND: &str = "/shard/v1/append";
pub(crate) const READ: &str = "/shard/v1/read";
pub(crate) const INVENTORY: &str = "/shard/v1/inventory";
pub(crate) const FILTER: &str = "/shard/v1/filter";
pub(crate) const PROBE: &str = "/shard/v1/probe";

/// The maximum head size: enough for an inventory page of 10,000 blobs with their owners' keys.
pub(crate) const HEAD_MAX: usize = 32 * 1024 * 1024;
/// The maximum request head size: enough for 1,024 fragments, 4,096 marks and an owner.
pub(crate) const REQUEST_HEAD_MAX: usize = 256 * 1024;

/// The most calls in flight on a shared connection.
pub(crate) const SHARED_CALLS_MAX: usize = 64;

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

/// The head of a body that is one encoded value, which no stored checksum protects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Checksum {
    crc32c: u64,
}

impl Checksum {
    fn of(bytes: &[u8]) -> Self {
        Self {
            crc32c: enfilade_digest::crc::checksum(CrcAlgorithm::Crc32Iscsi, bytes),
        }
    }
}

/// Encodes a body that consists of a checksum and a value; see [`Body::checked`].
pub(crate) fn checked<T: Serialize>(value: &T) -> [Bytes; 2] {
    let encoded = encoding::encode(value);
    [head(&Checksum::of(&encoded)), encoded.into()]
}

/// Encodes a head with its length prefix.
pub(crate) fn head<T: Serialize>(value: &T) -> Bytes {
    let encoded = encoding::encode(value);
    let len = u32::try_from(encoded.len()).unwrap_or(u32::MAX);
    let mut bytes = BytesMut::with_capacity(4 + encoded.len());
    bytes.extend_from_slice(&len.to_le_bytes());
    bytes.extend_from_slice(&encoded);
    bytes.freeze()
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
