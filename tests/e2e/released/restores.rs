//! The backups, the saved changes and the backup tier of each release.

use enfilade_meta::testing::eventually;
use tempfile::TempDir;

use super::archive::Archive;
use super::contents::verify;
use crate::cluster::{Cluster, run};

/// With a NAS volume, any source but the newest needs this. The manifest shows that none is lost.
const CONSENT: &[&str] = &["--allow-lost-writes"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_version_1_restores_every_object() {
    restore_backup(1, &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_version_2_restores_every_object() {
    restore_backup(2, &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_version_3_restores_every_object() {
    restore_backup(3, &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_version_4_restores_every_object() {
    restore_backup(4, CONSENT).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_saved_changes_of_version_3_restore_every_object() {
    restore_saved_changes(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_saved_changes_of_version_4_restore_every_object() {
    restore_saved_changes(4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sealed_backup_tier_of_version_4_restores_every_object() {
    let (archive, folder) = Archive::unpack(4).await;
    // Only the tier and the exported keys remain as sources.
    std::fs::remove_dir_all(archive.path("data/enclosures/1/meta")).unwrap();
    for enclosure in std::fs::read_dir(archive.path("data/enclosures")).unwrap() {
        let enclosure = enclosure.unwrap().path();
        std::fs::remove_file(enclosure.join("keyring.json")).unwrap();
        let saved = enclosure.join("drives/0/meta-backups");
        if saved.exists() {
            std::fs::remove_dir_all(saved).unwrap();
        }
    }
    let tier = archive.path("tier");
    let keys = archive.path("keys.json");
    let source = ["--latest", &tier, "--keys", &keys];
    restore(&archive, folder, &source, CONSENT).await;
}

async fn restore_backup(level: u32, consent: &[&str]) {
    let (archive, folder) = Archive::unpack(level).await;
    let backup = archive.path("backup");
    let output = run(&["meta", "verify", &backup]).await;
    assert!(output.status.success(), "{output:?}");
    restore(&archive, folder, &[&backup], consent).await;
}

async fn restore_saved_changes(level: u32) {
    let (archive, folder) = Archive::unpack(level).await;
    restore(&archive, folder, &["--latest"], &[]).await;
}

/// Restores the cluster of an archive from `source`, and checks all that it holds.
async fn restore(archive: &Archive, folder: TempDir, source: &[&str], consent: &[&str]) {
    let data = archive.path("data");
    let id = &archive.manifest.cluster;
    let begin = ["meta", "restore", "--data", &data, "--replace", id];
    let output = run(&[&begin, source, consent].concat()).await;
    assert!(output.status.success(), "{output:?}");
    let mut cluster = Cluster::start_in(folder, &[]).await;
    let finish = [&["meta", "restore", "finish"], consent].concat();
    eventually(|| cluster.admin(&finish)).await;
    archive.connect(&cluster).await;
    verify(&cluster, archive).await;
    if archive.level >= 3 {
        let status = cluster.status().await;
        assert_eq!(status["chains"][0]["enclosures"][0], 6);
    }
    cluster.stop().await;
}
