//! Membership changes: each group's leader converges its voters to the set that root assigns
//! (PROTOCOLS 1).
//!
//! A replica joins as a learner and is promoted once it has caught up from the log or a streamed
//! snapshot, so it never weakens the quorum. Departing replicas are removed in the same joint
//! change; a departing leader transfers leadership first. Each step is derived from the current
//! membership and root state, so any leader can resume a change.
//!
//! A leader's root view may be stale and list a replica that has since left and deleted its
//! acknowledged entries. The group's log therefore records the last change that a leader acted on,
//! and no leader acts on an earlier one. The root group always knows its own changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::command::PartitionCommand;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::root::{RootCommand, RootView};
use enfilade_meta::api::{MetadataClient, Result};
use enfilade_meta::bugs::Bug;
use enfilade_meta::call::{Answer, Call};
use enfilade_meta::client::{call_replica, in_process};
use enfilade_meta::partition;
use enfilade_placement::{EnclosureId, IntentId, PartitionId, RequestId};
use openraft::{BasicNode, ChangeMembers, Instant as _};

use crate::raft::groups::{FIRST_PARTITION, Group};
use crate::server::{MetadataService, read};

/// A learner that lags by fewer entries has caught up; some entries are always in flight.
const CAUGHT_UP: u64 = 2000;

/// Timeout of one step, which also covers a loss of leadership.
const STEP_MAX: Duration = Duration::from_secs(10);

/// The next step of a group's membership change.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Wait for learners to catch up.
    None,
    /// The membership matches the target.
    Done,
    /// Complete a joint change that a previous leader left unfinished.
    Settle,
    /// Add these learners.
    Learn(BTreeSet<u64>),
    /// Remove these learners.
    Dismiss(BTreeSet<u64>),
    /// Replace the voters with this set.
    Vote(BTreeSet<u64>),
}

/// The members of a group, as its leader sees them.
#[derive(Debug, Default)]
struct Members {
    /// Whether the group is in a joint configuration.
    joint: bool,
    voters: BTreeSet<u64>,
    /// Each learner's lag, in entries.
    learners: BTreeMap<u64, u64>,
}

/// The next step towards `wanted` voters.
fn step(wanted: &BTreeSet<u64>, members: &Members) -> Step {
    if members.joint {
        return Step::Settle;
    }
    let Members {
        voters, learners, ..
    } = members;
    let missing: BTreeSet<u64> = wanted.difference(voters).copied().collect();
    let unknown = |id: &&u64| !learners.contains_key(id);
    let new: BTreeSet<u64> = missing.iter().filter(unknown).copied().collect();
    if !new.is_empty() {
        return Step::Learn(new);
    }
    let unwanted = |id: &&u64| !wanted.contains(id);
    let unwanted: BTreeSet<u64> = learners.keys().filter(unwanted).copied().collect();
    if !unwanted.is_empty() {
        return Step::Dismiss(unwanted);
    }
    if missing.is_empty() {
        return match voters == wanted {
            true => Step::Done,
            false => Step::Vote(wanted.clone()),
        };
    }
    let caught_up = |id: &&u64| learners.get(id).is_some_and(|behind| *behind < CAUGHT_UP);
    let ready: BTreeSet<u64> = missing.iter().filter(caught_up).copied().collect();
    if ready == missing {
        return Step::Vote(wanted.clone());
    }
    // A group that only grows promotes the ready learners early, but never to an even number of
    // voters, which tolerates no more failures than one voter fewer.
    let larger: BTreeSet<u64> = voters.union(&ready).copied().collect();
    if voters.is_subset(wanted) && !ready.is_empty() && !larger.len().is_multiple_of(2) {
        return Step::Vote(larger);
    }
    Step::None
}

