//! Drives that fail under a running cluster: the status tells which, and why, and nothing is lost.

use std::path::{Path, PathBuf};

use enfilade_meta::testing::{check, eventually};
use serde_json::Value;
use tokio::process::Command;

use crate::cluster::Findings as _;
use crate::cluster::{Cluster, bytes, files_in};
use crate::drives::{await_state, drive_in, folder};
use crate::losses::{self, Writer};
use crate::{kept, refused};

/// A file system of its own for one drive, in a file that can be cut short: what was in the part
/// that is gone cannot be read any more, as on a device with bad sectors.
///
/// The tables of the file system stay. Without them ext4 answers ENOMEM when it has to find room
/// for what is written, and the kernel tries such a sync again for ever.
struct Device {
    image: PathBuf,
    mount: PathBuf,
    /// Bytes of those tables.
    tables: u64,
}

/// Makes a small file system, and returns how many bytes of it are tables.
async fn format(image: &str) -> u64 {
    // With extents, a failed write truncates the file, and ext4 retries that truncation for ever
    // when it cannot read the extent tree. Indirect blocks return the error instead.
    let options = "^has_journal,^resize_inode,^extent,^64bit,flex_bg";
    let flags = ["-q", "-b", "4096", "-N", "1024", "-O", options, image];
    output_of("mkfs.ext4", &flags).await;
    // Of the first group; "Free blocks:" without a margin is the sum.
    let told = output_of("dumpe2fs", &[image]).await;
    let free = told
        .lines()
        .find_map(|line| line.strip_prefix("  Free blocks: "));
    let first = free.unwrap().split(['-', ',']).next().unwrap();
    first.trim().parse::<u64>().unwrap() * 4096
}

