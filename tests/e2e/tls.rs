//! https for clients, mutual TLS between processes, and the rotation of the cluster token.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aws_sdk_s3::Client;
use aws_sdk_s3::presigning::PresigningConfig;
use base64::Engine as _;
use bytes::Bytes;
use enfilade_crypto::tls::http::{HttpError, HttpsClient};
use enfilade_crypto::tls::peer::{Mode, PeerTls};
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::restore::FIRST_LIFE;
use enfilade_meta::client::{ClientSettings, remote};
use enfilade_meta::env::Env;
use enfilade_meta::testing::eventually;
use enfilade_meta::wire::{Identity, Peers, dial_tcp};
use enfilade_placement::EnclosureId;
use http::{Request, Response};
use http_body_util::Full;
use serde_json::{Value, json};

use crate::cluster::{Cluster, PASSWORD, USER, bytes, client, program, run};

/// Writes a self-signed certificate and its key; returns their paths.
pub(crate) fn certificate(folder: &Path, name: &str) -> [String; 2] {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let files = [
        ("crt", made.cert.pem()),
        ("key", made.signing_key.serialize_pem()),
    ];
    files.map(|(kind, text)| {
        let path = folder.join(format!("{name}.{kind}"));
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    })
}

/// Sends a request on a new connection that trusts `ca_file`.
pub(crate) async fn send(
    ca_file: Option<&str>,
    request: http::request::Builder,
    body: Vec<u8>,
) -> Result<Response<Bytes>, HttpError> {
    let client = HttpsClient::new(ca_file.map(Path::new)).unwrap();
    let request = request.body(Full::from(body)).unwrap();
    client.send(request, 8 << 20).await
}

