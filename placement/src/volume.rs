//! Volumes: containers of stripes with a fixed, ordered membership per epoch.

use serde::{Deserialize, Serialize};

use crate::ids::{DriveId, Epoch, VolumeId};
use crate::profile::Profile;

/// The lifecycle state of a volume (PROTOCOLS 12 and 14).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum VolumeState {
    /// Takes appends.
    Open,
    /// A member was late: takes no new extents until all members are back, or it is sealed.
    Suspended,
    /// Its epoch was raised; waits for the first member to fence.
    Sealing,
    /// Immutable; may move.
    Sealed,
    /// Deleted, because nothing in it was referenced.
    Retired,
}

/// A container of stripes: one profile and `k + m` ordered members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// Its id.
    pub id: VolumeId,
    /// Its erasure code.
    pub profile: Profile,
    /// The drive of each member, or none where it is vacant. Always `profile.width()` long.
    pub members: Vec<Option<DriveId>>,
    /// The version of the membership; older ones are refused.
    pub epoch: Epoch,
    /// Its lifecycle state.
    pub state: VolumeState,
    /// Bytes of a shard. The root state has the most that any shard had when it was sealed, which
    /// deletes do not lower. Listings and plans have the mean live size instead (PROTOCOLS 15).
    pub bytes: u64,
    /// Whether its members are spread less than the profile wants, because of the topology.
    pub violation: bool,
}

impl Volume {
    /// The tombstone of a retired volume, whose id is never reused. Its epoch supersedes every
    /// earlier state.
    pub fn retired(id: VolumeId, profile: Profile) -> Self {
        Self {
            id,
            profile,
            members: vec![None; profile.width()],
            epoch: Epoch::new(u64::MAX),
            state: VolumeState::Retired,
            bytes: 0,
            violation: false,
        }
    }

    /// The member index that a drive has here.
    pub fn member_of(&self, drive: DriveId) -> Option<usize> {
        self.members
            .iter()
            .position(|member| *member == Some(drive))
    }

    /// The drives of the members that are not vacant, with their index.
    pub fn present(&self) -> impl Iterator<Item = (usize, DriveId)> + '_ {
        self.members
            .iter()
            .enumerate()
            .filter_map(|(index, member)| Some((index, (*member)?)))
    }

    /// How many members are vacant.
    pub fn vacant(&self) -> usize {
        self.members
            .iter()
            .filter(|member| member.is_none())
            .count()
    }
}
