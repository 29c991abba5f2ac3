//! The data that running reads need, so that garbage collection keeps only that (level 3,
//! PROTOCOLS 20).

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_placement::BlobId;
use serde::{Deserialize, Serialize};

use super::heartbeat::GatewayHeartbeat;
use super::key::RowPrefix;

/// A hash that names a blob, or all blobs of a key. A collision only retains more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DataId(u64);

impl DataId {
    /// Names one blob.
    pub const fn of_blob(blob: BlobId) -> Self {
        Self((blob.get() >> 64) as u64 ^ blob.get() as u64)
    }

    /// Names all blobs of the key with this row prefix. The hash is FNV-1a.
    pub fn of_key(row: &RowPrefix) -> Self {
        let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        Self(row.as_bytes().iter().fold(0xcbf2_9ce4_8422_2325, step))
    }
}

/// A gateway's heartbeat, with the data that its reads need.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadReport {
    /// The heartbeat, which covers all reads.
    pub beat: GatewayHeartbeat,
    /// The age of the oldest read that `needs` does not cover.
    pub unnamed: Option<Duration>,
    /// The data, each with the age of the oldest read that needs it.
    pub needs: BTreeMap<DataId, Duration>,
}

/// The dead blobs that the reads of all gateways may still need.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Retention {
    /// All that have been dead for less than this, because some reads are unknown.
    pub spare: Duration,
    /// These, if they have been dead for less than the given time.
    pub needs: BTreeMap<DataId, Duration>,
}

impl Retention {
    /// Whether a known read needs a blob of the key `row` that has been dead for `age`.
    pub fn is_needed(&self, blob: BlobId, row: &RowPrefix, age: Duration) -> bool {
        let names = |id| self.needs.get(&id).is_some_and(|spare| age < *spare);
        names(DataId::of_blob(blob)) || names(DataId::of_key(row))
    }
}
