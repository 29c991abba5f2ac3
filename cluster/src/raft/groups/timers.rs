//! One timer for all groups of a process.
//!
//! openraft wakes each replica five times a heartbeat to look at the time, each at moments of its
//! own: for idle groups that is nearly all that they cost. A leader needs that only to send
//! heartbeats, and a follower only to miss them. So their timers stand still: once a heartbeat all
//! leaders are told to send theirs, and a replica that has missed some gets its timer back, before
//! an election is due. Leases and votes are decided by the clock, not by timers: nothing here can
//! do more harm than to make an election early or late.

use std::sync::atomic::{AtomicU32, Ordering};

use futures::FutureExt as _;

use super::{Group, Groups};

/// After so many rounds without a word of a leader a replica looks at the time by itself. One may
/// pass without by chance, since leader and follower have rounds of the same length.
const SILENT_ROUNDS: u32 = 2;

/// For how many more rounds the last word of a leader lets a replica rest.
#[derive(Debug, Default)]
pub(super) struct IdleRounds(AtomicU32);

impl IdleRounds {
    /// A leader has spoken.
    pub(super) fn renew(&self) {
        self.0.store(SILENT_ROUNDS, Ordering::Relaxed);
    }

    /// Counts a round; whether the replica may rest until the next one.
    fn take(&self) -> bool {
        let less = |left: u32| left.checked_sub(1);
        let counted = self
            .0
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
        counted.is_ok()
    }
}

impl Groups {
    /// Has leaders send their heartbeats, and stops the timers of all replicas that need none. Who
    /// calls this once must call it every heartbeat. Waits for no group.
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
    /// Whether the order was taken at once; a leader whose queue is full goes by its own timer.
    fn send_heartbeat(&self) -> bool {
        let trigger = self.raft.trigger();
        // Else the runtime would have this task give way after some groups.
        let sent = tokio::task::unconstrained(trigger.heartbeat()).now_or_never();
        matches!(sent, Some(Ok(())))
    }
}
