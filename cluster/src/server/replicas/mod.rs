//! Replica placement for the metadata groups: the changes that the root leader starts, and the
//! deletion of replicas removed from this process (PROTOCOLS 1).

pub(super) mod leader_check;
pub(super) mod leaders;
pub(super) mod membership;
pub(super) mod rebalance;
pub(super) mod rebuild;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::moves::Subject;
use enfilade_meta::api::replicas::ReplicaChange;
use enfilade_meta::api::root::{RootCommand, RootView};
use enfilade_meta::client::in_process;
use enfilade_placement::replicas::even::{Group, next_shift};
use enfilade_placement::replicas::{Constraints, improve};
use enfilade_placement::{EnclosureId, EnclosureState, PartitionId, RequestId};

use super::MetadataService;
use crate::metrics::metrics;

/// Returns the replica changes that bring every group to its desired placement. `m` is the most
/// parity fragments of any class.
pub(super) fn plan(view: &RootView, m: usize) -> Vec<RootCommand> {
    let mut loads = loads(view);
    let next = |group| {
        let from = view.replicas_of(group).to_vec();
        let running = view.replicas.changes.get(&group);
        if running.is_some_and(|change| is_sound(view, change)) || view.splits.contains_key(&group)
        {
            return None;
        }
        let mut wish = wish(view, m, group);
        wish.loads = std::mem::take(&mut loads);
        let to = improve(&view.topology, &wish, &from);
        loads = wish.loads;
        let wanted = running.map_or(&from, |change| &change.to);
        if to == *wanted {
            return None;
        }
        for id in &to {
            *loads.entry(*id).or_default() += 1;
        }
        for id in wanted {
            let load = loads.entry(*id).or_default();
            *load = load.saturating_sub(1);
        }
        Some(RootCommand::BeginReplicas {
            group,
            replaces: running.map(|change| change.id),
            from,
            to,
            placed: None,
        })
    };
    view.groups().filter_map(next).collect()
}

/// Counts the replicas per enclosure, assuming that changes in flight complete.
fn loads(view: &RootView) -> BTreeMap<EnclosureId, usize> {
    let mut loads = BTreeMap::new();
    for id in view.groups().flat_map(|group| view.placed(group).0) {
        *loads.entry(*id).or_default() += 1;
    }
    loads
}

/// Returns the change that best balances replica load across enclosures; `weight` gives the cost of
/// one replica of a group. Balancing has the lowest priority: it returns `None` while any other
/// change or split is pending, or moves are paused. Groups with a single replica stay together,
/// because each further enclosure that held one could stop the cluster.
pub(super) fn even(
    view: &RootView,
    m: usize,
    weight: impl Fn(PartitionId) -> u64,
) -> Option<RootCommand> {
    if !is_calm(view, m) {
        return None;
    }
    let is_replicated = |id: &PartitionId| view.replicas_of(*id).len() > 1;
    let ids: Vec<PartitionId> = view.groups().filter(is_replicated).collect();
    let group = |id: &PartitionId| Group {
        replicas: view.replicas_of(*id).to_vec(),
        weight: weight(*id),
        fixed: placed(view, *id),
        wish: wish(view, m, *id),
    };
    let groups: Vec<Group> = ids.iter().map(group).collect();
    let shift = next_shift(&view.topology, &groups)?;
    let (group, from) = (*ids.get(shift.group)?, &groups.get(shift.group)?.replicas);
    Some(RootCommand::BeginReplicas {
        group,
        from: from.clone(),
        to: shift.apply(from),
        replaces: None,
        placed: None,
    })
}

/// Whether every group has its desired placement, no split is running and moves are not paused.
pub(super) fn is_calm(view: &RootView, m: usize) -> bool {
    let still = view.replicas.changes.is_empty() && view.splits.is_empty();
    still && !view.moves.paused && plan(view, m).is_empty()
}

/// The enclosures to which an operator pinned replicas of a group.
fn placed(view: &RootView, group: PartitionId) -> BTreeSet<EnclosureId> {
    let placed = view.replicas.placed.iter();
    let of_group = placed.filter(|(of, _)| *of == group);
    of_group.map(|(_, enclosure)| *enclosure).collect()
}

/// Returns the draining enclosures that replicas have yet to leave; shard moves wait for them.
/// Excludes enclosures whose replicas have nowhere else to go.
pub(super) fn left(view: &RootView, m: usize) -> BTreeSet<EnclosureId> {
    let leaving = leaving(view);
    if leaving.is_empty() {
        return leaving;
    }
    let planned = plan(view, m);
    let begun = view.replicas.changes.values();
    let begun = begun.map(|change| (&change.from, &change.to));
    let planned = planned.iter().filter_map(|command| match command {
        RootCommand::BeginReplicas { from, to, .. } => Some((from, to)),
        _ => None,
    });
    let goes = |(from, to): (&Vec<EnclosureId>, &Vec<EnclosureId>)| -> Vec<EnclosureId> {
        let gone = from.iter().filter(|id| !to.contains(id));
        gone.filter(|id| leaving.contains(id)).copied().collect()
    };
    begun.chain(planned).flat_map(goes).collect()
}

