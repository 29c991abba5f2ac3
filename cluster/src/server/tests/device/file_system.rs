//! Metadata on a real file system that fills up.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::command::{KeyOp, Outcome, PartitionCommand};
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::testing::{check, require, until};
use enfilade_placement::{BlobId, BucketId};
use futures::{StreamExt as _, stream};

use super::object;
use crate::raft::database::ReopenMode;
use crate::server::StartError;
use crate::server::tests::harness::{Cluster, FIRST, bucket, delete, get, put};

/// A file system of 14 MiB in the place of a replica's folder; unmounted when this is dropped.
struct Mount(PathBuf);

impl Mount {
    async fn new(cluster: &mut Cluster, id: u32) -> Self {
        let run = |command: &mut Command| assert!(command.status().unwrap().success());
        cluster.shut_down(id).await;
        let former = cluster.rest(id).await.join("former");
        let mount = Self(cluster.folder(id));
        std::fs::rename(&mount.0, &former).unwrap();
        std::fs::create_dir(&mount.0).unwrap();
        let options = ["-t", "tmpfs", "-o", "size=14m", "enfilade-test"];
        run(Command::new("mount").args(options).arg(&mount.0));
        let files = former.join("db");
        run(Command::new("cp").arg("-a").arg(files).arg(&mount.0));
        cluster.revive(id).await;
        mount
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).output();
    }
}

/// Another program, which takes all space that is or becomes free until this is dropped.
struct Filler {
    stop: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Filler {
    fn start(mount: &Mount) -> Self {
        // The file has no name, so it is not counted as metadata.
        let mut file = tempfile::tempfile_in(&mount.0).unwrap();
        let mut fill = move || while file.write_all(&[1; 4096]).is_ok() {};
        fill();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = Some(std::thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                fill();
                std::thread::sleep(Duration::from_millis(1));
            }
        }));
        Self { stop, thread }
    }
}

impl Drop for Filler {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().unwrap().join().unwrap();
    }
}

/// A key of 900 bytes that compression cannot shorten.
fn long_key(number: u128) -> String {
    let letters = object(number).slice(..900).into_iter();
    letters.map(|byte| char::from(b'0' + byte % 64)).collect()
}

/// Whether a write was accepted, or refused for lack of space. Retries it while it has to wait.
async fn is_accepted(write: impl AsyncFn() -> enfilade_meta::api::Result<Outcome>) -> bool {
    until("the write is answered", async || match write().await {
        Ok(outcome) => Ok(outcome.map(|_| true).unwrap()),
        Err(MetadataError::Full(_)) => Ok(false),
        Err(error) => Err(error),
    })
    .await
}

/// Fills the device of a replica with objects, and empties it. No replica may fail meanwhile.
async fn fill_and_empty(cluster: &Cluster, id: u32, content: fn(u128) -> Bytes) {
    let client = cluster.client();
    let client: &dyn MetadataClient = &*client;
    let bucket = bucket(client, "bucket").await;
    let kept = put(client, bucket, "kept", 1 << 64, object(0)).await;
    kept.unwrap().unwrap();
    // An idle leader polls the other devices only after a command. Paced time nearly stops on a
    // busy machine, so this tiny device could be full before that poll.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let store = async |number: u128| {
        let key = long_key(number);
        is_accepted(async || put(client, bucket, &key, number, content(number)).await).await
    };
    let remove = async |number: u128| {
        let key = long_key(number);
        let once = async || delete(client, bucket, &key).await;
        until("it is deleted", async || is_accepted(&once).await).await;
    };
    let work = async {
        let puts = stream::iter(1..).map(&store).buffered(32);
        let puts = puts.take_while(|is_stored| std::future::ready(*is_stored));
        let stored = puts.count().await as u128;
        let device = cluster.service(id).0.device.get();
        assert!(device.used > 5 << 20, "{stored} objects: {device:?}");
        (stream::iter(1..=stored).for_each_concurrent(32, &remove)).await;
        until("the device is half empty", async || {
            let device = cluster.service(id).0.device.get();
            check(device, |device| device.used < device.capacity / 2)
        })
        .await;
        until("puts are accepted", async || store(1 << 32).await).await;
    };
    tokio::select! {
        () = work => {}
        () = keep_reading(cluster, bucket, id) => {}
    }
}