/// Runs a program that must succeed.
async fn output_of(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output().await;
    let output = output.unwrap_or_else(|error| panic!("{program}: {error}"));
    assert!(output.status.success(), "{program}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

impl Device {
    /// Puts a drive that nobody serves on a file system of its own.
    async fn under(drive: &Path, image: PathBuf) -> Self {
        let file = std::fs::File::create(&image).unwrap();
        file.set_len(1 << 30).unwrap();
        let aside = drive.with_extension("aside");
        std::fs::rename(drive, &aside).unwrap();
        std::fs::create_dir(drive).unwrap();
        let (at, from) = (text(drive), format!("{}/.", text(&aside)));
        // With delayed allocation an unreadable block bitmap makes writeback fail with ENOMEM,
        // which the kernel retries for ever: the process could not even be killed.
        let options = "loop,errors=continue,nodelalloc";
        let tables = format(text(&image)).await;
        output_of("mount", &["-o", options, text(&image), at]).await;
        let device = Self {
            image,
            mount: drive.to_owned(),
            tables,
        };
        output_of("cp", &["-a", &from, at]).await;
        std::fs::remove_dir_all(&aside).unwrap();
        device
    }

    /// From now on reads fail with EIO; what the system has cached is forgotten.
    async fn fail(&self) {
        let of = ["-n", "-O", "NAME", "-j", text(&self.image)];
        let device = output_of("losetup", &of).await;
        let image = std::fs::File::options().write(true).open(&self.image);
        let image = image.unwrap();
        // A write between the next two steps would extend the image again, with zeros.
        output_of("fsfreeze", &["--freeze", text(&self.mount)]).await;
        image.set_len(self.tables).unwrap();
        // The device is told that it is smaller now; else it gives zeros.
        output_of("losetup", &["-c", device.trim()]).await;
        output_of("fsfreeze", &["--unfreeze", text(&self.mount)]).await;
        assert_eq!(image.metadata().unwrap().len(), self.tables);
        std::fs::write("/proc/sys/vm/drop_caches", "1").unwrap();
    }

    /// Pulls it out.
    async fn unplug(&self) {
        output_of("umount", &["-l", text(&self.mount)]).await;
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        let _ = std::process::Command::new("umount")
            .args(["-q", "-l", text(&self.mount)])
            .output();
    }
}

async fn reasons(cluster: &Cluster) -> Vec<String> {
    let status = cluster.status().await;
    let failures = status.failures();
    let reasons = failures.as_array().unwrap().iter();
    reasons
        .map(|reason| reason.as_str().unwrap().to_owned())
        .collect()
}

/// Waits until the status has a reason with all these words.
async fn await_reason(cluster: &Cluster, words: &[&str]) {
    await_reason_of(cluster, &[words]).await;
}

/// Waits until the status has a reason with all the words of one of these lists.
async fn await_reason_of(cluster: &Cluster, lists: &[&[&str]]) {
    eventually(|| async {
        let reasons = reasons(cluster).await;
        let tells =
            |words: &&[&str], reason: &String| words.iter().all(|word| reason.contains(word));
        let told = |reason| lists.iter().any(|words| tells(words, reason));
        let found = reasons.iter().any(told);
        check(reasons, |_| found)
    })
    .await;
}

fn id(drive: &Value) -> &str {
    drive["id"].as_str().unwrap()
}

/// Another drive, and an old copy of a third, in the place of a drive.
async fn another_drive_in_its_place(cluster: &Cluster, stale: &Path) {
    let (lost, third) = (drive_in(cluster, 3, 0).await, drive_in(cluster, 2, 1).await);
    let (lost, third) = (lost.unwrap(), third.unwrap());
    let (place, aside) = (folder(cluster, 3, 0), cluster.data().join("aside"));
    std::fs::rename(&place, &aside).unwrap();
    std::fs::rename(stale, &place).unwrap();
    await_state(cluster, (3, 0), &lost["id"], "foreign").await;
    let holds = format!("holds drive {}", id(&third));
    await_reason(cluster, &[id(&lost), "is foreign", &holds]).await;
    await_reason(cluster, &["ALARM", id(&third), "enclosure 3"]).await;
    let shown = drive_in(cluster, 3, 0).await.unwrap();
    assert!(
        shown["reason"].as_str().unwrap().contains(&holds),
        "{shown}"
    );
    // The right one of the two is served all the time.
    let shown = drive_in(cluster, 2, 1).await.unwrap();
    assert_eq!(
        (&shown["state"], &shown["generation"]),
        (&"healthy".into(), &third["generation"])
    );
    assert_eq!(shown["twins"].as_array().unwrap().len(), 1, "{shown}");
    // In one step: the node keeps probing the folder, which creates its lock file again.
    std::fs::rename(&place, stale).unwrap();
    std::fs::rename(&aside, &place).unwrap();
    await_state(cluster, (3, 0), &lost["id"], "healthy").await;
    eventually(|| async {
        let shown = drive_in(cluster, 2, 1).await.unwrap();
        shown["twins"].as_array().unwrap().is_empty()
    })
    .await;
}

/// Bad sectors, then pulled out, then another one in its slot.
async fn bad_sectors(cluster: &Cluster, device: &Device) {
    let sick = drive_in(cluster, 1, 1).await.unwrap();
    device.fail().await;
    await_state(cluster, (1, 1), &sick["id"], "failing").await;
    // EIO; of a folder that is in the part that is gone ext4 says ENOMEM.
    let eio = [id(&sick), "is failing", "(os error 5)"];
    let enomem = [id(&sick), "is failing", "(os error 12)"];
    await_reason_of(cluster, &[&eio, &enomem]).await;
    device.unplug().await;
    let place = folder(cluster, 1, 1);
    assert_eq!(files_in(&place), 0);
    await_state(cluster, (1, 1), &sick["id"], "gone").await;
    assert_eq!(files_in(&place), 0, "nothing is initialised there");
    let new = cluster
        .admin(&["drive", "replace", id(&sick), text(&place)])
        .await
        .unwrap();
    await_state(cluster, (1, 1), &new["drive"], "healthy").await;
}

pub(crate) async fn of_drives_are_told_and_lose_nothing() {
    let mut cluster = Cluster::start(&[]).await;
    let first = kept::write(&cluster.client()).await;
    cluster.await_health(true).await;
    // A copy of a drive as an operator may have made it, older than its last attachment.
    let stale = cluster.data().join("stale");
    std::fs::create_dir(&stale).unwrap();
    for name in ["superblock", "superblock.copy"] {
        std::fs::copy(folder(&cluster, 2, 1).join(name), stale.join(name)).unwrap();
    }
    cluster.stop().await;
    let image = cluster.data().join("image");
    let device = match enfilade_meta::testing::require("loop") {
        true => Some(Device::under(&folder(&cluster, 1, 1), image).await),
        false => None,
    };
    cluster.up().await;
    let client = cluster.client();
    cluster.await_health(true).await;
    let writer = Writer::start(client.clone(), "faults").await;
    writer.await_more(20).await;

    another_drive_in_its_place(&cluster, &stale).await;
    first.check(&client).await;
    writer.await_more(10).await;
    cluster.await_health(true).await;

    if let Some(device) = &device {
        bad_sectors(&cluster, device).await;
    }
    first.check(&client).await;
    writer.await_more(10).await;
    let acked = writer.stop().await;
    losses::check(&client, "faults", acked).await;
    cluster.stop().await;
}

/// PROTOCOLS 15 and 20.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_cluster_says_so_and_accepts_writes_again_soon_after_deletes() {
    fill_restart_and_delete(&[]).await;
}

/// PROTOCOLS 15 and 20.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_cluster_of_processes_restarts_and_gets_its_space_back() {
    fill_restart_and_delete(&["--processes"]).await;
}

