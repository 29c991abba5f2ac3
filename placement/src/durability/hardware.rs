//! Which enclosures and drives fail together because they share hardware.

use std::collections::BTreeMap;

use crate::ids::{DriveId, EnclosureId};

/// The machines of enclosures and the devices of drives. Unlisted ones share no hardware.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Hardware {
    machines: BTreeMap<EnclosureId, usize>,
    devices: BTreeMap<DriveId, usize>,
}

impl Hardware {
    /// Enclosures with equal `M` share a machine, and drives with equal `D` share a device.
    pub fn new<M: Ord, D: Ord>(
        machines: impl IntoIterator<Item = (EnclosureId, M)>,
        devices: impl IntoIterator<Item = (DriveId, D)>,
    ) -> Self {
        Self {
            machines: numbered(machines),
            devices: numbered(devices),
        }
    }

    /// A number for the machine of an enclosure, if it is known.
    pub fn machine(&self, enclosure: EnclosureId) -> Option<usize> {
        self.machines.get(&enclosure).copied()
    }

    /// A number for the device of a drive, if it is known.
    pub fn device(&self, drive: DriveId) -> Option<usize> {
        self.devices.get(&drive).copied()
    }
}

fn numbered<K: Ord, V: Ord>(places: impl IntoIterator<Item = (K, V)>) -> BTreeMap<K, usize> {
    let mut numbers = BTreeMap::new();
    let number = |(key, place)| {
        let next = numbers.len();
        (key, *numbers.entry(place).or_insert(next))
    };
    places.into_iter().map(number).collect()
}