async fn keep_reading(cluster: &Cluster, bucket: BucketId, id: u32) {
    let client = cluster.client();
    loop {
        assert_eq!(get(&*client, bucket, "kept").await, Some(object(0)));
        assert_eq!(cluster.service(id).groups().failure(), None);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The keys are all that these objects take, so results that repeated them would outweigh them.
#[tokio::test(start_paused = true)]
async fn deletes_lead_out_of_a_full_file_system_while_reads_continue() {
    if !require("mount") {
        return;
    }
    let mut cluster = Cluster::start(1).await;
    let _mount = Mount::new(&mut cluster, 1).await;
    fill_and_empty(&cluster, 1, |_| Bytes::new()).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_does_not_overfill_the_file_system_of_a_follower() {
    if !require("mount") {
        return;
    }
    let mut cluster = Cluster::start_tuned(3, |settings| {
        settings.keeper.silence = Duration::from_secs(5);
        settings.keeper.leaders = Duration::from_secs(3600);
    })
    .await;
    for id in 1..=3 {
        cluster.enter(id).await;
    }
    let _mount = Mount::new(&mut cluster, 3).await;
    until("root has its report", async || {
        let reports = cluster.client().roles().await.unwrap();
        let mut devices = reports.into_iter().filter_map(|report| report.device);
        devices.any(|device| device.capacity < 14 << 20)
    })
    .await;
    fill_and_empty(&cluster, 3, object).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn reads_outlast_another_program_that_fills_the_file_system() {
    if !require("mount") {
        return;
    }
    let mut cluster = Cluster::start(1).await;
    let mount = Mount::new(&mut cluster, 1).await;
    let client = cluster.client();
    let bucket = bucket(&*client, "bucket").await;
    let kept = put(&*client, bucket, "kept", 1, object(1)).await;
    kept.unwrap().unwrap();
    let filler = Filler::start(&mount);
    // As if the other program had taken the space right after a check: first of the one that admits
    // writes, then of those that allow reopening.
    fail_writes(&cluster).await;
    assert_eq!(get(&*client, bucket, "kept").await, Some(object(1)));
    for _ in 0..2 {
        let service = cluster.service(1);
        let database = Arc::clone(service.0.rocks.as_ref().unwrap());
        let reopen = move || database.reopen(ReopenMode::Normally);
        service.groups().restart(reopen).await.unwrap();
        assert_eq!(get(&*client, bucket, "kept").await, Some(object(1)));
    }
    let new = async || put(&*client, bucket, "new", 2, object(2)).await;
    assert!(!is_accepted(&new).await);
    drop(filler);
    until("writes resume", async || is_accepted(&new).await).await;

    cluster.shut_down(1).await;
    cluster.rest(1).await;
    std::fs::remove_file(mount.0.join("ballast")).ok();
    let filler = Filler::start(&mount);
    let started = cluster.open(1, "").await;
    assert!(matches!(started, Err(StartError::Full { .. })));
    assert!(StartError::for_lack_of_space(&mount.0).is_some());
    drop(filler);
    cluster.revive(1).await;
    assert_eq!(get(&*client, bucket, "new").await, Some(object(2)));
    cluster.stop().await;
}

/// Proposes commands past the admission, until the space that the log has preallocated is used up.
async fn fail_writes(cluster: &Cluster) {
    let service = cluster.service(1);
    let partition = service.groups().get(FIRST).unwrap();
    for number in 0..10_000 {
        let command = PartitionCommand::Key {
            bucket: BucketId::new(1),
            revision: 1,
            key: long_key(number),
            op: KeyOp::Condemn {
                blob: BlobId::new(number),
            },
        };
        if service.lead(&partition, command).await.is_err() {
            return;
        }
    }
    panic!("no write has failed");
}
