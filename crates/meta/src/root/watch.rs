//! Recent changes to the root state, from which deltas for watchers are computed. Pure.
//!
//! Only changed keys are kept; values come from the newest state. A delta can thus lead from any
//! observed state within the history to the newest.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use enfilade_placement::{DriveId, EnclosureId, PartitionId, Topology, VolumeId};

use crate::api::command::GroupTime;
use crate::api::moves::Moves;
use crate::api::root::RootView;
use crate::api::snapshots::Snapshots;
use crate::api::watch::{MapDelta, RootChanges, RootUpdate, by_shard};
use crate::root::{read, written};
use crate::rows::{Rows, RowsError};

/// Maximum number of keys in the history. A watcher that is further behind gets the full view.
const NAMES_MAX: usize = 10_000;

/// The newest observed root state, and the changes that led to it.
#[derive(Debug, Default)]
pub struct ChangeHistory {
    newest: Option<Snapshots<RootView>>,
    steps: VecDeque<Step>,
    names: usize,
}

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
        self.newest.as_ref().map(Snapshots::current)
    }

    /// Records a state, unless a newer one was already observed.
    pub fn see(&mut self, view: &Arc<RootView>) {
        match self.newest().filter(|old| old.revision > 0) {
            None => {}
            Some(old) if old.incarnation != view.incarnation => *self = Self::default(),
            Some(old) if old.revision < view.revision => self.push(Step::between(old, view)),
            Some(_) => return,
        }
        self.newest = Some(Snapshots::new(Arc::clone(view)));
    }

    /// Records and returns the state in `rows`. Only the changed rows are read if `written` returns
    /// the keys written between two revisions. The view's time is that of its last change.
    ///
    /// # Errors
    /// When rows cannot be read or decoded.
    pub fn catch_up(
        &mut self,
        rows: &dyn Rows,
        written: impl FnOnce(u64, u64) -> Option<BTreeSet<Vec<u8>>>,
    ) -> Result<Arc<RootView>, RowsError> {
        let revision = read::revision(rows)?;
        if let Some(snapshots) = &mut self.newest {
            let old = Arc::clone(snapshots.current());
            if old.revision == revision {
                return Ok(old);
            }
            if let Some(keys) = written(old.revision, revision).filter(|_| old.revision > 0) {
                let changes = written::delta(rows, &old, &keys)?;
                let step = Step::of_delta(old.revision, &changes);
                snapshots.update(move |view| changes.apply(view));
                let view = Arc::clone(snapshots.current());
                self.push(step);
                return Ok(view);
            }
        }
        let view = Arc::new(read::view(rows)?);
        self.see(&view);
        Ok(view)
    }

    /// How often the view was cloned since it was last rebuilt.
    #[cfg(any(test, feature = "test-util"))]
    pub fn clones(&self) -> u64 {
        self.newest.as_ref().map_or(0, Snapshots::clones)
    }

    fn push(&mut self, step: Step) {
        self.names += step.len();
        self.steps.push_back(step);
        while self.names > NAMES_MAX {
            self.names -= self.steps.pop_front().map_or(0, |step| step.len());
        }
    }

    /// Computes the update for a watcher at revision `have`, after `view` was observed.
    pub fn news(&self, view: &RootView, have: u64, time: GroupTime) -> RootUpdate {
        // Another caller may have recorded a newer state meanwhile.
        let view = self.newest().map_or(view, |newest| &**newest);
        if have > 0 && have == view.revision {
            return RootUpdate::Same(time);
        }
        // A delta needs an observed base. Between two observed states a value may have changed and
        // reverted; no step lists it, so a watcher in between would keep the stale value.
        let Ok(first) = self.steps.binary_search_by_key(&have, |step| step.from) else {
            let view = view.clone();
            return RootUpdate::Whole(RootView { time, ..view });
        };
        let mut lacking = Step::default();
        self.steps.range(first..).for_each(|step| lacking.add(step));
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

    fn of_delta(from: u64, changes: &RootChanges) -> Self {
        Self {
            from,
            enclosures: names(&changes.enclosures),
            drives: names(&changes.drives),
            volumes: names(&changes.volumes),
            buckets: names(&changes.buckets),
            partitions: names(&changes.partitions),
            intents: names(&changes.intents),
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
        let intent = |&(volume, member): &(VolumeId, u8)| {
            ((volume, member), view.moves.intent(volume, member).cloned())
        };
        RootChanges {
            head: head(view, time),
            enclosures: values(&self.enclosures, &view.topology.enclosures),
            drives: values(&self.drives, &view.topology.drives),
            volumes: values(&self.volumes, &view.volumes),
            buckets: values(&self.buckets, &view.buckets),
            partitions: values(&self.partitions, &view.partitions),
            intents: self.intents.iter().map(intent).collect(),
        }
    }
}

/// Copies a view without its large collections.
fn head(view: &RootView, time: GroupTime) -> RootView {
    RootView {
        time,
        topology: Topology {
            chains: view.topology.chains.clone(),
            ..Topology::default()
        },
        volumes: BTreeMap::new(),
        buckets: BTreeMap::new(),
        partitions: BTreeMap::new(),
        moves: Moves {
            intents: Vec::new(),
            drains: view.moves.drains.clone(),
            ..view.moves
        },
        maintenance: view.maintenance.clone(),
        replicas: view.replicas.clone(),
        outs: view.outs.clone(),
        splits: view.splits.clone(),
        ..*view
    }
}

fn names<K: Ord + Clone, V>(delta: &[(K, Option<V>)]) -> BTreeSet<K> {
    delta.iter().map(|(name, _)| name.clone()).collect()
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
