//! Detects that the other nodes cannot reach the data port of this node (PROTOCOLS 23).
//!
//! Every node probes the data ports of a few others, and notes whose probes it receives. When most
//! of its live neighbours do not get through, the node is isolated: it withholds its heartbeats, so
//! that the cluster treats it as dead until probes arrive again. A node only ever judges itself,
//! and never by one peer, so a badly connected process cannot evict another.

use std::collections::BTreeSet;
use std::sync::Arc;

use enfilade_meta::api::roles::{Role, RoleReport};
use enfilade_placement::{Enclosure, EnclosureId, Topology};
use tokio::task::JoinSet;

use super::Context;
use crate::client::remote::Transport;
use crate::wire::PortProbe;

/// How many nodes on each side of the ring a node exchanges probes with.
const SIDE: usize = 3;

/// After how many consecutive failed rounds a node is isolated. Rounds are counted instead of
/// time, so that a pause of this process is not mistaken for a network fault.
const FAILED_ROUNDS: u32 = 3;

/// The nodes that `own` exchanges probes with: its neighbours in a ring of all nodes. The ring is
/// shuffled, because consecutive ids tend to share a chain, and so a network link.
fn neighbours(topology: &Topology, own: EnclosureId) -> Vec<&Enclosure> {
    let place = |id: EnclosureId| id.get().wrapping_mul(0x9E37_79B9);
    let others = topology.enclosures.values();
    let others = others.filter(|other| other.id != own && !other.shard_address.is_empty());
    let mut ring: Vec<&Enclosure> = others.collect();
    ring.sort_by_key(|other| place(other.id).wrapping_sub(place(own)));
    if ring.len() > 2 * SIDE {
        ring.drain(SIDE..ring.len() - SIDE);
    }
    ring
}

/// The neighbours with their data ports, for one revision of the root state.
#[derive(Default)]
struct Neighbours(u64, Vec<(EnclosureId, String)>);

impl Neighbours {
    fn current(&mut self, context: &Context) -> &[(EnclosureId, String)] {
        let view = context.view();
        if self.0 != view.revision {
            let ring = neighbours(&view.topology, context.node.identity().enclosure).into_iter();
            let ports = ring.map(|other| (other.id, other.shard_address.clone()));
            *self = Self(view.revision, ports.collect());
        }
        &self.1
    }
}

/// Probes the neighbours once per heartbeat interval, until the agent stops.
pub(super) async fn probe(context: Arc<Context>, transport: Transport) {
    let interval = context.node.host().settings.heartbeat;
    let from = context.node.identity().enclosure;
    let (mut in_flight, mut ring) = (JoinSet::new(), Neighbours::default());
    while context.pause(interval).await {
        while in_flight.try_join_next().is_some() {}
        for (to, address) in ring.current(&context) {
            let (node, to) = (transport.node(address), *to);
            // A probe that fails is noticed by the node that it misses.
            in_flight.spawn(async move { drop(node.probe(PortProbe { from, to }).await) });
        }
    }
}

/// Evaluates the probes that arrive, until the agent stops.
pub(super) async fn listen(context: Arc<Context>) {
    let interval = context.node.host().settings.heartbeat;
    let mut ring = Neighbours::default();
    let (mut previous, mut failed_rounds) = (BTreeSet::new(), 0u32);
    while context.pause(interval).await {
        // Two rounds, because the rounds of two nodes are not aligned.
        let latest = context.node.take_probes();
        let heard: BTreeSet<EnclosureId> = previous.union(&latest).copied().collect();
        previous = latest;
        let unheard = ring.current(&context).iter();
        let unheard: BTreeSet<EnclosureId> = unheard
            .map(|(id, _)| *id)
            .filter(|id| !heard.contains(id))
            .collect();
        let blocked = match outvotes(&unheard, &heard) {
            true => tokio::select! {
                () = context.stop.cancelled() => return,
                live = live(&context, &unheard) => live,
            },
            false => Some(BTreeSet::new()),
        };
        let Some(blocked) = blocked else {
            continue;
        };
        if outvotes(&blocked, &heard) {
            failed_rounds = failed_rounds.saturating_add(1);
            if failed_rounds >= FAILED_ROUNDS {
                context.isolate(&blocked);
            }
        } else {
            failed_rounds = 0;
            // Only a probe shows that the port is open: the neighbours may be isolated themselves.
            if !heard.is_empty() || unheard.is_empty() {
                context.end_isolation();
            }
        }
    }
}

