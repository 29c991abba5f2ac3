//! The commits and leadership transfers that a leader has announced to other replicas.

use std::sync::atomic::{AtomicU64, Ordering};

use super::types::{LogId, Vote};

/// The announcements of one replica. Each is recorded before its message is sent.
#[derive(Default)]
pub(crate) struct Announced {
    /// The highest commit index.
    commit: AtomicU64,
    /// The highest term whose leadership this replica has transferred; 0 if none.
    transferred: AtomicU64,
}

impl Announced {
    pub(super) fn commit(&self, entry: Option<LogId>) {
        let index = entry.map_or(0, |entry| entry.index);
        self.commit.fetch_max(index, Ordering::SeqCst);
    }

    pub(super) fn transfer(&self, from: Vote) {
        let term = from.leader_id.term;
        self.transferred.fetch_max(term, Ordering::SeqCst);
    }

    /// Whether the leader with this vote may serve a lease read from rows at index `applied`.
    ///
    /// A transfer ends the lease. A follower may also apply an announced commit before the leader
    /// does; if the entry is a split, the child may already have overwritten the leader's rows.
    pub(super) fn allows_read(&self, vote: Vote, applied: u64) -> bool {
        self.transferred.load(Ordering::SeqCst) < vote.leader_id.term
            && self.commit.load(Ordering::SeqCst) <= applied
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId as _;

    use super::*;

    /// PROTOCOLS 3.
    #[test]
    fn a_leader_that_lags_behind_its_announced_commit_serves_no_lease_read() {
        let (announced, vote) = (Announced::default(), Vote::new_committed(2, 1));
        for index in [7, 5] {
            announced.commit(Some(LogId::new(vote.leader_id.to_committed(), index)));
        }
        announced.commit(None);
        assert!(!announced.allows_read(vote, 6));
        assert!(announced.allows_read(vote, 7));
    }

    /// PROTOCOLS 3.
    #[test]
    fn a_transfer_ends_the_lease_of_its_term_only() {
        let announced = Announced::default();
        announced.transfer(Vote::new_committed(2, 1));
        assert!(!announced.allows_read(Vote::new_committed(2, 1), 9));
        assert!(announced.allows_read(Vote::new_committed(4, 1), 9));
    }
}
