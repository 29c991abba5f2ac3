//! The location of a version's data outside the cluster: its copies on tiers and in adopted
//! buckets, and its replication state.

use std::fmt;

use bytes::Bytes;
use enfilade_placement::{Stamp, UploadId};
use serde::{Deserialize, Serialize};

use super::encoding::bytes_field;
use super::record::Blob;

/// Maximum number of remote copies of one version, in any state.
pub const COPIES_MAX: usize = 16;

/// Identifies a remote: a tier, an S3 bucket or a webhook. Random and never reused.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct RemoteId(pub u64);

impl fmt::Display for RemoteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The state of a remote copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum CopyState {
    /// The upload was announced and may be incomplete. The copy is never read.
    Pending,
    /// The copy and its manifest were written and verified.
    Verified,
    /// The copy was found missing or wrong. It does not count, but reads try it last.
    Damaged,
    /// The original in an adopted bucket. It serves reads, and is never written or deleted.
    Source,
}

impl CopyState {
    /// Whether the copy was confirmed, and therefore has a manifest.
    pub const fn is_confirmed(self) -> bool {
        matches!(self, Self::Verified | Self::Damaged)
    }
}

/// A copy of a version's stored bytes on a remote.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RemoteCopy {
    /// The remote that holds it.
    pub remote: RemoteId,
    /// Its name on a tier, which is never reused. For a source: the version id, or empty.
    pub name: String,
    /// Its state.
    pub state: CopyState,
    /// When it entered this state, in milliseconds of Unix time.
    pub since_ms: u64,
}

impl RemoteCopy {
    /// Whether both entries name the same remote object, in whatever state.
    pub fn is_same(&self, other: &Self) -> bool {
        self.remote == other.remote && self.name == other.name
    }
}

/// The progress of a temporary recall (RestoreObject).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Restore {
    /// The recall has yet to finish.
    Requested {
        /// The number of days to keep the local bytes.
        days: u32,
    },
    /// The local bytes are kept until this time, in milliseconds of Unix time.
    Until(u64),
}

/// The state of a version's replication to one destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ReplicationState {
    /// The version is queued.
    Pending,
    /// The destination has the version.
    Completed,
    /// The version could not be replicated.
    Failed,
}

/// The remote state of a version. The state machine manages it; CopyObject never copies it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Residency {
    /// The stamp that keys the content rows after a recall or a relocation. `None`: the version's
    /// own stamp.
    pub generation: Option<Stamp>,
    /// The remote copies, at most [`COPIES_MAX`].
    pub copies: Vec<RemoteCopy>,
    /// The tier that the version was migrated to. A temporary restore keeps it, and a permanent
    /// recall clears it.
    pub class: Option<RemoteId>,
    /// The temporary restore, if any.
    pub restore: Option<Restore>,
    /// The last recorded read, in milliseconds of Unix time; 0 if none.
    pub accessed_ms: u64,
    /// The replication state for each destination, sorted by destination.
    pub replication: Vec<(RemoteId, ReplicationState)>,
}

impl Residency {
    /// The residency of a version that exists only in the cluster.
    pub fn none() -> &'static Self {
        static NONE: Residency = Residency {
            generation: None,
            copies: Vec::new(),
            class: None,
            restore: None,
            accessed_ms: 0,
            replication: Vec::new(),
        };
        &NONE
    }

    /// The copies in one state.
    pub fn in_state(&self, state: CopyState) -> impl Iterator<Item = &RemoteCopy> {
        self.copies.iter().filter(move |copy| copy.state == state)
    }

    /// A verified copy on a remote.
    pub fn verified_on(&self, remote: RemoteId) -> Option<&RemoteCopy> {
        self.in_state(CopyState::Verified)
            .find(|copy| copy.remote == remote)
    }

    /// Whether replication to any destination is pending or has failed.
    pub fn awaits_replication(&self) -> bool {
        let mut states = self.replication.iter();
        states.any(|(_, state)| *state != ReplicationState::Completed)
    }

    /// Sets or removes the replication state for one destination.
    pub(crate) fn set_replication(&mut self, remote: RemoteId, state: Option<ReplicationState>) {
        self.replication.retain(|(other, _)| *other != remote);
        self.replication.extend(state.map(|state| (remote, state)));
        self.replication.sort_unstable();
    }
}

/// Recalled or relocated bytes that become a version's local content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewContent {
    /// A single blob.
    Blob {
        /// The blob.
        blob: Blob,
        /// The data itself if the blob is inline; otherwise empty.
        #[serde(with = "bytes_field")]
        inline: Bytes,
    },
    /// All parts of a staging upload, in order. The parts have no minimum size.
    Staged(UploadId),
    /// Consecutive blobs, none of them inline.
    Blobs(Vec<Blob>),
}
