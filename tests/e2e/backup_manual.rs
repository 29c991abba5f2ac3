//! The procedures of docs/operations/backup.md, on a cluster whose jobs have moved everything since
//! the backup.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use aws_sdk_s3::primitives::ByteStream;
use aws_sdk_s3::types::{ObjectLockMode, ServerSideEncryption};
use enfilade_meta::testing::eventually;
use serde_json::Value;

use crate::cluster::Findings as _;
use crate::cluster::{Cluster, bytes, run};
use crate::objects::{get, put};
use crate::refused;
use crate::restore::{keys, logs, report, scheduled, until_told, volume_of};

const FLAGS: [&str; 6] = ["--profile", "2+1", "--enclosures", "4", "--drives", "2"];
const BUCKET: &str = "data";
const LEN: usize = 100_000;

type Objects = BTreeMap<&'static str, Vec<u8>>;

/// Runs a command whose arguments are separated by spaces.
async fn admin(cluster: &Cluster, line: &str) -> Value {
    let arguments: Vec<&str> = line.split(' ').collect();
    let result = cluster.admin(&arguments).await;
    result.unwrap_or_else(|error| panic!("{line}: {error}"))
}

async fn add_tier(cluster: &Cluster, name: &str, safe: &Path) {
    let folder = safe.join(name);
    fs::create_dir(&folder).unwrap();
    admin(cluster, &format!("tier add {name} {}", folder.display())).await;
}

async fn fill(cluster: &Cluster) -> Objects {
    let client = cluster.client();
    let create = client.create_bucket().bucket(BUCKET);
    let create = create.object_lock_enabled_for_bucket(true);
    create.send().await.unwrap();
    let names = "back/large back/small class/locked class/secret class/small out/secret round/a";
    let mut objects = Objects::new();
    for (seed, key) in (1..).zip(names.split(' ')) {
        let body = bytes(seed, if key.ends_with("small") { 1000 } else { LEN });
        let mut put = client.put_object().bucket(BUCKET).key(key);
        if key.ends_with("secret") {
            put = put.server_side_encryption(ServerSideEncryption::Aes256);
        }
        if key.ends_with("locked") {
            let until = SystemTime::now() + Duration::from_secs(86_400);
            put = put.object_lock_mode(ObjectLockMode::Compliance);
            put = put.object_lock_retain_until_date(until.into());
        }
        let put = put.body(ByteStream::from(body.clone()));
        put.send().await.unwrap();
        objects.insert(key, body);
    }
    let create = client.create_bucket().bucket("scratch");
    create.send().await.unwrap();
    put(&client, "scratch", "deleted", &bytes(99, LEN)).await;
    objects
}

/// Moves every version at least once, to a class, a tier and volumes newer than the backup.
async fn move_everything(cluster: &Cluster, safe: &Path) {
    admin(cluster, "partition split 1 --at data/class/secret").await;
    eventually(|| async { admin(cluster, "partition list").await[2] != Value::Null }).await;
    admin(cluster, "class add WIDE --profile 3+1").await;
    add_tier(cluster, "LATE", safe).await;
    for line in [
        "bucket set data --class WIDE --wait",
        "meta move-inline data --days 0 --wait",
        "tier recall data/back/ --drop-remote --wait",
        "tier migrate data/round/ --to COLD --wait",
        "tier recall data/round/ --drop-remote --wait",
        "tier migrate data/round/ --to LATE --wait",
        "tier migrate data/out/ --to LATE --wait",
    ] {
        admin(cluster, line).await;
    }
    let delete = cluster.client().delete_object().bucket("scratch");
    delete.key("deleted").send().await.unwrap();
}

/// Does at once what garbage collection does in minutes: empties the volumes of the backup.
fn collect(data: &Path, volumes: &BTreeSet<String>) {
    for log in logs(data).into_keys() {
        if volumes.contains(&volume_of(&log)) {
            fs::remove_file(log).unwrap();
        }
    }
}

/// The drives that have a journal.
fn holders(data: &Path) -> Vec<PathBuf> {
    let drive = |n: u64| data.join(format!("enclosures/{}/drives/{}", n / 2 + 1, n % 2));
    let drives = (0..8).map(drive);
    let has_journal = |drive: &PathBuf| drive.join("meta-backups/journal").exists();
    drives.filter(has_journal).collect()
}

async fn restore(data: &Path, backup: &Path, id: &str) {
    let (data, backup) = (data.to_str().unwrap(), backup.to_str().unwrap());
    let restored = run(&["meta", "restore", backup, "--data", data, "--replace", id]).await;
    assert!(restored.status.success(), "{restored:?}");
}

async fn check(cluster: &Cluster, objects: &Objects) {
    for (key, body) in objects {
        assert!(get(&cluster.client(), BUCKET, key).await == *body, "{key}");
    }
}

