//! Restores from saved changes.

use std::path::{Path, PathBuf};
use std::time::{Instant, SystemTime};

use enfilade_admin::client::AdminClient;
use enfilade_host::credentials::RootCredentials;
use enfilade_meta::testing::eventually;
use serde_json::{Value, json};

use crate::cluster::{Cluster, PASSWORD, USER, bytes, run};
use crate::objects::{get, put};
use crate::restore::until_told;

pub(crate) const BUCKET: &str = "scale";
pub(crate) const SMALL: [&str; 6] = ["--profile", "2+1", "--enclosures", "4", "--drives", "1"];

/// Inline and erasure-coded objects, in turn.
pub(crate) fn body(number: u64) -> Vec<u8> {
    bytes(
        number,
        if number.is_multiple_of(2) {
            500
        } else {
            50_000
        },
    )
}

fn lose_replicas(data: &Path) {
    for enclosure in std::fs::read_dir(data.join("enclosures")).unwrap() {
        let _ = std::fs::remove_dir_all(enclosure.unwrap().path().join("meta"));
    }
}

/// Removes every replica, and runs `meta restore`. Returns its warnings.
async fn begin_restore(cluster: &Cluster, from: &[&str]) -> String {
    let data = cluster.data();
    lose_replicas(&data);
    let order = [&["meta", "restore", "--data", data.to_str().unwrap()], from].concat();
    let restored = run(&order).await;
    let warnings = String::from_utf8_lossy(&restored.stderr).into_owned();
    assert!(restored.status.success(), "{warnings}");
    warnings
}

/// Like [`begin_restore`], and makes the cluster writable.
pub(crate) async fn restore(cluster: &mut Cluster, from: &[&str]) {
    begin_restore(cluster, from).await;
    cluster.up().await;
    until_told(cluster).await;
    eventually(|| async { cluster.admin(&["meta", "restore", "finish"]).await.is_ok() }).await;
}

