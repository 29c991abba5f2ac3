//! The move commands, with a folder as the tier.

use std::fs;
use std::path::Path;

use aws_sdk_s3::primitives::ByteStream;
use aws_sdk_s3::types::ObjectLockLegalHoldStatus;
use enfilade_meta::testing::eventually;

use crate::cluster::Findings as _;
use crate::cluster::{Cluster, bytes, files_in};

/// Larger than a chunk on the tier.
const LEN: usize = 20 << 20;

fn objects_on(tier: &Path) -> usize {
    let folders = fs::read_dir(tier.join("objects")).unwrap();
    folders
        .map(|folder| files_in(&folder.unwrap().path()))
        .sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_move_to_a_folder_and_back_across_a_restart() {
    let (mut cluster, tier) = (Cluster::start(&[]).await, tempfile::tempdir().unwrap());
    let client = cluster.client();
    client.create_bucket().bucket("data").send().await.unwrap();
    let objects = [
        ("old/large", bytes(1, LEN)),
        ("old/é //..", bytes(2, 9)),
        ("new", bytes(3, 9)),
    ];
    for (key, body) in &objects {
        let put = client.put_object().bucket("data").key(*key);
        put.body(ByteStream::from(body.clone()))
            .send()
            .await
            .unwrap();
    }
    let refusal = async |arguments: &[&str]| cluster.admin(arguments).await.unwrap_err();
    assert!(
        refusal(&["tier", "migrate", "data"])
            .await
            .contains("tier add")
    );
    let add = [
        "tier",
        "add",
        "COLD",
        tier.path().to_str().unwrap(),
        "--keep-deleted",
        "1s",
    ];
    cluster.admin(&add).await.unwrap();
    assert!(
        refusal(&["tier", "migrate", "absent"])
            .await
            .contains("does not exist")
    );
    assert!(
        refusal(&["tier", "migrate", "data", "--to", "WARM"])
            .await
            .contains("COLD")
    );

    for (command, flag) in [
        ("migrate", "--dry-run"),
        ("premigrate", "--wait"),
        ("migrate", "--wait"),
    ] {
        let job = cluster
            .admin(&["tier", command, "data/old/", flag])
            .await
            .unwrap();
        assert_eq!(
            (&job["objects"], &job["bytes"]),
            (&2.into(), &(LEN + 9).into())
        );
    }
    assert_eq!(objects_on(tier.path()), 5, "three chunks and two manifests");
    cluster.stop().await;
    cluster.up().await;
    let check = async |class: Option<&str>| {
        for (key, body) in &objects {
            let get = cluster.client().get_object().bucket("data").key(*key);
            let read = get.send().await.unwrap();
            let found = read.storage_class().map(|class| class.as_str());
            assert_eq!(found, class.filter(|_| key.starts_with("old/")), "{key}");
            assert!(
                read.body.collect().await.unwrap().to_vec() == *body,
                "{key}"
            );
        }
    };
    check(Some("COLD")).await;

    // This download waits in its first chunk while the copy disappears.
    let get = cluster
        .client()
        .get_object()
        .bucket("data")
        .key(objects[0].0);
    let download = get.send().await.unwrap();
    let recall = ["tier", "recall", "data", "--drop-remote", "--wait"];
    assert_eq!(cluster.admin(&recall).await.unwrap()["objects"], 2);
    eventually(|| async { objects_on(tier.path()) == 0 }).await;
    assert!(download.body.collect().await.unwrap().to_vec() == objects[0].1);
    check(None).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_locked_version_spills_only_if_allowed_and_is_a_warning_once_that_is_withdrawn() {
    let (mut cluster, tier) = (Cluster::start(&[]).await, tempfile::tempdir().unwrap());
    let client = cluster.client();
    let create = client.create_bucket().bucket("data");
    let create = create.object_lock_enabled_for_bucket(true);
    create.send().await.unwrap();
    let put = client.put_object().bucket("data").key("held");
    let put = put.object_lock_legal_hold_status(ObjectLockLegalHoldStatus::On);
    put.body(bytes(1, 300_000).into()).send().await.unwrap();
    let admin = async |line: &str| {
        let arguments: Vec<_> = line.split(' ').collect();
        cluster.admin(&arguments).await.unwrap()
    };
    let add = ["tier", "add", "COLD", tier.path().to_str().unwrap()];
    cluster.admin(&add).await.unwrap();
    let preview = "tier watermarks --high 1 --low 0 --to COLD --dry-run";
    let notes = admin(preview).await["notes"].to_string();
    assert!(notes.contains("; 0 objects with"), "{notes}");
    assert_eq!(admin("tier migrate data --wait").await["skipped"], 1);
    assert_eq!(admin("tier allow COLD --locked").await["locked"], true);
    let notes = admin(preview).await["notes"].to_string();
    assert!(notes.contains("; 1 objects with"), "{notes}");
    assert_eq!(admin("tier migrate data --wait").await["objects"], 1);
    admin("tier allow COLD --locked=false").await;
    assert_eq!(admin("tier allow COLD").await["locked"], false);
    let warns = async || cluster.status().await.warnings().to_string();
    eventually(|| async { warns().await.contains("legal hold") }).await;
    cluster.await_health(true).await;
    cluster.stop().await;
}
