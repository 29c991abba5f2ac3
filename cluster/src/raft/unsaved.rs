//! The log entries that a purge leaves in the store, because a backup has yet to save them
//! (PROTOCOLS 9).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::env::Clock;
use enfilade_placement::{EnclosureId, PartitionId};
use parking_lot::Mutex;

/// A recorder that is silent for this long, as on a hung drive, keeps no entries.
const SILENCE: Duration = Duration::from_secs(60);

/// The time of a recorder's last report, and the last index that it has saved of each group.
type Progress = (Duration, BTreeMap<PartitionId, u64>);

/// The progress of the recorders of a process.
pub(crate) struct Unsaved {
    clock: Arc<dyn Clock>,
    recorders: Mutex<BTreeMap<EnclosureId, Progress>>,
}

impl Unsaved {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        let recorders = Mutex::default();
        Arc::new(Self { clock, recorders })
    }

    /// Records a recorder's progress. It needs every entry of a group that it does not list.
    pub(crate) fn report(&self, recorder: EnclosureId, saved: BTreeMap<PartitionId, u64>) {
        let now = self.clock.now();
        self.recorders.lock().insert(recorder, (now, saved));
    }

    /// The first index of a group that some recorder needs.
    pub(super) fn first(&self, group: PartitionId) -> u64 {
        let (now, recorders) = (self.clock.now(), self.recorders.lock());
        let active = recorders.values().filter(|(at, _)| now < *at + SILENCE);
        let saved = active.map(|(_, saved)| saved.get(&group).copied().unwrap_or(0));
        saved
            .min()
            .map_or(u64::MAX, |saved| saved.saturating_add(1))
    }
}
