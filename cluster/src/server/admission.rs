//! Room for what is under way: how many calls a process answers at once, and how many bytes of
//! commands it proposes (Raft's share of the byte budget, PROTOCOLS 16), for all of its groups.
//!
//! A call waits for its group: for a commit, or for a majority that confirms who leads. A group
//! without a majority keeps all that come for it until they are given up. So no group may have more
//! under way than there is room left: one that is stuck takes half of all, two take a third each,
//! and whoever comes for another one always finds some. Each may have one under way, however large.
//! What is refused was not acted on, and clients try again after a pause: nobody waits for room,
//! and no time has to be measured.

use std::collections::BTreeMap;

use enfilade_placement::PartitionId;
use parking_lot::Mutex;

use crate::api::Result;
use crate::api::error::MetadataError;

/// What is under way.
pub(super) struct AdmissionLimit {
    /// What is counted, in words.
    what: &'static str,
    max: usize,
    taken: Mutex<InFlight>,
}

#[derive(Default)]
struct InFlight {
    all: usize,
    /// That of each group that has any.
    groups: BTreeMap<PartitionId, usize>,
}

/// Room that is taken, until this is dropped.
pub(super) struct Permit<'a> {
    room: &'a AdmissionLimit,
    group: PartitionId,
    amount: usize,
}

impl AdmissionLimit {
    /// Room for so much of something.
    pub(super) fn new(what: &'static str, max: usize) -> Self {
        let taken = Mutex::default();
        Self { what, max, taken }
    }

    /// Takes room for something that goes to a group.
    ///
    /// # Errors
    /// When the group has its share already: nothing was done.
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
