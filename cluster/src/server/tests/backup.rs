//! Backups of metadata that is used, and clusters that are restored from them (PROTOCOLS 9).

use std::path::Path;

use async_trait::async_trait;
use bytes::Bytes;
use enfilade_meta::api::command::KeyReply;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::restore::{ExportPart, ExportQuery};
use enfilade_meta::api::root::{RootCommand, RootRefusal};
use enfilade_meta::api::{MetadataClient, Result};
use enfilade_meta::client::Remote;
use enfilade_meta::env::Env;
use enfilade_meta::testing::{check, until};
use enfilade_placement::{BucketId, PartitionId, RequestId};
use tempfile::TempDir;

use super::harness::{Cluster, bucket, delete, get, put};
use super::replicas::{tune, view};
use super::splits::split;
use crate::backup::{RestoreSummary, Source, Target, restore, write};
use enfilade_meta::read::report;

#[async_trait]
impl Source for Remote {
    async fn part(&self, query: ExportQuery) -> Result<ExportPart> {
        self.export(query).await
    }
}

pub(super) fn bytes(number: u32) -> Bytes {
    Bytes::from(number.to_string().repeat(20))
}

pub(super) fn key(number: u32) -> String {
    format!("{number:04}")
}

pub(super) async fn write_all(client: &Remote, bucket: BucketId, numbers: std::ops::Range<u32>) {
    for number in numbers {
        let id = u128::from(number) + 1;
        let written = put(client, bucket, &key(number), id, bytes(number)).await;
        written.unwrap().unwrap();
    }
}

async fn create(client: &Remote, name: &str) -> std::result::Result<(), RootRefusal> {
    let command = RootCommand::CreateBucket {
        name: name.to_owned(),
        owner: "owner".to_owned(),
        created_ms: 1,
    };
    let request = RequestId::new(Env::real().random.next_u128());
    client.root(request, command).await.unwrap().map(drop)
}

