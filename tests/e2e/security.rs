//! The cluster's authority for clients, the rule for plaintext, and the root password.

use enfilade_meta::testing::eventually;
use http::Request;
use serde_json::Value;

use crate::cluster::{Cluster, Findings as _, PASSWORD, USER, client, program};
use crate::tls::{SMALL, certificate, gateway, get, node, send, token, under_load};

/// Runs `enfilade security`.
async fn security(cluster: &Cluster, words: &str) -> Result<Value, String> {
    let words = Vec::from_iter(["security"].into_iter().chain(words.split(' ')));
    cluster.admin(&words).await
}

/// Saves the present authorities, and returns the file.
async fn save_authorities(cluster: &Cluster, name: &str) -> String {
    let printed = security(cluster, "ca").await.unwrap();
    let path = cluster.data().with_file_name(name);
    std::fs::write(&path, printed["pem"].as_str().unwrap()).unwrap();
    path.display().to_string()
}

/// Which of the S3 port and the admin ports a client accepts that trusts `ca_file`.
async fn accepted(cluster: &Cluster, ca_file: &str) -> Vec<bool> {
    let enclosures = cluster.enclosures();
    let admin = |one: &Value| one["admin"].as_str().unwrap().to_owned();
    let own = [cluster.s3.to_string(), cluster.admin.to_string()];
    let mut found = Vec::new();
    for address in own.into_iter().chain(enclosures.iter().map(admin)) {
        found.push(get(ca_file, &format!("https://{address}/")).await.is_ok());
    }
    found
}

/// The statuses of S3, the console, the metrics and a health probe, for a client of a proxy.
async fn through_proxy(cluster: &Cluster, client: &str, scheme: &str) -> Vec<u16> {
    let (s3, admin) = (cluster.s3, cluster.admin);
    let mut statuses = Vec::new();
    for (port, path) in [
        (s3, ""),
        (admin, "console/"),
        (admin, "metrics"),
        (admin, "health/live"),
    ] {
        let request = Request::get(format!("http://{port}/{path}"))
            .header("x-forwarded-for", client)
            .header("x-forwarded-proto", scheme);
        let response = send(None, request, Vec::new()).await.unwrap();
        statuses.push(response.status().as_u16());
    }
    statuses
}

const OPEN: [u16; 4] = [403, 200, 200, 200];
const SERVED: [u16; 4] = [403, 200, 401, 200];
const REFUSED: [u16; 4] = [400, 400, 400, 200];

/// Checks that a cluster is open after `upgrade finish`, and closes it.
pub(crate) async fn close_upgraded(cluster: &Cluster) {
    let set = async |flags| security(cluster, flags).await.unwrap();
    set("set --trusted-proxy 127.0.0.1").await;
    let ca = save_authorities(cluster, "ca.crt").await;
    assert!(!accepted(cluster, &ca).await.contains(&false));
    // A Prometheus that does not know the new authority must keep its plaintext targets.
    let lists_https = async || {
        let url = format!("https://{}/prometheus/targets", cluster.admin);
        let targets = get(&ca, &url).await.unwrap();
        assert_eq!(targets.status(), 200);
        String::from_utf8_lossy(targets.body()).contains("\"https\"")
    };
    assert!(!lists_https().await);
    assert_eq!(through_proxy(cluster, "192.0.2.7", "http").await, OPEN);
    let warnings = cluster.status().await.warnings().to_string();
    assert!(warnings.contains("192.0.2.7"), "{warnings}");
    let refused = security(cluster, "close").await.unwrap_err();
    assert!(refused.contains("192.0.2.7") && refused.contains("--force"));

    set("set --plaintext-from 192.0.2.0/24").await;
    set("close").await;
    assert!(lists_https().await);
    assert_eq!(through_proxy(cluster, "192.0.2.7", "http").await, SERVED);
    assert_eq!(through_proxy(cluster, "10.0.0.1", "http").await, REFUSED);
    let warnings = cluster.status().await.warnings().to_string();
    assert!(!warnings.contains("security close"), "{warnings}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_processes_follow_the_settings_the_authority_and_the_root_password() {
    let mut cluster = Cluster::start(&SMALL).await;
    let change = async |words: &str| security(&cluster, words).await.unwrap();
    assert_eq!(through_proxy(&cluster, "10.0.0.1", "http").await, OPEN);
    change("set --trusted-proxy 127.0.0.1").await;
    assert_eq!(through_proxy(&cluster, "10.0.0.1", "http").await, REFUSED);
    assert_eq!(through_proxy(&cluster, "10.0.0.1", "https").await, SERVED);

    let first = save_authorities(&cluster, "first.crt").await;
    token(&cluster, &["rotate"]).await;
    change("rotate-ca").await;
    let both = save_authorities(&cluster, "both.crt").await;
    assert_eq!(accepted(&cluster, &first).await, [true; 6]);
    change("rotate-ca --overlap 0").await;
    assert_eq!(accepted(&cluster, &first).await, [false; 6]);
    assert_eq!(accepted(&cluster, &both).await, [true; 6]);

    let files = tempfile::tempdir().unwrap();
    let [own, key] = certificate(files.path(), "own");
    let [other, _] = certificate(files.path(), "other");
    change(&format!("certificate --cert {own} --key {key}")).await;
    let mismatched = format!("certificate --cert {other} --key {key}");
    assert!(security(&cluster, &mismatched).await.is_err());
    assert_eq!(accepted(&cluster, &own).await, [true; 6]);
    // The operator's certificate does not cover this name.
    let by_name = format!("https://localhost:{}/", cluster.s3.port());
    assert_eq!(get(&both, &by_name).await.unwrap().status(), 403);
    change("certificate --remove").await;

    // A gateway that is down during the change is still configured with the old password.
    let (config, late_s3) = gateway(&cluster, "late", &token(&cluster, &[]).await);
    let mut late = node(&config).spawn().unwrap();
    eventually(|| late_s3.list_buckets().send()).await;
    late.kill().await.unwrap();
    let add = ["user", "add", "alice", "--access-key", "alice"];
    let added = cluster.admin(&add).await.unwrap();
    let attach = ["policy", "attach", "admin", "--user", "alice"];
    cluster.admin(&attach).await.unwrap();
    let alice = client(cluster.s3, "alice", added["secret_key"].as_str().unwrap());
    eventually(|| alice.create_bucket().bucket("busy").send()).await;
    let changed = under_load(&alice, change("root-password --generate")).await;
    let password = changed["password"].as_str().unwrap();
    assert!(cluster.client().list_buckets().send().await.is_err());
    let root = client(cluster.s3, USER, password);
    root.list_buckets().send().await.unwrap();

    let _late = node(&config).spawn().unwrap();
    let text = std::fs::read_to_string(&config).unwrap();
    let address = text.rsplit('\'').nth(1).unwrap().parse().unwrap();
    let root = client(address, USER, password);
    eventually(|| root.list_buckets().send()).await;
    let stale = client(address, USER, PASSWORD);
    assert!(stale.list_buckets().send().await.is_err());

    // Root signs in without a quorum.
    for enclosure in 1..=3 {
        cluster.kill(enclosure).await;
    }
    let url = format!("http://{}", cluster.admin);
    let mut command = program(&["cluster", "token", "--admin", &url]);
    let output = command.env("ENFILADE_ROOT_PASSWORD", password).output();
    assert!(output.await.unwrap().status.success());
    cluster.stop().await;
}
