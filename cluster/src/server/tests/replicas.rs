//! Replicas that come and go (PROTOCOLS 1).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::command::{GroupTime, KeyReply, PartitionCommand, PartitionEnvelope};
use enfilade_meta::api::moves::Subject;
use enfilade_meta::api::root::{RootCommand, RootView};
use enfilade_meta::client::Remote;
use enfilade_meta::testing::{check, eventually, until};
use enfilade_placement::{BucketId, EnclosureId, EnclosureState, PartitionId, Profile};
use tokio::task::JoinHandle;

use super::harness::{Cluster, FIRST, bucket, get, put};
use crate::settings::Settings;

pub(super) const GROUPS: [PartitionId; 2] = [PartitionId::ROOT, FIRST];

/// Nobody sends heartbeats here; enclosures are what the test says.
pub(super) fn tune(settings: &mut Settings) {
    let hour = Duration::from_secs(3600);
    (settings.liveness.suspect, settings.liveness.down) = (hour, hour);
    settings.keeper.volumes = Duration::from_millis(100);
    settings.keeper.root_quiet = Duration::from_millis(500);
    settings.keeper.even_replicas = hour;
    // New replicas are sent snapshots.
    settings.raft.snapshot_entries = 50;
    settings.raft.keep_entries = 5;
}

pub(super) fn ids(numbers: &[u32]) -> Vec<EnclosureId> {
    numbers.iter().copied().map(EnclosureId::new).collect()
}

/// Puts until it is told to stop; answers how many it put.
pub(super) struct Writer {
    stop: Arc<AtomicBool>,
    /// The longest time between two acks since it was asked last, in milliseconds.
    longest: Arc<AtomicU64>,
    task: JoinHandle<u128>,
}

impl Writer {
    pub(super) fn start(client: Arc<Remote>, bucket: BucketId) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let longest = Arc::new(AtomicU64::new(0));
        let noted = Arc::clone(&longest);
        let task = tokio::spawn(async move {
            let mut number = 0u128;
            let mut acked = tokio::time::Instant::now();
            while !stopped.load(Ordering::Relaxed) {
                let (key, bytes) = (format!("key-{number}"), Bytes::from(number.to_string()));
                let outcome = put(&*client, bucket, &key, number + 1, bytes).await;
                let outcome = outcome.unwrap();
                assert!(matches!(outcome, Ok(KeyReply::Put { .. })), "{outcome:?}");
                number += 1;
                let apart = u64::try_from(acked.elapsed().as_millis()).unwrap();
                noted.fetch_max(apart, Ordering::Relaxed);
                acked = tokio::time::Instant::now();
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            number
        });
        Self {
            stop,
            longest,
            task,
        }
    }

    /// Prints the longest time without a write since this was called last.
    pub(super) fn tell(&self, during: &str) {
        let longest = self.longest.swap(0, Ordering::Relaxed);
        println!("longest time without a write, {during}: {longest} ms");
    }

    /// All that was acked is there.
    pub(super) async fn end(self, client: &Remote, bucket: BucketId) {
        self.stop.store(true, Ordering::Relaxed);
        let count = self.task.await.unwrap();
        assert!(count > 0);
        for number in 0..count {
            let bytes = get(client, bucket, &format!("key-{number}")).await;
            assert_eq!(bytes, Some(Bytes::from(number.to_string())), "of {count}");
        }
    }
}

pub(super) async fn view(client: &Remote) -> RootView {
    client.watch(0, Duration::ZERO).await.unwrap()
}

/// Waits until both groups have these replicas, and nothing is under way.
pub(super) async fn until_placed(cluster: &Cluster, client: &Remote, replicas: &[u32]) {
    let wanted = ids(replicas);
    until_view(cluster, client, |view| {
        let there = |group: PartitionId| view.replicas_of(group) == wanted;
        GROUPS.into_iter().all(there) && view.replicas.changes.is_empty()
    })
    .await;
}

