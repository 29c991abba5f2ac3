//! The metadata is restored from a backup that is older than what is on the drives.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use aws_sdk_s3::Client;
use aws_sdk_s3::primitives::ByteStream;
use aws_sdk_s3::types::{CompletedMultipartUpload, CompletedPart};
use enfilade_meta::testing::eventually;
use serde_json::Value;

use crate::cluster::Findings as _;
use crate::cluster::{Cluster, bytes, run};
use crate::drives::drive_in;
use crate::objects::{get, put};
use crate::{answer, refused};

const BUCKET: &str = "restored";
const LEN: usize = 300_000;
const OBJECTS: u64 = 24;

/// Small volumes, so that there are many.
const SMALL: [&str; 8] = [
    "--profile",
    "2+1",
    "--enclosures",
    "4",
    "--drives",
    "2",
    "--volume-target",
    "1MiB",
];

/// Backup, then write, delete, move and split, then restore.
pub(crate) async fn loses_nothing_that_is_on_drives(flags: &[&str]) {
    let mut cluster = Cluster::start(&[&SMALL[..], flags].concat()).await;
    let client = cluster.client();
    client.create_bucket().bucket(BUCKET).send().await.unwrap();
    // Written twice: what is dead before the backup is not taken for newer.
    put(&client, BUCKET, "kept/2", &bytes(99, LEN)).await;
    let dead = cluster.admin(&["bucket", "extents", BUCKET]).await.unwrap();
    let mut objects = BTreeMap::new();
    for number in 0..OBJECTS {
        for (kind, len) in [("kept", LEN), ("small", 1000)] {
            let (key, body) = (format!("{kind}/{number}"), bytes(number, len));
            put(&client, BUCKET, &key, &body).await;
            objects.insert(key, body);
        }
    }
    cluster.await_health(true).await;
    let id = cluster.status().await["cluster"]
        .as_str()
        .unwrap()
        .to_owned();
    let backup = cluster.data().with_file_name("backup");
    let backup = backup.to_str().unwrap();
    let made = cluster.admin(&["meta", "backup", backup]).await.unwrap();
    assert_eq!(made["cluster"], id);
    let longest = logs(&cluster.data()).into_iter().max_by_key(|log| log.1);
    let fullest = volume_of(&longest.unwrap().0);
    let again = cluster.admin(&["meta", "backup", backup]).await;
    assert!(again.unwrap_err().contains("is not empty"));

    let newer = ["kept/0", "newer/0", "newer/1"];
    for (seed, key) in (100..).zip(newer) {
        put(&client, BUCKET, key, &bytes(seed, LEN)).await;
    }
    let delete = |key| client.delete_object().bucket(BUCKET).key(key).send();
    delete("kept/1").await.unwrap();
    // Volumes go to drives by chance: not all have some.
    let shards = |drive: &Value| drive["shards"].as_u64().unwrap();
    let mut slots = Vec::new();
    for slot in 0..2 {
        slots.push((shards(&drive_in(&cluster, 1, slot).await.unwrap()), slot));
    }
    let (most, slot) = slots.into_iter().max().unwrap();
    assert!(most > 0, "enclosure 1 holds nothing");
    let emptied = drive_in(&cluster, 1, slot).await.unwrap();
    let drive = emptied["id"].as_str().unwrap();
    cluster.admin(&["drive", "drain", drive]).await.unwrap();
    eventually(|| async { shards(&drive_in(&cluster, 1, slot).await.unwrap()) == 0 }).await;
    let at = format!("{BUCKET}/kept/5");
    let split = ["partition", "split", "1", "--at", &at];
    cluster.admin(&split).await.unwrap();
    eventually(|| async {
        let groups = cluster.admin(&["partition", "list"]).await.unwrap();
        groups.as_array().unwrap().len() == 3
    })
    .await;
    cluster.stop().await;

    let held = logs(&cluster.data());
    restore(&cluster.data(), backup, &id).await;
    cluster.up().await;
    let client = cluster.client();
    let status = cluster.status().await;
    assert!(
        status.failures().to_string().contains("restored"),
        "{status}"
    );
    let write = client.put_object().bucket(BUCKET).key("kept/0");
    let write = write.body(ByteStream::from_static(b"new")).send().await;
    assert_eq!(refused(write), answer(503, "ServiceUnavailable"));
    let delete = client.delete_object().bucket(BUCKET).key("kept/0");
    assert_eq!(
        refused(delete.send().await),
        answer(503, "ServiceUnavailable")
    );
    until_told(&cluster).await;
    // All of the backup, also what was deleted and replaced after it.
    check(&client, &objects).await;
    // A write that has continued on another volume is listed for its abandoned append as well.
    let extents = dead["extents"].as_array().unwrap();
    let mut listed = report(&cluster, "--newer").await;
    let mut seen = BTreeSet::new();
    listed.retain(|row| match row["blob"] == dead["blob"] {
        true => extents.iter().any(|it| it["volume"] == row["volume"]),
        false => seen.insert(row["blob"].to_string()),
    });
    assert_eq!(keys(&listed), newer);
    assert_eq!(report(&cluster, "--gone").await, Vec::<Value>::new());
    for (log, len) in &held {
        let now = log.metadata().map(|log| log.len()).unwrap_or_default();
        assert!(now >= *len, "{}: {now} of {len} bytes", log.display());
    }

    let finish = ["meta", "restore", "finish"];
    let ended = cluster.admin(&finish).await.unwrap();
    assert_eq!(ended["state"], "kept");
    assert!(ended["kept_seconds"].as_u64().unwrap() > 600_000, "{ended}");
    cluster.await_health(true).await;
    put(&client, BUCKET, "after", &bytes(7, LEN)).await;
    objects.insert("after".to_owned(), bytes(7, LEN));
    check(&client, &objects).await;
    cluster.stop().await;
    cluster.up().await;
    check(&cluster.client(), &objects).await;
    cluster.stop().await;

    // Once more, without a volume: just what cannot be read is said to be gone.
    for log in logs(&cluster.data()).into_keys() {
        if volume_of(&log) == fullest {
            std::fs::remove_file(log).unwrap();
        }
    }
    restore(&cluster.data(), backup, &id).await;
    cluster.up().await;
    until_told(&cluster).await;
    let (gone, client) = (report(&cluster, "--gone").await, cluster.client());
    assert!(!gone.is_empty());
    objects.remove("after");
    for key in keys(&gone) {
        objects.remove(key).unwrap();
        match client.get_object().bucket(BUCKET).key(key).send().await {
            Ok(got) => assert!(got.body.collect().await.is_err(), "{key} is there"),
            refusal => assert_eq!(crate::refused(refusal).0, 503, "{key}"),
        }
    }
    check(&client, &objects).await;
    cluster.stop().await;
}

