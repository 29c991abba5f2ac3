//! The cluster keyring: secrecy at rest, rotation, lost enclosures, key backup and restores.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use aws_sdk_s3::Client;
use aws_sdk_s3::types::ServerSideEncryption;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use enfilade_meta::testing::eventually;
use serde_json::Value;
use tokio::process::Child;

use crate::cluster::Findings as _;
use crate::cluster::{Cluster, PASSWORD, bytes, client, program, run};
use crate::objects::{get, put};
use crate::{answer, refused};

const BUCKET: &str = "secrets";
const ACCESS_KEY: &str = "ALICEACCESSKEY";
const SECRET_KEY: &str = "the-secret-key-of-alice-0123456789";
/// An inline object, and one that is stored on drives.
const SIZES: [usize; 2] = [1000, 300_000];

fn body(seed: u64, len: usize) -> Vec<u8> {
    bytes(seed * 1_000_000 + len as u64, len)
}

/// Writes objects of both sizes, with SSE-S3 or with a named KMS key.
async fn write(client: &Client, seed: u64, kms_key: Option<&str>) {
    let algorithm = kms_key.map_or(ServerSideEncryption::Aes256, |_| {
        ServerSideEncryption::AwsKms
    });
    for len in SIZES {
        eventually(|| {
            let put = client
                .put_object()
                .bucket(BUCKET)
                .key(format!("{seed}/{len}"));
            let put = put.server_side_encryption(algorithm.clone());
            put.set_ssekms_key_id(kms_key.map(str::to_owned))
                .body(body(seed, len).into())
                .send()
        })
        .await;
    }
}

async fn check(client: &Client, seeds: &[u64]) {
    for (seed, len) in seeds.iter().flat_map(|seed| SIZES.map(|len| (*seed, len))) {
        let get = || {
            client
                .get_object()
                .bucket(BUCKET)
                .key(format!("{seed}/{len}"))
                .send()
        };
        let read = eventually(get).await.body.collect().await.unwrap();
        assert!(read.to_vec() == body(seed, len), "{seed}/{len}");
    }
}

/// Creates the bucket and a user, and returns the user's client.
async fn set_up(cluster: &Cluster) -> Client {
    cluster
        .client()
        .create_bucket()
        .bucket(BUCKET)
        .send()
        .await
        .unwrap();
    let add = [
        "user",
        "add",
        "alice",
        "--access-key",
        ACCESS_KEY,
        "--secret-key",
        SECRET_KEY,
    ];
    cluster.admin(&add).await.unwrap();
    cluster
        .admin(&["policy", "attach", "readwrite", "--user", "alice"])
        .await
        .unwrap();
    alice(cluster)
}

fn alice(cluster: &Cluster) -> Client {
    client(cluster.s3, ACCESS_KEY, SECRET_KEY)
}

async fn keyring(cluster: &Cluster) -> Value {
    eventually(|| cluster.admin(&["keyring", "status"])).await
}

/// Starts a process with only the gateway role, and returns it with its S3 address.
fn start_gateway(cluster: &Cluster) -> (Child, SocketAddr) {
    // No other test uses this loopback address, so the port stays free.
    let [.., high, low] = std::process::id().to_be_bytes();
    let socket = TcpListener::bind(format!("127.{high}.{low}.20:0"));
    let s3 = socket.unwrap().local_addr().unwrap();
    let replica = |one: &Value| {
        format!(
            "{{ enclosure = {}, address = {} }}",
            one["id"], one["meta_address"]
        )
    };
    let replicas: Vec<_> = cluster.enclosures().iter().map(replica).collect();
    let text = format!(
        "folder = 'gateway'\nroles = ['gateway']\nmetadata = [{}]\ntoken_file = 'data/token'\n\
         [admin]\nlisten = '127.0.0.1:0'\n[gateway]\nlisten = '{s3}'\n",
        replicas.join(", ")
    );
    let config = beside(cluster, "gateway.toml");
    fs::write(&config, text).unwrap();
    (program(&["node", "--config", &config]).spawn().unwrap(), s3)
}

