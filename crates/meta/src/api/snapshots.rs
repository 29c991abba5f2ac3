//! Immutable snapshots of a large value, at a cost per change that does not depend on its size.
//!
//! Readers share a snapshot through an `Arc`, so it cannot be changed in place. Once its last
//! reader has dropped a superseded snapshot, the changes that it lacks are replayed onto it, and it
//! becomes the next one. The value is cloned only while all superseded snapshots are in use.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

/// Maximum number of superseded snapshots that are kept for reuse.
const SPARES_MAX: usize = 6;

/// A superseded snapshot that lacks more changes than this is left to its readers.
const LAG_MAX: usize = 64;

type Change<T> = Box<dyn Fn(&mut T) + Send + Sync>;

/// The current snapshot of a value, and superseded ones for reuse.
pub struct Snapshots<T> {
    current: Arc<T>,
    /// Superseded snapshots, oldest first, each with the number of changes that it lacks.
    spares: VecDeque<(Arc<T>, usize)>,
    /// The changes that the oldest spare lacks, in order.
    changes: VecDeque<Change<T>>,
    clones: u64,
}

impl<T> Snapshots<T> {
    /// Starts with one snapshot.
    pub fn new(first: Arc<T>) -> Self {
        Self {
            current: first,
            spares: VecDeque::new(),
            changes: VecDeque::new(),
            clones: 0,
        }
    }

    /// The newest snapshot.
    pub const fn current(&self) -> &Arc<T> {
        &self.current
    }

    /// The number of updates that had to clone the value.
    pub const fn clones(&self) -> u64 {
        self.clones
    }
}

impl<T: Clone> Snapshots<T> {
    /// Makes a new snapshot by applying `change`, which must be deterministic: it runs once for
    /// each copy of the value. Snapshots that readers hold do not change.
    pub fn update(&mut self, change: impl Fn(&mut T) + Send + Sync + 'static) {
        let mut next = self.reclaim().unwrap_or_else(|| {
            self.clones += 1;
            T::clone(&self.current)
        });
        change(&mut next);
        let superseded = std::mem::replace(&mut self.current, Arc::new(next));
        self.spares.push_back((superseded, 0));
        self.spares.iter_mut().for_each(|(_, lag)| *lag += 1);
        self.spares.retain(|(_, lag)| *lag <= LAG_MAX);
        if self.spares.len() > SPARES_MAX {
            self.spares.pop_front();
        }
        self.changes.push_back(Box::new(change));
        let needed = self.spares.front().map_or(0, |(_, lag)| *lag);
        self.changes.drain(..self.changes.len() - needed);
    }

    /// Takes the oldest spare that has no readers, and brings it up to date.
    fn reclaim(&mut self) -> Option<T> {
        let is_free = |(spare, _): &(Arc<T>, usize)| Arc::strong_count(spare) == 1;
        let (spare, lag) = self.spares.remove(self.spares.iter().position(is_free)?)?;
        let mut value = Arc::into_inner(spare)?;
        for change in self.changes.range(self.changes.len() - lag..) {
            change(&mut value);
        }
        Some(value)
    }
}

impl<T: Default> Default for Snapshots<T> {
    fn default() -> Self {
        Self::new(Arc::default())
    }
}

impl<T: fmt::Debug> fmt::Debug for Snapshots<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.current.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::proptest;

    use super::*;

    #[test]
    fn the_number_of_clones_depends_on_the_readers_and_not_on_the_changes() {
        for held in 0..SPARES_MAX {
            let mut snapshots = Snapshots::<Vec<u32>>::default();
            let mut readers = VecDeque::new();
            for number in 0..1000 {
                snapshots.update(move |all| all.push(number));
                readers.push_back(Arc::clone(snapshots.current()));
                readers.drain(..readers.len().saturating_sub(held));
            }
            assert_eq!(snapshots.clones(), held.max(1) as u64);
        }
    }

    proptest! {
        #[test]
        fn a_snapshot_has_all_earlier_changes_and_no_later_ones(
            hold_for in vec(proptest::option::weighted(0.3, 0usize..100), 1..300)
        ) {
            let mut snapshots = Snapshots::<Vec<usize>>::default();
            let mut readers = Vec::new();
            for (number, hold_for) in hold_for.into_iter().enumerate() {
                snapshots.update(move |all| all.push(number));
                let until = number + hold_for.unwrap_or(0);
                readers.push((Arc::clone(snapshots.current()), number, until));
                for (snapshot, last, _) in &readers {
                    assert!(snapshot.iter().copied().eq(0..=*last));
                }
                readers.retain(|(.., until)| *until > number);
                assert!(snapshots.spares.len() <= SPARES_MAX);
                assert!(snapshots.changes.len() <= LAG_MAX);
            }
        }
    }
}
