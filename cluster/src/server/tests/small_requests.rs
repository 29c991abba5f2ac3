//! Batched requests, and reads under a lease.

use bytes::Bytes;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::call::Call;
use enfilade_meta::testing::eventually;
use enfilade_meta::wire::Lane;
use enfilade_placement::EnclosureId;
use futures::future::join_all;

use super::harness::{Cluster, FIRST, bucket, get, put};

#[tokio::test(start_paused = true)]
async fn concurrent_requests_get_their_own_answers() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client();
    let bucket = bucket(&*client, "bucket").await;
    let requests = (1..=100u8).map(async |number| {
        let (key, len) = (format!("key-{number}"), usize::from(number));
        let bytes = Bytes::from(vec![number; len]);
        let written = put(&*client, bucket, &key, number.into(), bytes.clone()).await;
        written.unwrap().unwrap();
        assert_eq!(get(&*client, bucket, &key).await, Some(bytes));
        let record = client.record(&ObjectKey::new(bucket, key), None).await;
        assert_eq!(record.unwrap().unwrap().len, u64::from(number));
    });
    join_all(requests).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_batch_is_refused_if_it_is_too_long() {
    for (len, refused) in [(64, false), (65, true)] {
        let cluster = Cluster::start(1).await;
        let (peers, own) = (cluster.service(1).peers(), EnclosureId::new(1));
        peers.learn(own, cluster.address(1));
        let mut client = peers.client(own, Lane::Calls).unwrap();
        let batch = peers.identity().seal(FIRST, &vec![Call::Groups; len]);
        let response = client.calls(peers.identity().request(batch)).await;
        let code = response.err().map(|status| status.code());
        assert_eq!(code, refused.then_some(tonic::Code::InvalidArgument));
        cluster.stop().await;
    }
}

/// PROTOCOLS 3.
#[tokio::test(start_paused = true)]
async fn a_leader_reads_without_its_raft_task_only_while_a_quorum_follows_it() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client();
    let bucket = bucket(&*client, "bucket").await;
    let written = put(&*client, bucket, "key", 1, Bytes::from_static(b"x")).await;
    written.unwrap().unwrap();
    let current = |cluster: &Cluster| {
        cluster.services().find_map(|(id, service)| {
            let group = service.groups().get(FIRST)?;
            group.is_current().then_some((id, group))
        })
    };
    let found = std::cell::RefCell::new(None);
    eventually(async || {
        found.replace(current(&cluster));
        found.borrow().is_some()
    })
    .await;
    let (leader, group) = found.take().unwrap();
    for id in (1..=3).filter(|id| *id != leader) {
        cluster.kill(id).await;
    }
    eventually(async || !group.is_current()).await;
    drop(group);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_sole_replica_reads_without_its_raft_task_until_it_stops() {
    let cluster = Cluster::start(1).await;
    cluster.leader(FIRST).await;
    let group = cluster.service(1).groups().get(FIRST).unwrap();
    eventually(async || group.is_current()).await;
    cluster.stop().await;
    assert!(!group.is_current());
}
