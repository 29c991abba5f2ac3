//! Lease reads that need no message to the Raft task (PROTOCOLS 3).
//!
//! The task publishes its metrics only after each round of work, so they may be stale. A stale
//! lease merely ends early. Three events matter sooner, and each is recorded elsewhere before any
//! other process can learn of it: a vote for another leader, a leadership transfer, and a commit.

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use openraft::vote::RaftLeaderId as _;

use super::Group;
use crate::raft::types::Vote;

impl Group {
    /// Whether the local rows reflect every write that any client has observed so far. If not,
    /// [`Group::linearize`] decides.
    pub(crate) fn is_current(&self) -> bool {
        let Some(vote) = self.leased_vote() else {
            return false;
        };
        let stored = self.log.vote();
        stored.is_some_and(|stored| stored.leader_id == vote.leader_id)
            && self.announced.allows_read(vote, self.state.applied_index())
            && self.check_not_set_back().is_ok()
    }

    /// The vote of this replica, if it leads within the trusted part of its lease and has applied
    /// an entry of its own term, and thus every write of earlier leaders.
    fn leased_vote(&self) -> Option<Vote> {
        let metrics = self.raft.metrics();
        let state = metrics.borrow_watched();
        let leader = state.vote.leader_id;
        let leads = state.running_state.is_ok()
            && state.state.is_leader()
            && (leader.node_id, leader.term) == (state.id, state.current_term);
        let applied = state.last_applied;
        let caught_up = applied.is_some_and(|entry| entry.leader_id == leader.to_committed());
        let alone = state.membership_config.voter_ids().eq([state.id]);
        let confirmed = state.last_quorum_acked;
        let leased = alone || confirmed.is_some_and(|at| at.elapsed() < self.trusted_lease);
        (leads && caught_up && leased).then_some(state.vote)
    }
}