/// Waits until both groups have so many replicas, and all that have left are cleared.
async fn until_count(cluster: &Cluster, client: &Remote, count: usize) {
    until_view(cluster, client, |view| {
        let there = |group: PartitionId| view.replicas_of(group).len() == count;
        let still = view.replicas.changes.is_empty() && view.replicas.leftovers.is_empty();
        GROUPS.into_iter().all(there) && still
    })
    .await;
}

/// Waits until something holds of the root state.
async fn until_view(cluster: &Cluster, client: &Remote, holds: impl Fn(&RootView) -> bool) {
    until("the replicas are as wanted", async || {
        let view = view(client).await;
        holds(&view)
            .then_some(())
            .ok_or_else(|| told(cluster, &view))
    })
    .await;
}

/// What the replicas know, for a test that failed.
fn told(cluster: &Cluster, view: &RootView) -> String {
    use std::fmt::Write as _;
    let mut text = format!("{:#?}", view.replicas);
    for (id, service) in cluster.services() {
        let known = service.known_view().map(|view| view.revision);
        let _ = write!(text, "\nprocess {id} knows revision {known:?}");
        for group in service.groups().all() {
            let _ = write!(text, "\n  group {}: {}", group.id, group.metrics());
        }
    }
    text
}

pub(super) async fn set(cluster: &Cluster, id: u32, state: EnclosureState) {
    let id = EnclosureId::new(id);
    cluster.root(RootCommand::SetEnclosure { id, state }).await;
}

async fn drain(cluster: &Cluster, id: u32, on: bool) {
    let subject = Subject::Enclosure(EnclosureId::new(id));
    cluster.root(RootCommand::Drain { subject, on }).await;
}

/// Waits until a process holds no replica, and root has been told.
async fn until_cleared(cluster: &Cluster, client: &Remote, id: u32) {
    let enclosure = EnclosureId::new(id);
    until_view(cluster, client, |view| {
        let mut left = view.replicas.leftovers.keys();
        cluster.service(id).groups().all().is_empty() && !left.any(|(_, at)| *at == enclosure)
    })
    .await;
}

pub(super) async fn started(replicas: u32) -> (Cluster, Arc<Remote>, BucketId) {
    let cluster = Cluster::start_tuned(replicas, tune).await;
    for id in 1..=replicas {
        cluster.enter(id).await;
    }
    let client = cluster.client();
    let bucket = bucket(&*client, "bucket").await;
    (cluster, client, bucket)
}

