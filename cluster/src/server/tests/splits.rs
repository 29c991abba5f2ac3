//! Partitions that are split while they are used (PROTOCOLS 5).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::command::{KeyReply, PartitionCommand};
use enfilade_meta::api::key::RowPrefix;
use enfilade_meta::api::query::{ListEntry, ListQuery};
use enfilade_meta::api::root::{RootCommand, RootRefusal, RootReply};
use enfilade_meta::api::split::Split;
use enfilade_meta::client::Remote;
use enfilade_meta::env::Env;
use enfilade_meta::testing::until;
use enfilade_placement::{BucketId, IntentId, PartitionId, RequestId};

use super::harness::{Cluster, FIRST, bucket, delete, get, put};
use super::replicas::{Writer, started, view};

fn at(bucket: BucketId, key: &str) -> RowPrefix {
    RowPrefix::of_keys_from(bucket, key)
}

/// Has root order a split.
async fn order(client: &Remote, bucket: BucketId, key: &str) -> Split {
    let at = at(bucket, key);
    let partition = view(client).await.partition_of(at.as_bytes()).cloned();
    let partition = partition.unwrap();
    let begin = RootCommand::BeginSplit {
        partition: partition.id,
        epoch: partition.epoch,
        at,
    };
    let request = RequestId::new(Env::real().random.next_u128());
    match client.root(request, begin).await.unwrap() {
        Ok(RootReply::Split(split)) => split,
        other => panic!("{other:?}"),
    }
}

/// Waits until a split has ended.
async fn until_split(cluster: &Cluster, client: &Remote, split: &Split) {
    let has_ended = async || {
        if view(client).await.partitions.contains_key(&split.child) {
            return Ok(());
        }
        let groups = cluster.services().flat_map(|(id, service)| {
            let all = service.groups().all().into_iter();
            all.map(move |group| format!("{id}: {} {}", group.id, group.metrics()))
        });
        Err(groups.collect::<Vec<_>>())
    };
    until(&format!("{split:?} ends"), has_ended).await;
}

pub(super) async fn split(
    cluster: &Cluster,
    client: &Remote,
    bucket: BucketId,
    key: &str,
) -> PartitionId {
    let split = order(client, bucket, key).await;
    until_split(cluster, client, &split).await;
    split.child
}