pub(crate) async fn get(ca_file: &str, url: &str) -> Result<Response<Bytes>, HttpError> {
    send(Some(ca_file), Request::get(url), Vec::new()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn s3_and_admin_serve_https_and_reload_their_certificate() {
    let files = tempfile::tempdir().unwrap();
    let [cert, key] = certificate(files.path(), "live");
    let [next_cert, next_key] = certificate(files.path(), "next");
    let unused = files.path().join("unused").display().to_string();
    let up = [
        "up",
        "--s3",
        "127.0.0.1:0",
        "--admin",
        "127.0.0.1:0",
        "--data",
        &unused,
    ];
    let refused = run(&[&up[..], &["--tls-cert", &cert, "--tls-key", &next_key]].concat()).await;
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(
        !refused.status.success() && error.contains("--tls-key"),
        "{error}"
    );
    assert!(!Path::new(&unused).exists());

    // An existing cluster gets a certificate.
    let mut plain = Cluster::start(&[]).await;
    let created = plain.client().create_bucket().bucket("secure").send().await;
    created.unwrap();
    plain.stop().await;
    let folder = tempfile::tempdir().unwrap();
    std::fs::rename(plain.data(), folder.path().join("data")).unwrap();
    let mut cluster = Cluster::start_in(folder, &["--tls-cert", &cert, "--tls-key", &key]).await;
    let presigned = || PresigningConfig::expires_in(Duration::from_secs(900)).unwrap();
    let s3 = cluster.client();
    let url = async |key: &str| {
        let put = s3.put_object().bucket("secure").key(key);
        let put = put.presigned(presigned()).await.unwrap();
        put.uri().replace("http://", "https://")
    };
    let data = bytes(1, 3 << 20);
    let put = send(Some(&cert), Request::put(url("k").await), data.clone()).await;
    assert_eq!(put.unwrap().status(), 200);
    let read = s3.get_object().bucket("secure").key("k");
    let plain = read.presigned(presigned()).await.unwrap().uri().to_owned();
    let secure = plain.replace("http://", "https://");
    assert!(*get(&cert, &secure).await.unwrap().body() == data);
    let refused = get(&cert, &plain).await.unwrap();
    assert_eq!(refused.status(), 400);
    assert!(String::from_utf8_lossy(refused.body()).contains("only HTTPS"));

    let (admin, folder) = (format!("https://{}", cluster.admin), cluster.data());
    let error_of = async |flags: &[&str]| {
        let arguments = [&["cluster", "tls", "status", "--admin", &admin], flags].concat();
        let output = run(&arguments).await;
        (!output.status.success()).then(|| String::from_utf8(output.stderr).unwrap())
    };
    assert!(error_of(&[]).await.unwrap().contains("UnknownIssuer"));
    assert_eq!(error_of(&["--ca-cert", &cert]).await, None);
    assert_eq!(error_of(&["--data", folder.to_str().unwrap()]).await, None);
    cluster.admin(&["cluster", "token"]).await.unwrap();

    let error = get(&next_cert, &secure).await.unwrap_err().to_string();
    assert!(error.contains("invalid peer certificate"), "{error}");
    std::fs::copy(&next_cert, &cert).unwrap();
    std::fs::copy(&next_key, &key).unwrap();
    assert!(*eventually(|| get(&next_cert, &secure)).await.body() == data);
    assert_eq!(error_of(&["--ca-cert", &next_cert]).await, None);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_requires_tls_from_the_start_refuses_all_plaintext() {
    let files = tempfile::tempdir().unwrap();
    let [cert, key] = certificate(files.path(), "live");
    let tls = ["--tls-cert", &cert, "--tls-key", &key, "--tls-required"];
    let mut cluster = Cluster::start(&[&SMALL[..], &tls].concat()).await;
    let health = format!("http://{}/health/live", cluster.admin);
    assert_eq!(get(&cert, &health).await.unwrap().status(), 400);
    // The command is given an http:// URL, and finds the scheme and certificate in the folder.
    let data = cluster.data().display().to_string();
    let tls = async |command| {
        cluster
            .admin(&["cluster", "tls", command, "--data", &data])
            .await
    };
    eventually(|| async { is_settled(&tls("status").await.unwrap(), "required") }).await;
    let error = tls("disable").await.unwrap_err();
    assert!(error.contains("tls.required"), "{error}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn processes_restricted_to_rustls_and_aes_256_work_with_an_unrestricted_one() {
    let flags = ["--tls-rustls-only", "--tls-aes256-only"];
    let mut cluster = Cluster::start(&[&SMALL[..], &flags].concat()).await;
    let s3 = cluster.client();
    s3.create_bucket().bucket("busy").send().await.unwrap();
    let enabled = cluster.admin(&["cluster", "tls", "enable"]).await;
    assert!(is_settled(&enabled.unwrap(), "required"));
    write_and_read(&s3, 1).await;

    let (config, other_s3) = gateway(&cluster, "joined", &token(&cluster, &[]).await);
    let mut joined = node(&config).spawn().unwrap();
    eventually(|| other_s3.head_bucket().bucket("busy").send()).await;
    write_and_read(&other_s3, 2).await;
    joined.kill().await.unwrap();
    cluster.stop().await;
}

pub(crate) const SMALL: [&str; 7] = [
    "--processes",
    "--enclosures",
    "4",
    "--drives",
    "1",
    "--profile",
    "2+1",
];

fn is_settled(status: &Value, mode: &str) -> bool {
    status["mode"] == mode && status["phase"].is_null()
}

pub(crate) async fn token(cluster: &Cluster, command: &[&str]) -> String {
    let printed = cluster
        .admin(&[&["cluster", "token"], command].concat())
        .await;
    printed.unwrap()["token"].as_str().unwrap().to_owned()
}

/// A metadata client as another process would have it, with a fixed token.
fn peer(cluster: &Cluster, token: &str, mode: Mode) -> impl MetadataClient + use<> {
    let (id, credential) = token.split_once('.').unwrap();
    let identity = Identity::new(id.parse().unwrap(), FIRST_LIFE, credential).unwrap();
    let identity = identity.with_tls(PeerTls::new(credential, mode).unwrap());
    let address = |one: Value| one["meta_address"].as_str().unwrap().to_owned();
    let addresses = cluster.enclosures().into_iter().map(address);
    let addresses = (1..).map(EnclosureId::new).zip(addresses).collect();
    let peers = Peers::new(identity, addresses, dial_tcp());
    remote::client(peers, Env::real(), ClientSettings::default())
}

/// Which of the metadata, data and admin ports accept the token in plaintext.
async fn plaintext_access(cluster: &Cluster, token: &str) -> [bool; 3] {
    let metadata = match peer(cluster, token, Mode::Off)
        .watch(0, Duration::ZERO)
        .await
    {
        Err(MetadataError::Forbidden(_)) => false,
        other => other.map(|_| true).unwrap(),
    };
    let enclosure = &cluster.enclosures()[0];
    let accepts = async |port: &str, path: &str, authorization: String| {
        let url = format!("http://{}{path}", enclosure[port].as_str().unwrap());
        let request = Request::get(url).header("authorization", authorization);
        let status = send(None, request, Vec::new()).await.unwrap().status();
        !matches!(status.as_u16(), 401 | 403)
    };
    let bearer = format!("Bearer {}", token.split_once('.').unwrap().1);
    let basic = base64::engine::general_purpose::STANDARD.encode(format!("cluster-token:{token}"));
    [
        metadata,
        accepts("shard_address", "/", bearer).await,
        accepts("admin", "/admin/v1/backups", format!("Basic {basic}")).await,
    ]
}

/// Configures a gateway in a new folder; returns the file and a client of its S3 port.
pub(crate) fn gateway(cluster: &Cluster, name: &str, token: &str) -> (PathBuf, Client) {
    let [.., high, low] = std::process::id().to_be_bytes();
    let sockets = [(); 2].map(|()| std::net::TcpListener::bind(format!("127.{high}.{low}.9:0")));
    let [admin, s3] = sockets.map(|socket| socket.unwrap().local_addr().unwrap());
    let replica = |one: &Value| {
        format!(
            "{{ enclosure = {}, address = {} }}",
            one["id"], one["meta_address"]
        )
    };
    let replicas: Vec<String> = cluster.enclosures().iter().map(replica).collect();
    let text = format!(
        "folder = '{name}'\nroles = ['gateway']\nmetadata = [{}]\ntoken = '{token}'\n\
         [admin]\nlisten = '{admin}'\n[gateway]\nlisten = '{s3}'\n",
        replicas.join(", ")
    );
    let path = cluster.data().with_file_name(format!("{name}.toml"));
    std::fs::write(&path, text).unwrap();
    (path, client(s3, USER, PASSWORD))
}

pub(crate) fn node(config: &Path) -> tokio::process::Command {
    program(&["node", "--config", config.to_str().unwrap()])
}

/// Writes an object that is too large to be stored inline, and reads it back. No retries.
async fn write_and_read(s3: &Client, seed: u64) {
    let (key, data) = (seed.to_string(), bytes(seed, 300 << 10));
    let put = s3.put_object().bucket("busy").key(&key);
    put.body(data.clone().into()).send().await.unwrap();
    let read = s3.get_object().bucket("busy").key(&key).send().await;
    assert!(read.unwrap().body.collect().await.unwrap().to_vec() == data);
}

/// Runs `change` while a client writes through `s3`, and fails if any request does.
pub(crate) async fn under_load<T>(s3: &Client, change: impl Future<Output = T>) -> T {
    let done = AtomicBool::new(false);
    let load = async {
        for seed in (0..).take_while(|_| !done.load(Ordering::Relaxed)) {
            write_and_read(s3, seed).await;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let change = async {
        let result = change.await;
        done.store(true, Ordering::Relaxed);
        result
    };
    tokio::join!(load, change).1
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mutual_tls_is_enabled_and_the_token_rotated_without_a_failed_request() {
    let mut cluster = Cluster::start(&SMALL).await;
    let s3 = cluster.client();
    s3.create_bucket().bucket("busy").send().await.unwrap();
    let first = token(&cluster, &[]).await;
    assert_eq!(plaintext_access(&cluster, &first).await, [true; 3]);
    let enabled = under_load(&s3, cluster.admin(&["cluster", "tls", "enable"])).await;
    assert!(is_settled(&enabled.unwrap(), "required"));
    assert_eq!(plaintext_access(&cluster, &first).await, [false; 3]);

    // A new gateway joins, and takes part in a rotation.
    let (config, other_s3) = gateway(&cluster, "joined", &first);
    let mut joined = node(&config).spawn().unwrap();
    eventually(|| other_s3.head_bucket().bucket("busy").send()).await;
    let connected = peer(&cluster, &first, Mode::Required);
    connected.watch(0, Duration::ZERO).await.unwrap();
    let rotation = under_load(&other_s3, token(&cluster, &["rotate"]));
    let second = under_load(&cluster.client(), Box::pin(rotation)).await;
    assert_ne!(second, first);
    assert_eq!(token(&cluster, &[]).await, second);
    let refused = connected.watch(0, Duration::ZERO).await;
    assert!(matches!(refused, Err(MetadataError::Forbidden(_))));
    let stale = gateway(&cluster, "stale", &first).0;
    let stale = run(&["node", "--config", stale.to_str().unwrap()]).await;
    let error = String::from_utf8_lossy(&stale.stderr);
    assert!(error.contains("enfilade cluster token"), "{error}");

    // Its configuration still holds the first token.
    joined.kill().await.unwrap();
    let _joined = node(&config).spawn().unwrap();
    eventually(|| other_s3.head_bucket().bucket("busy").send()).await;

    // A rotation waits for a stopped enclosure, and resumes by itself after a crash.
    cluster.admin(&["enclosure", "stop", "4"]).await.unwrap();
    let url = format!("http://{}", cluster.admin);
    let rotate = program(&["cluster", "token", "rotate", "--admin", &url]).spawn();
    let status = async |cluster: &Cluster| {
        let status = cluster.admin(&["cluster", "tls", "status"]).await;
        status.unwrap_or_default()
    };
    eventually(|| async { status(&cluster).await["waiting_for"] == json!(["enclosure 4"]) }).await;
    rotate.unwrap().kill().await.unwrap();
    cluster.stop().await;
    cluster.up().await;
    eventually(|| async { is_settled(&status(&cluster).await, "required") }).await;
    let third = token(&cluster, &[]).await;
    assert_ne!(third, second);
    let file = std::fs::read_to_string(cluster.data().join("token")).unwrap();
    assert_eq!(file.trim(), third);

    cluster.stop().await;
    cluster.up().await;
    assert_eq!(token(&cluster, &[]).await, third);
    assert_eq!(plaintext_access(&cluster, &third).await, [false; 3]);
    cluster.admin(&["enclosure", "add"]).await.unwrap();
    cluster.await_health(true).await;
    let s3 = cluster.client();
    let disabled = under_load(&s3, cluster.admin(&["cluster", "tls", "disable"])).await;
    assert!(is_settled(&disabled.unwrap(), "off"));
    assert_eq!(plaintext_access(&cluster, &third).await, [true; 3]);
    assert_eq!(plaintext_access(&cluster, &second).await, [false; 3]);
    cluster.stop().await;
}