/// Waits until all drives have told what they hold.
pub(crate) async fn until_told(cluster: &Cluster) {
    eventually(|| async {
        let told = cluster.admin(&["meta", "restore", "status"]).await.unwrap();
        assert_eq!(told["state"], "recovering");
        told["drives_told"] == told["drives"]
    })
    .await;
}

pub(crate) fn volume_of(log: &Path) -> String {
    let name = log.file_name().unwrap().to_str().unwrap();
    name.split_once('-').unwrap().0.to_owned()
}

/// `enfilade meta restore`, which gives metadata up only by the name of its cluster.
pub(crate) async fn restore(data: &Path, backup: &str, id: &str) {
    let data = data.to_str().unwrap();
    let order = ["meta", "restore", backup, "--data", data];
    let refused = run(&order).await;
    let error = String::from_utf8(refused.stderr).unwrap();
    assert!(error.contains(&format!("--replace {id}")), "{error}");
    let restored = run(&[&order[..], &["--replace", id]].concat()).await;
    let error = String::from_utf8(restored.stderr).unwrap();
    assert!(restored.status.success(), "{error}");
}

async fn check(client: &Client, objects: &BTreeMap<String, Vec<u8>>) {
    for (key, body) in objects {
        assert!(get(client, BUCKET, key).await == *body, "{key}");
    }
}

/// What `enfilade meta restore status` lists.
pub(crate) async fn report(cluster: &Cluster, which: &str) -> Vec<Value> {
    let url = format!("http://{}", cluster.admin);
    let ask = [
        "meta", "restore", "status", which, "--json", "--admin", &url,
    ];
    let told = run(&ask).await;
    let error = String::from_utf8(told.stderr).unwrap();
    assert!(told.status.success(), "{error}");
    let lines = String::from_utf8(told.stdout).unwrap();
    let lines = lines
        .lines()
        .map(|line| serde_json::from_str(line).unwrap());
    lines.collect()
}