/// The enclosures being drained.
fn leaving(view: &RootView) -> BTreeSet<EnclosureId> {
    let drains = view.moves.drains.iter();
    let enclosures = drains.filter_map(|subject| match subject {
        Subject::Enclosure(id) => Some(*id),
        Subject::Drive(_) => None,
    });
    enclosures.collect()
}

fn wish(view: &RootView, m: usize, group: PartitionId) -> Constraints {
    let leftovers = view.replicas.leftovers.keys();
    let of_group = leftovers.filter(|(of, _)| *of == group);
    Constraints {
        widest_m: m,
        most: usize::try_from(view.replicas.most).unwrap_or(usize::MAX),
        leaving: leaving(view),
        barred: of_group.map(|(_, enclosure)| *enclosure).collect(),
        loads: BTreeMap::new(),
    }
}

/// Whether a change can complete: no target is draining or marked out, and every new one is up.
fn is_sound(view: &RootView, change: &ReplicaChange) -> bool {
    let leaving = leaving(view);
    change.to.iter().all(|id| {
        let state = view.topology.enclosures.get(id).map(|one| one.state);
        let fit = match change.from.contains(id) {
            true => state != Some(EnclosureState::Out),
            false => state == Some(EnclosureState::Up),
        };
        fit && !leaving.contains(id)
    })
}

impl MetadataService {
    /// Whether a removed replica either exists here already or never will. A partition that split
    /// while this process was down still holds the child's keys here. The child appears when the
    /// split is applied and must be deleted after that, or it would remain untracked.
    fn is_born(&self, view: &RootView, group: PartitionId) -> bool {
        let groups = self.groups();
        let Some(partition) = view.partitions.get(&group) else {
            return true;
        };
        let range = (partition.start.clone(), partition.end.clone());
        let here = groups.parts.rows.position(group);
        matches!(here, Ok(Some(_))) || groups.check_free(group, &range).is_ok()
    }

