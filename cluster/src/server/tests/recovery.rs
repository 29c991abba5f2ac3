//! Replicas that lose their store, their address or their inbound connections.

use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::call::Call;
use enfilade_meta::client::call_replica;
use enfilade_meta::testing::until;
use enfilade_meta::wire::{Envelope, Identity, Lane, Peers, dial_tcp};
use enfilade_placement::{EnclosureId, PartitionId};
use tonic::Code;

use super::harness::{Cluster, FIRST, bucket, get, put};
use super::replicas::{GROUPS, started};
use crate::raft::messages::VoteMessage;
use crate::raft::types::Vote;
use enfilade_meta::read::report;

/// Nobody answers there.
const NOWHERE: &str = "127.0.0.1:1";
const VALUE: Bytes = Bytes::from_static(b"value");

/// Flips a bit in the middle of the write-ahead log of a stopped replica.
async fn corrupt(cluster: &Cluster, id: u32) {
    cluster.rest(id).await;
    let files = std::fs::read_dir(cluster.folder(id).join("db")).unwrap();
    let logs = files.map(|file| file.unwrap().path());
    let logs = logs.filter(|path| path.extension().is_some_and(|kind| kind == "log"));
    let log = logs.max().unwrap();
    let mut bytes = std::fs::read(&log).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 4;
    std::fs::write(log, bytes).unwrap();
}