pub(crate) fn keys(blobs: &[Value]) -> Vec<&str> {
    let mut keys: Vec<&str> = blobs
        .iter()
        .map(|blob| blob["key"].as_str().unwrap())
        .collect();
    keys.sort_unstable();
    keys
}

/// The logs of all shards, and how long they are.
pub(crate) fn logs(data: &Path) -> BTreeMap<PathBuf, u64> {
    let (mut found, mut folders) = (BTreeMap::new(), vec![data.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            // Scheduled backups come and go during the walk.
            if path.is_dir() && !path.ends_with("meta-backups") {
                folders.push(path);
            } else if path.parent().unwrap().ends_with("shards") {
                let len = path.metadata().unwrap().len();
                found.insert(path, len);
            }
        }
    }
    assert!(!found.is_empty());
    found
}

/// The scheduled backups of a cluster, newest first.
pub(crate) async fn scheduled(data: &Path) -> Vec<PathBuf> {
    let output = run(&["meta", "list", "--json", "--data", data.to_str().unwrap()]).await;
    let listed: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
    let folder = |backup: &Value| PathBuf::from(backup["folder"].as_str().unwrap());
    listed.iter().map(folder).collect()
}

/// Waits until two enclosures each have a backup that began after this call.
async fn await_new_backups(cluster: &Cluster) {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
    let name = format!("backup-{now}");
    eventually(|| async {
        let all = scheduled(&cluster.data()).await;
        let new = all.iter().filter(|one| *one.file_name().unwrap() > *name);
        let shelves: BTreeSet<_> = new.map(|one| one.ancestors().nth(3)).collect();
        shelves.len() >= 2
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn processes_take_backups_on_m_plus_one_enclosures_by_default() {
    let mut cluster = Cluster::start(&[&SMALL[..], &["--processes"]].concat()).await;
    eventually(|| async {
        let status = cluster.status().await;
        status["backups"]["enclosures"] == serde_json::json!([1, 2])
    })
    .await;
    cluster.stop().await;
    let backups = scheduled(&cluster.data()).await;
    assert!(backups.len() >= 2, "{backups:?}");
    for backup in backups {
        let verified = run(&["meta", "verify", backup.to_str().unwrap()]).await;
        assert!(verified.status.success(), "{verified:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_lone_store_is_restored_with_the_command_in_its_error() {
    let schedule = ["--backup-interval", "1s", "--backup-keep", "1"];
    let mut cluster = Cluster::start(&[&SMALL[..], &schedule].concat()).await;
    let (client, data) = (cluster.client(), cluster.data());
    client.create_bucket().bucket(BUCKET).send().await.unwrap();
    put(&client, BUCKET, "key", &bytes(1, LEN)).await;
    let first = cluster.status().await["cluster"].clone();
    // Another enclosure can take a backup during startup, and then keeps it.
    let oldest = eventually(|| async {
        let mut backups = scheduled(&data).await;
        backups.retain(|backup| backup.starts_with(data.join("enclosures/1")));
        backups.pop().ok_or("enclosure 1 has no backup")
    })
    .await;
    await_new_backups(&cluster).await;
    eventually(|| async { !oldest.exists() }).await;
    cluster.stop().await;

    let any = "127.0.0.1:0";
    let up = ["up", "--s3", any, "--admin", any, "--data"];
    let up = [&up[..], &[data.to_str().unwrap()]].concat();
    let (store, aside) = (data.join("enclosures/1/meta/db"), data.join("aside"));
    std::fs::rename(&store, &aside).unwrap();
    std::fs::create_dir(&store).unwrap();
    let lost = String::from_utf8(run(&up).await.stderr).unwrap();
    assert!(lost.contains("is gone or empty") && lost.contains("--replace"));
    std::fs::rename(&aside, &store).unwrap();
    std::fs::write(store.join("CURRENT"), b"rot").unwrap();
    let refusal = run(&up).await;
    assert!(!refusal.status.success());
    let text = String::from_utf8(refusal.stderr).unwrap();
    let mut commands = text
        .lines()
        .filter_map(|line| line.strip_prefix("  enfilade "));
    let command: Vec<&str> = commands.next_back().expect(&text).split(' ').collect();
    let backups = scheduled(&data).await;
    assert_eq!(Path::new(command[2]), backups[0]);
    let restored = run(&command).await;
    assert!(restored.status.success(), "{restored:?}");

    cluster.up().await;
    until_told(&cluster).await;
    assert_eq!(get(&cluster.client(), BUCKET, "key").await, bytes(1, LEN));
    let status = cluster.status().await;
    assert_eq!(status["cluster"], first);
    assert_eq!(status["backups"]["interval_seconds"], Value::Null);
    assert_eq!(scheduled(&data).await, backups);
    cluster.admin(&["meta", "restore", "finish"]).await.unwrap();
    await_new_backups(&cluster).await;
    assert!(backups.iter().all(|backup| backup.exists()), "kept a week");
    let discard = ["meta", "restore", "finish", "--discard-newer"];
    cluster.admin(&discard).await.unwrap();
    eventually(|| async { cluster.status().await["recovery"]["state"] == "none" }).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_go_on_when_only_some_of_them_fit() {
    let small = ["--profile", "2+1", "--enclosures", "3", "--drives", "1"];
    let schedule = ["--backup-interval", "1s", "--backup-keep", "9"];
    let flags = [&small[..], &schedule, &["--drive-capacity", "64MiB"]].concat();
    let mut cluster = Cluster::start(&flags).await;
    let client = cluster.client();
    client.create_bucket().bucket(BUCKET).send().await.unwrap();
    // 11 MiB of small objects, which are part of the metadata: two backups fit in half a drive.
    for number in 0..730 {
        put(&client, BUCKET, &number.to_string(), &bytes(number, 16_000)).await;
    }
    for _ in 0..4 {
        await_new_backups(&cluster).await;
    }
    cluster.stop().await;
    let size = |backup: &PathBuf| backup.join("partition-1").metadata().unwrap().len();
    let all = scheduled(&cluster.data()).await;
    let shelf = cluster.data().join("enclosures/1");
    let total: u64 = all
        .iter()
        .filter(|one| one.starts_with(&shelf))
        .map(size)
        .sum();
    assert!((11 << 20..32 << 20).contains(&total), "{total}");
}

#[tokio::test]
async fn an_upload_whose_part_a_restore_has_lost_is_completed_only_with_that_part() {
    let mut cluster = Cluster::start(&SMALL).await;
    let client = cluster.client();
    client.create_bucket().bucket(BUCKET).send().await.unwrap();
    let created = client.create_multipart_upload().bucket(BUCKET).key("a");
    let upload = created.send().await.unwrap().upload_id.unwrap();
    let send_part = async |client: &Client| {
        let part = client.upload_part().bucket(BUCKET).key("a").part_number(1);
        let part = part.upload_id(&upload).body(bytes(1, LEN).into());
        part.send().await.unwrap().e_tag.unwrap()
    };
    let etag = send_part(&client).await;
    let complete = async |client: &Client| {
        let part = CompletedPart::builder().part_number(1).e_tag(&etag);
        let parts = CompletedMultipartUpload::builder().parts(part.build());
        let request = client.complete_multipart_upload().bucket(BUCKET).key("a");
        let request = request.upload_id(&upload).multipart_upload(parts.build());
        request.send().await
    };
    let backup = cluster.data().with_file_name("backup");
    let backup = backup.to_str().unwrap();
    let made = cluster.admin(&["meta", "backup", backup]).await.unwrap();
    cluster.stop().await;
    for log in logs(&cluster.data()).into_keys() {
        std::fs::remove_file(log).unwrap();
    }
    restore(&cluster.data(), backup, made["cluster"].as_str().unwrap()).await;
    cluster.up().await;
    until_told(&cluster).await;
    cluster.admin(&["meta", "restore", "finish"]).await.unwrap();
    let client = cluster.client();
    // The gateway learns within its lease that writes are accepted.
    let inline = || client.put_object().bucket(BUCKET).key("inline").send();
    eventually(|| async { inline().await.is_ok() }).await;

    assert_eq!(
        refused(complete(&client).await),
        answer(503, "ServiceUnavailable")
    );
    send_part(&client).await;
    complete(&client).await.unwrap();
    check(&client, &BTreeMap::from([("a".to_owned(), bytes(1, LEN))])).await;
    cluster.stop().await;
}
