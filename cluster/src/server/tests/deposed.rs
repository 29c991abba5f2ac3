//! A leader that was cut off or paused, and does not know yet that another one leads.

use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::call::{Answer, Call};
use enfilade_meta::testing::until;
use enfilade_placement::{BucketId, EnclosureId};
use tokio::time::Instant;

use super::harness::{Cluster, FIRST, bucket, put};
use crate::server::MetadataService;

/// Nobody answers there.
const NOWHERE: &str = "127.0.0.1:1";

/// What a replica itself says of a key: none when it does not answer.
async fn read(service: &MetadataService, bucket: BucketId) -> Option<Bytes> {
    let call = Call::Object {
        partition: FIRST,
        at: ObjectKey::new(bucket, "key"),
        version: None,
    };
    let answer = tokio::time::timeout(Duration::from_millis(500), service.call(&call)).await;
    match answer {
        Ok(Ok(Answer::Object(Some(found)))) => Some(found.inline),
        _ => None,
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_was_cut_off_answers_nothing_that_is_old() {
    // The lease must last until the first read after the cut, also on a busy machine.
    let cluster = Cluster::start_tuned(3, |settings| {
        settings.raft.election_min = Duration::from_millis(1500);
        settings.raft.election_max = Duration::from_secs(3);
    })
    .await;
    let client = cluster.client();
    let bucket = bucket(&*client, "bucket").await;
    let (old, new) = (Bytes::from_static(b"old"), Bytes::from_static(b"new"));
    let first = put(&*client, bucket, "key", 1, old.clone()).await;
    assert!(first.unwrap().is_ok());
    let leader = cluster.leader(FIRST).await;
    let deposed = cluster.service(leader).clone();
    assert_eq!(read(&deposed, bucket).await, Some(old.clone()));
    // The others go on without it.
    let others = cluster.client_without(leader);
    for (id, service) in cluster.services() {
        for other in 1..=3 {
            if (id == leader) != (other == leader) {
                service.peers().learn(EnclosureId::new(other), NOWHERE);
            }
        }
    }
    let writer = tokio::spawn(async move {
        let second = put(&*others, bucket, "key", 2, new).await;
        assert!(second.unwrap().is_ok());
        Instant::now()
    });
    // It is asked all the time, from the cut until long after the write.
    let mut reads = Vec::new();
    let mut acked = None;
    let mut writer = Some(writer);
    while acked.is_none_or(|acked: Instant| acked.elapsed() < Duration::from_secs(2)) {
        if let Some(writing) = writer.take_if(|writing| writing.is_finished()) {
            acked = Some(writing.await.unwrap());
        }
        let began = Instant::now();
        if let Some(bytes) = read(&deposed, bucket).await {
            reads.push((began, bytes));
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let acked = acked.unwrap();
    assert!(
        reads.iter().any(|(_, bytes)| *bytes == old),
        "it led for a while"
    );
    let stale = reads
        .iter()
        .find(|(began, bytes)| *began > acked && *bytes == old);
    assert!(
        stale.is_none(),
        "it answered {:?} after the ack",
        stale.map(|s| s.0 - acked)
    );
    drop(deposed);
    cluster.stop().await;
}

#[test]
fn a_leader_that_was_paused_answers_nothing_that_is_old() {
    let runtime = || {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.worker_threads(1).enable_all().build().unwrap()
    };
    // All of process 1 runs on one thread: who blocks that, pauses it.
    let (own, others) = (runtime(), runtime());
    let mut cluster = others.block_on(Cluster::start(3));
    others.block_on(cluster.kill(1));
    own.block_on(cluster.revive(1));
    others.block_on(async {
        let client = cluster.client();
        let bucket = bucket(&*client, "bucket").await;
        let (old, new) = (Bytes::from_static(b"old"), Bytes::from_static(b"new"));
        let first = put(&*client, bucket, "key", 1, old.clone()).await;
        first.unwrap().unwrap();
        let paused = cluster.service(1).clone();
        until("process 1 leads", async || {
            if read(&paused, bucket).await.is_some() {
                return true;
            }
            let leader = cluster.service(cluster.leader(FIRST).await);
            let group = leader.groups().get(FIRST).unwrap();
            leader.give_away(&group, EnclosureId::new(1)).await;
            false
        })
        .await;
        let (stopped, stands) = tokio::sync::oneshot::channel();
        let (resume, resumed) = std::sync::mpsc::sync_channel(1);
        let answer = own.spawn(async move {
            stopped.send(()).unwrap();
            resumed.recv().unwrap();
            // Before it hears of anybody.
            read(&paused, bucket).await
        });
        stands.await.unwrap();
        let second = put(&*cluster.client_without(1), bucket, "key", 2, new).await;
        second.unwrap().unwrap();
        resume.send(()).unwrap();
        assert_ne!(answer.await.unwrap(), Some(old));
        cluster.stop().await;
    });
}
