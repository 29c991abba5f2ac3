//! The invariants of Raft, checked across all processes while they run (PROTOCOLS 1 and 3).
//!
//! A breach loses data only if further faults follow at the right moment, so a client's history
//! would show it in very few runs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use enfilade_meta::api::encoding::decode;
use enfilade_meta::partition;
use enfilade_placement::{IntentId, PartitionId};
use openraft::entry::RaftEntry as _;
use openraft::{Instant as _, RaftMetrics};

use super::agree::applied_of;
use super::device::Device;
use super::folders::{self, Running};
use crate::raft::groups::Group;
use crate::raft::memory::MemoryStore;
use crate::raft::store::LogStore;
use crate::raft::types::{Entry, TypeConfig, Vote};
use enfilade_meta::read;

/// How long a leader serves reads after a follower's acknowledgement, by default.
const LEASE: Duration = Duration::from_millis(2250);

type Metrics = RaftMetrics<TypeConfig>;

/// The observed history of the replicas of one incarnation of a cluster.
#[derive(Default)]
pub struct Monitor {
    groups: BTreeMap<PartitionId, Observed>,
    /// Every device that a process has used, by number.
    devices: BTreeMap<usize, Device>,
    /// When each process last ended.
    ended: BTreeMap<u64, Duration>,
}

#[derive(Default)]
struct Observed {
    /// The highest index that each process has applied durably, on any of its devices.
    held: BTreeMap<u64, u64>,
    /// The highest index that any replica has applied.
    applied: u64,
    /// When the last message that each follower acknowledged was sent.
    acknowledged: BTreeMap<u64, Duration>,
    /// The replicas that root has assigned, by change.
    placements: BTreeMap<IntentId, BTreeSet<u64>>,
    /// The last change that the group's log records.
    change: IntentId,
    /// The index of the newest committed membership, its members, and the learners among them.
    members: Option<(u64, BTreeSet<u64>, BTreeSet<u64>)>,
}

impl Monitor {
    /// Records that the process of an enclosure has ended.
    pub fn end(&mut self, enclosure: u32, now: Duration) {
        self.ended.insert(enclosure.into(), now);
    }

    /// Checks the replicas of the process in `folder`. It must be called on that process's host.
    ///
    /// # Errors
    /// The invariant that does not hold.
    pub fn observe(&mut self, folder: &Path, now: Duration) -> Result<(), String> {
        let Some(running) = folders::running(folder) else {
            return Ok(());
        };
        let (number, device) = &running.device;
        self.devices.entry(*number).or_insert(device.clone());
        for group in running.service.groups().all() {
            let metrics = group.metrics();
            let ended = self.ended.get(&metrics.id).copied();
            let observed = self.groups.entry(group.id).or_default();
            let checked = check_durability(&group, &metrics, device, &self.devices)
                .and_then(|()| observed.check_leases(&group, &metrics, now, ended))
                .and_then(|()| observed.check_voter(&group, &metrics, device))
                .and_then(|()| observed.check_members(&group, &metrics, &running));
            let (id, process) = (group.id, running.id);
            checked.map_err(|what| format!("replica {process} of group {id} {what}"))?;
        }
        Ok(())
    }
}

fn applied(metrics: &Metrics) -> u64 {
    metrics.last_applied.map_or(0, |entry| entry.index)
}

/// The highest index that a store holds, in its log or in its rows.
fn reach(store: &MemoryStore, group: PartitionId) -> u64 {
    let last = store.last(group).expect("memory does not fail");
    let last = last.map(|last| decode::<Entry>(&last).expect("an entry").index());
    last.max(applied_of(store, group)).unwrap_or(0)
}

