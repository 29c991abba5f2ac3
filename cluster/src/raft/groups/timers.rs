//! One shared timer for all groups of a process.
//!
//! With openraft's own timers, the leaders would send heartbeats on independent schedules, and few
//! could share a message. Once per interval, all leaders are therefore told to send.
//!
//! A follower may campaign only after some of these rounds without its leader. Its election
//! deadline alone would pass during a stall of the process, which would then campaign before it has
//! read the heartbeats that wait for it. Leases and votes depend on the clock, not on rounds, so
//! the worst effect is a late election.

use std::sync::atomic::{AtomicU32, Ordering};

use futures::FutureExt as _;

use super::{Group, Groups};

/// Rounds without leader contact after which a replica may campaign. One round can be missed by
/// chance, since leader and follower rounds have the same length.
const SILENT_ROUNDS: u32 = 2;

/// The remaining rounds for which a follower does not campaign.
#[derive(Debug, Default)]
pub(super) struct IdleRounds(AtomicU32);

impl IdleRounds {
    /// Records contact from a leader.
    pub(super) fn renew(&self) {
        self.0.store(SILENT_ROUNDS, Ordering::Relaxed);
    }

    /// Consumes a round. Returns whether the replica counts as led until the next one.
    fn take(&self) -> bool {
        let less = |left: u32| left.checked_sub(1);
        let counted = self
            .0
            .try_update(Ordering::Relaxed, Ordering::Relaxed, less);
        counted.is_ok()
    }
}

impl Groups {
    /// Triggers leader heartbeats and disables the timers of replicas that need none. Once called,
    /// it must be called every heartbeat interval. Never waits for a group.
    pub(crate) fn keep_time(&self) {
        for group in self.all() {
            group.eligibility.set_led(group.rest.take());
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
