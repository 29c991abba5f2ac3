//! The procedures of docs/guides/replication.md, on clusters with a tier, a class, locks and
//! encryption.

use aws_sdk_s3::primitives::{ByteStream, DateTime};
use aws_sdk_s3::types::{
    ObjectLockLegalHoldStatus, ObjectLockMode, ServerSideEncryption, StorageClass,
};
use enfilade_meta::testing::eventually;
use serde_json::Value;

use super::admin;
use crate::cluster::{Cluster, PASSWORD, USER, bytes, run};

const BUCKET: &str = "photos";
const LEN: usize = 300_000;

/// The start of 2100.
const RETAIN_UNTIL: i64 = 4_102_444_800;

const FLAGS: [&str; 6] = ["--profile", "2+1", "--enclosures", "4", "--drives", "1"];

const SET: &str = "--delete-markers --permanent-deletes";

async fn ok(site: &Cluster, line: &str) -> Value {
    let result = admin(site, line).await;
    result.unwrap_or_else(|error| panic!("{line}: {error}"))
}

async fn start() -> Cluster {
    let site = Cluster::start(&FLAGS).await;
    let client = site.client();
    let create = || client.create_bucket().bucket(BUCKET);
    eventually(|| create().object_lock_enabled_for_bucket(true).send()).await;
    eventually(|| admin(&site, "class add WIDE --profile 3+1")).await;
    let tier = site.data().with_file_name("tier");
    ok(&site, &format!("tier add COLD {}", tier.display())).await;
    site
}

/// Registers the bucket of `peer` as a remote, and replicates to it.
async fn replicate(site: &Cluster, name: &str, peer: &Cluster) {
    let keys = site.data().with_file_name("keys");
    std::fs::write(&keys, format!("{USER}:{PASSWORD}")).unwrap();
    let access = format!(
        "--endpoint http://{} --credentials-file {}",
        peer.s3,
        keys.display()
    );
    ok(site, &format!("remote add {name} s3://{BUCKET} {access}")).await;
    ok(
        site,
        &format!("replication set {BUCKET} --to {name} {SET} --replace"),
    )
    .await;
}

/// Writes an encrypted object, which is locked if its key starts with `locked`.
async fn put(site: &Cluster, key: &str, seed: u64) {
    let client = site.client();
    eventually(|| {
        let mut put = (client.put_object().bucket(BUCKET).key(key))
            .server_side_encryption(ServerSideEncryption::Aes256)
            .storage_class(StorageClass::from("WIDE"))
            .body(ByteStream::from(bytes(seed, LEN)));
        if key.starts_with("locked") {
            put = (put.object_lock_mode(ObjectLockMode::Compliance))
                .object_lock_retain_until_date(DateTime::from_secs(RETAIN_UNTIL))
                .object_lock_legal_hold_status(ObjectLockLegalHoldStatus::On);
        }
        put.send()
    })
    .await;
}

/// Checks that the bucket has exactly these objects, with their encryption and locks.
async fn check(site: &Cluster, objects: &[(&str, u64)]) {
    let client = site.client();
    let listed = eventually(|| client.list_objects_v2().bucket(BUCKET).send()).await;
    let keys: Vec<_> = listed
        .contents()
        .iter()
        .filter_map(|one| one.key())
        .collect();
    assert_eq!(keys, Vec::from_iter(objects.iter().map(|one| one.0)));
    for (key, seed) in objects {
        let object = eventually(|| client.get_object().bucket(BUCKET).key(*key).send()).await;
        assert_eq!(
            object.server_side_encryption,
            Some(ServerSideEncryption::Aes256)
        );
        let lock = (
            object.object_lock_mode == Some(ObjectLockMode::Compliance),
            object.object_lock_retain_until_date == Some(DateTime::from_secs(RETAIN_UNTIL)),
            object.object_lock_legal_hold_status == Some(ObjectLockLegalHoldStatus::On),
        );
        let is_locked = key.starts_with("locked");
        assert_eq!(lock, (is_locked, is_locked, is_locked), "{key}");
        let body = object.body.collect().await.unwrap().to_vec();
        assert!(body == bytes(*seed, LEN), "{key} is not object {seed}");
    }
}

async fn queue(site: &Cluster) -> Value {
    let status = eventually(|| admin(site, "replication status photos")).await;
    status["destinations"][0].clone()
}

/// Waits until the queue is empty, and returns its status.
async fn drained(site: &Cluster) -> Value {
    eventually(|| async { queue(site).await["backlog"] == 0 }).await;
    queue(site).await
}

async fn delete(site: &Cluster, key: &str) {
    let client = site.client();
    eventually(|| client.delete_object().bucket(BUCKET).key(key).send()).await;
}

/// Restores the metadata of a stopped site from the folder `backup`.
async fn restore(site: &mut Cluster, id: &str) {
    let (data, backup) = (site.data(), site.data().with_file_name("backup"));
    let (data, backup) = (data.to_str().unwrap(), backup.to_str().unwrap());
    let restored = run(&["meta", "restore", backup, "--data", data, "--replace", id]).await;
    assert!(restored.status.success(), "{restored:?}");
    site.up().await;
    let site = &*site;
    eventually(|| admin(site, "meta restore finish")).await;
}

