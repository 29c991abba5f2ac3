//! Metadata devices that fill up, and the space of deleted objects (PROTOCOLS 8).

mod file_system;

use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::MetadataClient as _;
use enfilade_meta::api::device::FillLevel;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::env::Env;
use enfilade_meta::testing::{check, until};
use enfilade_placement::{BucketId, EnclosureState};
use futures::StreamExt as _;

use super::harness::{Cluster, FIRST, bucket, delete, get, put};
use crate::server::MetadataService;
use crate::settings::Settings;

/// The bytes of an object that is kept with its record.
const INLINE: usize = 16 << 10;

fn object(number: u128) -> Bytes {
    let mut bytes = vec![0; INLINE];
    // What compression cannot make smaller.
    let random = Env::seeded(u64::try_from(number).unwrap()).random;
    for word in bytes.chunks_mut(16) {
        word.copy_from_slice(&random.next_u128().to_be_bytes());
    }
    Bytes::from(bytes)
}

#[tokio::test(start_paused = true)]
async fn puts_are_refused_when_the_device_is_full_and_deletes_make_room() {
    let cluster = Cluster::start_tuned(1, |settings| {
        settings.storage.capacity = Some(20 << 20);
        settings.storage.sync = false;
        settings.keeper.silence = Duration::from_secs(2);
    })
    .await;
    let client = cluster.client();
    let bucket = bucket(&*client, "bucket").await;
    let (mut acked, mut refused, mut next) = (Vec::new(), false, 0u128);
    let is_tight = async || client.watch(0, Duration::ZERO).await.unwrap().tight;
    let end = tokio::time::Instant::now() + Duration::from_secs(240);
    // Reclamation may make room before root hears of the full device, so the puts go on until then.
    while !(refused && is_tight().await) {
        assert!(acked.len() < 10_000, "20 MiB hold more than they can");
        assert!(tokio::time::Instant::now() < end, "root is not told");
        if refused {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let first = next;
        next += 64;
        let puts = (first..first + 64).map(|number| {
            let client = &client;
            async move {
                let (key, bytes) = (number.to_string(), object(number));
                loop {
                    match put(&**client, bucket, &key, number + 1, bytes.clone()).await {
                        // A busy disk can outlast the client's timeout (PROTOCOLS 2).
                        Err(MetadataError::UnknownOutcome(_) | MetadataError::Unavailable(_))
                            if tokio::time::Instant::now() < end => {}
                        result => return (number, result),
                    }
                }
            }
        });
        let mut puts = futures::stream::iter(puts).buffered(16);
        while let Some((number, put)) = puts.next().await {
            match put {
                Ok(outcome) => {
                    outcome.unwrap();
                    acked.push(number);
                }
                Err(MetadataError::Full(_)) => refused = true,
                Err(error) => panic!("{error}"),
            }
        }
    }
    for number in &acked {
        let deleted = delete(&*client, bucket, &number.to_string()).await;
        deleted.unwrap().unwrap();
    }
    until("there is room again", async || {
        let device = cluster.service(1).0.device.get();
        device.room < FillLevel::Full
    })
    .await;
    put(&*client, bucket, "new", 1 << 64, object(1))
        .await
        .unwrap()
        .unwrap();
    until("root is not told", async || !is_tight().await).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn replicas_whose_storage_failed_come_back_by_themselves_with_all_that_was_acked() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let bucket = bucket(&*client, "bucket").await;
    let before = put(&*client, bucket, "before", 1, object(1)).await;
    before.unwrap().unwrap();
    cluster.service(1).0.rocks.as_ref().unwrap().fail();
    // The client tries again until they are back.
    let after = put(&*client, bucket, "after", 2, object(2)).await;
    after.unwrap().unwrap();
    assert_eq!(get(&*client, bucket, "before").await, Some(object(1)));
    assert_eq!(get(&*client, bucket, "after").await, Some(object(2)));
    cluster.stop().await;
}

/// Objects that the tests of reclamation write: 6 MiB. All but the first are deleted.
const OBJECTS: u128 = 384;

/// Small files and a short delay before logs are trimmed. Enclosures stay up without heartbeats.
fn reclaiming(settings: &mut Settings) {
    settings.storage.write_buffer = 1 << 20;
    settings.storage.table = 1 << 20;
    settings.storage.wal = 8 << 20;
    settings.storage.sync = false;
    settings.keeper.tick = Duration::from_millis(300);
    settings.liveness.suspect = Duration::from_secs(590);
    settings.liveness.down = Duration::from_secs(590);
}

async fn three_replicas(tune: fn(&mut Settings)) -> (Cluster, BucketId) {
    let cluster = Cluster::start_tuned(3, tune).await;
    for id in 1..=3 {
        cluster.enter(id).await;
    }
    let bucket = bucket(&*cluster.client(), "bucket").await;
    (cluster, bucket)
}

async fn put_and_delete(cluster: &Cluster, bucket: BucketId) {
    let client = cluster.client();
    for number in 0..OBJECTS {
        let key = number.to_string();
        let put = put(&*client, bucket, &key, number + 1, object(number)).await;
        put.unwrap().unwrap();
    }
    for number in 1..OBJECTS {
        let deleted = delete(&*client, bucket, &number.to_string()).await;
        deleted.unwrap().unwrap();
    }
}

/// The bytes of a replica's tables and write-ahead log.
fn stored(cluster: &Cluster, id: u32) -> u64 {
    let files = std::fs::read_dir(cluster.folder(id).join("db")).unwrap();
    let files = files.flatten().map(|file| file.path());
    let data = files.filter(|file| file.extension().is_some_and(|e| e == "sst" || e == "log"));
    data.filter_map(|file| Some(file.metadata().ok()?.len()))
        .sum()
}

fn purged(service: &MetadataService) -> u64 {
    let purged = service.groups().get(FIRST).unwrap().metrics().purged;
    purged.map_or(0, |purged| purged.index)
}

#[tokio::test(start_paused = true)]
async fn every_idle_replica_returns_the_space_of_deleted_objects() {
    let (mut cluster, bucket) = three_replicas(reclaiming).await;
    put_and_delete(&cluster, bucket).await;
    for (id, _) in cluster.services() {
        until("the folder is small", async || {
            check(stored(&cluster, id), |bytes| *bytes < 3 << 20)
        })
        .await;
    }
    for id in 1..=3 {
        cluster.kill(id).await;
        cluster.revive(id).await;
    }
    let client = cluster.client();
    assert_eq!(get(&*client, bucket, "0").await, Some(object(0)));
    assert_eq!(get(&*client, bucket, "1").await, None);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn logs_are_kept_for_a_replica_that_is_down_and_trimmed_once_it_has_caught_up() {
    let (mut cluster, bucket) = three_replicas(|settings| {
        reclaiming(settings);
        settings.liveness.suspect = Duration::from_millis(200);
        settings.liveness.down = Duration::from_millis(400);
    })
    .await;
    // No node sends heartbeats here, so all enclosures go down.
    for (_, service) in cluster.services() {
        let is_down = async || {
            service.known_view().is_some_and(|view| {
                let all = view.topology.enclosures.values();
                all.filter(|one| one.state == EnclosureState::Down).count() == 3
            })
        };
        until("all are down", is_down).await;
    }
    cluster.kill(3).await;
    put_and_delete(&cluster, bucket).await;
    // Longer than two marks and the steps of a trim.
    tokio::time::sleep(Duration::from_secs(6)).await;
    for (id, service) in cluster.services() {
        // A replica that joined with a snapshot lacks the first few entries. A trim removes 64.
        assert!(purged(service) < 64, "replica {id}: {}", purged(service));
    }
    cluster.revive(3).await;
    let trimmed = |(_, service): (u32, &MetadataService)| u128::from(purged(service)) > OBJECTS;
    let leader_has_trimmed = async || cluster.services().any(trimmed);
    until("the log is trimmed", leader_has_trimmed).await;
    cluster.stop().await;
}
