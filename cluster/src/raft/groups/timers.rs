//! One shared timer for all groups of a process.
//!
//! With openraft's own timers, the leaders would send heartbeats on independent schedules, and few
//! could share a message. Once per interval, all leaders are therefore told to send.
//!
//! A follower may campaign only after some of these rounds without its leader. Its election
//! deadline alone would pass during a stall of the process, which would then campaign before it has
//! read the heartbeats that wait for it. Leases and votes depend on the clock, not on rounds, so
//! the worst effect is a late election.
//!
//! openraft waits for the lease and then for a whole election timeout, a random time that keeps
//! candidates apart. Followers that have missed their leader in every round of a lease do not wait
//! for that: they campaign in turn, one in each round. A stall counts as one round and load makes
//! rounds longer, so a follower that is slow itself does not take its turn early.

use std::sync::atomic::{AtomicU32, Ordering};

use futures::FutureExt as _;
use parking_lot::Mutex;

use super::{Group, Groups};

/// Rounds without leader contact after which a replica may campaign. One round can be missed by
/// chance, since leader and follower rounds have the same length.
const SILENT_ROUNDS: u32 = 2;

/// The turns of each follower. Its first may come just before another's lease ends. After the last,
/// only openraft's timer is left, so a group without a quorum sends few messages.
const TURNS: usize = 2;

/// The silence of a replica that has had no leader since it was opened. It has seen none fail.
const NEVER_LED: u32 = u32::MAX;

/// For how long a replica has not heard from a leader.
#[derive(Debug)]
pub(super) struct Silence {
    /// The rounds since the last contact, or [`NEVER_LED`].
    rounds: AtomicU32,
    /// The leader that it followed when the silence had lasted for a lease.
    leader: Mutex<Option<u64>>,
}

impl Default for Silence {
    fn default() -> Self {
        Self {
            rounds: AtomicU32::new(NEVER_LED),
            leader: Mutex::default(),
        }
    }
}

impl Silence {
    /// Records contact from a leader.
    pub(super) fn end(&self) {
        self.rounds.store(0, Ordering::Relaxed);
    }

    /// Counts a round. Returns the rounds since the last contact, including this one.
    fn count_round(&self) -> u32 {
        let more = |rounds: u32| rounds.saturating_add(1);
        let before = (self.rounds).update(Ordering::Relaxed, Ordering::Relaxed, more);
        more(before)
    }
}

impl Groups {
    /// Triggers leader heartbeats and the campaigns that are due, and disables the timers of
    /// replicas that need none. Once called, it must be called every heartbeat interval. Never
    /// waits for a group.
    pub(crate) fn keep_time(&self) {
        let settings = &self.parts.settings;
        let lease = settings.election_max.as_nanos() / settings.heartbeat.as_nanos();
        let lease = u32::try_from(lease).unwrap_or(u32::MAX);
        for group in self.all() {
            let silent = group.silence.count_round();
            group.eligibility.set_led(silent <= SILENT_ROUNDS);
            group.replace_silent_leader(silent, lease);
            let own_timer = !(group.leads() && group.send_heartbeat());
            let config = group.raft.runtime_config();
            // Setting it wakes the group's task, even if nothing changes.
            if config.is_tick_enabled() != own_timer {
                config.tick(own_timer);
            }
        }
    }
}

impl Group {
    /// The last leader that this replica followed, if that has been silent for a lease or longer.
    pub(crate) fn silent_leader(&self) -> Option<u64> {
        *self.silence.leader.lock()
    }

    /// Campaigns if it is this replica's turn. Both arguments are numbers of rounds.
    fn replace_silent_leader(&self, silent: u32, lease: u32) {
        if silent < lease || silent == NEVER_LED {
            *self.silence.leader.lock() = None;
            return;
        }
        let own = *self.raft.node_id();
        // There is none once an election has begun, which a further candidate would only disturb.
        let leader = self.with_metrics(|state| state.current_leader);
        let Some(leader) = leader.filter(|leader| *leader != own) else {
            return;
        };
        *self.silence.leader.lock() = Some(leader);
        // The first round may have come right after the contact, so the lease lasts one more.
        let Some(turn) = (silent - lease).checked_sub(1) else {
            return;
        };
        let followers = Vec::from_iter(self.raft.voter_ids().filter(|id| *id != leader));
        if self.may_vote() && candidate(&followers, self.id.get().into(), turn) == Some(own) {
            // The pre-vote fails while this replica or a majority still grants a lease.
            let trigger = self.raft.trigger();
            let _ = tokio::task::unconstrained(trigger.elect(true)).now_or_never();
        }
    }

    /// Whether the trigger was queued immediately, or nobody listens. A leader with a full queue
    /// uses its own timer.
    fn send_heartbeat(&self) -> bool {
        if self.with_metrics(|state| state.membership_config.nodes().count()) == 1 {
            return true;
        }
        let trigger = self.raft.trigger();
        // Otherwise tokio's cooperative budget would run out after a few groups.
        let sent = tokio::task::unconstrained(trigger.heartbeat()).now_or_never();
        matches!(sent, Some(Ok(())))
    }
}

/// The follower that campaigns in a turn. The first depends on the group, so that no process
/// inherits all groups of another.
fn candidate(followers: &[u64], group: u64, turn: u32) -> Option<u64> {
    let first = usize::try_from(group.checked_rem(followers.len() as u64)?).ok()?;
    let order = followers.iter().cycle().skip(first);
    let mut turns = order.take(TURNS * followers.len());
    turns.nth(usize::try_from(turn).ok()?).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn followers_campaign_one_at_a_time_and_each_twice() {
        let order =
            |group| Vec::from_iter((0..20).filter_map(|turn| candidate(&[2, 5, 7], group, turn)));
        assert_eq!(order(0), [2, 5, 7, 2, 5, 7]);
        assert_eq!(order(4), [5, 7, 2, 5, 7, 2]);
        assert_eq!(candidate(&[2, 5, 7], 0, u32::MAX), None);
        assert_eq!(candidate(&[], 0, 0), None);
    }
}