/// Overwrites and deletes in a copy of a stopped site.
async fn rehearse(site: &Cluster) {
    let folder = tempfile::tempdir().unwrap();
    let mut copy = tokio::process::Command::new("cp");
    copy.arg("-a")
        .arg(site.data())
        .arg(folder.path().join("data"));
    assert!(copy.status().await.unwrap().success());
    let mut copy = Cluster::start_in(folder, &FLAGS).await;
    put(&copy, "edited", 99).await;
    delete(&copy, "cold").await;
    eventually(|| async { queue(&copy).await["failed"].as_u64() >= Some(2) }).await;
    let notes = drained(&copy).await["notes"].to_string();
    assert!(notes.contains("is a copy"), "{notes}");
    copy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rehearsal_spares_the_replicas_and_an_abandoned_backfill_fails() {
    let (mut main, mut second) = tokio::join!(start(), start());
    let objects = [("cold", 1), ("edited", 2), ("locked", 3)];
    for (key, seed) in objects {
        put(&main, key, seed).await;
    }
    ok(&main, "tier migrate photos/cold --wait").await;
    replicate(&main, "DR", &second).await;
    let started = ok(&main, "replication backfill photos").await;
    let id = started["id"].as_str().unwrap();
    ok(&main, &format!("job show {id} --wait")).await;
    check(&second, &objects).await;
    main.stop().await;
    rehearse(&main).await;
    check(&second, &objects).await;

    main.up().await;
    eventually(|| admin(&main, "job pause replication-DR")).await;
    let remove = async {
        eventually(|| async { queue(&main).await["backlog"] != 0 }).await;
        ok(&main, "replication remove photos").await;
    };
    let backfill = admin(&main, "replication backfill photos --recheck --wait");
    let (result, ()) = tokio::join!(backfill, remove);
    assert!(result.unwrap_err().contains("the rule for DR was removed"));
    tokio::join!(main.stop(), second.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_and_failback_keep_the_latest_data_with_its_locks_and_encryption() {
    let (mut main, mut second) = tokio::join!(start(), start());
    for (seed, key) in (1..).zip(["cold", "edited", "gone", "locked"]) {
        put(&main, key, seed).await;
    }
    ok(&main, "tier migrate photos/cold --wait").await;
    replicate(&main, "DR", &second).await;
    assert_eq!(
        ok(&main, "replication backfill photos --dry-run").await["objects"],
        4
    );
    ok(&main, "replication backfill photos --wait").await;
    check(
        &second,
        &[("cold", 1), ("edited", 2), ("gone", 3), ("locked", 4)],
    )
    .await;
    ok(&second, "tier migrate photos/cold --wait").await;

    // The backup has a backlog, and lacks a write that only the second site will have.
    ok(&main, "job pause replication-DR").await;
    put(&main, "edited", 5).await;
    let backup = main.data().with_file_name("backup");
    let made = ok(&main, &format!("meta backup {}", backup.display())).await;
    ok(&main, "job resume replication-DR").await;
    put(&main, "locked-late", 6).await;
    drained(&main).await;
    ok(&main, "job pause replication-DR").await;
    main.kill_all().await;

    put(&second, "edited", 7).await;
    put(&second, "locked-new", 8).await;
    delete(&second, "gone").await;
    let mut latest = vec![
        ("cold", 1),
        ("edited", 7),
        ("locked", 4),
        ("locked-late", 6),
        ("locked-new", 8),
    ];

    restore(&mut main, made["cluster"].as_str().unwrap()).await;
    ok(&main, "job resume replication-DR").await;
    ok(&main, "replication backfill photos --recheck --wait").await;
    check(&second, &latest).await;
    replicate(&second, "MAIN", &main).await;
    let result = ok(&second, "replication backfill photos --recheck --wait").await;
    assert!(
        result["notes"]
            .to_string()
            .contains("MAIN: 4 sent, 0 skipped, 0 failed"),
        "{result}"
    );
    check(&main, &latest).await;

    // The main site is lost for good, and a new one takes its place.
    main.kill_all().await;
    let mut new = start().await;
    replicate(&second, "NEW", &new).await;
    ok(&second, "replication backfill photos --recheck --wait").await;
    check(&new, &latest).await;
    replicate(&new, "DR", &second).await;
    drained(&second).await;
    ok(&second, "replication remove photos").await;
    ok(&new, "replication backfill photos --wait").await;
    put(&new, "edited", 9).await;
    delete(&new, "cold").await;
    assert_eq!(drained(&new).await["failed"], 0);
    latest.splice(..2, [("edited", 9)]);
    check(&second, &latest).await;

    // A destination that cannot keep a lock fails the backfill.
    let client = second.client();
    eventually(|| client.create_bucket().bucket("plain").send()).await;
    let keys = new.data().with_file_name("keys");
    let access = format!(
        "--endpoint http://{} --credentials-file {}",
        second.s3,
        keys.display()
    );
    ok(&new, &format!("remote add PLAIN s3://plain {access}")).await;
    ok(&new, "replication set photos --to PLAIN --replace").await;
    let failure = admin(&new, "replication backfill photos --wait")
        .await
        .unwrap_err();
    assert!(failure.contains("failed on 3 objects"), "{failure}");
    tokio::join!(new.stop(), second.stop());
}
