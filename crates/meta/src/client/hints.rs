//! A value per group that every request reads and few change, such as the group's leader.

use std::collections::BTreeMap;

use arc_swap::ArcSwap;
use enfilade_placement::PartitionId;

/// A cache that readers share without a lock. A change copies it. Correctness never depends on it.
pub(super) struct Hints<V>(ArcSwap<BTreeMap<PartitionId, V>>);

impl<V> Default for Hints<V> {
    fn default() -> Self {
        Self(ArcSwap::default())
    }
}

impl<V: Copy + PartialEq> Hints<V> {
    pub(super) fn get(&self, group: PartitionId) -> Option<V> {
        self.0.load().get(&group).copied()
    }

    /// Sets or removes the value of a group.
    pub(super) fn set(&self, group: PartitionId, value: Option<V>) {
        if self.get(group) == value {
            return;
        }
        self.0.rcu(|all| {
            let mut all = BTreeMap::clone(all);
            match value {
                Some(value) => all.insert(group, value),
                None => all.remove(&group),
            };
            all
        });
    }

    #[cfg(any(test, feature = "test-util"))]
    pub(super) fn clear(&self) {
        self.0.store(std::sync::Arc::default());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn only_a_change_copies_the_cache() {
        let (hints, [one, other]) = (Hints::default(), [1, 2].map(PartitionId::new));
        hints.set(one, Some(7));
        let before = hints.0.load_full();
        hints.set(one, Some(7));
        hints.set(other, None);
        assert!(Arc::ptr_eq(&before, &hints.0.load()));
        hints.set(other, Some(8));
        hints.set(one, None);
        assert_eq!([one, other].map(|group| hints.get(group)), [None, Some(8)]);
    }
}
