//! Keeps a replica that started empty from voting until it has caught up.
//!
//! A replica that lost its directory returns as a member that has forgotten what it acknowledged.
//! Its vote could elect a leader that lacks the same entries, losing acknowledged writes. It is
//! indistinguishable from a new replica, so neither votes nor campaigns until it holds everything
//! that the leader believed it held, plus an entry of the leader's own term. A catch-up marker
//! (`young` in the storage API), as durable as the first rows, preserves this across restarts.

use std::time::Duration;

use openraft::entry::RaftEntry;
use openraft::raft::AppendEntriesRequest;
use openraft::vote::RaftLeaderId;
use parking_lot::Mutex;

use super::types::{LogId, TypeConfig, Vote};

/// Heartbeat intervals after first contact during which the leader's view of this replica's
/// progress is sampled: earlier acks may still be in flight.
const HEARD_HEARTBEATS: u32 = 2;

/// The log position that an append request expects the replica to reach.
#[derive(Debug, Clone, Copy)]
pub(super) struct LeaderProgress {
    vote: Vote,
    upto: Option<LogId>,
}

impl LeaderProgress {
    pub(super) fn of(request: &AppendEntriesRequest<TypeConfig>) -> Self {
        let last = request.entries.last().map(RaftEntry::log_id);
        let upto = request.prev_log_id.max(last).max(request.leader_commit);
        let vote = request.vote;
        Self { vote, upto }
    }
}

/// The last, durable and applied positions of the local log.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogProgress {
    pub(super) last: Option<LogId>,
    pub(super) stored: Option<u64>,
    pub(super) applied: u64,
}

/// Observations of one leader.
#[derive(Debug)]
struct LeaderWatch {
    vote: Vote,
    since: Duration,
    upto: Option<LogId>,
    /// The entry that must be durable locally, once known.
    goal: Option<LogId>,
}

/// Tracks whether a replica is catching up, and its target.
#[derive(Debug)]
pub(super) struct CatchUpTracker(Mutex<State>);

#[derive(Debug)]
enum State {
    CaughtUp,
    CatchingUp {
        /// The vote of a leader that a quorum without this replica has confirmed.
        confirmed: Option<Vote>,
        watch: Option<LeaderWatch>,
    },
}

const EMPTY: State = State::CatchingUp {
    confirmed: None,
    watch: None,
};

impl CatchUpTracker {
    pub(super) const fn new(young: bool) -> Self {
        Self(Mutex::new(match young {
            true => EMPTY,
            false => State::CaughtUp,
        }))
    }

    pub(super) fn is(&self) -> bool {
        matches!(*self.0.lock(), State::CatchingUp { .. })
    }

    /// Calls `act` with whether the replica is catching up, holding the lock meanwhile.
    pub(super) fn tell(&self, act: impl FnOnce(bool)) {
        let state = self.0.lock();
        act(matches!(*state, State::CatchingUp { .. }));
    }

    /// Marks the replica as durably caught up.
    pub(super) fn grow(&self) {
        *self.0.lock() = State::CaughtUp;
    }

    /// Restarts the catch-up after data loss.
    pub(super) fn lose(&self) {
        *self.0.lock() = EMPTY;
    }

    /// Whether the replica may follow the leader with this vote.
    pub(super) fn accepts(&self, vote: Vote) -> bool {
        match *self.0.lock() {
            State::CaughtUp => true,
            State::CatchingUp { confirmed, .. } => confirmed.is_some_and(|current| vote >= current),
        }
    }

    /// Records that the leader with this vote is current.
    pub(super) fn confirm(&self, vote: Vote) {
        if let State::CatchingUp { confirmed, .. } = &mut *self.0.lock() {
            *confirmed = Some(vote);
        }
    }

