//! The cached view against the in-memory service.

use std::time::Duration;

use enfilade_placement::{ClusterId, EnclosureId, Epoch, IntentId, Profile, RequestId};
use proptest::collection::{btree_set, vec};
use proptest::prelude::proptest;

use super::*;
use crate::api::MetadataClient;
use crate::api::memory::MemoryMetadata;
use crate::api::root::{BootstrapParams, RootCommand};
use crate::env::Env;

fn service() -> MemoryMetadata {
    let birth = BootstrapParams {
        cluster: ClusterId::new(1),
        profile: Profile::new(4, 2).unwrap(),
        volume_target: 1 << 30,
        open_volumes: 0,
        replicas: vec![EnclosureId::new(1)],
    };
    MemoryMetadata::born(birth, Env::seeded(1))
}

async fn create(client: &MemoryMetadata, number: u128) {
    let command = RootCommand::CreateBucket {
        name: format!("bucket-{number}"),
        owner: String::new(),
        created_ms: 0,
    };
    let created = client.root(RequestId::new(number), command).await;
    created.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn neither_a_change_nor_an_idle_poll_clones_the_view() {
    let client = service();
    let mut held = client.watch_shared(0, Duration::ZERO).await.unwrap();
    for number in 1..=50 {
        create(&client, number).await;
        let view = client.watch_shared(0, Duration::ZERO).await.unwrap();
        assert_eq!(view.buckets.len(), held.buckets.len() + 1);
        held = client.watch_shared(0, Duration::ZERO).await.unwrap();
        assert!(Arc::ptr_eq(&view, &held));
    }
    assert_eq!(client.views.snapshots.lock().clones(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_long_poll_that_another_call_overtook_returns_the_newest_view() {
    let client = service();
    let first = client.watch(0, Duration::ZERO).await.unwrap().revision;
    let overtake = async {
        create(&client, 1).await;
        client.watch(0, Duration::ZERO).await.unwrap();
        create(&client, 2).await;
    };
    let poll = client.watch(first + 1, Duration::from_secs(60));
    let (view, ()) = tokio::join!(biased; poll, overtake);
    assert_eq!(view.unwrap().buckets.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn an_unchanged_view_is_returned_with_the_current_time() {
    let client = service();
    let before = client.watch(0, Duration::ZERO).await.unwrap();
    client.advance(Duration::from_secs(1));
    let after = client.watch(0, Duration::ZERO).await.unwrap();
    assert_eq!(after.revision, before.revision);
    assert_eq!(after.time.0, before.time.0 + 1000);
}

proptest! {
    #[test]
    fn the_index_finds_what_a_scan_finds(
        cuts in btree_set(vec(0u8..4, 1..4), 0..12),
        from in vec(0u8..4, 0..4),
        to in proptest::option::of(vec(0u8..4, 0..4)),
    ) {
        let cuts: Vec<_> = cuts.into_iter().map(RowPrefix::from_bytes).collect();
        let starts = [RowPrefix::default()].into_iter().chain(cuts.clone());
        let ends = cuts.into_iter().map(Some).chain([None]);
        let partition = |(id, (start, end))| Partition {
            id: PartitionId::new(id),
            epoch: Epoch::FIRST,
            start,
            end,
            replicas: Vec::new(),
            change: IntentId::new(0),
        };
        let mut all: Vec<_> = (1..99u32).rev().zip(starts.zip(ends)).map(partition).collect();
        let view = RoutedView::new(Arc::new(RootView {
            partitions: all.iter().map(|one| (one.id, one.clone())).collect(),
            ..RootView::default()
        }));
        assert_eq!(view.partition_of(&from), view.root.partition_of(&from));
        all.retain(|one| to.as_deref().is_none_or(|to| one.start.as_bytes() < to));
        all.retain(|one| one.end.as_ref().is_none_or(|end| from.as_slice() < end.as_bytes()));
        assert_eq!(view.covering(&from, to.as_deref()), all);
    }
}