/// A path next to the data folder.
fn beside(cluster: &Cluster, name: &str) -> String {
    cluster.data().with_file_name(name).display().to_string()
}

fn files_below(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    entries
        .flat_map(|path| {
            if path.is_dir() {
                files_below(&path)
            } else {
                vec![path]
            }
        })
        .collect()
}

fn is_keyring(path: &Path) -> bool {
    let owner = path.ancestors().nth(2).and_then(Path::file_name);
    path.ends_with("keyring.json") && owner.is_some_and(|name| name == "enclosures")
}

/// The forms in which a secret could be stored: raw, hexadecimal, and base64 at every alignment.
fn encodings(secret: &[u8]) -> Vec<Vec<u8>> {
    let base64 = (0..3).map(|skip| STANDARD.encode(&secret[skip..skip + 15]));
    let text = base64.chain([hex::encode(secret), hex::encode_upper(secret)]);
    text.map(String::into_bytes)
        .chain([secret.to_vec()])
        .collect()
}

/// The files below `folder`, other than the keyring's own, that contain any of `needles`.
fn files_with(folder: &Path, needles: &[Vec<u8>]) -> Vec<PathBuf> {
    let prefixes: std::collections::HashSet<_> = needles.iter().map(|text| &text[..16]).collect();
    let mut found = files_below(folder);
    found.retain(|path| {
        // The reserve of a metadata device is large and empty.
        let skipped = is_keyring(path) || path.ends_with("ballast");
        let content = if skipped {
            Vec::new()
        } else {
            fs::read(path).unwrap()
        };
        content
            .windows(16)
            .any(|window| window[..4] != [0; 4] && prefixes.contains(window))
    });
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_secret_is_stored_in_plaintext_and_a_key_backup_recovers_a_lost_keyring() {
    let mut cluster = Cluster::start(&["--drives", "1"]).await;
    let user = set_up(&cluster).await;
    cluster.admin(&["kms", "create", "photos"]).await.unwrap();
    write(&user, 1, None).await;
    let rotated = cluster.admin(&["keyring", "rotate"]).await.unwrap();
    assert_eq!(rotated["active"], rotated["keys"][1]["id"]);
    write(&user, 2, Some("photos")).await;
    for len in SIZES {
        put(&user, BUCKET, &format!("plain/{len}"), &body(3, len)).await;
    }
    check(&user, &[1, 2]).await;
    let (backup, export) = (beside(&cluster, "backup"), beside(&cluster, "keys.json"));
    cluster.admin(&["meta", "backup", &backup]).await.unwrap();
    for _ in 0..2 {
        cluster
            .admin(&["keyring", "export", &export])
            .await
            .unwrap();
    }
    let other = cluster.data().join("cluster.toml").display().to_string();
    assert!(
        cluster
            .admin(&["keyring", "export", &other])
            .await
            .unwrap_err()
            .contains("exists")
    );
    cluster.stop().await;

    let exported: Value = serde_json::from_slice(&fs::read(&export).unwrap()).unwrap();
    let masters = exported["keys"].as_array().unwrap().iter();
    let masters = masters.map(|key| hex::decode(key["secret"].as_str().unwrap()).unwrap());
    let secrets = masters.chain([SECRET_KEY, PASSWORD].map(|text| text.as_bytes().to_vec()));
    let mut needles: Vec<_> = secrets.flat_map(|secret| encodings(&secret)).collect();
    let samples = |seed, len| {
        let body = body(seed, len);
        body.as_chunks::<100>().0.iter().map(Vec::from).collect()
    };
    for (seed, len) in [1, 2]
        .into_iter()
        .flat_map(|seed| SIZES.map(|len| (seed, len)))
    {
        needles.append(&mut samples(seed, len));
    }
    for folder in [cluster.data(), backup.into()] {
        assert_eq!(files_with(&folder, &needles), Vec::<PathBuf>::new());
        // The same search finds an unencrypted inline object.
        assert!(!files_with(&folder, &samples(3, SIZES[0])).is_empty());
    }
    assert!(!files_with(&cluster.data(), &samples(3, SIZES[1])).is_empty());

    let mut copies = files_below(&cluster.data());
    copies.retain(|path| is_keyring(path));
    assert_eq!(copies.len(), 6);
    copies
        .iter()
        .for_each(|path| fs::remove_file(path).unwrap());
    fs::write(&copies[0], "damaged").unwrap();
    cluster.up().await;
    assert_eq!(keyring(&cluster).await["active"], rotated["active"]);
    assert!(
        cluster
            .status()
            .await
            .warnings()
            .to_string()
            .contains("enfilade keyring import")
    );
    assert_eq!(cluster.status().await["healthy"], false);
    let root = cluster.client();
    let read = root.get_object().bucket(BUCKET).key("1/1000").send().await;
    assert_eq!(refused(read), answer(503, "ServiceUnavailable"));
    assert_eq!(get(&root, BUCKET, "plain/1000").await, body(3, 1000));

    let imported = cluster
        .admin(&["keyring", "import", &export])
        .await
        .unwrap();
    assert_eq!(imported["warnings"], serde_json::json!([]));
    check(&alice(&cluster), &[1, 2]).await;
    cluster.stop().await;
    cluster.up().await;
    check(&alice(&cluster), &[1, 2]).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_outlives_the_enclosure_that_created_the_keyring() {
    let mut cluster = Cluster::start(&["--processes", "--drives", "1"]).await;
    write(&set_up(&cluster).await, 1, None).await;
    let creator = keyring(&cluster).await["keys"][0]["creator"]
        .as_u64()
        .unwrap();
    cluster.await_health(true).await;
    for id in [creator, creator % 6 + 1] {
        cluster.kill(id).await;
        fs::remove_dir_all(cluster.data().join(format!("enclosures/{id}"))).unwrap();
    }
    check(&alice(&cluster), &[1]).await;
    eventually(|| cluster.admin(&["keyring", "rotate"])).await;
    let (mut gateway, s3) = start_gateway(&cluster);
    check(&client(s3, ACCESS_KEY, SECRET_KEY), &[1]).await;
    gateway.kill().await.unwrap();
    assert!(Path::new(&beside(&cluster, "gateway/keyring.json")).exists());

    // No process keeps the keys in memory across this restart.
    cluster.kill_all().await;
    cluster.up().await;
    check(&alice(&cluster), &[1]).await;
    cluster.admin(&["enclosure", "add"]).await.unwrap();
    eventually(|| async {
        let status = keyring(&cluster).await;
        let keys = status["keys"].as_array().unwrap();
        keys.len() > 1
            && keys
                .iter()
                .all(|key| key["holders"].to_string().contains('7'))
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copied_folder_restored_from_before_a_rotation_keeps_every_key() {
    let flags = [
        "--processes",
        "--profile",
        "2+1",
        "--enclosures",
        "3",
        "--drives",
        "1",
    ];
    let mut original = Cluster::start(&flags).await;
    write(&set_up(&original).await, 1, None).await;
    let backup = beside(&original, "backup");
    let made = original.admin(&["meta", "backup", &backup]).await.unwrap();
    let rotated = original.admin(&["keyring", "rotate"]).await.unwrap();
    original.stop().await;

    let folder = tempfile::tempdir().unwrap();
    let mut cp = std::process::Command::new("cp");
    assert!(
        cp.arg("-a")
            .arg(original.data())
            .arg(folder.path())
            .status()
            .unwrap()
            .success()
    );
    let mut copy = Cluster::start_in(folder, &flags).await;
    check(&alice(&copy), &[1]).await;
    copy.stop().await;
    let (data, id) = (beside(&copy, "data"), made["cluster"].as_str().unwrap());
    let restored = run(&["meta", "restore", &backup, "--data", &data, "--replace", id]).await;
    assert!(restored.status.success(), "{restored:?}");
    copy.up().await;
    check(&alice(&copy), &[1]).await;
    eventually(|| async { keyring(&copy).await["active"] == rotated["active"] }).await;
    assert_eq!(keyring(&copy).await["keys"].as_array().unwrap().len(), 2);
    copy.stop().await;
}
