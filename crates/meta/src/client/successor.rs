//! Finds the replica that has taken a group over, while a request waits for another.
//!
//! A frozen leader accepts connections and answers nothing, and until the election its followers
//! keep redirecting clients to it. Timeouts alone would leave a request there long after the group
//! has a new leader, and shorter ones would give up on a leader that is merely slow. So a request
//! that waits asks the other replicas for the group's time, which only a current leader tells.

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_placement::{EnclosureId, PartitionId};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::retry::{Client, Transport};
use crate::call::Call;

/// The time between a client's probes of a group, however many of its requests wait. Probes thus
/// cost about as much as the group's heartbeats, and only while it is slow.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// A second replica that hangs delays the next probe of a request by this much.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// The probes that the waiting requests of a client share.
#[derive(Default)]
pub(super) struct Probes {
    groups: Mutex<BTreeMap<PartitionId, Probed>>,
    found: Notify,
}

#[derive(Default)]
struct Probed {
    /// The earliest time for the next probe.
    next: Duration,
    /// When the last successful probe was sent, and who answered it.
    leader: Option<(Duration, EnclosureId)>,
}

impl Probes {
    /// Whether a probe is due, which the caller must then send.
    fn claim(&self, group: PartitionId, now: Duration) -> bool {
        let mut groups = self.groups.lock();
        let probed = groups.entry(group).or_default();
        let is_due = now >= probed.next;
        if is_due {
            probed.next = now.saturating_add(PROBE_INTERVAL);
        }
        is_due
    }

    fn record(&self, group: PartitionId, sent: Duration, leader: EnclosureId) {
        let mut groups = self.groups.lock();
        let probed = groups.entry(group).or_default();
        probed.leader = probed.leader.max(Some((sent, leader)));
        drop(groups);
        self.found.notify_waiters();
    }

    /// The leader that has answered a probe which was sent at `since` or later.
    fn leader(&self, group: PartitionId, since: Duration) -> Option<EnclosureId> {
        let (sent, leader) = self.groups.lock().get(&group)?.leader?;
        (sent >= since).then_some(leader)
    }
}

impl<T: Transport> Client<T> {
    /// Waits until a replica other than `asked` has proven to lead the group after `since`. That
    /// may never happen.
    pub(super) async fn successor(
        &self,
        group: PartitionId,
        asked: EnclosureId,
        since: Duration,
    ) -> EnclosureId {
        let mut others = self.members(group);
        others.retain(|replica| *replica != asked);
        if others.is_empty() {
            return std::future::pending().await;
        }
        loop {
            // Created before the check, so that no result is missed.
            let found = self.probes.found.notified();
            let leader = self.probes.leader(group, since);
            if let Some(leader) = leader.filter(|leader| *leader != asked) {
                return leader;
            }
            let now = self.env.clock.now();
            if self.probes.claim(group, now)
                && let Some(leader) = self.probe(group, &others).await
            {
                self.probes.record(group, now, leader);
                return leader;
            }
            tokio::select! {
                biased;
                () = found => {}
                () = self.env.clock.sleep(PROBE_INTERVAL) => {}
            }
        }
    }

    /// The one of these replicas that serves a linearizable read.
    async fn probe(&self, group: PartitionId, replicas: &[EnclosureId]) -> Option<EnclosureId> {
        let call = &Call::Time { group };
        let mut answers = FuturesUnordered::new();
        for replica in replicas.iter().copied() {
            answers.push(async move {
                let answer = self.transport.call(replica, call, PROBE_TIMEOUT).await;
                answer.is_ok().then_some(replica)
            });
        }
        while let Some(leader) = answers.next().await {
            if leader.is_some() {
                return leader;
            }
        }
        None
    }
}

#[cfg(test)]
mod tests;