    /// Deletes the local replicas that were removed from their groups and reports that to root.
    /// Uses a fresh root view, because the local one may predate a replica's return.
    pub(super) async fn clear_leftovers(&self) {
        let (own, client) = (self.0.replica, in_process::client(self));
        let view = match client.watch_shared(0, Duration::ZERO).await {
            Ok(view) => view,
            Err(error) => {
                tracing::debug!(%error, "failed to look up removed replicas; will retry");
                return;
            }
        };
        for ((group, enclosure), change) in &view.replicas.leftovers {
            if *enclosure != own {
                continue;
            }
            if !self.is_born(&view, *group) {
                continue;
            }
            // A replica cannot return before this process reports its deletion. An earlier report
            // may have arrived late, so check again against the newest view.
            let still_left = || {
                let known = self.known_view();
                let newest = known.filter(|known| known.revision > view.revision);
                let newest = newest.as_deref().unwrap_or(&view);
                newest.replicas.leftovers.get(&(*group, own)) == Some(change)
            };
            match self.0.groups.leave(*group, still_left).await {
                Ok(true) => {}
                Ok(false) => {
                    tracing::trace!(target: "guard", "a replica not proven left over is kept");
                    continue;
                }
                Err(error) => {
                    tracing::error!(%group, %error, "failed to delete a removed replica");
                    continue;
                }
            }
            tracing::info!(%group, "deleted the data of a removed replica");
            metrics().forget_group(&group.to_string());
            let command = RootCommand::ReplicaCleared {
                group: *group,
                enclosure: own,
                change: *change,
            };
            let request = RequestId::new(self.0.env.random.next_u128());
            if let Err(error) = client.root(request, command).await {
                tracing::debug!(%group, %error, "failed to report a replica deletion; will retry");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use enfilade_placement::{Chain, ChainId, Enclosure, Epoch, IntentId, Profile, Topology};

    use super::*;
    use enfilade_meta::api::key::RowPrefix;
    use enfilade_meta::api::root::Partition;

    /// The parity fragments of the only class.
    const M: usize = 1;

    fn ids(numbers: &[u32]) -> Vec<EnclosureId> {
        numbers.iter().copied().map(EnclosureId::new).collect()
    }

    /// So many enclosures that are up, the root group in the first three.
    fn view(enclosures: u32) -> RootView {
        let chain = ChainId::new(1);
        let enclosure = |id: u32| Enclosure {
            id: EnclosureId::new(id),
            chain,
            position: id,
            state: EnclosureState::Up,
            shard_address: String::new(),
            meta_address: format!("10.0.0.{id}:1"),
            admin_address: String::new(),
        };
        let enclosures = (1..=enclosures).map(|id| (EnclosureId::new(id), enclosure(id)));
        let mut view = RootView {
            profile: Some(Profile::new(2, 1).unwrap()),
            topology: Topology {
                chains: BTreeMap::from([(
                    chain,
                    Chain {
                        id: chain,
                        closed: false,
                    },
                )]),
                enclosures: enclosures.collect(),
                drives: BTreeMap::new(),
            },
            ..RootView::default()
        };
        view.replicas.root = ids(&[1, 2, 3]);
        view
    }

    /// Adds a partition that is where the root group is.
    fn add(view: &mut RootView, id: PartitionId) {
        let partition = Partition {
            id,
            epoch: Epoch::FIRST,
            start: RowPrefix::default(),
            end: None,
            replicas: ids(&[1, 2, 3]),
            change: IntentId::new(0),
        };
        view.partitions.insert(id, partition);
    }

    fn set(view: &mut RootView, id: u32, state: EnclosureState) {
        let enclosures = &mut view.topology.enclosures;
        enclosures.get_mut(&EnclosureId::new(id)).unwrap().state = state;
    }

    fn wanted(view: &RootView) -> Option<Vec<EnclosureId>> {
        match plan(view, M).pop() {
            Some(RootCommand::BeginReplicas { to, .. }) => Some(to),
            _ => None,
        }
    }

    #[test]
    fn a_change_whose_goal_has_died_is_replaced_also_where_an_old_member_died() {
        let mut view = view(5);
        set(&mut view, 3, EnclosureState::Out);
        assert_eq!(wanted(&view), Some(ids(&[1, 2, 4])));
        let change = ReplicaChange {
            id: IntentId::new(1),
            group: PartitionId::ROOT,
            from: ids(&[1, 2, 3]),
            to: ids(&[1, 2, 4]),
            touched: ids(&[1, 2, 3, 4]).into_iter().collect(),
        };
        view.replicas.changes.insert(PartitionId::ROOT, change);
        assert_eq!(wanted(&view), None, "it is under way");
        set(&mut view, 2, EnclosureState::Out);
        assert_eq!(wanted(&view), Some(ids(&[1, 4, 5])));
        // Without another place it stays as it is.
        set(&mut view, 5, EnclosureState::Down);
        assert_eq!(wanted(&view), None);
    }

    #[test]
    fn the_replica_count_follows_the_class_with_the_most_parity() {
        let view = view(8);
        let count = |m| match plan(&view, m).pop() {
            Some(RootCommand::BeginReplicas { to, .. }) => to.len(),
            _ => view.replicas.root.len(),
        };
        assert_eq!([1, 2, 3, 4].map(count), [3, 5, 7, 7]);
    }

    #[test]
    fn evenness_waits_for_all_else_and_leaves_what_was_placed_by_hand() {
        let mut view = view(4);
        for id in [1, 2] {
            add(&mut view, PartitionId::new(id));
        }
        let next = |view: &RootView| match even(view, M, |_| 1000) {
            Some(RootCommand::BeginReplicas { group, to, .. }) => Some((group, to)),
            _ => None,
        };
        let (group, to) = next(&view).unwrap();
        assert!(to.contains(&EnclosureId::new(4)), "{group}: {to:?}");
        view.moves.paused = true;
        assert_eq!(next(&view), None);
        view.moves.paused = false;
        for group in view.groups().collect::<Vec<_>>() {
            let placed = [1, 3].map(|id| (group, EnclosureId::new(id)));
            view.replicas.placed.extend(placed);
        }
        assert_eq!(next(&view).unwrap().1, ids(&[1, 3, 4]));
        // What was lost is replaced first.
        set(&mut view, 2, EnclosureState::Out);
        assert_eq!(next(&view), None);
        assert_eq!(plan(&view, M).len(), 3);
    }

    #[test]
    fn single_replicas_are_not_spread_over_enclosures() {
        let mut view = view(2);
        view.replicas.root = ids(&[1]);
        for id in [1, 2, 3].map(PartitionId::new) {
            add(&mut view, id);
            view.partitions.get_mut(&id).unwrap().replicas = ids(&[1]);
        }
        assert!(is_calm(&view, M));
        assert!(even(&view, M, |_| 1000).is_none());
    }

    #[test]
    fn replicas_that_are_replaced_together_go_to_different_enclosures() {
        let mut view = view(6);
        add(&mut view, PartitionId::new(1));
        set(&mut view, 3, EnclosureState::Out);
        let new = plan(&view, M)
            .into_iter()
            .filter_map(|command| match command {
                RootCommand::BeginReplicas { to, .. } => to.last().copied(),
                _ => None,
            });
        assert_eq!(new.collect::<Vec<_>>(), ids(&[4, 5]));
    }

    #[test]
    fn only_what_is_drained_and_can_be_left_holds_shards_back() {
        let mut view = view(4);
        assert!(left(&view, M).is_empty());
        set(&mut view, 3, EnclosureState::Out);
        assert!(left(&view, M).is_empty(), "what it held is rebuilt");
        set(&mut view, 3, EnclosureState::Up);
        let drained = Subject::Enclosure(EnclosureId::new(1));
        view.moves.drains.insert(drained);
        assert_eq!(left(&view, M), ids(&[1]).into_iter().collect());
        view.replicas.root = ids(&[2, 3, 4]);
        assert!(left(&view, M).is_empty());
    }
}
