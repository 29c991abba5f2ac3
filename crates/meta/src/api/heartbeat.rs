//! Heartbeats that nodes and gateways send to the root leader every few seconds, and the reports
//! derived from them.

use std::time::Duration;

use enfilade_placement::{
    ClusterId, DriveId, DriveState, EnclosureId, Epoch, GatewayId, Incarnation, VolumeId,
};
use serde::{Deserialize, Serialize};

/// A node's heartbeat, with the health of its drives.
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
    /// Its shards of volumes that are not yet sealed, and [live sizes](ShardHeartbeat::live_size).
    pub shards: Vec<ShardHeartbeat>,
    /// Whether the node is shutting down or its data port is unreachable, so that its volumes must
    /// be taken out of service (PROTOCOLS 14).
    pub leaves: bool,
}

/// One drive's entry in a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriveHeartbeat {
    /// The drive.
    pub drive: DriveId,
    /// Its health.
    pub state: DriveState,
    /// Capacity in bytes.
    pub capacity: u64,
    /// Bytes in use.
    pub used: u64,
    /// Used bytes that belong to shard logs, including dead data and logs awaiting removal.
    pub logs: u64,
    /// Human-readable reason why the drive is unhealthy, or empty. At most [`TEXT_MAX`] bytes.
    pub reason: String,
    /// Human-readable location of another drive with the same UUID, or empty (PROTOCOLS 26). At
    /// most [`TEXT_MAX`] bytes.
    pub twin: String,
    /// Scrub progress; `None` while the drive is not served.
    pub scrub: Option<ScrubSummary>,
}

impl DriveHeartbeat {
    /// Creates an entry with all optional details empty.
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

/// Maximum length of a heartbeat text in bytes. Keeps a full enclosure's heartbeat small.
pub const TEXT_MAX: usize = 400;

/// Scrub progress of a drive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ScrubSummary {
    /// The period within which every shard must be scrubbed, in seconds.
    pub period_s: u64,
    /// Age of the last complete scrub, in seconds of drive service time. `None` if no scrub has
    /// completed or the drive has no shards.
    pub complete_s: Option<u64>,
    /// Longest time since any shard was scrubbed, in seconds; 0 without shards.
    pub oldest_s: u64,
    /// Percentage of the data that is not due for scrub; 100 for an empty drive.
    pub percent: u8,
    /// Results of sampled verification.
    pub samples: SampleSummary,
}

/// Results of decoding randomly sampled blobs of a drive since its node started (PROTOCOLS 18).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SampleSummary {
    /// Blobs that were decoded and compared with their records.
    pub blobs: u64,
    /// Fragments, on any drive, with silent corruption: wrong data under a valid checksum.
    pub wrong: u64,
    /// Corrupt blobs for which the faulty fragment could not be identified.
    pub unclear: u64,
}

/// A node's latest report on one drive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriveReport {
    /// The enclosure of the reporting node.
    pub enclosure: EnclosureId,
    /// Age of the report.
    pub age: Duration,
    /// The reported state.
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

impl ShardHeartbeat {
    /// No volume has this epoch.
    const LIVE_SIZE: Epoch = Epoch::new(0);

    /// An entry that gives the bytes that a shard would take without its deleted data, instead of
    /// its state (PROTOCOLS 15). It needs no level: leaders of earlier releases use only the
    /// highest epoch and the largest size of an unsealed volume's entries, so it does not affect
    /// them.
    pub const fn live_size(volume: VolumeId, member: u8, bytes: u64) -> Self {
        Self {
            volume,
            member,
            epoch: Self::LIVE_SIZE,
            bytes,
        }
    }

    /// Whether the entry is a [live size](Self::live_size).
    pub fn is_live_size(&self) -> bool {
        self.epoch == Self::LIVE_SIZE
    }
}

/// The root leader's response to a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatReply {
    /// The root state's revision, so that the node knows when to refresh it.
    pub revision: u64,
    /// Dead blobs younger than this may still be read and must not be dropped (PROTOCOLS 20).
    pub spare: Duration,
}

/// Heartbeat of a gateway that serves reads, with the age of its oldest one (PROTOCOLS 20).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayHeartbeat {
    /// The cluster that the gateway belongs to.
    pub cluster: ClusterId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The gateway.
    pub gateway: GatewayId,
    /// Age of the oldest in-flight read, if any.
    pub oldest_read: Option<Duration>,
}
