//! Shard moves between drives, and drains (PROTOCOLS 21).

use std::collections::BTreeSet;

use enfilade_placement::{
    DriveId, EnclosureId, Epoch, IntentId, Topology, Volume, VolumeId, VolumeState,
};
use serde::{Deserialize, Serialize};

use super::root::LedgerRange;

/// Why a shard is moved, most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Reason {
    /// The shard is lost and is rebuilt from the others.
    Repair,
    /// Its drive is being drained.
    Drain,
    /// Too many members of its volume are in one failure domain.
    Spread,
    /// Its drive holds more than its share.
    Rebalance,
}

impl Reason {
    /// The label in metrics and on the command line.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Repair => "repair",
            Self::Drain => "drain",
            Self::Spread => "spread",
            Self::Rebalance => "rebalance",
        }
    }
}

/// A request to the root group to move one member of a sealed volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveOrder {
    /// The volume.
    pub volume: VolumeId,
    /// The member.
    pub member: u8,
    /// The source drive at planning time; `None` if the member was vacant.
    pub from: Option<DriveId>,
    /// The target drive.
    pub to: DriveId,
    /// The reason for the move.
    pub reason: Reason,
}

/// The stage of an intent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Stage {
    /// The shard is being built on the target drive.
    Make,
    /// The member has been flipped. The new shard may contain blobs that died meanwhile, so each of
    /// its blobs is looked up once (PROTOCOLS 20).
    Check,
}

/// A durable instruction to the target drive's node: build the shard, flip the member, then check
/// for blobs that died meanwhile. Execution may be partial and repeated until the intent ends or is
/// cancelled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    /// Its id, never reused.
    pub id: IntentId,
    /// The volume.
    pub volume: VolumeId,
    /// The member.
    pub member: u8,
    /// The drive that holds the member until the flip; `None` if it was vacant.
    pub from: Option<DriveId>,
    /// The target drive, whose node executes the intent.
    pub to: DriveId,
    /// The reason for the move.
    pub reason: Reason,
    /// The current stage.
    pub stage: Stage,
    /// Fragments of the shard that were in the ledger at any time since the move started. Copies of
    /// them may be silently corrupt (PROTOCOLS 18). Empty after the flip.
    pub suspects: Vec<LedgerRange>,
}

/// Ends an intent's first stage: the shard is complete, synced and fenced on the target drive
/// (PROTOCOLS 21).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flip {
    /// The intent.
    pub intent: IntentId,
    /// The volume.
    pub volume: VolumeId,
    /// The epoch under which the shard was built.
    pub epoch: Epoch,
    /// The member.
    pub member: u8,
    /// Bytes of the shard's fragments.
    pub bytes: u64,
    /// Missing fragments of blobs that are not referenced yet. Replaces the shard's ledger rows.
    pub lacks: Vec<LedgerRange>,
    /// The number of the intent's suspects of which no copy remains.
    pub suspects: u32,
}

/// A drive, or an enclosure with all its current and future drives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Subject {
    /// A drive.
    Drive(DriveId),
    /// An enclosure.
    Enclosure(EnclosureId),
}

/// Summary of a move plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PlanNote {
    /// Bytes to move and rebuild.
    pub bytes: u64,
    /// The lower bound on those bytes for any plan.
    pub bound_bytes: u64,
    /// Members that must move but fit on no drive.
    pub unplaced: u64,
    /// Volumes with too few readable shards to be rebuilt.
    pub unreadable: u64,
    /// Total bytes moved and rebuilt when the plan was recorded; set by the root group.
    pub done_before: u64,
}

/// In-flight moves, their causes and their progress.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Moves {
    /// The intents, ordered by volume and member.
    pub intents: Vec<Intent>,
    /// Drains requested by an operator.
    pub drains: BTreeSet<Subject>,
    /// Whether all moves except repair are paused.
    pub paused: bool,
    /// Bytes of lost shards rebuilt since bootstrap.
    pub rebuilt_bytes: u64,
    /// Bytes that were moved for other reasons.
    pub moved_bytes: u64,
    /// Summary of the latest plan.
    pub plan: PlanNote,
    /// Recent move and rebuild rate while active, in bytes per second; 0 if unknown.
    pub rate: u64,
    /// Recent rebuild rate while active, in bytes per second; 0 if unknown.
    pub repair_rate: u64,
}

impl Moves {
    /// The intent for a shard.
    pub fn intent(&self, volume: VolumeId, member: u8) -> Option<&Intent> {
        let place = self
            .intents
            .binary_search_by_key(&(volume, member), |one| (one.volume, one.member));
        self.intents.get(place.ok()?)
    }

    /// Bytes moved and rebuilt since the latest plan.
    pub fn done_bytes(&self) -> u64 {
        let done = self.rebuilt_bytes.saturating_add(self.moved_bytes);
        done.saturating_sub(self.plan.done_before)
    }

    /// Bytes of the last plan that are still to be moved or rebuilt.
    pub fn backlog_bytes(&self) -> u64 {
        self.plan.bytes.saturating_sub(self.done_bytes())
    }

    /// The drives being drained.
    pub fn leaving(&self, topology: &Topology) -> BTreeSet<DriveId> {
        if self.drains.is_empty() {
            return BTreeSet::new();
        }
        let leaves = |drive: DriveId, enclosure| {
            self.drains.contains(&Subject::Drive(drive))
                || self.drains.contains(&Subject::Enclosure(enclosure))
        };
        let drives = topology.drives.values();
        drives
            .filter(|drive| leaves(drive.id, drive.enclosure))
            .map(|drive| drive.id)
            .collect()
    }
}

/// Whether a volume's members may move: its content is final (PROTOCOLS 12).
pub fn may_move(volume: &Volume) -> bool {
    volume.state == VolumeState::Sealed
}