/// Restores, once tasks of the replicas that were killed have let go of the folder.
async fn restored(backup: &Path, target: &Target) -> RestoreSummary {
    until("the folder is free", async || {
        match restore(backup, target) {
            Err(error) if !report(&error).contains("is in use") => panic!("{}", report(&error)),
            restored => restored,
        }
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn a_restored_cluster_is_as_its_backup_and_is_only_read_until_that_is_ended() {
    let mut cluster = Cluster::start(1).await;
    cluster.enter(1).await;
    let old = cluster.client();
    let bucket = bucket(&*old, "bucket").await;
    write_all(&old, bucket, 0..200).await;
    let child = split(&cluster, &old, bucket, &key(100)).await;
    let dir = TempDir::new().unwrap();
    let folder = dir.path().join("backup");
    let manifest = write(&*old, &folder, &Env::real()).await.unwrap();
    assert_eq!(manifest.files.len(), 3);

    // What comes later is not in it: writes, deletes, another split.
    write_all(&old, bucket, 200..220).await;
    delete(&*old, bucket, &key(7)).await.unwrap().unwrap();
    split(&cluster, &old, bucket, &key(150)).await;
    cluster.kill(1).await;
    cluster.wipe(1).await;
    let target = cluster.next_life(1);
    let restored = restored(&folder, &target).await;
    assert_eq!(restored.partitions, 2);
    cluster.revive(1).await;

    let client = cluster.client();
    for number in 0..220 {
        let there = (number < 200).then(|| bytes(number));
        assert_eq!(get(&*client, bucket, &key(number)).await, there, "{number}");
    }
    let refused = put(&*client, bucket, "new", 1000, bytes(1)).await;
    assert_eq!(refused, Err(MetadataError::Recovering));
    assert_eq!(create(&client, "new").await, Err(RootRefusal::Recovering));
    // Whoever lives in the time before is not heard.
    let stranger = old
        .object(&enfilade_meta::api::key::ObjectKey::new(bucket, "0"), None)
        .await;
    assert!(
        matches!(stranger, Err(MetadataError::Forbidden(_))),
        "{stranger:?}"
    );

    let request = RequestId::new(Env::real().random.next_u128());
    let end = RootCommand::EndRecovery {
        without: Vec::new(),
    };
    client.root(request, end).await.unwrap().unwrap();
    let last = loop {
        // The service hears of it in a moment.
        match put(&*client, bucket, "new", 1000, bytes(1)).await {
            Err(MetadataError::Recovering) => {}
            written => break written.unwrap().unwrap(),
        }
    };
    // Stamps go on above all that may have been given (PROTOCOLS 4).
    assert!(matches!(last, KeyReply::Put { stamp, .. } if stamp.get() > 1 << 44));
    assert_eq!(create(&client, "new").await, Ok(()));
    let newest = split(&cluster, &client, bucket, &key(150)).await;
    assert!(newest > child && newest > PartitionId::new(3));
    assert_eq!(get(&*client, bucket, &key(199)).await, Some(bytes(199)));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_backup_of_many_replicas_is_taken_while_clients_write_and_grows_to_as_many() {
    let mut cluster = Cluster::start_tuned(3, tune).await;
    for id in 1..=3 {
        cluster.enter(id).await;
    }
    let client = cluster.client();
    let bucket = bucket(&*client, "bucket").await;
    write_all(&client, bucket, 0..100).await;
    let writer = {
        let client = cluster.client();
        tokio::spawn(async move { write_all(&client, bucket, 100..400).await })
    };
    let dir = TempDir::new().unwrap();
    let folder = dir.path().join("backup");
    write(&*client, &folder, &Env::real()).await.unwrap();
    writer.await.unwrap();
    for id in 1..=3 {
        cluster.kill(id).await;
        cluster.wipe(id).await;
    }
    let target = cluster.next_life(2);
    restored(&folder, &target).await;
    for id in [2, 1, 3] {
        cluster.revive(id).await;
    }
    let client = cluster.client();
    // All that was acked before the backup, and of the rest what came first.
    let mut there = 0;
    while get(&*client, bucket, &key(there)).await.is_some() {
        there += 1;
    }
    assert!((100..=400).contains(&there));
    for number in there..400 {
        assert_eq!(get(&*client, bucket, &key(number)).await, None);
    }
    // The others are given replicas, also while the cluster is only read.
    until("every group has three replicas", async || {
        let view = view(&client).await;
        let placed = view.groups().map(|group| view.replicas_of(group).len());
        let is_complete = placed.min() == Some(3);
        check(view.replicas, |replicas| {
            is_complete && replicas.changes.is_empty()
        })
    })
    .await;
    cluster.stop().await;
}

/// Creates a bucket, and returns its id and the stamps of writes to the given keys of `to`.
async fn issue(client: &Remote, name: &str, to: BucketId, keys: &[u32]) -> Vec<u64> {
    let mut issued = Vec::new();
    for number in keys {
        let (key, id) = (key(*number), Env::real().random.next_u128());
        let reply = loop {
            match put(client, to, &key, id, bytes(1)).await {
                Err(MetadataError::Recovering) => {}
                written => break written.unwrap().unwrap(),
            }
        };
        let KeyReply::Put { stamp, .. } = reply else {
            panic!("{reply:?}");
        };
        issued.push(stamp.get());
    }
    issued.push(bucket(client, name).await.get());
    issued
}

#[tokio::test(start_paused = true)]
async fn skips_reach_every_partition_and_each_restore_of_a_backup_issues_higher_ids() {
    let mut cluster = Cluster::start(1).await;
    cluster.enter(1).await;
    let client = cluster.client();
    let data = bucket(&*client, "data").await;
    write_all(&client, data, 0..20).await;
    split(&cluster, &client, data, &key(10)).await;
    let request = || RequestId::new(Env::real().random.next_u128());
    client.work().skip_stamps(5000).await.unwrap();
    let skip = RootCommand::SkipBucketIds(5000);
    client.root(request(), skip).await.unwrap().unwrap();
    let dir = TempDir::new().unwrap();
    let folder = dir.path().join("backup");
    write(&*client, &folder, &Env::real()).await.unwrap();
    let mut last = issue(&client, "new", data, &[0, 19]).await;
    assert!(last.iter().all(|id| *id > 5000), "{last:?}");

    for _ in 0..2 {
        cluster.kill(1).await;
        cluster.wipe(1).await;
        restored(&folder, &cluster.next_life(1)).await;
        cluster.revive(1).await;
        let client = cluster.client();
        // A copied folder may start during a recovery.
        client.work().skip_stamps(0).await.unwrap();
        let without = Vec::new();
        let end = RootCommand::EndRecovery { without };
        for command in [RootCommand::SkipBucketIds(0), end] {
            client.root(request(), command).await.unwrap().unwrap();
        }
        let next = issue(&client, "new", data, &[0, 19]).await;
        let is_higher = next.iter().zip(&last).all(|(next, last)| next > last);
        assert!(is_higher, "{next:?} after {last:?}");
        last = next;
    }
    cluster.stop().await;
}
