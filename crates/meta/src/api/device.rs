//! Status and fill level of the device that holds a process's metadata replicas (PROTOCOLS 8).

use enfilade_placement::EnclosureId;
use serde::{Deserialize, Serialize};

/// The fill level of a metadata device, ordered from emptiest to fullest.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub enum FillLevel {
    /// No restrictions.
    #[default]
    Ample,
    /// 85 % used: object data is no longer stored inline.
    Tight,
    /// 90 % used: new writes are refused; deletes, moves and splits continue, as space permits.
    Full,
}

impl FillLevel {
    /// Usage threshold of [`FillLevel::Tight`], in percent.
    pub const TIGHT_PERCENT: u64 = 85;
    /// Usage threshold of [`FillLevel::Full`], in percent.
    pub const FULL_PERCENT: u64 = 90;
    /// Hysteresis: usage must fall this many points below a threshold to leave its level.
    const BACK_PERCENT: u64 = 2;

    /// The level that follows this one at the given usage.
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
    /// The metadata directory.
    pub folder: String,
    /// Bytes available to metadata: the configured limit, or what the file system offers besides
    /// the space for flushes and compactions.
    pub capacity: u64,
    /// Bytes used by metadata.
    pub used: u64,
    /// Size of the emergency reserve for a full device, in bytes.
    pub reserve: u64,
    /// Bytes of the reserve still held; fewer after the device has filled up.
    pub reserved: u64,
    /// The fill level, which restricts writes.
    pub room: FillLevel,
    /// Why the process's replicas have stopped; empty while they run.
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
