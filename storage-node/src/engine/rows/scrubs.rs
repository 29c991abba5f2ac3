//! Scrub rows: the cursor, and the time of each shard's last scrub.

use enfilade_meta::api::encoding;
use enfilade_placement::{BlobId, VolumeId};
use serde::{Deserialize, Serialize};

use super::{Rows, ShardKey};
use crate::engine::index::{Batch, IndexError};

/// The scrub cursor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ScrubPlace {
    pub(crate) volume: VolumeId,
    pub(crate) member: u8,
    /// Whether the log scan is complete. If so, fragments before `blob` and `stripe` are verified.
    pub(crate) walked: bool,
    pub(crate) blob: BlobId,
    pub(crate) stripe: u32,
}

impl ScrubPlace {
    pub(crate) const fn shard(&self) -> ShardKey {
        ShardKey {
            volume: self.volume,
            member: self.member,
        }
    }
}

impl Rows<'_> {
    /// Returns the saved scrub cursor.
    pub(crate) fn scrub_place(&self) -> Result<Option<ScrubPlace>, IndexError> {
        self.read(b"p")
    }

    pub(crate) fn put_scrub_place(&self, place: &ScrubPlace) -> Result<(), IndexError> {
        let mut batch = Batch::default();
        batch.put(b"p".to_vec(), encoding::encode(place));
        self.0.write(batch)
    }

    /// Returns the time of a shard's last scrub, in drive service time.
    pub(crate) fn scrubbed(&self, key: ShardKey) -> Result<Option<u64>, IndexError> {
        self.read(&key.rows(b'v'))
    }

    /// Records a completed scrub of a shard and clears the cursor.
    pub(crate) fn put_scrubbed(&self, key: ShardKey, ms: u64) -> Result<(), IndexError> {
        let mut batch = Batch::default();
        batch.put(key.rows(b'v'), encoding::encode(&ms));
        batch.delete(b"p".to_vec());
        self.0.write(batch)
    }

    /// Records a new shard as scrubbed, since it holds nothing yet.
    pub(crate) fn put_new(&self, key: ShardKey, ms: u64) -> Result<(), IndexError> {
        let mut batch = Batch::default();
        batch.put(key.rows(b'v'), encoding::encode(&ms));
        self.0.write(batch)
    }
}
