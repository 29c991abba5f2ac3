//! Moves leadership away from a process that its followers cannot connect to.
//!
//! Raft needs only connections from the leader to its followers, so a leader with a blocked port
//! keeps leading although no client reaches it. Each follower therefore probes the port of the
//! leaders that send it heartbeats, and reports failures in its heartbeat responses. A leader that
//! most followers cannot reach transfers its groups. One badly connected follower changes nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_placement::EnclosureId;
use futures::future::join_all;
use parking_lot::Mutex;

use crate::raft::groups::Group;
use crate::raft::heartbeats;
use crate::server::MetadataService;

/// Consecutive failed probes after which a leader is reported as unreachable.
const FAILURES: u32 = 3;

/// The period and the timeout of probes, in heartbeats: 0.9 s by default.
const PERIOD_HEARTBEATS: u32 = 3;

/// Probe state for each leader that sends heartbeats to this process.
#[derive(Default)]
pub(crate) struct Probes(Mutex<BTreeMap<EnclosureId, Probe>>);

#[derive(Default)]
struct Probe {
    /// Whether a heartbeat came since the last probe.
    heard: bool,
    failures: u32,
}

impl Probes {
    /// Records a leader's heartbeat. Returns whether that leader is unreachable from here.
    pub(crate) fn hear(&self, leader: EnclosureId) -> bool {
        let mut probes = self.0.lock();
        let probe = probes.entry(leader).or_default();
        probe.heard = true;
        probe.failures >= FAILURES
    }

    /// Returns the leaders to probe now, and drops those that have gone silent.
    fn due(&self) -> Vec<EnclosureId> {
        let mut probes = self.0.lock();
        probes.retain(|_, probe| std::mem::take(&mut probe.heard));
        probes.keys().copied().collect()
    }
}

impl MetadataService {
    /// Probes leaders and transfers groups away while this process is unreachable, until it stops.
    pub(crate) async fn watch_reachability(self) {
        let period = self.0.settings.raft.heartbeat * PERIOD_HEARTBEATS;
        loop {
            let probes = self.0.probes.due().into_iter();
            let probes = join_all(probes.map(|leader| self.probe(leader, period)));
            let groups = self.0.groups.all();
            let transfers = join_all(groups.iter().map(|group| self.yield_if_unreachable(group)));
            let round = async { tokio::join!(probes, transfers, self.0.env.clock.sleep(period)) };
            if self.0.stop.run_until_cancelled(round).await.is_none() {
                return;
            }
        }
    }

    async fn probe(&self, leader: EnclosureId, timeout: Duration) {
        let empty = Vec::new();
        let probe = heartbeats::ask(&self.0.peers, leader, &empty);
        let reached = matches!(tokio::time::timeout(timeout, probe).await, Ok(Ok(_)));
        if let Some(probe) = self.0.probes.0.lock().get_mut(&leader) {
            probe.failures = match reached {
                true => 0,
                false => probe.failures.saturating_add(1),
            };
        }
    }

    async fn yield_if_unreachable(&self, group: &Group) {
        if !group.leads() {
            return;
        }
        let recent = self.0.settings.raft.election_min;
        let reports = self.0.groups.heartbeats.reports(recent);
        let voters: Vec<u64> = group.raft.voter_ids().collect();
        let votes = |id: &EnclosureId| voters.contains(&u64::from(id.get()));
        let reports: Vec<_> = reports.into_iter().filter(|(id, _)| votes(id)).collect();
        if !should_yield(voters.len(), &reports) {
            return;
        }
        for (target, _) in reports {
            if self.give_away(group, target).await {
                tracing::warn!(group = %group.id, address = self.0.address, "leadership is \
                    transferred because other nodes cannot connect to this node's metadata port; \
                    check the firewall and the advertised address");
                return;
            }
        }
    }
}

/// Whether the responding followers form a quorum and most of them cannot connect.
fn should_yield(voters: usize, reports: &[(EnclosureId, bool)]) -> bool {
    let complaints = reports.iter().filter(|(_, unreachable)| *unreachable);
    complaints.count() * 2 > reports.len() && reports.len() * 2 > voters
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_yields_only_to_a_majority_of_complaints_from_a_quorum() {
        let yields = |voters, reports: &[bool]| {
            let reports = (1..).map(EnclosureId::new).zip(reports.iter().copied());
            should_yield(voters, &reports.collect::<Vec<_>>())
        };
        assert!(yields(3, &[true, true]) && yields(5, &[true, true, false]));
        assert!(!yields(3, &[true, false]) && !yields(5, &[true, true, false, false]));
        assert!(!yields(3, &[true]) && !yields(5, &[true, true]) && !yields(1, &[]));
    }
}