#[tokio::test(start_paused = true)]
async fn a_dead_replica_is_replaced_and_then_another_may_die() {
    let (mut cluster, client, bucket) = started(3).await;
    let writer = Writer::start(Arc::clone(&client), bucket);
    cluster.add(4).await;
    let dead = cluster.leader(FIRST).await;
    cluster.kill(dead).await;
    set(&cluster, dead, EnclosureState::Out).await;
    let left: Vec<u32> = (1..=4).filter(|id| *id != dead).collect();
    until_placed(&cluster, &client, &left).await;
    let another = cluster.leader(PartitionId::ROOT).await;
    cluster.kill(another).await;
    let next = put(&*client, bucket, "after", u128::MAX, Bytes::new()).await;
    assert!(next.unwrap().is_ok());
    writer.end(&client, bucket).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_cluster_of_one_grows_to_five_replicas_and_shrinks_again_under_writes() {
    let (mut cluster, client, bucket) = started(1).await;
    let writer = Writer::start(Arc::clone(&client), bucket);
    cluster.add(2).await;
    cluster.add(3).await;
    until_placed(&cluster, &client, &[1, 2, 3]).await;
    cluster.add(4).await;
    cluster.add(5).await;
    until_placed(&cluster, &client, &[1, 2, 3, 4, 5]).await;
    let leader = cluster.leader(FIRST).await;
    drain(&cluster, leader, true).await;
    until_cleared(&cluster, &client, leader).await;
    assert_eq!(view(&client).await.replicas_of(FIRST).len(), 3);
    drain(&cluster, leader, false).await;
    until_placed(&cluster, &client, &[1, 2, 3, 4, 5]).await;
    writer.end(&client, bucket).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn groups_grow_to_seven_replicas_and_shrink_to_one_under_writes() {
    let profile = Profile::new(4, 3).unwrap();
    let mut cluster = Cluster::start_with(profile, 1, tune).await;
    cluster.enter(1).await;
    let client = cluster.client();
    let bucket = bucket(&*client, "bucket").await;
    let writer = Writer::start(Arc::clone(&client), bucket);
    // By themselves, with the enclosures: nobody asks for it.
    for count in [3, 5, 7] {
        for id in [count - 1, count] {
            cluster.add(id).await;
        }
        until_count(&cluster, &client, count as usize).await;
        writer.tell(&format!("up to {count} replicas"));
    }
    // By command.
    for most in [5, 3, 1] {
        cluster.root(RootCommand::SetReplicas { most }).await;
        until_count(&cluster, &client, most as usize).await;
        writer.tell(&format!("down to {most} replicas"));
    }
    writer.end(&client, bucket).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn replicas_are_evened_out_over_enclosures_that_come_unless_moves_are_paused() {
    // Three replicas, however many enclosures there are.
    let profile = Profile::new(2, 1).unwrap();
    let mut cluster = Cluster::start_with(profile, 3, |settings| {
        tune(settings);
        settings.keeper.even_replicas = Duration::from_millis(300);
        settings.keeper.splits = Duration::from_millis(50);
        settings.keeper.split_load = 0;
    })
    .await;
    for id in 1..=3 {
        cluster.enter(id).await;
    }
    let client = cluster.client();
    let bucket = bucket(&*client, "bucket").await;
    let writer = Writer::start(Arc::clone(&client), bucket);
    cluster.root(RootCommand::PauseMoves(true)).await;
    cluster.add(4).await;
    // Placed by hand: it stays there, whatever would be even.
    let from = view(&client).await.replicas_of(FIRST).to_vec();
    let by_hand = RootCommand::BeginReplicas {
        group: FIRST,
        from,
        to: ids(&[2, 3, 4]),
        replaces: None,
        placed: Some(EnclosureId::new(4)),
    };
    cluster.root(by_hand).await;
    let held = |view: &RootView, id: u32| {
        let id = EnclosureId::new(id);
        let groups = GROUPS.into_iter();
        groups
            .filter(|group| view.replicas_of(*group).contains(&id))
            .count()
    };
    until_view(&cluster, &client, |view| held(view, 4) == 1).await;
    cluster.add(5).await;
    cluster.root(RootCommand::PauseMoves(false)).await;
    until_view(&cluster, &client, |view| {
        let still = view.replicas.changes.is_empty();
        still && (1..=5).all(|id| (1..=2).contains(&held(view, id)))
    })
    .await;
    let placed = view(&client).await.replicas_of(FIRST).to_vec();
    assert!(placed.contains(&EnclosureId::new(4)), "{placed:?}");
    writer.tell("while replicas are evened out");
    writer.end(&client, bucket).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_change_is_carried_on_whatever_leader_stops_in_it() {
    let (mut cluster, client, bucket) = started(3).await;
    cluster.add(4).await;
    cluster.add(5).await;
    let writer = Writer::start(Arc::clone(&client), bucket);
    for most in [5, 3] {
        cluster.root(RootCommand::SetReplicas { most }).await;
        let mut seen = BTreeSet::new();
        until("the change ends", async || {
            let leader = cluster.leader(FIRST).await;
            // Not held any longer than needed: it holds the database.
            let members = cluster.service(leader).groups().get(FIRST).map(|group| {
                let members = group.metrics().membership_config;
                members.log_id().map(|id| id.index)
            });
            // Each membership that is seen costs its leader its life, up to a limit.
            if seen.len() < 6 && seen.insert(members) {
                cluster.kill(leader).await;
                cluster.revive(leader).await;
            }
            let view = view(&client).await;
            let done =
                view.replicas_of(FIRST).len() == most as usize && view.replicas.changes.is_empty();
            done.then_some(()).ok_or_else(|| told(&cluster, &view))
        })
        .await;
        until_count(&cluster, &client, most as usize).await;
    }
    writer.end(&client, bucket).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_was_replaced_disturbs_nobody_and_may_come_back_empty() {
    let (mut cluster, client, bucket) = started(3).await;
    cluster.add(4).await;
    let writer = Writer::start(Arc::clone(&client), bucket);
    let old = cluster.leader(FIRST).await;
    cluster.kill(old).await;
    set(&cluster, old, EnclosureState::Out).await;
    let left: Vec<u32> = (1..=4).filter(|id| *id != old).collect();
    until_placed(&cluster, &client, &left).await;
    let term = |cluster: &Cluster, id: u32, group| {
        let group = cluster.service(id).groups().get(group).unwrap();
        group.metrics().current_term
    };
    let before = GROUPS.map(|group| term(&cluster, left[0], group));
    cluster.revive(old).await;
    until_cleared(&cluster, &client, old).await;
    let after = GROUPS.map(|group| term(&cluster, left[0], group));
    assert_eq!(before, after, "nobody had to stand for election again");
    // It is as good as new.
    set(&cluster, old, EnclosureState::Up).await;
    cluster.kill(4).await;
    set(&cluster, 4, EnclosureState::Out).await;
    until_placed(&cluster, &client, &[1, 2, 3]).await;
    let another = left[0];
    cluster.kill(another).await;
    writer.end(&client, bucket).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn no_leader_acts_on_a_change_that_is_older_than_one_acted_on() {
    let (mut cluster, client, _) = started(1).await;
    cluster.leader(FIRST).await;
    let change = enfilade_placement::IntentId::new(1_000_000);
    let later = PartitionEnvelope {
        request: enfilade_placement::RequestId::new(1),
        deadline: GroupTime(u64::MAX),
        epoch: enfilade_placement::Epoch::FIRST,
        command: PartitionCommand::Replicas { change },
    };
    let group = cluster.service(1).groups().get(FIRST).unwrap();
    let bytes = Bytes::from(enfilade_meta::api::encoding::encode(&later));
    group.propose(bytes).await.unwrap();
    cluster.add(2).await;
    cluster.add(3).await;
    let grown = until("the root group has grown", async || {
        check(view(&client).await, |view| {
            view.replicas_of(PartitionId::ROOT).len() == 3
        })
    });
    assert!(grown.await.replicas.changes.contains_key(&FIRST));
    let members = group.metrics().membership_config.membership().clone();
    assert_eq!(members.nodes().count(), 1, "{members:?}");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_does_not_answer_gets_no_vote_however_short_the_log_is() {
    let (mut cluster, client, bucket) = started(3).await;
    cluster.add(4).await;
    cluster.kill(4).await;
    let change = RootCommand::BeginReplicas {
        group: FIRST,
        from: ids(&[1, 2, 3]),
        to: ids(&[1, 2, 4]),
        replaces: None,
        placed: None,
    };
    cluster.root(change).await;
    let leader = cluster.leader(FIRST).await;
    let group = cluster.service(leader).groups().get(FIRST).unwrap();
    let members = || group.metrics().membership_config.membership().clone();
    eventually(async || members().non_write_voter_ids().next().is_some()).await;
    // Long enough for many steps: it learns, and that is all.
    for number in 1..=50u128 {
        let outcome = put(&*client, bucket, "key", number, Bytes::new()).await;
        assert!(outcome.unwrap().is_ok());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(members().voter_ids().eq([1, 2, 3]), "{:?}", members());
    drop(group);
    cluster.stop().await;
}