/// Waits until the status reports that all earlier changes are saved.
pub(crate) async fn until_saved(cluster: &Cluster) {
    let since = Instant::now();
    eventually(|| async {
        let waited = since.elapsed().as_secs();
        let age = cluster.status().await["backups"]["changes_age_seconds"].as_u64();
        age.is_some_and(|age| age + 6 < waited)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_loses_all_replicas_under_load_is_restored_with_its_saved_writes() {
    let mut cluster = Cluster::start(&[&SMALL[..], &["--processes"]].concat()).await;
    let client = cluster.client();
    client.create_bucket().bucket(BUCKET).send().await.unwrap();
    for number in 0..40 {
        put(&client, BUCKET, &format!("{number:02}"), &body(number)).await;
        if number == 30 {
            let split = ["partition", "split", "1", "--at", "scale/20"];
            cluster.admin(&split).await.unwrap();
        }
    }
    let writer = client.clone();
    let load = tokio::spawn(async move {
        for number in 100..100_000 {
            let write = writer.put_object().bucket(BUCKET).key(number.to_string());
            let _ = write.body(body(number).into()).send().await;
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    });
    until_saved(&cluster).await;
    cluster.kill_all().await;
    load.abort();
    let fallback = "has no intact changes";
    assert!(
        !begin_restore(&cluster, &["--latest"])
            .await
            .contains(fallback)
    );
    assert!(
        begin_restore(&cluster, &["--latest"])
            .await
            .contains(fallback)
    );
    // The writes of the last seconds were not saved.
    cluster.up().await;
    until_told(&cluster).await;
    eventually(|| cluster.admin(&["meta", "restore", "finish", "--allow-lost-writes"])).await;
    let client = cluster.client();
    for number in 0..40 {
        assert!(get(&client, BUCKET, &format!("{number:02}")).await == body(number));
    }
    cluster.await_health(true).await;
    put(&client, BUCKET, "after", &body(1)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_cluster_saves_its_changes_also_after_a_restore() {
    let mut cluster = Cluster::start(&[&SMALL[..], &["--drive-capacity", "64MiB"]].concat()).await;
    let (client, large) = (cluster.client(), bytes(1, 256 << 10));
    client.create_bucket().bucket(BUCKET).send().await.unwrap();
    for number in 0.. {
        let write = client.put_object().bucket(BUCKET).key(number.to_string());
        if let Err(error) = write.body(large.clone().into()).send().await {
            assert_eq!(error.raw_response().unwrap().status().as_u16(), 507);
            break;
        }
    }
    for key in ["first", "second"] {
        put(&cluster.client(), BUCKET, key, &body(0)).await;
        until_saved(&cluster).await;
        cluster.kill_all().await;
        restore(&mut cluster, &["--latest"]).await;
        assert!(get(&cluster.client(), BUCKET, key).await == body(0));
    }
    cluster.stop().await;
}

async fn attach_volume(cluster: &Cluster) {
    let root = RootCredentials {
        user: USER.to_owned(),
        password: PASSWORD.to_owned(),
    };
    let admin = AdminClient::new(
        &format!("http://{}", cluster.admin),
        "",
        enfilade_admin::signature::Signer::new(&root),
    )
    .unwrap();
    let volume = json!({"volume": 1, "epoch": 1, "user": "nas", "attached": true});
    let path = format!("buckets/{BUCKET}/nas");
    admin.post::<Value>(&path, &volume).await.unwrap();
}

/// Starts a restored cluster, and returns the result of `meta restore finish` once it is loaded.
async fn try_to_finish(cluster: &mut Cluster) -> Result<Value, String> {
    cluster.up().await;
    until_told(cluster).await;
    eventually(|| async {
        let finished = cluster.admin(&["meta", "restore", "finish"]).await;
        finished
            .err()
            .is_none_or(|error| error.contains("it is incomplete"))
    })
    .await;
    cluster
        .admin(&["meta", "restore", "finish", "--force"])
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_does_not_finish_while_another_node_holds_a_newer_state_with_a_nas_volume() {
    let mut cluster = Cluster::start(&[&SMALL[..], &["--processes"]].concat()).await;
    let data = cluster.data();
    let saved = |id: u32| data.join(format!("enclosures/{id}/drives/0/meta-backups"));
    let away = |id: u32| data.with_file_name(format!("away-{id}"));
    let [backup, stale] = ["backup", "stale"].map(|name| data.with_file_name(name));
    let backup = backup.to_str().unwrap();
    cluster.admin(&["meta", "backup", backup]).await.unwrap();
    until_saved(&cluster).await;
    cluster.kill_all().await;
    std::fs::rename(saved(1), &stale).unwrap();
    cluster.up().await;
    attach_volume(&cluster).await;
    let client = cluster.client();
    client.create_bucket().bucket("later").send().await.unwrap();
    put(&client, "later", "stub", &body(1)).await;
    until_saved(&cluster).await;
    cluster.kill_all().await;
    std::fs::remove_dir_all(saved(1)).unwrap();
    std::fs::rename(&stale, saved(1)).unwrap();

    for from in [&["--latest"][..], &[backup], &[backup, "--spread"]] {
        // As on separate machines, the command sees only the drives of its own node.
        let others = Vec::from_iter((2..=4).filter(|id| saved(*id).exists()));
        for id in &others {
            std::fs::rename(saved(*id), away(*id)).unwrap();
        }
        begin_restore(&cluster, from).await;
        for id in others {
            std::fs::rename(away(id), saved(id)).unwrap();
        }
        let error = try_to_finish(&mut cluster).await.unwrap_err();
        assert!(
            error.contains(BUCKET) && error.contains("with --latest"),
            "{error}"
        );
        assert!(!error.contains("enclosure 1 "), "{error}");
        cluster.kill_all().await;
    }
    begin_restore(&cluster, &["--latest"]).await;
    try_to_finish(&mut cluster).await.unwrap();
    assert!(get(&cluster.client(), "later", "stub").await == body(1));
    cluster.stop().await;
}

/// The saved changes of the only partition on the drive of an enclosure.
fn chain(data: &Path, enclosure: u32) -> PathBuf {
    data.join(format!(
        "enclosures/{enclosure}/drives/0/meta-backups/changes/1/1"
    ))
}

/// A stopped cluster with a NAS volume, whose last write has been saved.
async fn saved_by_all() -> Cluster {
    let cluster = Cluster::start(&[&SMALL[..], &["--processes"]].concat()).await;
    attach_volume(&cluster).await;
    write_and_kill(cluster).await
}

async fn write_and_kill(mut cluster: Cluster) -> Cluster {
    let client = cluster.client();
    client.create_bucket().bucket("later").send().await.unwrap();
    until_saved(&cluster).await;
    put(&client, "later", "last-stub", &body(0)).await;
    until_saved(&cluster).await;
    cluster.kill_all().await;
    cluster
}

/// Like [`saved_by_all`], but only enclosure 3 has saved the write.
async fn saved_by_one() -> Cluster {
    let cluster = saved_by_all().await;
    let data = cluster.data();
    let chains = Vec::from_iter((1..=4).map(|id| chain(&data, id)));
    let whole = chains.iter().find(|one| holds(one, b"last-stub")).unwrap();
    let kept = data.with_file_name("kept");
    std::fs::rename(whole, &kept).unwrap();
    let _ = std::fs::remove_dir_all(chain(&data, 3));
    for folder in chains.into_iter().filter(|folder| folder.exists()) {
        for file in std::fs::read_dir(&folder).unwrap().flatten() {
            if file.file_name().to_str().unwrap().starts_with("point-") {
                std::fs::remove_file(file.path()).unwrap();
            }
        }
        lose_from(folder, b"last-stub");
    }
    std::fs::create_dir_all(chain(&data, 3)).unwrap();
    std::fs::rename(kept, chain(&data, 3)).unwrap();
    cluster
}

/// Cuts off the files of a chain where they first hold some text.
fn lose_from(folder: PathBuf, text: &[u8]) {
    for file in std::fs::read_dir(folder).unwrap() {
        let path = file.unwrap().path();
        let bytes = std::fs::read(&path).unwrap();
        if let Some(end) = bytes.windows(text.len()).position(|window| window == text) {
            std::fs::write(path, &bytes[..end]).unwrap();
        }
    }
}

/// Requires that `finish` is refused for changes that were not loaded, and stops the cluster.
async fn assert_refused(cluster: &mut Cluster) {
    let error = try_to_finish(cluster).await.unwrap_err();
    let cause = "holds later changes of group 1";
    assert!(error.contains(cause), "{error}");
    cluster.kill_all().await;
}

async fn assert_restored(mut cluster: Cluster) {
    begin_restore(&cluster, &["--latest"]).await;
    try_to_finish(&mut cluster).await.unwrap();
    assert!(get(&cluster.client(), "later", "last-stub").await == body(0));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_with_a_nas_volume_does_not_finish_without_late_or_damaged_changes() {
    let mut cluster = saved_by_one().await;
    let data = cluster.data();
    let (drive, away) = (
        data.join("enclosures/3/drives/0"),
        data.with_file_name("away"),
    );
    begin_restore(&cluster, &["--latest"]).await;
    std::fs::rename(&drive, &away).unwrap();
    cluster.up().await;
    let status = async || cluster.admin(&["meta", "restore", "status"]).await.unwrap();
    eventually(|| async { status().await["loading"] != true }).await;
    cluster.stop().await;
    std::fs::rename(&away, &drive).unwrap();
    assert_refused(&mut cluster).await;

    let invert_bases = || {
        for file in std::fs::read_dir(chain(&data, 3)).unwrap().flatten() {
            if file.file_name().to_str().unwrap().starts_with("base-") {
                let mut bytes = std::fs::read(file.path()).unwrap();
                *bytes.last_mut().unwrap() ^= 0xff;
                std::fs::write(file.path(), bytes).unwrap();
            }
        }
    };
    invert_bases();
    begin_restore(&cluster, &["--latest"]).await;
    assert_refused(&mut cluster).await;
    invert_bases();
    assert_restored(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_with_a_nas_volume_does_not_finish_if_every_log_has_lost_its_end() {
    assert_lost_ends_need_consent(saved_by_all().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_without_a_nas_volume_does_not_finish_if_every_log_has_lost_its_end() {
    assert_lost_ends_need_consent(write_and_kill(Cluster::start(&SMALL).await).await).await;
}

async fn assert_lost_ends_need_consent(mut cluster: Cluster) {
    let chains = (1..=4).map(|id| chain(&cluster.data(), id));
    for folder in chains.filter(|folder| folder.exists()) {
        lose_from(folder, b"last-stub");
    }
    begin_restore(&cluster, &["--latest"]).await;
    assert_refused(&mut cluster).await;
    cluster.up().await;
    eventually(|| cluster.admin(&["meta", "restore", "finish", "--allow-lost-writes"])).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_does_not_finish_if_the_attachment_of_a_nas_volume_is_lost_too() {
    let mut cluster = Cluster::start(&SMALL).await;
    until_saved(&cluster).await;
    attach_volume(&cluster).await;
    until_saved(&cluster).await;
    cluster.kill_all().await;
    let roots = (1..=4).map(|id| chain(&cluster.data(), id).with_file_name("0"));
    for folder in roots.filter(|folder| folder.exists()) {
        lose_from(folder, BUCKET.as_bytes());
    }
    begin_restore(&cluster, &["--latest"]).await;
    let error = try_to_finish(&mut cluster).await.unwrap_err();
    assert!(error.contains("later changes of group 0"), "{error}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_is_restored_without_the_folder_of_its_first_enclosure() {
    let mut cluster = Cluster::start(&[&SMALL[..], &["--processes"]].concat()).await;
    let client = cluster.client();
    client.create_bucket().bucket(BUCKET).send().await.unwrap();
    put(&client, BUCKET, "key", &body(1)).await;
    until_saved(&cluster).await;
    cluster.kill_all().await;
    std::fs::remove_dir_all(cluster.data().join("enclosures/1")).unwrap();
    begin_restore(&cluster, &["--latest"]).await;
    cluster.up().await;
    eventually(|| cluster.admin(&["meta", "restore", "finish", "--force"])).await;
    assert!(get(&cluster.client(), BUCKET, "key").await == body(1));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_with_a_nas_volume_does_not_finish_without_the_changes_of_a_returned_node() {
    let mut cluster = saved_by_one().await;
    begin_restore(&cluster, &["--latest"]).await;
    // Enclosure 3 fails to start.
    let lock = cluster.data().join("enclosures/3/lock");
    std::fs::remove_file(&lock).unwrap();
    std::fs::create_dir(&lock).unwrap();
    cluster.up().await;
    let status = async || cluster.admin(&["meta", "restore", "status"]).await.unwrap();
    eventually(|| async { status().await["awaited"] == json!([3]) }).await;
    eventually(|| cluster.admin(&["enclosure", "out", "3"])).await;
    eventually(|| async { status().await["loading"] != true }).await;
    assert!(status().await["awaited"][0].is_null());
    cluster.stop().await;

    std::fs::remove_dir(&lock).unwrap();
    assert_refused(&mut cluster).await;
    assert_restored(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_with_a_nas_volume_goes_back_in_time_only_with_consent() {
    let mut cluster = Cluster::start(&SMALL).await;
    let paths = ["before", "after"].map(|name| cluster.data().with_file_name(name));
    let [before, after] = paths.each_ref().map(|path| path.to_str().unwrap());
    cluster.admin(&["meta", "backup", before]).await.unwrap();
    attach_volume(&cluster).await;
    cluster.admin(&["meta", "backup", after]).await.unwrap();
    until_saved(&cluster).await;
    let time = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
    let client = cluster.client();
    client.create_bucket().bucket("later").send().await.unwrap();
    put(&client, "later", "stub", &body(1)).await;
    until_saved(&cluster).await;
    cluster.kill_all().await;

    let data = cluster.data();
    let refusal = async |from: &[&str]| {
        lose_replicas(&data);
        let order = [&["meta", "restore", "--data", data.to_str().unwrap()], from].concat();
        let refused = run(&order).await;
        let error = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert!(!refused.status.success(), "{from:?}");
        assert!(
            error.contains(BUCKET) && error.contains("--allow-lost-writes"),
            "{error}"
        );
        error
    };
    let until = ["--latest", "--until", &time];
    for from in [&[before][..], &[after], &[after, "--spread"], &until] {
        let error = refusal(from).await;
        assert!(error.contains("Restore with --latest"), "{error}");
    }
    begin_restore(&cluster, &["--latest"]).await;
    cluster.up().await;
    until_told(&cluster).await;
    assert!(get(&cluster.client(), "later", "stub").await == body(1));
    cluster.kill_all().await;
    begin_restore(&cluster, &[after, "--allow-lost-writes"]).await;
    let error = try_to_finish(&mut cluster).await.unwrap_err();
    assert!(error.contains("--allow-lost-writes"), "{error}");
    let finish = ["meta", "restore", "finish", "--allow-lost-writes"];
    assert_eq!(cluster.admin(&finish).await.unwrap()["state"], "kept");
    cluster.kill_all().await;

    for enclosure in 1..=4 {
        let saved = data.join(format!("enclosures/{enclosure}/drives/0/meta-backups"));
        let _ = std::fs::remove_dir_all(saved);
    }
    assert!(refusal(&[after]).await.contains("no current backup"));
    begin_restore(&cluster, &[after, "--allow-lost-writes"]).await;
}

/// Whether the changes below a folder hold some text.
pub(crate) fn holds(folder: &Path, text: &[u8]) -> bool {
    let mut paths = std::fs::read_dir(folder).into_iter().flatten().flatten();
    paths.any(|entry| match std::fs::read(entry.path()) {
        Ok(bytes) => bytes.windows(text.len()).any(|window| window == text),
        Err(_) => holds(&entry.path(), text),
    })
}

pub(crate) fn all_files(path: &Path) -> Vec<PathBuf> {
    match std::fs::read_dir(path) {
        Ok(entries) => Vec::from_iter(entries.flatten().flat_map(|one| all_files(&one.path()))),
        Err(_) => vec![path.to_owned()],
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_leave_a_drive_that_is_drained() {
    let mut cluster = Cluster::start(&[&SMALL[..5], &["2"]].concat()).await;
    until_saved(&cluster).await;
    let drives = cluster.admin(&["drive", "list"]).await.unwrap();
    let mut drives = drives.as_array().unwrap().iter();
    let drive = drives.find(|drive| drive["enclosure"] == 1 && drive["slot"] == 0);
    let id = drive.unwrap()["id"].as_str().unwrap();
    cluster.admin(&["drive", "drain", id]).await.unwrap();
    until_saved(&cluster).await;
    let client = cluster.client();
    client
        .create_bucket()
        .bucket("later-bucket")
        .send()
        .await
        .unwrap();
    put(&client, "later-bucket", "later-key", &body(0)).await;
    let drives = cluster.data().join("enclosures/1/drives");
    let saved =
        |slot: &str, text: &[u8]| holds(&drives.join(slot).join("meta-backups/changes"), text);
    eventually(|| async { saved("1", b"later-bucket") && saved("1", b"later-key") }).await;
    assert!(!saved("0", b"later-bucket") && !saved("0", b"later-key"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_loads_the_changes_on_a_drive_that_is_served_late() {
    let mut cluster = Cluster::start(&[&SMALL[..5], &["2"]].concat()).await;
    let client = cluster.client();
    client.create_bucket().bucket(BUCKET).send().await.unwrap();
    put(&client, BUCKET, "late-key", &body(0)).await;
    until_saved(&cluster).await;
    cluster.kill_all().await;
    begin_restore(&cluster, &["--latest"]).await;
    let data = cluster.data();
    let places = (0..8).map(|n| {
        let drive = data.join(format!("enclosures/{}/drives/{}", n / 2 + 1, n % 2));
        (drive, data.with_file_name(format!("away-{n}")))
    });
    let has_chain = |drive: &Path| drive.join("meta-backups/changes/1/1").exists();
    let late = Vec::from_iter(places.filter(|(drive, _)| has_chain(drive)));
    assert!(!late.is_empty());
    for (drive, away) in &late {
        std::fs::rename(drive, away).unwrap();
    }
    // A copy, as in a rehearsal, must start without its partitions too.
    std::fs::write(data.join("origin.json"), "unknown").unwrap();
    cluster.up().await;
    let refusal = cluster
        .admin(&["meta", "restore", "finish", "--force"])
        .await;
    assert!(refusal.is_err(), "{refusal:?}");
    for (drive, away) in &late {
        std::fs::rename(away, drive).unwrap();
    }
    eventually(|| async { cluster.admin(&["meta", "restore", "finish"]).await.is_ok() }).await;
    assert!(get(&cluster.client(), BUCKET, "late-key").await == body(0));
    eventually(|| async {
        (0..2).any(|slot| {
            holds(
                &data.join(format!("enclosures/1/drives/{slot}/meta-backups")),
                b"cluster-copy-skipped",
            )
        })
    })
    .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_enclosure_keeps_its_history_on_m_plus_one_drives_and_saves_at_a_clean_stop() {
    let mut cluster =
        Cluster::start(&["--profile", "2+2", "--enclosures", "1", "--drives", "5"]).await;
    let (client, data) = (cluster.client(), cluster.data());
    client.create_bucket().bucket(BUCKET).send().await.unwrap();
    until_saved(&cluster).await;
    let saved = Vec::from_iter(
        (0..5).map(|slot| data.join(format!("enclosures/1/drives/{slot}/meta-backups"))),
    );
    let has_backup = |folder: &&PathBuf| {
        all_files(folder)
            .iter()
            .any(|file| file.ends_with("manifest"))
    };
    assert_eq!(saved.iter().filter(has_backup).count(), 3);
    put(&client, BUCKET, "last-key", &body(0)).await;
    cluster.stop().await;
    let holders = Vec::from_iter(saved.iter().filter(|folder| holds(folder, b"last-key")));
    assert_eq!(holders.len(), 3);
    for folder in &holders[..2] {
        std::fs::remove_dir_all(folder).unwrap();
    }
    lose_replicas(&data);
    let dry_run = run(&[
        "meta",
        "restore",
        "--data",
        data.to_str().unwrap(),
        "--latest",
        "--dry-run",
        "--json",
    ])
    .await;
    let verdict: Value = serde_json::from_slice(&dry_run.stdout).unwrap();
    assert_eq!(verdict["state"], "complete", "{verdict}");
    assert!(!data.join("enclosures/1/meta").exists());
    restore(&mut cluster, &["--latest"]).await;
    assert!(get(&cluster.client(), BUCKET, "last-key").await == body(0));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_that_were_not_saved_come_from_a_surviving_store_or_need_consent() {
    let mut cluster = Cluster::start(&SMALL).await;
    let (client, data) = (cluster.client(), cluster.data());
    client.create_bucket().bucket(BUCKET).send().await.unwrap();
    until_saved(&cluster).await;
    cluster.kill_all().await;
    let changes = |id: u32| data.join(format!("enclosures/{id}/drives/0/meta-backups/changes"));
    // More than m+1 enclosures may save while the drives attach.
    let chains = || (1..=4).map(changes).filter(|folder| folder.exists());
    let files = chains().flat_map(|folder| all_files(&folder));
    let before = Vec::from_iter(files.map(|file| (std::fs::read(&file).unwrap(), file)));
    cluster.up().await;
    put(&cluster.client(), BUCKET, "unsaved", &body(1)).await;
    until_saved(&cluster).await;
    let id = cluster.status().await["cluster"]
        .as_str()
        .unwrap()
        .to_owned();
    cluster.kill_all().await;
    chains().for_each(|folder| std::fs::remove_dir_all(folder).unwrap());
    for (bytes, file) in before {
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, bytes).unwrap();
    }
    let order = [
        "meta",
        "restore",
        "--data",
        data.to_str().unwrap(),
        "--latest",
        "--replace",
        &id,
    ];
    // The second restore finds the store that the first has set aside.
    for _ in 0..2 {
        assert!(run(&order).await.status.success());
        cluster.up().await;
        let status = async || cluster.admin(&["meta", "restore", "status"]).await.unwrap();
        eventually(|| async { status().await["verdict"]["state"] == "complete" }).await;
        assert!(get(&cluster.client(), BUCKET, "unsaved").await == body(1));
        cluster.kill_all().await;
    }
    begin_restore(&cluster, &["--latest"]).await;
    let error = try_to_finish(&mut cluster).await.unwrap_err();
    assert!(
        error.contains("all keys, 1 object or part after"),
        "{error}"
    );
    cluster.stop().await;
}