async fn listed(client: &Remote, bucket: BucketId, limit: u32) -> Vec<String> {
    let (mut keys, mut after) = (Vec::new(), None);
    loop {
        let query = ListQuery {
            after,
            limit,
            ..ListQuery::default()
        };
        let page = client.list(bucket, query).await.unwrap();
        keys.extend(page.entries.into_iter().map(|entry| match entry {
            ListEntry::Object(object) => object.key,
            ListEntry::Prefix(prefix) => panic!("{prefix}"),
        }));
        after = page.next;
        if after.is_none() {
            return keys;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn partitions_are_split_while_clients_write_list_and_repeat_themselves() {
    let (cluster, client, bucket) = started(3).await;
    let first = put(&*client, bucket, "key-5", 1 << 100, Bytes::new()).await;
    let first = first.unwrap();
    // The writer's keys begin with all digits.
    let writer = Writer::start(Arc::clone(&client), bucket);
    let right = split(&cluster, &client, bucket, "key-5").await;
    split(&cluster, &client, bucket, "key-2").await;
    split(&cluster, &client, bucket, "key-8").await;
    writer.tell("while a partition is split three times");
    writer.end(&client, bucket).await;
    let view = view(&client).await;
    assert_eq!(view.partitions.len(), 4);
    assert!(view.splits.is_empty());
    // A repeat has its first answer, where the key is now.
    let again = put(&*client, bucket, "key-5", 1 << 100, Bytes::new()).await;
    assert_eq!(again.unwrap(), first);
    let holder = view.partition_of(at(bucket, "key-5").as_bytes()).unwrap();
    assert_eq!(holder.id, right);
    // Pages go on over the boundaries, also of one entry.
    let all = listed(&client, bucket, 1000).await;
    assert!(all.is_sorted() && all.len() > 3);
    let usage = client.usage(bucket).await.unwrap();
    assert_eq!(usage.objects, i64::try_from(all.len()).unwrap());
    let few = listed(&client, bucket, 7).await;
    assert_eq!(few, all);
    cluster.stop().await;
}

/// All replicas stop after each step, before root or the leader took the next one.
#[tokio::test(start_paused = true)]
async fn a_split_goes_on_from_whatever_step_all_replicas_stopped_at() {
    for steps in 0..4 {
        let (mut cluster, client, bucket) = started(3).await;
        for number in 0..20u128 {
            let (key, bytes) = (format!("key-{number:02}"), Bytes::from(number.to_string()));
            put(&*client, bucket, &key, number + 1, bytes)
                .await
                .unwrap()
                .unwrap();
        }
        // As root will order it: it is told last, so that nothing goes on before the crash.
        let (split, child) = (IntentId::new(1), PartitionId::new(2));
        let at = at(bucket, "key-10");
        let leader = cluster.leader(FIRST).await;
        let service = cluster.service(leader).clone();
        let group = service.groups().get(FIRST).unwrap();
        for command in [
            PartitionCommand::Divide { split, child, at },
            PartitionCommand::CopyForChild { split },
            PartitionCommand::Split { split },
        ]
        .into_iter()
        .take(steps)
        {
            let last = matches!(command, PartitionCommand::Split { .. });
            let reply = service.lead(&group, command).await.unwrap();
            assert_eq!(reply == KeyReply::Split { child }, last);
        }
        drop((group, service));
        for id in 1..=3 {
            cluster.kill(id).await;
        }
        for id in 1..=3 {
            cluster.revive(id).await;
        }
        let ordered = order(&client, bucket, "key-10").await;
        assert_eq!((ordered.id, ordered.child), (split, child));
        until_split(&cluster, &client, &ordered).await;
        for number in 0..20u128 {
            let (key, bytes) = (format!("key-{number:02}"), Bytes::from(number.to_string()));
            assert_eq!(get(&*client, bucket, &key).await, Some(bytes.clone()));
            // A repeat of before the split and the crash.
            let again = put(&*client, bucket, &key, number + 1, Bytes::new()).await;
            assert!(again.unwrap().is_ok());
            assert_eq!(get(&*client, bucket, &key).await, Some(bytes), "{steps}");
        }
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn whatever_leader_stops_in_a_split_another_ends_it() {
    let (mut cluster, client, bucket) = started(3).await;
    let writer = Writer::start(Arc::clone(&client), bucket);
    for key in ["key-5", "key-3", "key-7"] {
        let ordered = order(&client, bucket, key).await;
        let leader = cluster.leader(ordered.partition).await;
        cluster.kill(leader).await;
        cluster.revive(leader).await;
        until_split(&cluster, &client, &ordered).await;
    }
    writer.end(&client, bucket).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_slept_through_a_split_is_given_parent_and_child_and_votes() {
    let (mut cluster, client, bucket) = started(3).await;
    let leader = cluster.leader(FIRST).await;
    let late = (1..=3).find(|id| *id != leader).unwrap();
    cluster.kill(late).await;
    let fill = async |round: u128| {
        for number in 0..100u128 {
            let (key, id) = (format!("key-{number:02}"), (round << 64) + number);
            put(&*client, bucket, &key, id, Bytes::from(id.to_string()))
                .await
                .unwrap()
                .unwrap();
        }
    };
    fill(1).await;
    let child = split(&cluster, &client, bucket, "key-50").await;
    // More than stays in the logs: it comes by snapshots, and never applies the split.
    fill(2).await;
    fill(3).await;
    cluster.revive(late).await;
    for group in [FIRST, child] {
        until(&format!("no voter of {group}"), async || {
            cluster.service(late).voter(group).await.is_ok()
        })
        .await;
    }
    // Another one dies: nothing goes without the late one now.
    let other = (1..=3).find(|id| *id != late).unwrap();
    cluster.kill(other).await;
    fill(4).await;
    for number in 0..100u128 {
        let bytes = get(&*client, bucket, &format!("key-{number:02}")).await;
        assert_eq!(
            bytes,
            Some(Bytes::from(((4u128 << 64) + number).to_string()))
        );
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_bucket_is_deleted_across_splits_only_when_all_of_it_is_empty() {
    let (cluster, client, bucket) = started(1).await;
    put(&*client, bucket, "z", 1, Bytes::new())
        .await
        .unwrap()
        .unwrap();
    let delete = async |id: u128| {
        let name = "bucket".to_owned();
        let command = RootCommand::BeginDeleteBucket { name };
        client.root(RequestId::new(id), command).await.unwrap()
    };
    // Asked while the split is under way: what is in the child counts.
    let ordered = order(&client, bucket, "m").await;
    assert_eq!(delete(1 << 70).await, Err(RootRefusal::BucketNotEmpty));
    until_split(&cluster, &client, &ordered).await;
    assert_eq!(delete(2 << 70).await, Err(RootRefusal::BucketNotEmpty));
    let revision = view(&client).await.buckets["bucket"].revision;
    let remove = enfilade_meta::api::command::WriteRequest {
        request: RequestId::new(3 << 70),
        bucket,
        revision,
        key: "z".to_owned(),
        op: enfilade_meta::api::command::KeyOp::Delete {
            version: None,
            conditions: Default::default(),
            modified_ms: 1,
        },
    };
    client.write(remove).await.unwrap().unwrap();
    let ordered = order(&client, bucket, "t").await;
    assert_eq!(delete(4 << 70).await, Ok(RootReply::Done));
    until_split(&cluster, &client, &ordered).await;
    assert!(view(&client).await.buckets.is_empty());
    // Nothing is written to it any more, on any side.
    for key in ["a", "n", "z"] {
        let outcome = put(&*client, bucket, key, 5 << 70, Bytes::new()).await;
        assert!(outcome.unwrap().is_err(), "{key}");
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn replicas_of_parent_and_child_move_apart_after_a_split() {
    let (mut cluster, client, bucket) = started(3).await;
    cluster.add(4).await;
    let writer = Writer::start(Arc::clone(&client), bucket);
    let child = split(&cluster, &client, bucket, "key-5").await;
    let move_to = async |group: PartitionId, from: &[u32], to: &[u32]| {
        let ids = super::replicas::ids;
        let change = RootCommand::BeginReplicas {
            group,
            from: ids(from),
            to: ids(to),
            replaces: None,
            placed: None,
        };
        cluster.root(change).await;
        until("the group has moved", async || {
            let view = view(&client).await;
            let there = view.replicas_of(group) == ids(to) && view.replicas.leftovers.is_empty();
            there.then_some(()).ok_or(view.replicas)
        })
        .await;
    };
    // The parent leaves an enclosure where the child stays, and comes back: each has its own rows.
    move_to(FIRST, &[1, 2, 3], &[1, 2, 4]).await;
    move_to(child, &[1, 2, 3], &[2, 3, 4]).await;
    move_to(FIRST, &[1, 2, 4], &[1, 2, 3]).await;
    writer.end(&client, bucket).await;
    cluster.stop().await;
}

/// Waits until there are so many partitions.
async fn until_partitions(client: &Remote, count: usize) {
    until(&format!("no {count} partitions"), async || {
        view(client).await.partitions.len() >= count
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_partition_that_has_grown_large_is_split_by_itself() {
    let cluster = Cluster::start_tuned(1, |settings| {
        // Only what is in files counts.
        settings.storage.write_buffer = 64 << 10;
        settings.keeper.splits = Duration::from_millis(100);
        settings.keeper.split_size = 256 << 10;
        settings.keeper.split_load = 0;
    })
    .await;
    let client = cluster.client();
    let bucket = bucket(&*client, "bucket").await;
    let bytes = |number: u128| {
        let mut state = number;
        let mut next = || {
            state = state.wrapping_mul(0xda94_2042_e4dd_58b5).wrapping_add(1);
            (state >> 64).to_be_bytes()
        };
        (0..256).flat_map(|_| next()).collect::<Bytes>()
    };
    for number in 1..=200u128 {
        let key = format!("key-{number:03}");
        put(&*client, bucket, &key, number, bytes(number))
            .await
            .unwrap()
            .unwrap();
    }
    until_partitions(&client, 2).await;
    for number in 1..=200u128 {
        let found = get(&*client, bucket, &format!("key-{number:03}")).await;
        assert_eq!(found, Some(bytes(number)));
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_busy_partition_is_split_until_every_process_can_lead_one() {
    let cluster = Cluster::start_tuned(3, |settings| {
        settings.keeper.splits = Duration::from_millis(200);
        settings.keeper.split_size = 0;
        settings.keeper.split_load = 1;
    })
    .await;
    let client = cluster.client();
    let bucket = bucket(&*client, "bucket").await;
    let writer = Writer::start(Arc::clone(&client), bucket);
    until_partitions(&client, 3).await;
    writer.end(&client, bucket).await;
    assert_eq!(view(&client).await.partitions.len(), 3);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_bucket_that_a_split_gives_away_as_a_whole_keeps_its_counts() {
    let (cluster, client, first) = started(1).await;
    let second = bucket(&*client, "second").await;
    for (id, (bucket, key)) in (1..).zip([(first, "z"), (second, "a"), (second, "b")]) {
        let put = put(&*client, bucket, key, id, Bytes::new()).await;
        put.unwrap().unwrap();
    }
    split(&cluster, &client, first, "m").await;
    assert_eq!(client.usage(second).await.unwrap().objects, 2);
    delete(&*client, second, "a").await.unwrap().unwrap();
    assert_eq!(client.usage(second).await.unwrap().objects, 1);
    assert_eq!(client.usage(first).await.unwrap().objects, 1);
    cluster.stop().await;
}
