//! Recent changes to the root state, from which deltas for watchers are computed. Pure.
//!
//! Only changed keys are kept; values come from the newest state. A delta can thus lead from any
//! observed state within the history to the newest.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use enfilade_placement::{DriveId, EnclosureId, PartitionId, VolumeId};

use crate::api::command::GroupTime;
use crate::api::root::RootView;
use crate::api::watch::{MapDelta, RootChanges, RootUpdate, by_shard};

/// Maximum number of keys in the history. A watcher that is further behind gets the full view.
const NAMES_MAX: usize = 10_000;

/// The newest observed root state, and the changes that led to it.
#[derive(Debug, Default)]
pub struct ChangeHistory {
    newest: Option<Arc<RootView>>,
    steps: VecDeque<Step>,
    names: usize,
}

/// The former name of [`ChangeHistory`].
pub type Told = ChangeHistory;

/// The keys that differ between two states.
#[derive(Debug, Default)]
struct Step {
    /// The revision of the older state.
    from: u64,
    enclosures: BTreeSet<EnclosureId>,
    drives: BTreeSet<DriveId>,
    volumes: BTreeSet<VolumeId>,
    buckets: BTreeSet<String>,
    partitions: BTreeSet<PartitionId>,
    intents: BTreeSet<(VolumeId, u8)>,
}

impl ChangeHistory {
    /// The newest observed state.
    pub fn newest(&self) -> Option<&Arc<RootView>> {
        self.newest.as_ref()
    }

    /// Records a state, unless a newer one was already observed.
    pub fn see(&mut self, view: &Arc<RootView>) {
        let Some(old) = self.newest.as_ref().filter(|old| old.revision > 0) else {
            self.newest = Some(Arc::clone(view));
            return;
        };
        if old.incarnation != view.incarnation {
            *self = Self::default();
        } else if old.revision < view.revision {
            let step = Step::between(old, view);
            self.names += step.len();
            self.steps.push_back(step);
            while self.names > NAMES_MAX {
                self.names -= self.steps.pop_front().map_or(0, |step| step.len());
            }
        } else {
            return;
        }
        self.newest = Some(Arc::clone(view));
    }

    /// Computes the update for a watcher at revision `have`, after `view` was observed.
    pub fn news(&self, view: &RootView, have: u64, time: GroupTime) -> RootUpdate {
        // Another caller may have recorded a newer state meanwhile.
        let view = self.newest.as_deref().unwrap_or(view);
        if have > 0 && have == view.revision {
            return RootUpdate::Same(time);
        }
        // A delta needs an observed base. Between two observed states a value may have changed and
        // reverted; no step lists it, so a watcher in between would keep the stale value.
        let Some(first) = self.steps.iter().position(|step| step.from == have) else {
            let view = view.clone();
            return RootUpdate::Whole(RootView { time, ..view });
        };
        let mut lacking = Step::default();
        self.steps
            .iter()
            .skip(first)
            .for_each(|step| lacking.add(step));
        RootUpdate::Changes(lacking.of(view, time))
    }
}

impl Step {
    fn between(old: &RootView, new: &RootView) -> Self {
        let intents = |view: &RootView| by_shard(&view.moves.intents);
        Self {
            from: old.revision,
            enclosures: differing(&old.topology.enclosures, &new.topology.enclosures),
            drives: differing(&old.topology.drives, &new.topology.drives),
            volumes: differing(&old.volumes, &new.volumes),
            buckets: differing(&old.buckets, &new.buckets),
            partitions: differing(&old.partitions, &new.partitions),
            intents: differing(&intents(old), &intents(new)),
        }
    }

    /// The number of keys, plus one for the step itself.
    fn len(&self) -> usize {
        1 + self.enclosures.len()
            + self.drives.len()
            + self.volumes.len()
            + self.buckets.len()
            + self.partitions.len()
            + self.intents.len()
    }

    fn add(&mut self, other: &Self) {
        self.enclosures.extend(&other.enclosures);
        self.drives.extend(&other.drives);
        self.volumes.extend(&other.volumes);
        self.buckets.extend(other.buckets.iter().cloned());
        self.partitions.extend(&other.partitions);
        self.intents.extend(&other.intents);
    }