async fn locate(cluster: &Cluster, object: &str) -> Value {
    admin(cluster, &format!("object where {object}")).await
}

async fn names_unreadable(cluster: &Cluster, object: &str) -> bool {
    let reasons = cluster.status().await.failures().to_string();
    reasons.contains("unreadable, such as") && reasons.contains(object)
}

/// Runs each command that the verdict quotes, as it is typed there.
async fn run_advised_commands(cluster: &Cluster) {
    let status = admin(cluster, "meta restore status").await;
    let advice = status["verdict"]["advice"].as_str().unwrap();
    let quoted = advice.split('`').skip(1).step_by(2);
    let flags = quoted.map(|command| command.strip_prefix("enfilade meta restore status "));
    let flags: Option<Vec<_>> = flags.collect();
    let flags = flags.unwrap_or_else(|| panic!("not a whole command in: {advice}"));
    assert_eq!(flags.len(), 2, "{advice}");
    assert!(advice.contains("--latest --replace"), "{advice}");
    for flag in flags {
        report(cluster, flag).await;
    }
}

/// Restores a copy of the stopped cluster, and deletes there what only a tier holds.
async fn rehearse(data: &Path, backup: &Path, id: &str, objects: &Objects) {
    let folder = tempfile::tempdir().unwrap();
    let copy = folder.path().join("data");
    let mut command = tokio::process::Command::new("cp");
    let copied = command.arg("-a").arg(data).arg(&copy).status().await;
    assert!(copied.unwrap().success());
    restore(&copy, backup, id).await;
    let mut cluster = Cluster::start_in(folder, &FLAGS).await;
    until_told(&cluster).await;
    check(&cluster, objects).await;
    assert_eq!(keys(&report(&cluster, "--gone").await), ["deleted"]);
    eventually(|| names_unreadable(&cluster, "scratch/deleted")).await;
    eventually(|| async {
        let advice = admin(&cluster, "meta restore status").await["verdict"]["advice"].to_string();
        advice.contains("writes after the named time or backup are not restored")
    })
    .await;
    run_advised_commands(&cluster).await;
    admin(&cluster, "meta restore finish").await;
    let version = locate(&cluster, "data/out/secret").await["version_id"].clone();
    let delete = cluster.client().delete_object().bucket(BUCKET);
    let delete = delete.key("out/secret");
    let delete = delete.version_id(version.as_str().unwrap());
    delete.send().await.unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_keeps_every_version_that_jobs_have_moved_since_the_backup() {
    let (mut cluster, safe) = (Cluster::start(&FLAGS).await, tempfile::tempdir().unwrap());
    let (data, safe, backup) = (cluster.data(), safe.path(), safe.path().join("backup"));
    let objects = fill(&cluster).await;
    add_tier(&cluster, "COLD", safe).await;
    admin(&cluster, "tier migrate data/back/ --wait").await;
    let made = admin(&cluster, &format!("meta backup {}", backup.display())).await;
    let id = made["cluster"].as_str().unwrap();
    let verified = run(&["meta", "verify", backup.to_str().unwrap()]).await;
    assert!(verified.status.success(), "{verified:?}");
    let volumes = logs(&data).keys().map(|log| volume_of(log)).collect();
    move_everything(&cluster, safe).await;
    eventually(|| async { !scheduled(&data).await.is_empty() }).await;
    cluster.stop().await;
    collect(&data, &volumes);
    rehearse(&data, &backup, id, &objects).await;

    // The loss of the metadata and of m drives, which had the journal.
    let holders = holders(&data);
    assert_eq!(holders.len(), 2, "{holders:?}");
    fs::remove_dir_all(&holders[0]).unwrap();
    fs::remove_dir_all(data.join("enclosures/1/meta/db")).unwrap();
    restore(&data, &backup, id).await;
    cluster.up().await;
    let finish = ["meta", "restore", "finish", "--force"];
    eventually(|| async { cluster.admin(&finish).await.is_ok() }).await;
    check(&cluster, &objects).await;
    assert_eq!(locate(&cluster, "data/round/a").await["state"], "migrated");
    let version = locate(&cluster, "data/class/locked").await["version_id"].clone();
    let delete = cluster.client().delete_object().bucket(BUCKET);
    let delete = delete.key("class/locked");
    let delete = delete.version_id(version.as_str().unwrap());
    assert_eq!(refused(delete.send().await).0, 403);
    for tier in ["COLD", "LATE"] {
        for step in ["recover TIER", "claim TIER", "audit TIER --repair"] {
            admin(&cluster, &format!("tier {}", step.replace("TIER", tier))).await;
        }
    }
    eventually(|| names_unreadable(&cluster, "scratch/deleted")).await;
    let delete = cluster.client().delete_object().bucket("scratch");
    delete.key("deleted").send().await.unwrap();
    eventually(|| async { !names_unreadable(&cluster, "scratch/deleted").await }).await;

    // The same backup once more, after moves of the restored cluster.
    admin(&cluster, "tier recall data --drop-remote --wait").await;
    cluster.stop().await;
    restore(&data, &backup, id).await;
    fs::rename(safe.join("LATE"), safe.join("unmounted")).unwrap();
    cluster.up().await;
    eventually(|| async { cluster.admin(&finish).await.is_ok() }).await;
    check(&cluster, &objects).await;
    cluster.stop().await;
}

/// As after moves below level 3.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_journal_nothing_claims_local_data_that_is_gone() {
    let (mut cluster, safe) = (Cluster::start(&FLAGS).await, tempfile::tempdir().unwrap());
    let (data, safe, backup) = (cluster.data(), safe.path(), safe.path().join("backup"));
    let (client, body) = (cluster.client(), bytes(1, LEN));
    client.create_bucket().bucket(BUCKET).send().await.unwrap();
    put(&client, BUCKET, "moved", &body).await;
    add_tier(&cluster, "COLD", safe).await;
    let made = admin(&cluster, &format!("meta backup {}", backup.display())).await;
    let volumes = logs(&data).keys().map(|log| volume_of(log)).collect();
    admin(&cluster, "tier migrate data --wait").await;
    cluster.stop().await;
    collect(&data, &volumes);
    for drive in holders(&data) {
        fs::remove_dir_all(drive.join("meta-backups/journal")).unwrap();
    }
    restore(&data, &backup, made["cluster"].as_str().unwrap()).await;
    cluster.up().await;
    until_told(&cluster).await;
    admin(&cluster, "meta restore finish").await;
    eventually(|| names_unreadable(&cluster, "data/moved")).await;
    let found = locate(&cluster, "data/moved").await;
    assert_eq!(found["state"], "lost");
    assert_eq!(found["copies"], Value::Array(Vec::new()));
    let recall = cluster.admin(&["tier", "recall", "data", "--wait"]).await;
    assert!(recall.unwrap_err().contains("data/moved"));

    admin(&cluster, "tier recover COLD").await;
    assert_eq!(report(&cluster, "--gone").await, Vec::<Value>::new());
    assert_eq!(locate(&cluster, "data/moved").await["state"], "migrated");
    admin(&cluster, "tier pin data --wait").await;
    fs::rename(safe.join("COLD"), safe.join("unmounted")).unwrap();
    assert!(get(&cluster.client(), BUCKET, "moved").await == body);
    eventually(|| async { !names_unreadable(&cluster, "data/moved").await }).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_names_versions_whose_copies_have_left_the_tier() {
    const DELETED: [&str; 2] = ["old/migrated", "old/premigrated"];
    let (mut cluster, safe) = (Cluster::start(&FLAGS).await, tempfile::tempdir().unwrap());
    let (data, safe, backup) = (cluster.data(), safe.path(), safe.path().join("backup"));
    let (client, body) = (cluster.client(), bytes(1, LEN));
    client.create_bucket().bucket(BUCKET).send().await.unwrap();
    for key in ["kept", DELETED[0], DELETED[1]] {
        put(&client, BUCKET, key, &body).await;
    }
    add_tier(&cluster, "COLD", safe).await;
    for line in [
        "tier update COLD --keep-deleted 1s",
        "tier premigrate data --wait",
        "tier migrate data/kept --wait",
        "tier migrate data/old/migrated --wait",
    ] {
        admin(&cluster, line).await;
    }
    let made = admin(&cluster, &format!("meta backup {}", backup.display())).await;
    let volumes = logs(&data).keys().map(|log| volume_of(log)).collect();
    for key in DELETED {
        let delete = client.delete_object().bucket(BUCKET).key(key);
        delete.send().await.unwrap();
    }
    eventually(|| async { admin(&cluster, "tier show COLD").await["queued"] == 0 }).await;
    cluster.stop().await;
    collect(&data, &volumes);
    restore(&data, &backup, made["cluster"].as_str().unwrap()).await;
    cluster.up().await;
    until_told(&cluster).await;
    admin(&cluster, "meta restore finish").await;
    assert_eq!(keys(&report(&cluster, "--gone").await), DELETED);
    for key in DELETED {
        eventually(|| names_unreadable(&cluster, key)).await;
        assert!(!names_unreadable(&cluster, "data/kept").await);
        let delete = cluster.client().delete_object().bucket(BUCKET).key(key);
        eventually(|| async { delete.clone().send().await.is_ok() }).await;
        eventually(|| async { !names_unreadable(&cluster, key).await }).await;
    }
    assert!(get(&cluster.client(), BUCKET, "kept").await == body);
    cluster.stop().await;
}