/// A vote is durable before it is cast, and an entry on a majority before it is applied.
fn check_durability(
    group: &Group,
    metrics: &Metrics,
    own: &Device,
    devices: &BTreeMap<usize, Device>,
) -> Result<(), String> {
    let vote = own.with_synced(|store| store.vote(group.id));
    let vote = vote.expect("memory does not fail");
    let stored = vote.map_or(0, |vote| {
        decode::<Vote>(&vote).expect("a vote").leader_id.term
    });
    let term = metrics.vote.leader_id.term;
    if stored < term {
        return Err(format!(
            "voted in term {term}, but has synced term {stored}"
        ));
    }
    let configs = metrics
        .committed_membership_config
        .get_joint_config()
        .iter();
    let majority = configs.map(|voters| voters.len() / 2 + 1).min();
    let index = applied(metrics);
    let holds = |device: &&Device| device.with_synced(|store| reach(store, group.id)) >= index;
    let holders = devices.values().filter(holds).count();
    // A snapshot or a split can bring an index before the monitor has seen all devices.
    match majority.is_some_and(|majority| holders < majority.min(devices.len())) {
        true => Err(format!(
            "applied entry {index}, which {holders} devices have synced"
        )),
        false => Ok(()),
    }
}

impl Observed {
    /// A leaseholder has applied all that any replica has, and its followers keep their promise.
    fn check_leases(
        &mut self,
        group: &Group,
        metrics: &Metrics,
        now: Duration,
        ended: Option<Duration>,
    ) -> Result<(), String> {
        let (own, newest) = (*group.applied().borrow(), self.applied);
        if own < newest && group.is_current() {
            return Err(format!(
                "would serve reads at entry {own}, after {newest} was applied"
            ));
        }
        self.applied = newest.max(own);
        for (follower, at) in metrics.heartbeat.iter().flatten() {
            if let Some(at) = at.filter(|_| *follower != metrics.id) {
                let known = self.acknowledged.entry(*follower).or_default();
                *known = now.saturating_sub(at.elapsed()).max(*known);
            }
        }
        let granted = self.acknowledged.get(&metrics.id).copied();
        match granted.is_some_and(|at| Some(at) < ended && now < at + LEASE) && group.may_vote() {
            true => Err("may vote during a lease that it granted before its restart".to_owned()),
            false => Ok(()),
        }
    }

    /// A replica that may vote holds what it once held.
    fn check_voter(
        &mut self,
        group: &Group,
        metrics: &Metrics,
        own: &Device,
    ) -> Result<(), String> {
        let (durable, reach) =
            own.with_synced(|store| (applied_of(store, group.id), reach(store, group.id)));
        let held = self.held.entry(metrics.id).or_default();
        *held = durable.unwrap_or(0).max(*held);
        // A replica that is leaving its group has stopped before it clears its rows.
        match reach < *held && group.may_vote() && metrics.running_state.is_ok() {
            true => Err(format!(
                "may vote with {reach} of the {held} entries that it had"
            )),
            false => Ok(()),
        }
    }

    /// Members come and go only for the last change that the log records, or a later one.
    fn check_members(
        &mut self,
        group: &Group,
        metrics: &Metrics,
        running: &Running,
    ) -> Result<(), String> {
        let view = running.service.known_view();
        let Some(view) = view.filter(|_| group.id != PartitionId::ROOT) else {
            return Ok(());
        };
        let (placed, change) = view.placed(group.id);
        if !placed.is_empty() {
            let placed = placed.iter().map(|id| u64::from(id.get()));
            self.placements.entry(change).or_default().extend(placed);
        }
        let committed = &metrics.committed_membership_config;
        let index = committed.log_id().map_or(0, |entry| entry.index);
        if self.members.as_ref().is_none_or(|known| known.0 < index) {
            let members: BTreeSet<u64> = committed.nodes().map(|(id, _)| *id).collect();
            let learners = committed.membership().non_write_voter_ids().collect();
            let valid: Vec<_> = self.placements.range(self.change..).collect();
            if let Some((_, before, were_learners)) = &self.members
                && !valid.is_empty()
            {
                let placed_in = |id| valid.iter().filter(|it| it.1.contains(id)).count();
                let mut added = members.difference(before);
                let mut dismissed = were_learners.difference(&members);
                if added.any(|id| placed_in(id) == 0)
                    || dismissed.any(|id| placed_in(id) == valid.len())
                {
                    return Err(format!(
                        "went from {before:?} to {members:?}, not {valid:?}"
                    ));
                }
            }
            self.members = Some((index, members, learners));
        }
        let recorded = group.with_rows(|rows| {
            partition::read::replica_change(rows, group.id).map_err(read::failed)
        });
        self.change = self.change.max(recorded.unwrap_or_default());
        Ok(())
    }
}
