//! The results of root commands.

use enfilade_placement::{ClusterId, DriveId, EnclosureId, Generation, IntentId, Volume};
use serde::{Deserialize, Serialize};

use super::Bucket;
use crate::api::moves::Intent;
use crate::api::split::Split;

/// The result of a committed root command.
pub type RootOutcome = Result<RootReply, RootRefusal>;

/// The reply to a successful root command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RootReply {
    /// Done.
    Done,
    /// The enclosure is registered.
    Enclosure(EnclosureId),
    /// The drive is attached, under this generation from now on.
    Attached(Generation),
    /// The volume's current state.
    Volume(Volume),
    /// The bucket's current state.
    Bucket(Bucket),
    /// The intents that were started.
    Intents(Vec<Intent>),
    /// The split that was started.
    Split(Split),
}

/// Why the root state machine refused a command. Committed and final: it changed nothing.
///
/// Refusals are stored as request results, so the strings inside them are replicated state and must
/// be identical across releases. Only the `Display` text may be reworded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RootRefusal {
    /// The cluster is already bootstrapped.
    #[error("the cluster already exists: {0}")]
    Born(ClusterId),
    /// The cluster is not bootstrapped yet.
    #[error("the cluster is not initialised")]
    NotBorn,
    /// The deadline has passed.
    #[error("the request's deadline has passed")]
    Expired,
    /// No such enclosure, drive, volume or bucket.
    #[error("there is no such {0}")]
    NotFound(String),
    /// The volume's epoch differs; carries its current state.
    #[error("volume {} is at epoch {}", .0.id, .0.epoch)]
    StaleEpoch(Volume),
    /// The volume's state does not allow the command.
    #[error("volume {} is {:?}", .0.id, .0.state)]
    WrongState(Volume),
    /// The drive is attached under another generation: a copy, or an older superblock.
    #[error("drive {drive} is attached with generation {attached}, not {offered}")]
    StaleGeneration {
        /// The drive.
        drive: DriveId,
        /// The generation that the root state holds.
        attached: Generation,
        /// The one offered.
        offered: Generation,
    },
    /// The members do not fit the profile or the topology.
    #[error("invalid volume members: {0}")]
    UnfitMembers(String),
    /// The bucket exists already.
    #[error("the bucket already exists")]
    BucketExists(Bucket),
    /// The bucket is not empty.
    #[error("the bucket is not empty")]
    BucketNotEmpty,
    /// Another change to the bucket is in progress, or its revision differs.
    #[error("another change to the bucket is in progress")]
    BucketBusy,
    /// The drive is in service and cannot be replaced.
    #[error("drive {0} is in service: take it out first")]
    DriveInService(DriveId),
    /// The intent has been flipped or cancelled.
    #[error("intent {0} has ended")]
    IntentEnded(IntentId),
    /// The drive's shards have not been reconciled with the other members yet.
    #[error("drive {0} is not reconciled yet")]
    DriveInDoubt(DriveId),
    /// The command is not possible now, for the given reason.
    #[error("{0}")]
    Unfit(String),
    /// The drive or enclosure was permanently removed.
    #[error("{0} was permanently removed from the cluster: add it again with a new id")]
    Removed(String),
    /// The target replicas are invalid, or the membership has changed since the proposal.
    #[error("invalid replica change: {0}")]
    UnfitReplicas(String),
    /// The cluster was restored and is read-only until an operator ends the recovery (PROTOCOLS 9).
    #[error(
        "the cluster is read-only while it recovers from a restore: run `enfilade meta restore \
         finish` to end the recovery"
    )]
    Recovering,
    /// A document does not have the expected revision: read it again.
    #[error("the configuration was changed concurrently: try again")]
    StaleDocument,
    /// A document, or all together, would be too large.
    #[error("{0}: shorten it or delete unused entries")]
    DocumentLimit(String),
    /// Object lock was requested without versioning, or versioning would be suspended under it.
    #[error("object lock requires that versioning is and stays enabled")]
    ObjectLockNeedsVersioning,
}