/// Returns a group's members. An unresponsive learner gets the maximum lag, however short the log,
/// so that it is not promoted.
fn members_of(group: &Group, silence_max: Duration) -> Members {
    let state = group.metrics();
    let heard = state.heartbeat.clone().unwrap_or_default();
    let answers = |id: &u64| {
        let heard = heard.get(id).copied().flatten();
        heard.is_some_and(|heard| heard.elapsed() < silence_max)
    };
    let members = state.membership_config.membership();
    let last = state.last_log_index.unwrap_or(0);
    let progress = state.replication.clone().unwrap_or_default();
    let behind = members.non_write_voter_ids().map(|id| {
        let matched = progress.get(&id).cloned().flatten();
        let behind = matched.map_or(u64::MAX, |log_id| last.saturating_sub(log_id.index));
        (id, if answers(&id) { behind } else { u64::MAX })
    });
    Members {
        joint: members.get_joint_config().len() > 1,
        voters: members.voter_ids().collect(),
        learners: behind.collect(),
    }
}

fn raft_ids(replicas: &[EnclosureId]) -> BTreeSet<u64> {
    replicas.iter().map(|id| u64::from(id.get())).collect()
}

impl MetadataService {
    /// Whether the known root state assigns a replica of the group to this process. A process
    /// without any root state accepts the root group, since the sender is authenticated.
    pub(crate) fn is_placed_here(&self, group: PartitionId) -> bool {
        let own = self.0.replica;
        let Some(view) = self.known_view() else {
            return group == PartitionId::ROOT;
        };
        let left = view.replicas.leftovers.contains_key(&(group, own));
        let (placed, _) = view.placed(group);
        !left && (placed.contains(&own) || view.replicas_of(group).contains(&own))
    }

    /// Whether the known root state shows a pending membership change or split for a group that
    /// this replica leads. This local check avoids a quorum round trip for each of the many idle
    /// groups.
    pub(crate) fn has_work(&self, group: &Group, view: &RootView) -> bool {
        let id = group.id;
        let unborn = id == PartitionId::ROOT && self.0.groups.get(FIRST_PARTITION).is_none();
        let mut splits = view.splits.values();
        let divided = splits.any(|one| one.partition == id || one.child == id);
        if unborn || divided || view.replicas.changes.contains_key(&id) {
            return true;
        }
        let (placed, _) = view.placed(id);
        let members = members_of(group, self.0.settings.raft.election_max);
        let next = step(&raft_ids(placed), &members);
        !placed.is_empty() && !matches!(next, Step::None | Step::Done)
    }

