//! The rule for plaintext and for open metrics, on the admin port.

use enfilade_gateway::ingress::{Exposure, Rules};

use super::*;
use crate::server::Client;

const NAMED: &str = "192.0.2.7";
const OTHER: &str = "198.51.100.7";

async fn get(
    admin: &Arc<Admin>,
    (peer, secure): (&str, bool),
    login: bool,
    path: &str,
) -> Received {
    let peer = peer.parse().ok();
    let mut request = Request::get(path).extension(Client { peer, secure });
    if login {
        let RootCredentials { user, password } = admin.transport.root_credentials();
        let pair = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
        request = request.header("authorization", format!("Basic {pair}"));
    }
    call(admin, request, "").await
}

fn with_rules(is_open: bool) -> Arc<Admin> {
    let admin = starting();
    admin.security.ingress.set_rules(Rules {
        is_open,
        plaintext_from: vec!["192.0.2.0/24".parse().unwrap()],
        ..Rules::default()
    });
    admin
}

#[tokio::test(start_paused = true)]
async fn other_hosts_get_only_health_in_plaintext_and_metrics_only_with_credentials() {
    let admin = with_rules(false);
    let requests = [
        (false, "/health/live"),
        (false, "/console/"),
        (false, "/metrics"),
        (true, "/metrics"),
        (true, "/admin/v1/backups"),
    ];
    for (client, expected) in [
        (("127.0.0.1", false), [200, 200, 200, 200, 200]),
        ((NAMED, false), [200, 200, 401, 200, 200]),
        ((OTHER, true), [200, 200, 401, 200, 200]),
        ((OTHER, false), [200, 400, 400, 400, 400]),
        (("unknown", false), [200, 400, 400, 400, 400]),
    ] {
        for ((login, path), status) in requests.into_iter().zip(expected) {
            let response = get(&admin, client, login, path).await;
            assert_eq!(response.status, status, "{client:?} {login} {path}");
        }
    }
    let refusal = get(&admin, (OTHER, false), true, "/metrics").await.json();
    for part in [OTHER, "https://", "--plaintext-from"] {
        assert!(refusal.to_string().contains(part), "{refusal}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_open_cluster_lists_only_the_clients_that_rely_on_it() {
    let admin = with_rules(true);
    let listed = async |client, login, path| {
        assert_eq!(get(&admin, client, login, path).await.status, 200);
        let exposed = admin.security.ingress.exposed(admin.clock.wall_ms());
        Vec::from_iter(exposed.iter().map(|client| client.exposure))
    };
    assert_eq!(listed((OTHER, false), false, "/health/live").await, []);
    assert_eq!(listed((OTHER, true), true, "/metrics").await, []);
    let (metrics, plaintext) = (Exposure::Metrics, Exposure::Admin);
    assert_eq!(listed((OTHER, true), false, "/metrics").await, [metrics]);
    let both = listed((OTHER, false), true, "/metrics").await;
    assert_eq!(both, [plaintext, metrics]);
}
