//! Compares the sensible profiles for hardware that is not bought yet.

use crate::capacity::{Rooms, writable_bytes};
use crate::durability::Rates;
use crate::ids::{ChainId, DriveId, EnclosureId, Generation};
use crate::intent::{ClassHardware, ClassIntent, MetadataHosts, SURVIVE_MAX, overhead};
use crate::profile::Profile;
use crate::rebuild::{RebuildSpeed, RebuildTimes};
use crate::topology::{Drive, DriveState, Enclosure, EnclosureState, Topology};

/// A cluster to size.
#[derive(Debug, Clone)]
pub struct Proposal {
    /// The number of drives of each enclosure, and the capacity of each of them.
    pub enclosures: Vec<(u32, u64)>,
    /// The profile with which the cluster is created.
    pub profile: Profile,
    /// The bytes of a shard at which its volume is sealed.
    pub volume_target: u64,
    /// The speed of rebuilds.
    pub speed: RebuildSpeed,
    /// The annual failure rates of a drive and of an enclosure.
    pub failures: (f64, f64),
}

/// The figures of one profile, with full drives.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Sizing {
    /// The profile.
    pub profile: Profile,
    /// Whether `class widen` would choose it.
    pub is_widened: bool,
    /// The object bytes that fit.
    pub usable: u64,
    /// The raw bytes that the spread leaves empty.
    pub stranded: u64,
    /// The number of enclosures that may be lost at once, with the metadata.
    pub enclosures: usize,
    /// The estimated annual durability.
    pub nines: f64,
    /// The times of rebuilds.
    pub rebuild: RebuildTimes,
}

impl Proposal {
    /// The initial profile, the widened one, and the roomiest for each number of lost enclosures;
    /// in the order of their overhead, from the highest. Profiles that lack drives are left out.
    pub fn sizings(&self) -> Vec<Sizing> {
        let topology = self.topology();
        let room = |drive: &Drive| Some(writable_bytes(drive.capacity, self.volume_target));
        let rooms = Rooms::new(&topology, room, |_| true);
        let drives = Vec::from_iter(self.enclosures.iter().map(|one| one.0 as usize));
        let mean = |drive: &Drive| room(drive).unwrap_or(0) / topology.drives.len() as u64;
        let drive_bytes = topology.drives.values().map(mean).sum();
        let times = |profile| self.speed.times(profile, &drives, drive_bytes);
        let rates: Rates = times(self.profile).rates(self.failures.0, self.failures.1);
        let resources = ClassHardware {
            drives: drives.clone(),
            metadata: MetadataHosts {
                enclosures: drives.len(),
                widest_m: self.profile.m(),
                most: 0,
            },
            rates,
            rebuilds: Some((self.speed, drive_bytes)),
        };
        let widened = rooms.widest(&resources, self.profile, &ClassIntent::default());
        let roomiest = |lost| {
            let survives = |profile| resources.survived(profile) >= lost;
            rooms.roomiest(resources.wide_profiles(), 0.0, survives)
        };
        let mut profiles = Vec::from_iter((0..=SURVIVE_MAX).filter_map(roomiest));
        profiles.extend(widened.into_iter().chain([self.profile]));
        profiles.retain(|profile| profile.width() <= topology.drives.len());
        profiles.sort_by(|a, b| overhead(*b).total_cmp(&overhead(*a)).then(a.cmp(b)));
        profiles.dedup();
        let size = |profile| {
            let (capacity, protection) = (rooms.capacity(profile), resources.protection(profile));
            Sizing {
                profile,
                is_widened: widened == Some(profile),
                usable: capacity.usable,
                stranded: capacity.stranded.into_values().sum(),
                enclosures: protection.enclosures,
                nines: protection.nines,
                rebuild: times(profile),
            }
        };
        profiles.into_iter().map(size).collect()
    }

    fn topology(&self) -> Topology {
        let mut topology = Topology::default();
        for (position, (drives, capacity)) in (0..).zip(&self.enclosures) {
            topology.add_planned(ChainId::new(1), position, *drives, *capacity);
        }
        topology
    }
}

impl Topology {
    /// Adds an enclosure that does not exist yet, with healthy drives.
    pub fn add_planned(&mut self, chain: ChainId, position: u32, drives: u32, capacity: u64) {
        let last = self.enclosures.keys().next_back();
        let id = last.map_or(EnclosureId::new(1), |id| id.next());
        let enclosure = Enclosure {
            id,
            chain,
            position,
            state: EnclosureState::Up,
            shard_address: String::new(),
            meta_address: String::new(),
            admin_address: String::new(),
        };
        self.enclosures.insert(id, enclosure);
        for slot in 0..drives {
            // Real drive ids are random, so these synthetic ones do not collide with them.
            let number = (u128::from(id.get()) << 32) | u128::from(slot);
            let drive = Drive {
                id: DriveId::new(u128::MAX - number),
                enclosure: id,
                slot,
                capacity,
                state: DriveState::Healthy,
                generation: Generation::new(1),
            };
            self.drives.insert(drive.id, drive);
        }
    }
}
