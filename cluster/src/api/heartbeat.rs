//! What nodes and gateways tell the root leader every few seconds, and what it tells of it.

use std::time::Duration;

use enfilade_placement::{
    ClusterId, DriveId, DriveState, EnclosureId, Epoch, GatewayId, Incarnation, VolumeId,
};
use serde::{Deserialize, Serialize};

/// A sign of life, with the condition of the drives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The cluster that the node belongs to.
    pub cluster: ClusterId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The enclosure.
    pub enclosure: EnclosureId,
    /// Its drives.
    pub drives: Vec<DriveHeartbeat>,
    /// Its shards of volumes that are not yet sealed.
    pub shards: Vec<ShardHeartbeat>,
    /// Whether it is about to stop, or its data port is unreachable: its volumes are to be taken
    /// out of service (PROTOCOLS 14).
    pub leaves: bool,
}

/// The condition of one drive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriveHeartbeat {
    /// The drive.
    pub drive: DriveId,
    /// Its condition.
    pub state: DriveState,
    /// Bytes that it can hold.
    pub capacity: u64,
    /// Bytes in use.
    pub used: u64,
    /// Of those, bytes of shard logs, with all that is dead in them or only waits to be dropped.
    pub logs: u64,
    /// Why it is not healthy, for people; empty when it is. At most [`TEXT_MAX`] bytes.
    pub reason: String,
    /// Where another drive with the same UUID was found, for people; empty when nowhere
    /// (PROTOCOLS 26). At most [`TEXT_MAX`] bytes.
    pub twin: String,
    /// How far its scrub is; none while it is not served.
    pub scrub: Option<ScrubSummary>,
}

/// The former name of [`DriveHeartbeat`].
pub type DriveBeat = DriveHeartbeat;

impl DriveHeartbeat {
    /// A drive of which there is nothing else to say.
    pub const fn new(drive: DriveId, state: DriveState, capacity: u64, used: u64) -> Self {
        Self {
            drive,
            state,
            capacity,
            used,
            logs: 0,
            reason: String::new(),
            twin: String::new(),
            scrub: None,
        }
    }
}

/// The most bytes that a text of a heartbeat has: with all drives of an enclosure it stays small.
pub const TEXT_MAX: usize = 400;

/// How far the scrub of a drive is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ScrubSummary {
    /// Within which every shard is to be scrubbed, in seconds.
    pub period_s: u64,
    /// How long ago every shard had been scrubbed, in seconds that the drive was served; none: it
    /// has never come to that, or has no shards.
    pub complete_s: Option<u64>,
    /// For how long the shard was not scrubbed that was not for longest; 0 without shards.
    pub oldest_s: u64,
    /// How much of what it holds is not due for scrub, in percent; 100 when it holds nothing.
    pub percent: u8,
    /// What samples have shown.
    pub samples: SampleSummary,
}

/// The former name of [`ScrubSummary`].
pub type ScrubBeat = ScrubSummary;

/// What decoding blobs of a drive, by chance, has shown since its node runs (PROTOCOLS 18).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SampleSummary {
    /// Blobs that were decoded and compared with their records.
    pub blobs: u64,
    /// Fragments, on whichever drives, that held wrong bytes under right checksums.
    pub wrong: u64,
    /// Blobs that are not what was written, and of which no fragment can be blamed.
    pub unclear: u64,
}

/// The former name of [`SampleSummary`].
pub type SampleBeat = SampleSummary;

/// What a node said last of one drive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriveReport {
    /// The enclosure whose node said it.
    pub enclosure: EnclosureId,
    /// How long ago.
    pub age: Duration,
    /// What it said.
    pub beat: DriveHeartbeat,
}

/// The state of one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardHeartbeat {
    /// The volume.
    pub volume: VolumeId,
    /// The member index.
    pub member: u8,
    /// The epoch that the shard accepts.
    pub epoch: Epoch,
    /// Bytes of its log.
    pub bytes: u64,
}

/// The former name of [`ShardHeartbeat`].
pub type ShardBeat = ShardHeartbeat;

/// What the root leader answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatReply {
    /// The revision of the root state, so that a node knows when to ask for it.
    pub revision: u64,
    /// Dead blobs that are younger may still be read, and wait (PROTOCOLS 20).
    pub spare: Duration,
}

/// A sign of life of a gateway that reads, with the age of its oldest read (PROTOCOLS 20).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayHeartbeat {
    /// The cluster that the gateway belongs to.
    pub cluster: ClusterId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The gateway.
    pub gateway: GatewayId,
    /// How long ago its oldest read that still runs began; none: no read runs.
    pub oldest_read: Option<Duration>,
}

/// The former name of [`GatewayHeartbeat`].
pub type GatewayBeat = GatewayHeartbeat;
