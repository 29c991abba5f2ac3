//! Balances the replicas of metadata groups over the enclosures (PROTOCOLS 1).
//!
//! Replicas move one at a time, best gain first, and only between enclosures whose loads differ by
//! at least 1.5 times the replica's weight. Each move thus reduces the sum of squared loads by at
//! least the squared weight, so balancing terminates, and small weight changes do not reverse a
//! move. With equal weights, no equally balanced layout needs fewer moves.

use std::collections::{BTreeMap, BTreeSet};

use super::{Constraints, improve};
use crate::ids::EnclosureId;
use crate::topology::{EnclosureState, Topology};

/// A group's inputs to balancing.
#[derive(Debug, Clone, Default)]
pub struct Group {
    /// The enclosures of its replicas, in order of their ids.
    pub replicas: Vec<EnclosureId>,
    /// The load of one replica, in a unit common to all groups; not 0.
    pub weight: u64,
    /// Enclosures whose replica stays where it is.
    pub fixed: BTreeSet<EnclosureId>,
    /// The constraints that every move must satisfy.
    pub wish: Constraints,
}

/// A move of a replica to another enclosure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shift {
    /// Index of its group.
    pub group: usize,
    /// The source enclosure.
    pub from: EnclosureId,
    /// The target enclosure.
    pub to: EnclosureId,
}

impl Shift {
    /// The enclosures of the group's replicas after this move, sorted by id.
    pub fn apply(&self, replicas: &[EnclosureId]) -> Vec<EnclosureId> {
        let kept = replicas.iter().copied().filter(|id| *id != self.from);
        let mut moved: Vec<_> = kept.chain([self.to]).collect();
        moved.sort_unstable();
        moved
    }
}

/// The move that improves the balance most; `None` if there is none.
///
/// Considers only enclosures that are up, and only groups whose replicas are all up: a degraded
/// group needs its remaining replicas. Expects layouts that [`improve`] leaves unchanged. Always
/// `None` in a single-process cluster, which has no metadata addresses.
pub fn next_shift(topology: &Topology, groups: &[Group]) -> Option<Shift> {
    let loads = loads(topology, groups);
    let mut best = (0, None);
    for (index, group) in groups.iter().enumerate() {
        if !group.replicas.iter().all(|id| loads.contains_key(id)) {
            continue;
        }
        let goes = |id: &&EnclosureId| !group.fixed.contains(*id);
        for from in group.replicas.iter().filter(goes) {
            for (to, load) in &loads {
                let shift = Shift {
                    group: index,
                    from: *from,
                    to: *to,
                };
                let gain = gain(loads.get(from).copied().unwrap_or(0), *load, group.weight);
                if gain > best.0 && fits(topology, group, &shift) {
                    best = (gain, Some(shift));
                }
            }
        }
    }
    best.1
}

/// The load of each enclosure that may hold replicas.
fn loads(topology: &Topology, groups: &[Group]) -> BTreeMap<EnclosureId, u64> {
    let hosts = topology.enclosures.values().filter(|enclosure| {
        enclosure.state == EnclosureState::Up && !enclosure.meta_address.is_empty()
    });
    let mut loads: BTreeMap<_, _> = hosts.map(|enclosure| (enclosure.id, 0u64)).collect();
    for group in groups {
        for id in &group.replicas {
            if let Some(load) = loads.get_mut(id) {
                *load = load.saturating_add(group.weight);
            }
        }
    }
    loads
}

/// Half the reduction in the sum of the two squared loads; 0 if they differ too little.
fn gain(from: u64, to: u64, weight: u64) -> u128 {
    let (apart, weight) = (u128::from(from.saturating_sub(to)), u128::from(weight));
    if apart * 2 < weight * 3 {
        return 0;
    }
    weight * (apart - weight)
}