    /// Records an append that was not refused. Returns whether the replica has now caught up.
    pub(super) fn hear(
        &self,
        heard: LeaderProgress,
        reached: LogProgress,
        now: Duration,
        heartbeat: Duration,
    ) -> bool {
        let mut state = self.0.lock();
        let State::CatchingUp { watch, .. } = &mut *state else {
            return false;
        };
        let new = LeaderWatch {
            vote: heard.vote,
            since: now,
            upto: None,
            goal: None,
        };
        if watch.as_ref().is_none_or(|watch| watch.vote != heard.vote) {
            *watch = Some(new);
        }
        let Some(watch) = watch else { return false };
        if watch.goal.is_none() {
            watch.upto = watch.upto.max(heard.upto);
        }
        if now.saturating_sub(watch.since) < heartbeat * HEARD_HEARTBEATS {
            return false;
        }
        // Everything committed in earlier terms precedes the first entry of this term.
        let own = watch.vote.leader_id.to_committed();
        let last = reached.last.filter(|last| last.leader_id == own);
        if watch.goal.is_none() && last.is_some() {
            watch.goal = last.max(watch.upto);
        }
        // The goal must also be applied: a child split off earlier would itself need to catch up.
        watch.goal.is_some_and(|goal| {
            let stored = reached.last >= Some(goal) && reached.stored >= Some(goal.index);
            stored && reached.applied >= goal.index
        })
    }
}

#[cfg(test)]
mod tests {
    use openraft::alias::CommittedLeaderIdOf;

    use super::*;

    const BEAT: Duration = Duration::from_millis(100);

    fn log(term: u64, index: u64) -> LogId {
        let leader: CommittedLeaderIdOf<TypeConfig> = vote(term).leader_id.to_committed();
        LogId::new(leader, index)
    }

    fn vote(term: u64) -> Vote {
        Vote::new_committed(term, 1)
    }

    fn heard(term: u64, upto: Option<LogId>) -> LeaderProgress {
        let vote = vote(term);
        LeaderProgress { vote, upto }
    }

    fn at(
        young: &CatchUpTracker,
        ms: u64,
        heard: LeaderProgress,
        last: Option<LogId>,
        stored: u64,
    ) -> bool {
        let applied = stored;
        let stored = last.map(|_| stored);
        let reached = LogProgress {
            last,
            stored,
            applied,
        };
        young.hear(heard, reached, Duration::from_millis(ms), BEAT)
    }

    #[test]
    fn a_replica_grows_when_it_holds_what_its_leader_knew_it_to_hold() {
        let young = CatchUpTracker::new(true);
        let known = heard(3, Some(log(2, 40)));
        assert!(!at(&young, 0, known, None, 0));
        // The last ack of its former life came late.
        assert!(!at(&young, 150, heard(3, Some(log(3, 50))), None, 0));
        // Until it is known what has to be here, whatever the leader says counts.
        let later = heard(3, Some(log(3, 50)));
        assert!(
            !at(&young, 300, later, Some(log(2, 40)), 40),
            "of an earlier term"
        );
        assert!(!at(&young, 400, later, Some(log(3, 45)), 45), "too little");
        assert!(!at(&young, 500, later, Some(log(3, 50)), 49), "not durable");
        assert!(at(&young, 600, later, Some(log(3, 50)), 50));
        young.grow();
        assert!(!young.is());
    }

    #[test]
    fn what_one_leader_knew_says_nothing_of_another() {
        let young = CatchUpTracker::new(true);
        let first = heard(3, None);
        assert!(!at(&young, 0, first, None, 0));
        let second = heard(4, Some(log(3, 9)));
        assert!(!at(&young, 1_000, second, Some(log(3, 9)), 9));
        assert!(!at(&young, 2_000, second, Some(log(3, 9)), 9));
        assert!(at(&young, 3_000, second, Some(log(4, 10)), 10));
    }

    #[test]
    fn a_new_learner_that_nothing_is_known_of_grows_with_the_log() {
        let young = CatchUpTracker::new(true);
        assert!(!at(&young, 0, heard(1, None), None, 0));
        assert!(!at(&young, 500, heard(1, None), None, 0), "an empty log");
        assert!(at(&young, 600, heard(1, None), Some(log(1, 3)), 3));
    }
}
