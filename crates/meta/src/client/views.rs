//! A client's cached root view, with an index of its partitions.

use std::ops::Deref;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use enfilade_placement::PartitionId;
use parking_lot::Mutex;

use crate::api::key::RowPrefix;
use crate::api::root::{Partition, RootView};
use crate::api::snapshots::Snapshots;
use crate::api::watch::RootChanges;

/// A root view in which partitions are found by binary search.
pub(super) struct RoutedView {
    pub(super) root: Arc<RootView>,
    /// The first row of each partition, in order.
    starts: Arc<[(RowPrefix, PartitionId)]>,
}

impl RoutedView {
    fn new(root: Arc<RootView>) -> Self {
        let partitions = root.partitions.values();
        let mut starts: Vec<_> = partitions.map(|one| (one.start.clone(), one.id)).collect();
        starts.sort();
        let starts = starts.into();
        Self { root, starts }
    }

    /// The partition that holds a row key.
    pub(super) fn partition_of(&self, row: &[u8]) -> Option<&Partition> {
        let first = self.ending_after(row).next();
        first.filter(|partition| partition.start.as_bytes() <= row)
    }

    /// The partitions that overlap the row range `from..to`, in key order.
    pub(super) fn covering(&self, from: &[u8], to: Option<&[u8]>) -> Vec<Partition> {
        let begins = |one: &&Partition| to.is_none_or(|to| one.start.as_bytes() < to);
        self.ending_after(from)
            .take_while(begins)
            .cloned()
            .collect()
    }

    fn ending_after(&self, row: &[u8]) -> impl Iterator<Item = &Partition> {
        let begun = (self.starts).partition_point(|(start, _)| start.as_bytes() <= row);
        self.starts[begun.saturating_sub(1)..]
            .iter()
            .filter_map(|(_, id)| self.root.partitions.get(id))
            .filter(move |one| one.end.as_ref().is_none_or(|end| row < end.as_bytes()))
    }
}

impl Deref for RoutedView {
    type Target = RootView;

    fn deref(&self) -> &RootView {
        &self.root
    }
}

/// The newest root view that a client has received. Readers take no lock.
#[derive(Default)]
pub(super) struct ViewCache {
    current: ArcSwapOption<RoutedView>,
    /// Locked while `current` is replaced.
    snapshots: Mutex<Snapshots<RootView>>,
}

impl ViewCache {
    pub(super) fn current(&self) -> Option<Arc<RoutedView>> {
        self.current.load_full()
    }

    /// Caches a full view unless a newer one is cached. Returns it, and whether it was cached.
    pub(super) fn replace(&self, view: RootView) -> (Arc<RoutedView>, bool) {
        let order = |view: &RootView| (view.incarnation, view.revision);
        let view = Arc::new(RoutedView::new(Arc::new(view)));
        let mut snapshots = self.snapshots.lock();
        let is_newest = order(snapshots.current()) <= order(&view);
        if is_newest {
            *snapshots = Snapshots::new(Arc::clone(&view.root));
            self.current.store(Some(Arc::clone(&view)));
        }
        (view, is_newest)
    }

    /// Applies a delta if the cached view is still at its base, revision `have`. A delta is not
    /// valid for any later revision, at which a value may have changed before it reverted.
    pub(super) fn advance(&self, have: u64, changes: RootChanges) {
        let mut snapshots = self.snapshots.lock();
        let Some(old) = self.current().filter(|old| old.revision == have) else {
            return;
        };
        let keeps_ranges = changes.partitions.is_empty();
        snapshots.update(move |view| changes.apply(view));
        let root = Arc::clone(snapshots.current());
        let view = match keeps_ranges {
            true => RoutedView {
                root,
                starts: Arc::clone(&old.starts),
            },
            false => RoutedView::new(root),
        };
        self.current.store(Some(Arc::new(view)));
    }
}

#[cfg(test)]
mod tests;