/// Whether the group's layout after a move satisfies its constraints.
fn fits(topology: &Topology, group: &Group, shift: &Shift) -> bool {
    let Constraints {
        leaving, barred, ..
    } = &group.wish;
    let to = &shift.to;
    let free = !group.replicas.contains(to) && !leaving.contains(to) && !barred.contains(to);
    if !free {
        return false;
    }
    let moved = shift.apply(&group.replicas);
    improve(topology, &group.wish, &moved) == moved
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::{ProptestConfig, any, prop_assert, prop_assert_eq, proptest};

    use super::*;
    use crate::replicas::replica_count;
    use crate::sample;

    /// Enclosures that state addresses, so many on each chain.
    fn topology(chains: &[usize]) -> Topology {
        let enclosures: Vec<Vec<u32>> = chains.iter().map(|n| vec![1; *n]).collect();
        let slices: Vec<&[u32]> = enclosures.iter().map(Vec::as_slice).collect();
        let mut topology = sample::topology(&slices);
        for enclosure in topology.enclosures.values_mut() {
            enclosure.meta_address = "127.0.0.1:1".to_owned();
        }
        topology
    }

    /// A group with as many replicas as it should have, in enclosures that random numbers choose.
    fn group(topology: &Topology, order: &[u32], weight: u64) -> Group {
        let wish = Constraints {
            widest_m: 2,
            ..Constraints::default()
        };
        let mut ids: Vec<_> = topology.enclosures.keys().copied().zip(order).collect();
        ids.sort_by_key(|(_, order)| *order);
        let count = replica_count(wish.widest_m, topology.enclosures.len());
        let mut replicas: Vec<_> = ids.into_iter().map(|(id, _)| id).take(count).collect();
        replicas.sort_unstable();
        let replicas = improve(topology, &wish, &replicas);
        Group {
            replicas,
            weight,
            wish,
            ..Group::default()
        }
    }

    /// Moves until nothing is to be moved any more; answers how often.
    fn settle(topology: &Topology, groups: &mut [Group]) -> u64 {
        let mut moves = 0;
        while let Some(shift) = next_shift(topology, groups) {
            let group = &mut groups[shift.group];
            assert!(group.replicas.contains(&shift.from) && !group.fixed.contains(&shift.from));
            group.replicas = shift.apply(&group.replicas);
            moves += 1;
            assert!(moves < 10_000, "it does not end: {groups:?}");
        }
        moves
    }

    fn held(topology: &Topology, groups: &[Group]) -> Vec<u64> {
        loads(topology, groups).into_values().collect()
    }

    #[test]
    fn a_new_enclosure_gets_its_share_and_what_was_placed_by_hand_stays() {
        let old = topology(&[5]);
        let order = [1, 2, 3, 4, 5];
        let mut groups: Vec<Group> = (0..6).map(|_| group(&old, &order, 1)).collect();
        assert_eq!(next_shift(&old, &groups), None);
        let new = topology(&[6]);
        for group in &mut groups {
            group.fixed = [1, 2, 3, 4].map(EnclosureId::new).into();
        }
        assert_eq!(settle(&new, &mut groups), 3, "only of enclosure 5");
        groups.iter_mut().for_each(|group| group.fixed.clear());
        assert_eq!(settle(&new, &mut groups), 4);
        assert_eq!(held(&new, &groups), [5; 6]);
    }

    #[test]
    fn a_large_partition_counts_for_several_small_ones() {
        let three = topology(&[4]);
        let heavy = group(&three, &[1, 2, 3, 4], 10);
        let light = (0..9).map(|_| group(&three, &[4, 1, 2, 3], 1));
        let mut groups: Vec<Group> = std::iter::once(heavy).chain(light).collect();
        settle(&three, &mut groups);
        assert_eq!(groups[0].replicas, [1, 2, 3].map(EnclosureId::new));
        let held = held(&three, &groups);
        assert_eq!(held[3], 9, "all small ones are also there: {held:?}");
    }

    #[test]
    fn groups_that_lost_a_replica_and_enclosures_that_are_down_are_left_alone() {
        let mut topology = topology(&[7]);
        let order = [1, 2, 3, 4, 5, 6, 7];
        let groups: Vec<Group> = (0..4).map(|_| group(&topology, &order, 1)).collect();
        assert!(next_shift(&topology, &groups).is_some());
        let state = |topology: &mut Topology, id, state| {
            let enclosures = &mut topology.enclosures;
            enclosures.get_mut(&EnclosureId::new(id)).unwrap().state = state;
        };
        state(&mut topology, 1, EnclosureState::Down);
        assert_eq!(next_shift(&topology, &groups), None);
        state(&mut topology, 1, EnclosureState::Up);
        state(&mut topology, 6, EnclosureState::Suspect);
        let shift = next_shift(&topology, &groups).unwrap();
        assert_eq!(shift.to, EnclosureId::new(7));
        state(&mut topology, 7, EnclosureState::Down);
        assert_eq!(next_shift(&topology, &groups), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(512))]
        #[test]
        fn any_layout_gets_even_with_the_fewest_moves_and_then_stands_still(
            enclosures in 1usize..12,
            orders in vec(vec(any::<u32>(), 12), 1..20),
        ) {
            let topology = topology(&[enclosures]);
            let new = |order: &Vec<u32>| group(&topology, order, 7);
            let mut groups: Vec<Group> = orders.iter().map(new).collect();
            let before = held(&topology, &groups);
            let hosts = enclosures as u64;
            let all = before.iter().sum::<u64>() / 7;
            let (few, many) = (all / hosts, all.div_ceil(hosts));
            // What is above the most that one may hold has to go, and what lacks has to come.
            let above: u64 = before.iter().map(|held| (held / 7).saturating_sub(many)).sum();
            let below: u64 = before.iter().map(|held| few.saturating_sub(held / 7)).sum();
            prop_assert_eq!(settle(&topology, &mut groups), above.max(below));
            let after = held(&topology, &groups);
            prop_assert!(after.iter().all(|held| (few..=many).contains(&(held / 7))));
            prop_assert_eq!(next_shift(&topology, &groups), None);
        }

        #[test]
        fn whatever_replicas_weigh_moving_ends_and_never_goes_against_the_rules(
            chains in vec(1usize..5, 1..5),
            drawn in vec((vec(any::<u32>(), 20), 1u64..30, any::<bool>()), 1..12),
            drained in 0u32..20,
        ) {
            let topology = topology(&chains);
            let mut groups: Vec<Group> = Vec::new();
            for (order, weight, fixed) in &drawn {
                let mut new = group(&topology, order, *weight);
                new.wish.leaving.insert(EnclosureId::new(drained));
                new.replicas = improve(&topology, &new.wish, &new.replicas);
                if *fixed {
                    new.fixed.extend(new.replicas.first());
                }
                groups.push(new);
            }
            let before = groups.clone();
            settle(&topology, &mut groups);
            for (old, new) in before.iter().zip(&groups) {
                let improved = improve(&topology, &new.wish, &new.replicas);
                prop_assert_eq!(&improved, &new.replicas);
                prop_assert!(old.fixed.iter().all(|id| new.replicas.contains(id)));
                let leaving = EnclosureId::new(drained);
                prop_assert!(!new.replicas.contains(&leaving) || old.replicas.contains(&leaving));
            }
            // Where nothing else keeps replicas, no two enclosures differ by much.
            let free = chains.len() < 3 && drawn.iter().all(|(_, _, fixed)| !fixed);
            if free && !topology.enclosures.contains_key(&EnclosureId::new(drained)) {
                let held = held(&topology, &groups);
                let apart = held.iter().max().unwrap() - held.iter().min().unwrap();
                let heaviest = groups.iter().map(|group| group.weight).max().unwrap();
                prop_assert!(apart * 2 < heaviest * 3, "{:?}", held);
            }
        }
    }
}
