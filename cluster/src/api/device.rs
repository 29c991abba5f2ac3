//! The device that holds a process's metadata replicas, and how much room it has (PROTOCOLS 8).

use enfilade_placement::EnclosureId;
use serde::{Deserialize, Serialize};

/// How much room a metadata device has. More room is less.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub enum FillLevel {
    /// Enough for everything.
    #[default]
    Ample,
    /// 85 % are in use: bytes of objects are kept elsewhere from now on.
    Tight,
    /// 90 % are in use: nothing new is written, but deletes, moves and splits go on.
    Full,
}

/// The former name of [`FillLevel`].
pub use self::FillLevel as Room;

impl FillLevel {
    /// From so many percent in use on it is [`Room::Tight`].
    pub const TIGHT_PERCENT: u64 = 85;
    /// From so many percent in use on it is [`Room::Full`].
    pub const FULL_PERCENT: u64 = 90;
    /// It has more room again only when so many percent less are in use.
    const BACK_PERCENT: u64 = 2;

    /// The room while so many percent are in use, when it was this before.
    #[must_use]
    pub const fn after(self, percent: u64) -> Self {
        let eased = percent.saturating_add(Self::BACK_PERCENT);
        let is_full = matches!(self, Self::Full) && eased >= Self::FULL_PERCENT;
        let is_tight = !matches!(self, Self::Ample) && eased >= Self::TIGHT_PERCENT;
        if percent >= Self::FULL_PERCENT || is_full {
            Self::Full
        } else if percent >= Self::TIGHT_PERCENT || is_tight {
            Self::Tight
        } else {
            Self::Ample
        }
    }
}

/// The metadata device of one process.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DeviceStatus {
    /// The enclosure of the process.
    pub replica: EnclosureId,
    /// The folder.
    pub folder: String,
    /// Bytes that metadata may take there: as set, or as many as the file system has for it.
    pub capacity: u64,
    /// Bytes that it takes.
    pub used: u64,
    /// Bytes that are set aside for when there is no room left.
    pub reserve: u64,
    /// Of those, bytes that are still there: fewer when there was none left.
    pub reserved: u64,
    /// What follows for writes.
    pub room: FillLevel,
    /// Why the replicas of the process do not run; empty when they do.
    pub failure: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_ends_at_its_limits_and_comes_back_a_little_below_them() {
        let mut room = FillLevel::default();
        let steps = [
            (84, FillLevel::Ample),
            (85, FillLevel::Tight),
            (84, FillLevel::Tight),
            (82, FillLevel::Ample),
            (90, FillLevel::Full),
            (88, FillLevel::Full),
            (87, FillLevel::Tight),
            (95, FillLevel::Full),
            (10, FillLevel::Ample),
        ];
        for (percent, then) in steps {
            room = room.after(percent);
            assert_eq!(room, then, "at {percent} %");
        }
    }
}
