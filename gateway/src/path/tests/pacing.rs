//! The size, depth and memory of reads, and the tasks that they start.

use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::testing::{eventually, fast_forward};
use futures::{StreamExt, TryStreamExt, future};

use super::{Cluster, content, noise, profile};
use crate::path::admission::TURN_MAX;
use crate::path::settings::PathSettings;
use crate::path::types::{ReadContent, ReadError, ReadStream};

/// The data of one stripe, and of one piece of eight stripes.
const STRIPE: u64 = 4 * 4096;
const PIECE: u64 = 8 * STRIPE;

/// A cluster that never hedges, with an object of `len` bytes.
async fn stored(read_budget: u64, len: u64) -> (Cluster, ReadContent, Vec<u8>) {
    let change = |s: &mut PathSettings| {
        (s.read_budget, s.read_bytes) = (read_budget, PIECE / 4);
        let never = Duration::from_secs(3600);
        (s.hedge_min, s.hedge_max, s.budget_wait) = (never, never, never);
    };
    let cluster = Cluster::start(profile("4+2"), 6, change).await;
    let bytes = noise(len as usize, 1);
    let object = content(&cluster.write(&bytes, 50_000).await.unwrap());
    (cluster, object, bytes)
}

async fn open(cluster: &Cluster, object: &ReadContent) -> ReadStream {
    let read = cluster
        .path
        .read(cluster.key("key"), object.clone(), 0..u64::MAX);
    read.await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn pieces_shrink_in_proportion_to_the_share() {
    // Readers divide 21/32 of the budget, which is 168 stripes.
    let (cluster, object, bytes) = stored(256 * STRIPE, 24 * STRIPE).await;
    let requests = &cluster.path.metrics().member_read;
    // A paused clock does not advance while a task is ready, so no read counts as stalled.
    fast_forward();
    for (readers, stripes) in [
        (1, 8),
        (21, 8),
        (28, 6),
        (42, 4),
        (56, 3),
        (84, 2),
        (999, 1),
    ] {
        let share = |_| cluster.path.inner.read_budget.share();
        let _others: Vec<_> = (1..readers).map(share).collect();
        let before = requests.get_sample_count();
        assert!(cluster.read(&object, 0..u64::MAX).await.unwrap() == bytes);
        let sent = requests.get_sample_count() - before;
        assert_eq!(sent, 4 * 24 / stripes, "{readers} readers");
    }
}

#[tokio::test(start_paused = true)]
async fn read_ahead_grows_as_the_client_reads_and_leases_no_parity() {
    let (cluster, object, _) = stored(64 << 20, 10 * PIECE).await;
    let budget = &cluster.path.inner.read_budget;
    fast_forward();
    let mut stream = open(&cluster, &object).await;
    assert_eq!(budget.used(), 2 * PIECE);
    // Two pieces, and half of the third.
    for _ in 0..5 * PIECE / 2 / 4096 {
        stream.next().await.unwrap().unwrap();
    }
    assert_eq!(budget.used(), 4 * PIECE);
    while stream.try_next().await.unwrap().is_some() {}
    assert_eq!(budget.peak(), 5 * PIECE);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_read_gives_up_its_share() {
    let (cluster, object, _) = stored(64 << 20, 4 * PIECE).await;
    let budget = &cluster.path.inner.read_budget;
    let _stream = open(&cluster, &object).await;
    eventually(async || budget.used() == 0).await;
    assert_eq!(budget.share().sharers(), 1);
}

#[tokio::test(start_paused = true)]
async fn reads_that_hold_the_whole_budget_can_all_decode() {
    // Seven stripes for data, and one for parity.
    let (cluster, object, bytes) = stored(8 * STRIPE, PIECE).await;
    let inner = &cluster.path.inner;
    let volume = cluster
        .volume_of(&object.content.in_record().unwrap()[0])
        .await;
    let first = cluster.enclosure(&volume, 0);
    cluster.nodes.at(first).stop();
    let reads = (0..30).map(|_| cluster.read(&object, 0..u64::MAX));
    for read in future::join_all(reads).await {
        assert!(read.unwrap() == bytes);
    }
    assert!(inner.parity_budget.peak() > 0);
    eventually(async || inner.read_budget.used() + inner.parity_budget.used() == 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_read_of_one_piece_is_complete_when_it_opens() {
    for len in [1_000, 20_000, PIECE] {
        let (cluster, object, bytes) = stored(64 << 20, len).await;
        let inner = &cluster.path.inner;
        let stream = open(&cluster, &object).await;
        assert!(stream.size_hint().1.is_some(), "{len} bytes");
        assert_eq!(inner.read_budget.used(), 0);
        let chunks: Vec<Bytes> = stream.try_collect().await.unwrap();
        assert!(chunks.concat() == bytes);
        let reserved = inner.sending.reserved();
        assert!(len == 1_000 || reserved >= len, "{reserved}");
        drop(chunks);
        assert_eq!(inner.sending.reserved(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_that_pauses_in_its_last_piece_checks_the_crc_again_and_succeeds() {
    let (cluster, object, bytes) = stored(64 << 20, PIECE).await;
    let inner = &cluster.path.inner;
    // Without memory for sending, even a read of one piece stays under the read budget.
    let _all = inner.sending.reserve(32 << 20).unwrap();
    let mut stream = open(&cluster, &object).await;
    assert_eq!(stream.size_hint().1, None);
    eventually(async || inner.read_budget.used() == 0).await;
    let chunks: Result<Vec<Bytes>, ReadError> = stream.by_ref().try_collect().await;
    assert!(chunks.unwrap().concat() == bytes);
}

#[tokio::test(start_paused = true)]
async fn the_chunks_of_a_piece_share_one_reservation() {
    let (cluster, object, _) = stored(64 << 20, 3 * PIECE).await;
    fast_forward();
    let stream = open(&cluster, &object).await;
    let mut chunks: Vec<Bytes> = stream.try_collect().await.unwrap();
    let sending = &cluster.path.inner.sending;
    assert_eq!(sending.reserved(), 3 * PIECE);
    chunks.truncate(1);
    assert_eq!(sending.reserved(), PIECE);
}

#[tokio::test(start_paused = true)]
async fn requests_halve_as_the_share_shrinks() {
    let change = |s: &mut PathSettings| {
        let never = Duration::from_secs(3600);
        (s.read_bytes, s.hedge_min, s.hedge_max) = (2 << 20, never, never);
    };
    let cluster = Cluster::start("2+1".parse().unwrap(), 3, change).await;
    let object = content(&cluster.write(&noise(4 << 20, 1), 1 << 20).await.unwrap());
    let requests = &cluster.path.metrics().member_read;
    fast_forward();
    for (readers, expected) in [(1, 2), (5, 2), (6, 4), (10, 4), (11, 8), (20, 8)] {
        let share = |_| cluster.path.inner.read_budget.share();
        let _others: Vec<_> = (1..readers).map(share).collect();
        let before = requests.get_sample_count();
        cluster.read(&object, 0..u64::MAX).await.unwrap();
        assert_eq!(requests.get_sample_count() - before, expected);
    }
}

/// A cluster of the default unit and read size that never hedges, with an object of `len` bytes.
async fn stored_large(profile: &str, enclosures: u32, len: usize) -> (Cluster, ReadContent) {
    let change = |s: &mut PathSettings| {
        let never = Duration::from_secs(3600);
        (s.read_bytes, s.hedge_min, s.hedge_max) = (2 << 20, never, never);
    };
    let cluster = Cluster::start(profile.parse().unwrap(), enclosures, change).await;
    let object = content(&cluster.write(&noise(len, 1), 1 << 20).await.unwrap());
    (cluster, object)
}

#[tokio::test(start_paused = true)]
async fn a_piece_of_a_wide_profile_is_capped_and_shrinks_to_the_free_budget() {
    const WIDE_STRIPE: u64 = 20 * (64 << 10);
    let (cluster, object) = stored_large("20+4", 24, 14 * WIDE_STRIPE as usize).await;
    let budget = &cluster.path.inner.read_budget;
    fast_forward();
    // Six stripes fit into 8 MiB, and a read starts with two pieces.
    let stream = open(&cluster, &object).await;
    assert_eq!(budget.used(), 12 * WIDE_STRIPE);
    drop(stream);
    let _held = budget.lease_now(budget.total() - 2 * WIDE_STRIPE).unwrap();
    let read = cluster.read(&object, 0..u64::MAX).await.unwrap();
    assert!(read == noise(14 * WIDE_STRIPE as usize, 1));
}

#[tokio::test(start_paused = true)]
async fn a_long_read_of_one_piece_is_not_handed_over_as_a_whole() {
    let (cluster, object) = stored_large("4+2", 6, 3 << 20).await;
    assert_eq!(open(&cluster, &object).await.size_hint().1, None);
}

#[tokio::test(start_paused = true)]
async fn only_large_pieces_wait_for_a_turn() {
    let (cluster, object) = stored_large("4+2", 6, 3 << 20).await;
    fast_forward();
    let all = cluster.path.inner.read_turns.admit(1, 1).await;
    let mut large = std::pin::pin!(cluster.read(&object, 0..u64::MAX));
    let early = tokio::time::timeout(2 * TURN_MAX, &mut large).await;
    assert!(early.is_err());
    let small = cluster.read(&object, 0..1 << 20).await.unwrap();
    drop(all);
    let large = large.await.unwrap();
    assert!(large == noise(3 << 20, 1) && small == large[..1 << 20]);
}
