//! Admission control across all groups of a process, for concurrent requests and for the bytes of
//! proposals in flight (Raft's share of the memory budget, PROTOCOLS 16).
//!
//! A request waits on its group, for a commit or for a quorum to confirm the leader, so a group
//! without a quorum holds its requests until they time out. No group may therefore hold more than
//! the remaining capacity: one stuck group takes half of the limit, two take a third each, and
//! other groups always find some. Each group may have one item in flight, however large. Rejected
//! requests have no effect and clients retry with backoff, so there is no queue and no timer.

use std::collections::BTreeMap;

use enfilade_meta::api::Result;
use enfilade_meta::api::error::MetadataError;
use enfilade_placement::PartitionId;
use parking_lot::Mutex;

/// A limit on work in flight, shared between groups.
pub(super) struct AdmissionLimit {
    /// The unit, for error messages.
    what: &'static str,
    max: usize,
    taken: Mutex<InFlight>,
}

#[derive(Default)]
struct InFlight {
    all: usize,
    /// The amount in flight per group; idle groups have no entry.
    groups: BTreeMap<PartitionId, usize>,
}

/// Admitted capacity, released on drop.
pub(super) struct Permit<'a> {
    room: &'a AdmissionLimit,
    group: PartitionId,
    amount: usize,
}

impl AdmissionLimit {
    /// Creates a limit of `max` units.
    pub(super) fn new(what: &'static str, max: usize) -> Self {
        let taken = Mutex::default();
        Self { what, max, taken }
    }

    /// Admits `amount` units for a group.
    ///
    /// # Errors
    /// When the group has used up its share. Nothing is admitted then.
    pub(super) fn take(&self, group: PartitionId, amount: usize) -> Result<Permit<'_>> {
        let mut taken = self.taken.lock();
        let left = self.max.saturating_sub(taken.all);
        let own = taken.groups.get(&group).copied().unwrap_or_default();
        if own > 0 && own.saturating_add(amount) > left {
            let what = self.what;
            let text = format!("group {group} has {own} {what} in flight; retry later");
            return Err(MetadataError::Unavailable(text));
        }
        taken.groups.insert(group, own.saturating_add(amount));
        taken.all = taken.all.saturating_add(amount);
        Ok(Permit {
            room: self,
            group,
            amount,
        })
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let mut taken = self.room.taken.lock();
        taken.all = taken.all.saturating_sub(self.amount);
        if let Some(own) = taken.groups.get_mut(&self.group) {
            *own = own.saturating_sub(self.amount);
            if *own == 0 {
                taken.groups.remove(&self.group);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes all that a group gets.
    fn fill(room: &AdmissionLimit, group: u32, amount: usize) -> Vec<Permit<'_>> {
        let take = || room.take(PartitionId::new(group), amount).ok();
        std::iter::from_fn(take).collect()
    }

    #[test]
    fn a_group_that_keeps_all_calls_leaves_room_for_every_other() {
        let room = AdmissionLimit::new("calls", 100);
        let stuck = fill(&room, 1, 1);
        assert_eq!(stuck.len(), 50);
        let second = fill(&room, 2, 1);
        assert_eq!(second.len(), 25);
        for group in 3..6 {
            assert!(!fill(&room, group, 1).is_empty(), "group {group}");
        }
        assert!(room.take(PartitionId::new(1), 1).is_err());
        drop((stuck, second));
        assert_eq!(fill(&room, 1, 1).len(), 50, "room comes back");
        assert!(room.taken.lock().groups.is_empty());
    }

    /// PROTOCOLS 16.
    #[test]
    fn commands_take_no_more_than_their_share_and_one_group_leaves_half_of_it() {
        let room = AdmissionLimit::new("bytes of commands", 1000);
        let many = fill(&room, 1, 100);
        assert_eq!(many.len(), 5);
        // Whatever others have, and however large it is.
        let large = room.take(PartitionId::new(2), 5000).unwrap();
        for group in [1, 2] {
            assert!(room.take(PartitionId::new(group), 1).is_err());
        }
        drop((many, large));
        assert!(room.taken.lock().groups.is_empty() && room.taken.lock().all == 0);
    }
}
