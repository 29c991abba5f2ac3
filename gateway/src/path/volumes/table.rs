//! An immutable index of the unsealed volumes, so that a choice takes constant time and no lock.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use enfilade_meta::api::root::RootView;
use enfilade_placement::{DriveId, Incarnation, Volume, VolumeId, VolumeKind};

/// The inputs from which a table was built.
#[derive(Clone, Copy, Default)]
pub(super) struct Basis {
    /// The incarnation and the revision of the root view.
    pub(super) view: (Incarnation, u64),
    /// The number of failed appends so far.
    pub(super) failures: u64,
    /// The time at which the first exclusion ends.
    pub(super) until: Option<Duration>,
}

/// A volume, with the bytes in flight to each of its members.
struct Entry {
    volume: Arc<Volume>,
    usable: bool,
    in_flight: Vec<Arc<AtomicU64>>,
}

impl Entry {
    /// The bytes in flight to the busiest member.
    fn load(&self) -> u64 {
        let members = self.in_flight.iter();
        let loads = members.map(|bytes| bytes.load(Ordering::Relaxed));
        loads.max().unwrap_or(0)
    }
}

/// The unsealed volumes of one root view.
#[derive(Default)]
pub(super) struct Table {
    pub(super) basis: Basis,
    by_id: HashMap<VolumeId, Arc<Entry>>,
    usable: BTreeMap<VolumeKind, Vec<Arc<Entry>>>,
    /// Each table shares these counters with its predecessor.
    in_flight: HashMap<DriveId, Arc<AtomicU64>>,
}

impl Table {
    /// Builds the successor of this table.
    pub(super) fn next(
        &self,
        basis: Basis,
        root: &RootView,
        is_usable: impl Fn(&Volume) -> bool,
    ) -> Self {
        let mut next = Self {
            basis,
            ..Self::default()
        };
        for volume in root.volumes.values() {
            let counter = |(_, drive)| {
                let inherited = || self.in_flight.get(&drive).cloned().unwrap_or_default();
                Arc::clone(next.in_flight.entry(drive).or_insert_with(inherited))
            };
            let entry = Arc::new(Entry {
                volume: Arc::new(volume.clone()),
                usable: is_usable(volume),
                in_flight: volume.present().map(counter).collect(),
            });
            if entry.usable {
                let usable = next.usable.entry(volume.kind()).or_default();
                usable.push(Arc::clone(&entry));
            }
            next.by_id.insert(volume.id, entry);
        }
        next
    }

    /// The less loaded of the usable volumes of a kind at two positions, which wrap around. The
    /// first wins a tie.
    pub(super) fn pick(&self, kind: VolumeKind, positions: [u64; 2]) -> Option<Arc<Volume>> {
        let usable = self.usable.get(&kind)?;
        let at = |position: u64| {
            let index = position.checked_rem(usable.len() as u64)?;
            usable.get(usize::try_from(index).ok()?)
        };
        let entries = positions.into_iter().filter_map(at);
        let best = entries.min_by_key(|entry| entry.load())?;
        Some(Arc::clone(&best.volume))
    }

    /// Whether a volume is usable at its epoch.
    pub(super) fn is_usable(&self, volume: &Volume) -> bool {
        let entry = self.by_id.get(&volume.id);
        entry.is_some_and(|entry| entry.usable && entry.volume.epoch == volume.epoch)
    }

    /// Counts `bytes` as in flight to each member of a volume, unless it has been sealed.
    pub(super) fn begin(&self, volume: VolumeId, bytes: u64) -> Load {
        let entry = self.by_id.get(&volume).cloned();
        for counter in entry.iter().flat_map(|entry| &entry.in_flight) {
            counter.fetch_add(bytes, Ordering::Relaxed);
        }
        Load { entry, bytes }
    }

    /// The bytes in flight to all drives.
    #[cfg(test)]
    pub(super) fn in_flight(&self) -> u64 {
        let counters = self.in_flight.values();
        counters.map(|bytes| bytes.load(Ordering::Relaxed)).sum()
    }
}

/// Counts bytes as in flight to the members of a volume until dropped.
pub struct Load {
    entry: Option<Arc<Entry>>,
    bytes: u64,
}

impl Drop for Load {
    fn drop(&mut self) {
        for counter in self.entry.iter().flat_map(|entry| &entry.in_flight) {
            counter.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}