    /// Performs the next membership step for a group that this replica leads.
    pub(crate) async fn keep_members(&self, group: &Arc<Group>) {
        if group.id == PartitionId::ROOT && self.0.groups.get(FIRST_PARTITION).is_none() {
            // A crash may have interrupted the bootstrap before any other replica joined.
            self.finish_birth(group).await;
        }
        // A step that times out may be partly done; the next iteration derives what remains.
        match tokio::time::timeout(STEP_MAX, self.take_step(group)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::debug!(group = %group.id, %error, "membership change failed; will retry");
            }
            Err(_) => tracing::warn!(group = %group.id, "membership change timed out; will retry"),
        }
    }

    async fn take_step(&self, group: &Arc<Group>) -> Result<()> {
        // Apply everything that previous leaders acted on.
        group.linearize().await?;
        let view = match group.id {
            PartitionId::ROOT => Some(self.local_view()?),
            _ => self.known_view(),
        };
        let Some(view) = view.filter(|view| view.revision > 0) else {
            return Ok(());
        };
        let (placed, change) = view.placed(group.id);
        if placed.is_empty() {
            return Ok(());
        }
        let wanted = raft_ids(placed);
        let silence_max = self.0.settings.raft.election_max;
        let members = members_of(group, silence_max);
        let next = step(&wanted, &members);
        let begun = view.replicas.changes.contains_key(&group.id);
        if next == Step::None || (next == Step::Done && !begun) {
            return Ok(());
        }
        // Fence earlier changes even if this one needs no action.
        if !self.may_act(group, change).await? {
            return Ok(());
        }
        match next {
            Step::Done => self.report(group, &view, &wanted).await,
            Step::Vote(voters) if !self.could_elect(group, &voters, &members).await => Ok(()),
            Step::Vote(voters) if self.hand_over(group, &voters, &members).await => Ok(()),
            next => self.act(group, next).await,
        }
    }

    /// Returns whether no leader has acted on a later change, and fences all earlier changes.
    async fn may_act(&self, group: &Group, change: IntentId) -> Result<bool> {
        if group.id == PartitionId::ROOT {
            return Ok(true);
        }
        let last = group.with_rows(|rows| {
            partition::read::replica_change(rows, group.id).map_err(read::failed)
        })?;
        if last < change {
            self.lead(group, PartitionCommand::Replicas { change })
                .await?;
        }
        Ok(last <= change || Bug::StaleReplicaChange.is_on())
    }

    /// Whether these voters could elect a leader: every new voter and a majority overall must be
    /// able to vote. A replica created empty cannot until it has confirmed that it caught up, and a
    /// lost one never will.
    async fn could_elect(&self, group: &Group, voters: &BTreeSet<u64>, members: &Members) -> bool {
        let own = u64::from(self.0.replica.get());
        let limit = self.0.settings.raft.rpc;
        let others = voters.iter().filter(|id| **id != own);
        let asked = others.map(async |id| (*id, self.would_vote(group.id, *id, limit).await));
        let answers = futures::future::join_all(asked).await;
        let new = |id: &u64| !members.voters.contains(id);
        let all_new = answers.iter().all(|(id, votes)| *votes || !new(id));
        let votes = answers.iter().filter(|(_, votes)| *votes).count();
        let votes = votes + usize::from(voters.contains(&own));
        all_new && votes * 2 > voters.len()
    }

    /// Transfers leadership to a remaining voter if this replica is about to be removed, and
    /// returns whether the transfer started. A transfer takes milliseconds, whereas an election
    /// stalls writes for seconds. The next leader resumes the change.
    async fn hand_over(&self, group: &Group, voters: &BTreeSet<u64>, members: &Members) -> bool {
        if voters.contains(&u64::from(self.0.replica.get())) {
            return false;
        }
        for to in voters.intersection(&members.voters) {
            let Ok(to) = u32::try_from(*to).map(EnclosureId::new) else {
                continue;
            };
            if self.give_away(group, to).await {
                return true;
            }
        }
        false
    }

    /// Whether the group's current members could elect a leader.
    pub(crate) async fn could_split(&self, group: &Group) -> bool {
        let members = members_of(group, self.0.settings.raft.election_max);
        !members.joint && self.could_elect(group, &members.voters, &members).await
    }

    /// Whether a replica reports that it can vote in a group.
    pub(super) async fn would_vote(&self, group: PartitionId, id: u64, limit: Duration) -> bool {
        let Ok(enclosure) = u32::try_from(id).map(EnclosureId::new) else {
            return false;
        };
        match call_replica(&self.0.peers, enclosure, &Call::Groups, limit).await {
            Ok(Answer::Groups(all)) => all.iter().any(|one| one.group == group && one.votes),
            _ => false,
        }
    }

    async fn act(&self, group: &Group, step: Step) -> Result<()> {
        let change = match step {
            Step::None | Step::Done => return Ok(()),
            Step::Settle => ChangeMembers::AddVoterIds(BTreeSet::new()),
            Step::Learn(new) => return self.learn(group, new).await,
            Step::Dismiss(old) => ChangeMembers::RemoveNodes(old),
            Step::Vote(voters) => ChangeMembers::ReplaceAllVoters(voters),
        };
        tracing::info!(group = %group.id, ?change, "changing group membership");
        let changed = group.raft.change_membership(change, false).await;
        changed
            .map(drop)
            .map_err(|error| MetadataError::Unavailable(error.to_string()))
    }

    async fn learn(&self, group: &Group, new: BTreeSet<u64>) -> Result<()> {
        for id in new {
            let Ok(enclosure) = u32::try_from(id).map(EnclosureId::new) else {
                continue;
            };
            let Some(address) = self.0.peers.address(enclosure) else {
                continue;
            };
            let node = BasicNode::new(address);
            let added = group.raft.add_learner(id, node, false).await;
            added.map_err(|error| MetadataError::Unavailable(error.to_string()))?;
        }
        Ok(())
    }

    /// Reports the change as complete to root, once the new membership is committed.
    async fn report(&self, group: &Group, view: &RootView, wanted: &BTreeSet<u64>) -> Result<()> {
        let Some(change) = view.replicas.changes.get(&group.id) else {
            return Ok(());
        };
        let state = group.metrics();
        let committed = &state.committed_membership_config;
        let all = committed.membership();
        let settled = *committed == state.membership_config
            && all.get_joint_config().len() == 1
            && all.voter_ids().collect::<BTreeSet<u64>>() == *wanted;
        if !settled {
            return Ok(());
        }
        let command = RootCommand::EndReplicas {
            group: group.id,
            change: change.id,
        };
        let request = RequestId::new(self.0.env.random.next_u128());
        let outcome = in_process::client(self).root(request, command).await?;
        let to = &change.to;
        tracing::info!(group = %group.id, ?to, ok = outcome.is_ok(), "replica change finished");
        Ok(())
    }

    async fn finish_birth(&self, root: &Group) {
        let own = u64::from(self.0.replica.get());
        let state = root.metrics();
        let alone = state.membership_config.membership().voter_ids().eq([own]);
        // Only during bootstrap: after a replica change the partition may live elsewhere.
        let unchanged = self.local_view().is_ok_and(|view| {
            let first = view.partitions.get(&FIRST_PARTITION);
            first.is_some_and(|first| first.change == IntentId::new(0))
        });
        if !alone || !unchanged || !self.is_placed_here(FIRST_PARTITION) {
            return;
        }
        if let Err(error) = self.0.groups.found(&self.0.address).await {
            tracing::error!(%error, "failed to create partition 1; will retry");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(wanted: &[u64], voters: &[u64], behind: &[(u64, u64)], expect: &Step) {
        let members = Members {
            joint: false,
            voters: voters.iter().copied().collect(),
            learners: behind.iter().copied().collect(),
        };
        assert_eq!(step(&wanted.iter().copied().collect(), &members), *expect);
    }

    fn vote(ids: &[u64]) -> Step {
        Step::Vote(ids.iter().copied().collect())
    }

    fn learn(ids: &[u64]) -> Step {
        Step::Learn(ids.iter().copied().collect())
    }

    #[test]
    fn replicas_learn_first_and_vote_when_they_have_caught_up() {
        let three = [1, 2, 3];
        check(&three, &[1], &[], &learn(&[2, 3]));
        check(&three, &[1], &[(2, 0), (3, 5_000)], &Step::None);
        check(&three, &[1], &[(2, 0), (3, 5)], &vote(&three));
        check(&three, &[1, 2], &[(3, 5)], &vote(&three));
        check(&three, &three, &[], &Step::Done);
        let five = [1, 2, 3, 4, 5];
        check(
            &five,
            &[1],
            &[(2, 0), (3, 0), (4, 0), (5, 5_000)],
            &Step::None,
        );
        check(
            &five,
            &[1],
            &[(2, 0), (3, 0), (4, 5_000), (5, 5_000)],
            &vote(&three),
        );
    }

    #[test]
    fn what_leaves_leaves_when_its_successors_have_caught_up() {
        let wanted = [1, 2, 4];
        check(&wanted, &[1, 2, 3], &[], &learn(&[4]));
        check(&wanted, &[1, 2, 3], &[(4, 5_000)], &Step::None);
        check(&wanted, &[1, 2, 3], &[(4, 0)], &vote(&wanted));
        check(&[1], &[1, 2, 3], &[], &vote(&[1]));
        check(&[4], &[1], &[(4, 0)], &vote(&[4]));
        let left = Step::Dismiss(BTreeSet::from([5]));
        check(&wanted, &[1, 2, 3], &[(4, 5_000), (5, 0)], &left);
    }

    #[test]
    fn a_change_that_is_half_done_is_ended_first() {
        let members = Members {
            joint: true,
            voters: BTreeSet::from([1, 2, 3, 4]),
            learners: BTreeMap::new(),
        };
        assert_eq!(step(&BTreeSet::from([1, 2, 4]), &members), Step::Settle);
    }
}
