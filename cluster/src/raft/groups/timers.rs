//! One shared heartbeat timer for all groups of a process.
//!
//! With openraft's own timers, the leaders would send heartbeats on independent schedules, and few
//! could share a message. Those timers are therefore disabled, and once per interval all leaders
//! are told to send. Elections, leases and votes do not depend on this timer.

use futures::FutureExt as _;

use super::{Group, Groups};

impl Groups {
    /// Triggers leader heartbeats, and disables the timers of the leaders that accept the trigger.
    /// Once called, it must be called every heartbeat interval. Never waits for a group.
    pub(crate) fn keep_time(&self) {
        for group in self.all() {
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
