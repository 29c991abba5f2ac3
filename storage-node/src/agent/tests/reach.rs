//! Nodes that probe each other's data ports over loopback connections.

use enfilade_meta::api::heartbeat::Heartbeat;
use enfilade_meta::testing::{eventually, pace};
use tokio::net::TcpListener;

use super::*;
use crate::client::in_process::LocalNodes;
use crate::client::remote::Transport;
use crate::server::http::HttpServer;

const CREDENTIAL: &str = "between us";

struct Peer {
    server: HttpServer,
    agent: Agent,
}

impl Peer {
    /// Starts a node without drives. Unless it `probes`, it reaches no other node.
    async fn start(root: &Arc<FakeRoot>, number: u32, probes: bool) -> Self {
        pace();
        let settings = Settings {
            heartbeat: Duration::from_millis(100),
            ..Settings::default()
        };
        let transport = Transport::new(CREDENTIAL, &settings).unwrap();
        let identity = Identity {
            enclosure: EnclosureId::new(number),
            ..identity()
        };
        let metadata = root.client();
        let host = Host::new(Env::seeded(number.into()), settings);
        let node = StorageNode::new(host, identity, Arc::clone(&metadata));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = HttpServer::start(listener, Arc::clone(&node), CREDENTIAL).unwrap();
        root.set_address(number, server.address());
        let mut agent = Agent::start(node, metadata, Arc::new(LocalNodes::default()), Vec::new());
        if probes {
            agent.monitor_data_port(transport);
        }
        Self { server, agent }
    }
}

fn beats(root: &FakeRoot, number: u32) -> Vec<Heartbeat> {
    let mut beats = root.beats();
    beats.retain(|beat| beat.enclosure.get() == number);
    beats
}

/// Waits until a node has sent ten more heartbeats: twice the time that isolation takes.
async fn ten_beats(root: &FakeRoot, number: u32) {
    let before = beats(root, number).len();
    eventually(async || beats(root, number).len() >= before + 10).await;
}

/// PROTOCOLS 23.
#[tokio::test(start_paused = true)]
async fn a_node_withholds_its_heartbeats_while_its_data_port_is_blocked() {
    pace();
    let root = Arc::new(FakeRoot::default());
    let mut peers = Vec::new();
    for number in 1..=5 {
        peers.push(Peer::start(&root, number, number != 5).await);
    }
    // Connections to this address are never answered.
    let blocked = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = blocked.local_addr().unwrap();
    root.set_address(1, address);
    eventually(async || beats(&root, 1).last().is_some_and(|beat| beat.leaves)).await;
    let reason = peers[0].agent.context.isolation().unwrap();
    let named = format!("the data port of enclosure 1 at {address} is unreachable");
    assert!(reason.starts_with(&named), "{reason}");
    ten_beats(&root, 2).await;
    let sent = beats(&root, 1).len();
    ten_beats(&root, 2).await;
    assert_eq!(beats(&root, 1).len(), sent);

    root.set_address(1, peers[0].server.address());
    eventually(async || beats(&root, 1).last().is_some_and(|beat| !beat.leaves)).await;
    // The fifth node reached nobody, and evicted nobody.
    for number in 2..=5 {
        assert!(beats(&root, number).iter().all(|beat| !beat.leaves));
    }
}