    /// Builds the delta with the values of the newest state.
    fn of(&self, view: &RootView, time: GroupTime) -> RootChanges {
        let mut head = RootView {
            time,
            ..view.clone()
        };
        head.topology.enclosures.clear();
        head.topology.drives.clear();
        head.volumes.clear();
        head.buckets.clear();
        head.partitions.clear();
        head.moves.intents.clear();
        RootChanges {
            head,
            enclosures: values(&self.enclosures, &view.topology.enclosures),
            drives: values(&self.drives, &view.topology.drives),
            volumes: values(&self.volumes, &view.volumes),
            buckets: values(&self.buckets, &view.buckets),
            partitions: values(&self.partitions, &view.partitions),
            intents: values(&self.intents, &by_shard(&view.moves.intents)),
        }
    }
}

fn differing<K: Ord + Clone, V: PartialEq>(
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
) -> BTreeSet<K> {
    let changed = new
        .iter()
        .filter(|(name, value)| old.get(*name) != Some(*value));
    let gone = old.keys().filter(|name| !new.contains_key(*name));
    let changed = changed.map(|(name, _)| name);
    changed.chain(gone).cloned().collect()
}

fn values<K: Ord + Clone, V: Clone>(names: &BTreeSet<K>, of: &BTreeMap<K, V>) -> MapDelta<K, V> {
    let value = |name: &K| (name.clone(), of.get(name).cloned());
    names.iter().map(value).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::encoding::encode;
    use enfilade_placement::{Drive, DriveState, Generation};

    fn drive(number: u32) -> Drive {
        Drive {
            id: DriveId::new((u128::from(number) << 64) | 7),
            enclosure: EnclosureId::new(number / 24 + 1),
            slot: number % 24,
            capacity: 1 << 44,
            state: DriveState::Healthy,
            generation: Generation::new(1),
        }
    }

    fn large() -> RootView {
        let mut view = RootView {
            revision: 1,
            ..RootView::default()
        };
        for drive in (0..24_000).map(drive) {
            view.topology.drives.insert(drive.id, drive);
        }
        view
    }

    #[test]
    fn a_change_of_one_drive_is_told_in_few_bytes_whatever_there_is() {
        let mut told = ChangeHistory::default();
        let first = Arc::new(large());
        told.see(&first);
        let mut second = RootView::clone(&first);
        second.revision = 2;
        let id = drive(5).id;
        second.topology.drives.get_mut(&id).unwrap().state = DriveState::Slow;
        told.see(&Arc::new(second.clone()));
        let news = told.news(&second, 1, GroupTime(9));
        assert!(encode(&news).len() < 500, "{}", encode(&news).len());
        let heard = news.view(Some(&first)).unwrap();
        assert_eq!(
            heard,
            RootView {
                time: GroupTime(9),
                ..second.clone()
            }
        );
        let same = told.news(&second, 2, GroupTime(10));
        assert_eq!(same, RootUpdate::Same(GroupTime(10)));
    }

    #[test]
    fn who_has_a_state_that_was_not_seen_is_told_all() {
        let mut told = ChangeHistory::default();
        let mut view = large();
        told.see(&Arc::new(view.clone()));
        // A drive was slow at revision 2, which another leader told, and is not at 3.
        view.revision = 3;
        told.see(&Arc::new(view.clone()));
        let news = told.news(&view, 2, GroupTime(0));
        assert!(matches!(news, RootUpdate::Whole(_)));
        let news = told.news(&view, 1, GroupTime(0));
        assert!(matches!(news, RootUpdate::Changes(_)));
    }

    #[test]
    fn who_is_too_far_behind_or_knows_nothing_is_told_all() {
        let mut told = ChangeHistory::default();
        let mut view = large();
        told.see(&Arc::new(view.clone()));
        for revision in 2..20 {
            view.revision = revision;
            for number in 0..1_000 {
                let drive = view.topology.drives.get_mut(&drive(number).id).unwrap();
                drive.capacity = revision;
            }
            told.see(&Arc::new(view.clone()));
        }
        let whole = |have| matches!(told.news(&view, have, GroupTime(0)), RootUpdate::Whole(_));
        assert!(whole(0) && whole(1) && whole(5) && whole(20) && !whole(12) && !whole(19));
        assert!(told.names <= NAMES_MAX);
    }
}