async fn fill_restart_and_delete(flags: &[&str]) {
    let flags = [flags, &["--drives", "1", "--drive-capacity", "64MiB"]].concat();
    let mut cluster = Cluster::start(&flags).await;
    let (client, body) = (cluster.client(), bytes(1, 1 << 20));
    client.create_bucket().bucket("full").send().await.unwrap();
    let put = |client: &aws_sdk_s3::Client, key: usize| {
        let put = client.put_object().bucket("full").key(key.to_string());
        put.body(body.clone().into()).send()
    };
    let mut stored = 0;
    while put(&client, stored).await.is_ok() {
        stored += 1;
    }
    assert!(stored > 64, "{stored}");
    let copy = client.copy_object().bucket("full").key("copy");
    let refusal = refused(copy.copy_source("full/0").send().await);
    assert_eq!(refusal, (507, "InsufficientStorage".to_owned()));

    let volumes = async |cluster: &Cluster| {
        let listed = eventually(|| cluster.admin(&["volume", "list"])).await;
        listed.as_array().unwrap().clone()
    };
    let is_sealed = |volume: &Value| volume["state"] == "sealed";
    eventually(|| async { volumes(&cluster).await.iter().all(is_sealed) }).await;
    cluster.stop().await;
    let log = tempfile::NamedTempFile::new().unwrap();
    cluster.up_with_log(log.reopen().unwrap().into()).await;
    let read_log = || std::fs::read_to_string(log.path()).unwrap();
    let client = cluster.client();
    eventually(|| client.get_object().bucket("full").key("1").send()).await;
    let started = read_log().len();
    for key in 1..stored {
        let delete = || client.delete_object().bucket("full").key(key.to_string());
        eventually(|| delete().send()).await;
    }
    // This gives up long before the normal grace period of ten minutes ends.
    eventually(|| put(&client, 1)).await;
    for volume in volumes(&cluster).await {
        let members = volume["members"].as_array().unwrap();
        // Lack of space never leaves a member vacant, but late heartbeats on a busy machine may.
        let log = &read_log()[started..];
        let is_member = |id: &u64| members.iter().any(|member| member["enclosure"] == *id);
        let was_absent = |id: u64| log.contains(&format!("enclosure={id} from="));
        let mut missing = (1..=6).filter(|id| !is_member(id));
        assert!(missing.all(was_absent), "{volume}\n{log}");
    }
    let kept = client.get_object().bucket("full").key("0").send().await;
    assert!(kept.unwrap().body.collect().await.unwrap().to_vec() == body);
    cluster.stop().await;
}
