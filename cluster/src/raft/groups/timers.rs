//! One shared timer for all groups of a process.
//!
//! openraft ticks each replica five times per heartbeat interval, on independent schedules, which
//! is nearly the whole cost of an idle group. A leader needs ticks only to send heartbeats, and a
//! follower only to detect their absence. Ticks are therefore disabled: once per interval all
//! leaders are told to send heartbeats, and a replica that has missed some gets its ticks back
//! before an election is due. Leases and votes depend on the clock, not on ticks, so the worst
//! effect is an early or late election.

use std::sync::atomic::{AtomicU32, Ordering};

use futures::FutureExt as _;

use super::{Group, Groups};

/// Rounds without leader contact after which a replica's ticks resume. One round can be missed by
/// chance, since leader and follower rounds have the same length.
const SILENT_ROUNDS: u32 = 2;

/// The remaining rounds for which a follower's ticks stay disabled.
#[derive(Debug, Default)]
pub(super) struct IdleRounds(AtomicU32);

impl IdleRounds {
    /// Records contact from a leader.
    pub(super) fn renew(&self) {
        self.0.store(SILENT_ROUNDS, Ordering::Relaxed);
    }

    /// Consumes a round. Returns whether ticks may stay disabled until the next one.
    fn take(&self) -> bool {
        let less = |left: u32| left.checked_sub(1);
        let counted = self
            .0
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
        counted.is_ok()
    }
}

impl Groups {
    /// Triggers leader heartbeats and disables the ticks of replicas that need none. Once called,
    /// it must be called every heartbeat interval. Never waits for a group.
    pub(crate) fn keep_time(&self) {
        for group in self.all() {
            let led = group.rest.take();
            let rests = match group.leads() {
                true => group.send_heartbeat(),
                false => led,
            };
            group.raft.runtime_config().tick(!rests);
        }
    }
}

impl Group {
    /// Whether the trigger was queued immediately, or nobody listens. A leader with a full queue
    /// uses its own ticks.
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
