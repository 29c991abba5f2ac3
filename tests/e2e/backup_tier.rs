//! Restores from the backup tier.

use std::path::{Path, PathBuf};

use enfilade_meta::testing::eventually;
use serde_json::Value;

use crate::cluster::Findings as _;
use crate::cluster::{Cluster, run};
use crate::objects::{get, put};
use crate::saved_changes::{BUCKET, SMALL, all_files, body, holds, restore, until_saved};

/// The first piece of each file below a folder of a tier.
fn first_pieces(path: &Path) -> Vec<PathBuf> {
    Vec::from_iter(
        all_files(path)
            .into_iter()
            .filter(|file| file.ends_with("0")),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_is_restored_from_its_backup_tier_which_gets_lost_pieces_again() {
    let mut cluster = Cluster::start(&[&SMALL[..], &["--backup-interval", "10s"]].concat()).await;
    let (client, tier) = (cluster.client(), cluster.data().with_file_name("tier"));
    let (folder, set) = (
        tier.to_str().unwrap(),
        ["settings", "set", "--backup-tier", "vault"],
    );
    assert!(
        cluster
            .admin(&set)
            .await
            .unwrap_err()
            .contains("not a tier")
    );
    std::fs::create_dir(&tier).unwrap();
    cluster
        .admin(&["tier", "add", "vault", folder])
        .await
        .unwrap();
    assert_eq!(cluster.admin(&set).await.unwrap()["backup_tier"], "vault");
    let refused = cluster
        .admin(&["tier", "remove", "vault"])
        .await
        .unwrap_err();
    assert!(refused.contains("backup tier"), "{refused}");
    client.create_bucket().bucket(BUCKET).send().await.unwrap();
    put(&client, BUCKET, "only-here", &body(1)).await;
    until_saved(&cluster).await;
    client
        .create_bucket()
        .bucket("last-change")
        .send()
        .await
        .unwrap();
    let warnings = cluster.status().await.warnings().to_string();
    assert!(warnings.contains("cannot be recovered"), "{warnings}");
    let (data, keys) = (cluster.data(), tier.with_file_name("keys.json"));
    let keys = keys.to_str().unwrap();
    cluster.admin(&["keyring", "export", keys]).await.unwrap();
    eventually(|| async { cluster.status().await["backups"]["tier_unrecoverable"] == false }).await;
    until_saved(&cluster).await;
    // Every base and log of both groups, and a round of uploads.
    eventually(|| async { first_pieces(&tier.join("metadata")).len() >= 4 }).await;
    let pieces = || all_files(&tier.join("metadata")).len();
    let before = pieces();
    eventually(|| async { pieces() > before }).await;
    assert!(!holds(&tier, b"only-here") && !holds(&tier, b"last-change"));
    let lost = first_pieces(&tier.join("metadata"));
    assert!(lost.len() >= 4, "{lost:?}");
    let (corrupt, lost) = lost.split_first().unwrap();
    let len = std::fs::read(corrupt).unwrap().len();
    std::fs::write(corrupt, vec![7; len]).unwrap();
    for piece in lost {
        std::fs::remove_file(piece).unwrap();
    }
    let is_repaired = || std::fs::read(corrupt).is_ok_and(|bytes| bytes[0] != 7);
    eventually(|| async { is_repaired() && lost.iter().all(|piece| piece.exists()) }).await;
    cluster.stop().await;
    for enclosure in 1..=4 {
        std::fs::remove_file(data.join(format!("enclosures/{enclosure}/keyring.json"))).unwrap();
    }
    let order = [
        "meta",
        "restore",
        "--data",
        data.to_str().unwrap(),
        "--latest",
        folder,
        "--dry-run",
    ];
    let refused = String::from_utf8(run(&order).await.stderr).unwrap();
    assert!(refused.contains("with --keys"), "{refused}");
    restore(&mut cluster, &["--latest", folder, "--keys", keys]).await;
    assert!(get(&cluster.client(), BUCKET, "only-here").await == body(1));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_opens_the_backup_tier_of_a_lost_one_with_its_exported_keys() {
    let outside = tempfile::tempdir().unwrap();
    let (tier, keys) = (
        outside.path().join("tier"),
        outside.path().join("keys.json"),
    );
    let (tier, keys) = (tier.to_str().unwrap(), keys.to_str().unwrap());
    let mut lost = Cluster::start(&SMALL).await;
    let client = lost.client();
    client.create_bucket().bucket(BUCKET).send().await.unwrap();
    put(&client, BUCKET, "inline", &body(0)).await;
    put(&client, BUCKET, "migrated", &body(1)).await;
    lost.admin(&["tier", "add", "vault", tier]).await.unwrap();
    let prefix = format!("{BUCKET}/migrated");
    lost.admin(&["tier", "migrate", &prefix, "--wait"])
        .await
        .unwrap();
    put(&client, BUCKET, "copied", &body(5)).await;
    put(&client, BUCKET, "local", &body(7)).await;
    let prefix = format!("{BUCKET}/copied");
    let premigrate = ["tier", "premigrate", &prefix, "--wait"];
    lost.admin(&premigrate).await.unwrap();
    lost.admin(&["keyring", "export", keys]).await.unwrap();
    until_saved(&lost).await;
    lost.admin(&["settings", "set", "--backup-tier", "vault"])
        .await
        .unwrap();
    let pieces = || first_pieces(&Path::new(tier).join("metadata")).len();
    eventually(|| async { pieces() >= 4 }).await;
    let before = all_files(Path::new(tier)).len();
    eventually(|| async { all_files(Path::new(tier)).len() > before }).await;
    let id = lost.status().await["cluster"].as_str().unwrap().to_owned();
    lost.kill_all().await;
    drop(lost);

    let from = ["--latest", tier, "--keys", keys];
    let mut other = Cluster::start(&SMALL).await;
    other.stop().await;
    let data = other.data();
    let order = [
        "meta",
        "restore",
        "--dry-run",
        "--data",
        data.to_str().unwrap(),
    ];
    let refusal = String::from_utf8(run(&[&order[..], &from].concat()).await.stderr).unwrap();
    assert!(refusal.contains(&format!("--cluster-id {id}")), "{refusal}");

    let mut new = Cluster::start(&[&SMALL[..], &["--cluster-id", &id]].concat()).await;
    new.stop().await;
    let data = new.data();
    let order = [
        "meta",
        "restore",
        "--replace",
        &id,
        "--data",
        data.to_str().unwrap(),
    ];
    assert!(run(&[&order[..], &from].concat()).await.status.success());
    new.up().await;
    let verdict =
        async || new.admin(&["meta", "restore", "status"]).await.unwrap()["verdict"].take();
    eventually(|| async { verdict().await["state"] == "unknown" }).await;
    let lost_drives = verdict().await["missing_drives"].take();
    let address = format!("http://{}", new.run_file()["admin"].as_str().unwrap());
    let gone = ["meta", "restore", "status", "--gone", "--admin", &address];
    let gone = String::from_utf8(run(&gone).await.stdout).unwrap();
    assert_eq!(gone.lines().count(), 1, "{gone}");
    assert!(gone.contains("in version null") && gone.contains("/local"));
    let finish = ["meta", "restore", "finish", "--force", "--discard-newer"];
    eventually(|| new.admin(&finish)).await;
    assert_eq!(lost_drives.as_array().unwrap().len(), 4);
    for drive in lost_drives.as_array().unwrap() {
        let fail = ["drive", "fail", "--force", drive.as_str().unwrap()];
        eventually(|| new.admin(&fail)).await;
    }
    outlive_drives(&new, lost_drives.as_array().unwrap()).await;
    new.stop().await;
}

/// Uses a new cluster, deletes the one object that only the lost drives held, and removes them.
async fn outlive_drives(new: &Cluster, lost_drives: &[Value]) {
    let client = new.client();
    assert!(get(&client, BUCKET, "inline").await == body(0));
    assert!(get(&client, BUCKET, "migrated").await == body(1));
    let later = || {
        client
            .put_object()
            .bucket(BUCKET)
            .key("later")
            .body(body(3).into())
    };
    eventually(|| later().send()).await;
    assert!(get(&client, BUCKET, "later").await == body(3));
    eventually(|| async { new.status().await["volumes"]["unreadable"] == 1 }).await;
    let local = client.delete_object().bucket(BUCKET).key("local");
    local.send().await.unwrap();
    for drive in lost_drives {
        let remove = ["drive", "remove", drive.as_str().unwrap()];
        eventually(|| new.admin(&remove)).await;
    }
    eventually(|| async { new.status().await["healthy"] == true }).await;
    assert!(get(&client, BUCKET, "copied").await == body(5));
}