async fn votes(cluster: &Cluster, id: u32) -> bool {
    let [root, first] = GROUPS;
    let service = cluster.service(id);
    service.voter(root).await.is_ok() && service.voter(first).await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn a_corrupt_replica_with_peers_is_rebuilt_from_them() {
    let (mut cluster, client, bucket) = started(3).await;
    put(&*client, bucket, "key", 1, VALUE)
        .await
        .unwrap()
        .unwrap();
    cluster.kill(2).await;
    corrupt(&cluster, 2).await;
    cluster.configure();
    cluster.revive(2).await;
    assert!(cluster.folder(2).join("db.corrupt-1/CURRENT").exists());
    until("it is not rebuilt", async || votes(&cluster, 2).await).await;
    cluster.kill(1).await;
    assert_eq!(get(&*client, bucket, "key").await, Some(VALUE));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_lone_corrupt_replica_refuses_to_start_and_names_the_next_step() {
    let (mut cluster, client, bucket) = started(1).await;
    put(&*client, bucket, "key", 1, VALUE)
        .await
        .unwrap()
        .unwrap();
    cluster.shut_down(1).await;
    corrupt(&cluster, 1).await;
    for _ in 0..2 {
        let error = cluster.open(1, NOWHERE).await.err().unwrap();
        let text = report(&error);
        assert!(error.is_corruption(), "{text}");
        assert!(text.contains("is corrupt") && text.contains("meta restore"));
    }
}

/// PROTOCOLS 1.
#[tokio::test(start_paused = true)]
async fn a_deposed_leader_and_an_emptied_replica_are_no_quorum() {
    let mut cluster = Cluster::start(3).await;
    let bucket = bucket(&*cluster.client(), "bucket").await;
    let old = cluster.leader(FIRST).await;
    let others: Vec<u32> = (1..=3).filter(|id| *id != old).collect();
    let (emptied, down) = (others[0], others[1]);
    for id in [emptied, down] {
        for (from, to) in [(old, id), (id, old)] {
            let peers = cluster.service(from).peers();
            peers.learn(EnclosureId::new(to), NOWHERE);
        }
    }
    let client = cluster.client_without(old);
    put(&*client, bucket, "key", 1, VALUE)
        .await
        .unwrap()
        .unwrap();
    cluster.kill(down).await;
    cluster.kill(emptied).await;
    cluster.wipe(emptied).await;
    cluster.configure();
    cluster.revive(emptied).await;
    // Without this it would wait to be told where the partition is placed.
    let blank = cluster.service(emptied).groups().hold(FIRST).await.unwrap();

    let deposed = cluster.service(old).clone();
    let reach = |cluster: &Cluster, id| {
        let peers = deposed.peers();
        peers.learn(EnclosureId::new(id), cluster.address(id));
    };
    reach(&cluster, emptied);
    assert!(deposed.group(FIRST).unwrap().leads());
    let hurried = cluster.hurried_client(Duration::from_secs(4));
    let lost = put(&*hurried, bucket, "other", 2, VALUE).await;
    assert!(
        matches!(
            lost,
            Err(MetadataError::UnknownOutcome(_) | MetadataError::Unavailable(_))
        ),
        "{lost:?}"
    );
    assert!(blank.is_blank());
    drop(blank);

    // With the third replica back the group recovers, and holds what was acknowledged.
    cluster.revive(down).await;
    reach(&cluster, down);
    until("it is not rebuilt", async || votes(&cluster, emptied).await).await;
    assert_eq!(get(&*cluster.client(), bucket, "key").await, Some(VALUE));
    cluster.stop().await;
}

/// PROTOCOLS 3.
#[tokio::test(start_paused = true)]
async fn a_transfer_that_the_leader_did_not_order_overrides_no_lease() {
    let cluster = Cluster::start_tuned(3, |settings| {
        settings.raft.election_min = Duration::from_secs(300);
        settings.raft.election_max = Duration::from_secs(600);
    })
    .await;
    let client = cluster.client();
    let bucket = bucket(&*client, "bucket").await;
    put(&*client, bucket, "key", 1, VALUE)
        .await
        .unwrap()
        .unwrap();
    let leader = cluster.service(1).group(FIRST).unwrap().metrics();
    let mut last = leader.last_applied.unwrap();
    last.index += 1000;
    for voter in [1, 2] {
        let request = VoteMessage {
            vote: Vote::new(leader.current_term + 1, 3),
            last_log_id: Some(last),
            leadership_transfer: true,
        };
        let group = cluster.service(voter).group(FIRST).unwrap();
        assert!(!group.vote(request).await.unwrap().vote_granted);
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_nobody_can_connect_to_gives_up_its_groups() {
    let cluster = Cluster::start(3).await;
    let bucket = bucket(&*cluster.client(), "bucket").await;
    let deaf = cluster.leader(FIRST).await;
    for (_, service) in cluster.services().filter(|(id, _)| *id != deaf) {
        service.peers().learn(EnclosureId::new(deaf), NOWHERE);
    }
    let client = cluster.client_without(deaf);
    let others = || cluster.services().filter(|(id, _)| *id != deaf);
    until("it keeps leading", async || {
        let led = |group| others().any(|(_, one)| one.group(group).unwrap().leads());
        GROUPS.into_iter().all(led)
    })
    .await;
    put(&*client, bucket, "key", 1, VALUE)
        .await
        .unwrap()
        .unwrap();
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_cluster_whose_addresses_all_changed_starts_from_its_configuration() {
    let (mut cluster, client, bucket) = started(3).await;
    for id in 1..=3 {
        cluster.enter(id).await;
    }
    put(&*client, bucket, "key", 1, VALUE)
        .await
        .unwrap()
        .unwrap();
    for id in 1..=3 {
        cluster.kill(id).await;
    }
    cluster.renumber().await;
    assert_eq!(get(&*cluster.client(), bucket, "key").await, Some(VALUE));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_request_for_another_enclosure_is_refused() {
    let cluster = Cluster::start(1).await;
    let (peers, other) = (cluster.service(1).peers(), EnclosureId::new(2));
    peers.learn(other, cluster.address(1));
    let answer = call_replica(peers, other, &Call::Groups, Duration::from_secs(60)).await;
    let error = answer.unwrap_err().to_string();
    assert!(error.contains("belongs to enclosure 1"), "{error}");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_wrong_token_is_refused_before_the_message_is_read_and_a_stop_waits_for_no_peer() {
    let mut cluster = Cluster::start(1).await;
    let ours = cluster.service(1).peers().identity().clone();
    let stranger = Identity::new(ours.cluster, ours.incarnation, "other").unwrap();
    let id = EnclosureId::new(1);
    let addresses = [(id, cluster.address(1).to_owned())].into();
    let peers = Peers::new(stranger.clone(), addresses, dial_tcp());
    let mut client = peers.client(id, Lane::Calls).unwrap();
    // Reading this message would fail with OutOfRange.
    let oversized = Envelope {
        body: vec![0; 20 << 20].into(),
        ..stranger.seal(PartitionId::ROOT, &Call::Groups)
    };
    let mut unlimited = client.clone().max_encoding_message_size(usize::MAX);
    let refused = unlimited.call(stranger.request(oversized)).await;
    assert_eq!(refused.unwrap_err().code(), Code::Unauthenticated);

    let endless = ours.request(futures::stream::pending::<Envelope>());
    let stalled = tokio::spawn(async move { client.snapshot(endless).await.map(drop) });
    // The same connection, so the stalled stream was opened first.
    tokio::task::yield_now().await;
    let groups = ours.request(ours.seal(PartitionId::ROOT, &Call::Groups));
    unlimited.call(groups).await.unwrap();
    cluster.shut_down_and_drain(1).await;
    stalled.abort();
}