/// Whether the peers that do not reach this node are a majority, and more than one.
fn outvotes(blocked: &BTreeSet<EnclosureId>, heard: &BTreeSet<EnclosureId>) -> bool {
    blocked.len() > heard.len().max(1)
}

/// The `peers` with recent heartbeats; `None` if the root leader does not respond.
async fn live(context: &Context, peers: &BTreeSet<EnclosureId>) -> Option<BTreeSet<EnclosureId>> {
    let timeout = context.node.host().settings.heartbeat * 3;
    let reports = tokio::time::timeout(timeout, context.metadata.roles()).await;
    let fresh = |report: RoleReport| match report.role {
        Role::Node(id) if report.age < timeout => Some(id),
        _ => None,
    };
    let fresh = reports.ok()?.ok()?.into_iter().filter_map(fresh);
    Some(fresh.filter(|id| peers.contains(id)).collect())
}

impl Context {
    /// Why this node is isolated, if it is.
    pub(super) fn isolation(&self) -> Option<String> {
        self.isolation.lock().clone()
    }

    fn replace_isolation(&self, reason: Option<String>) -> Option<String> {
        std::mem::replace(&mut *self.isolation.lock(), reason)
    }

    fn isolate(&self, blocked: &BTreeSet<EnclosureId>) {
        let (view, own) = (self.view(), self.node.identity().enclosure);
        let enclosure = view.topology.enclosures.get(&own);
        let address = enclosure.map_or("", |enclosure| &enclosure.shard_address);
        let blocked: Vec<String> = blocked.iter().map(ToString::to_string).collect();
        let reason = format!(
            "the data port of enclosure {own} at {address} is unreachable from enclosures {}",
            blocked.join(", ")
        );
        if self.replace_isolation(Some(reason.clone())).is_none() {
            tracing::warn!(
                "{reason}; this node stays out of service until they reach it: check the \
                 firewall, the network and the address of [node]"
            );
        }
    }

    fn end_isolation(&self) {
        if self.replace_isolation(None).is_some() {
            tracing::info!("the data port is reachable again; this node returns to service");
        }
    }
}

#[cfg(test)]
mod tests {
    use enfilade_placement::{ChainId, EnclosureState};

    use super::*;

    #[test]
    fn every_node_is_probed_by_the_nodes_that_it_probes() {
        for count in [1, 2, 6, 7, 40] {
            let mut topology = Topology::default();
            for id in (1..=count).map(EnclosureId::new) {
                let enclosure = Enclosure {
                    id,
                    chain: ChainId::new(1),
                    position: id.get(),
                    state: EnclosureState::Up,
                    shard_address: format!("node-{id}:1"),
                    meta_address: String::new(),
                    admin_address: String::new(),
                };
                topology.enclosures.insert(id, enclosure);
            }
            for own in topology.enclosures.values() {
                let targets = neighbours(&topology, own.id);
                assert_eq!(targets.len(), (2 * SIDE).min(topology.enclosures.len() - 1));
                for target in targets {
                    assert!(neighbours(&topology, target.id).contains(&own));
                }
            }
        }
    }

    #[test]
    fn neither_one_peer_nor_a_minority_isolates_a_node() {
        let peers = |count| (1..=count).map(EnclosureId::new).collect();
        let isolates = |blocked, heard| outvotes(&peers(blocked), &peers(heard));
        assert!(!isolates(1, 0) && !isolates(1, 4) && !isolates(2, 3) && !isolates(3, 3));
        assert!(isolates(2, 0) && isolates(3, 2) && isolates(4, 1) && isolates(5, 0));
    }
}
