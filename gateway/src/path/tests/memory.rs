//! What requests hold in memory, and that they let go of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::testing::{eventually, until};
use enfilade_storage_node::api::ShardClient;
use enfilade_storage_node::api::read::InventoryRequest;
use futures::{StreamExt, future, stream};
use tokio_util::sync::CancellationToken;

use super::{Cluster, content, noise, pieces, profile};
use crate::path::types::{ReadError, WriteError};

#[tokio::test(start_paused = true)]
async fn many_bodies_and_reads_at_once_never_pass_the_budgets() {
    let stripe = 6 * 4096;
    let change = |s: &mut crate::path::settings::PathSettings| {
        (s.write_budget, s.read_budget) = (8 * stripe, 4 * stripe);
    };
    let cluster = Cluster::start(profile("4+2"), 6, change).await;
    let bytes = noise(300_000, 1);
    let one = async {
        let written = cluster.write(&bytes, 10_000).await.unwrap();
        assert_eq!(
            cluster.read(&content(&written), 0..u64::MAX).await.unwrap(),
            bytes
        );
    };
    let writes = (0..40).map(|_| async {
        let written = cluster.write(&bytes, 10_000).await.unwrap();
        assert_eq!(
            cluster.read(&content(&written), 0..u64::MAX).await.unwrap(),
            bytes
        );
    });
    future::join(one, future::join_all(writes)).await;
    let object = content(&cluster.write(&bytes, 10_000).await.unwrap());
    let reads = (0..40).map(|_| cluster.read(&object, 0..u64::MAX));
    for read in future::join_all(reads).await {
        assert!(read.unwrap() == bytes);
    }
    let inner = &cluster.path.inner;
    assert_eq!(
        inner.read_budget.total() + inner.parity_budget.total(),
        4 * stripe
    );
    for (budget, total) in [
        (&inner.write_budget, 8 * stripe),
        (&inner.read_budget, 4 * stripe),
    ] {
        assert!(
            budget.peak() <= total && budget.peak() > total / 2,
            "{}",
            budget.peak()
        );
        assert_eq!(budget.used(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_that_finds_no_budget_in_time_is_refused() {
    let change = |s: &mut crate::path::settings::PathSettings| {
        (s.write_budget, s.read_budget) = (6 * 4096, 6 * 4096);
        s.budget_wait = Duration::from_millis(20);
    };
    let cluster = Cluster::start(profile("4+2"), 6, change).await;
    let bytes = noise(100_000, 1);
    let written = cluster.write(&bytes, 10_000).await.unwrap();
    let silent = pieces(&bytes[..100], 100).chain(stream::pending()).boxed();
    let mut stalled = std::pin::pin!(cluster.path.write(cluster.body("key", silent)));
    assert!(futures::poll!(&mut stalled).is_pending());
    let error = cluster.write(&bytes, 10_000).await.unwrap_err();
    assert!(matches!(error, WriteError::Busy), "{error}");

    let held = cluster.path.inner.read_budget.lease_now(6 * 4096).unwrap();
    let other = cluster.read(&content(&written), 0..u64::MAX).await;
    assert!(matches!(other.err(), Some(ReadError::Busy)));
    drop(held);
    assert_eq!(
        cluster.read(&content(&written), 0..u64::MAX).await.unwrap(),
        bytes
    );
}

#[tokio::test(start_paused = true)]
async fn paused_reads_give_their_budget_back_and_resume_with_the_right_bytes() {
    let change = |s: &mut crate::path::settings::PathSettings| {
        (s.read_budget, s.read_bytes) = (16 * 6 * 4096, 3 * 4096);
    };
    let cluster = Cluster::start(profile("4+2"), 6, change).await;
    let bytes = noise(200_001, 1);
    let object = content(&cluster.write(&bytes, 10_000).await.unwrap());
    let mut paused = Vec::new();
    for index in 0..60 {
        // Every other read is of the whole object, whose CRC is checked at its end.
        let start = index % 2 * index * 1_001;
        let range = start as u64..u64::MAX;
        let read = cluster.path.read(cluster.key("key"), object.clone(), range);
        let (mut stream, mut received) = (read.await.unwrap(), Vec::new());
        for _ in 0..index.min(47 - start / 4096) {
            received.extend_from_slice(&stream.next().await.unwrap().unwrap());
        }
        paused.push((stream, received, start));
    }
    assert_eq!(cluster.read(&object, 0..u64::MAX).await.unwrap(), bytes);
    eventually(async || cluster.path.inner.read_budget.used() == 0).await;
    // The second fetch may have to decode.
    cluster.nodes.at(1).stop();
    for (mut stream, mut received, start) in paused {
        while let Some(chunk) = stream.next().await {
            received.extend_from_slice(&chunk.unwrap());
        }
        assert!(received == bytes[start..], "from {start}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_that_pauses_still_detects_a_wrong_crc() {
    let change = |s: &mut crate::path::settings::PathSettings| s.read_bytes = 2 * 4096;
    let cluster = Cluster::start(profile("4+2"), 6, change).await;
    let mut written = cluster.write(&noise(60_000, 1), 10_000).await.unwrap();
    written.blob.crc64 ^= 1;
    let read = cluster
        .path
        .read(cluster.key("key"), content(&written), 0..u64::MAX);
    let stream = read.await.unwrap();
    eventually(async || cluster.path.inner.read_budget.used() == 0).await;
    let last = stream.collect::<Vec<_>>().await.pop().unwrap();
    assert!(matches!(last, Err(ReadError::Mismatch(_))), "{last:?}");
}

#[tokio::test(start_paused = true)]
async fn paused_bodies_hold_no_write_budget_and_are_stored_when_they_resume() {
    let change = |s: &mut crate::path::settings::PathSettings| s.write_budget = 8 * 6 * 4096;
    let cluster = Cluster::start(profile("4+2"), 6, change).await;
    let (resume, inner) = (CancellationToken::new(), &cluster.path.inner);
    let stalled = Arc::new(AtomicUsize::new(0));
    let (cluster, bytes) = (&cluster, &noise(70_000, 1));
    let uploads = (0..40).map(|index| {
        let len = [500, 16_384, 20_000, 70_000][index % 4];
        let sent = len * (index / 4) / 9;
        let (resumed, stalled) = (resume.clone().cancelled_owned(), Arc::clone(&stalled));
        let pause = stream::once(async move {
            stalled.fetch_add(1, Ordering::SeqCst);
            resumed.await;
            Ok(Bytes::new())
        });
        let body = pieces(&bytes[..sent], 3_000).chain(pause);
        let mut body = cluster.body("key", body.chain(pieces(&bytes[sent..len], 3_000)).boxed());
        body.len = (index % 3 > 0 && sent < len).then_some(len as u64);
        async move {
            let written = cluster.path.write(body).await.unwrap();
            let read = cluster.read(&content(&written), 0..u64::MAX).await;
            assert!(read.unwrap() == bytes[..len], "upload {index}");
        }
    });
    let other = async {
        eventually(async || stalled.load(Ordering::SeqCst) == 40 && inner.write_budget.used() == 0)
            .await;
        assert!(inner.slow_budget.used() > 0);
        cluster.write(bytes, 10_000).await.unwrap();
        resume.cancel();
    };
    future::join(future::join_all(uploads), other).await;
    assert_eq!(inner.slow_budget.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn what_came_of_a_slow_body_is_appended_unfinished() {
    let change = |s: &mut crate::path::settings::PathSettings| {
        s.run_fill_time = Duration::from_millis(20);
    };
    let cluster = Cluster::bare(profile("2+1"), 3, change).await;
    let volume = cluster.open(0, &[]).await;
    cluster.view.refresh().await.unwrap();
    let bytes = noise(100_000, 1);
    let (send, rest) = tokio::sync::mpsc::channel::<Bytes>(4);
    let rest = stream::unfold(rest, |mut rest| async {
        let piece = rest.recv().await?;
        Some((Ok(piece), rest))
    });
    // Two and a half stripes, then a pause until the two are on the drives.
    let first = pieces(&bytes[..20_000], 3_000);
    let mut body = cluster.body("key", first.chain(rest).boxed());
    body.len = Some(bytes.len() as u64);
    let goes_on = async {
        let at = cluster.nodes.address(&volume, 0);
        let node = cluster.nodes.at(cluster.enclosure(&volume, 0));
        until("the first stripes are stored", async || {
            let request = InventoryRequest {
                at,
                after: None,
                limit: 10,
            };
            let page = node.inventory(request).await.unwrap();
            page.blobs.iter().any(|blob| blob.stripes == [(0, 1)])
        })
        .await;
        send.send(Bytes::copy_from_slice(&bytes[20_000..]))
            .await
            .unwrap();
        drop(send);
    };
    let (written, ()) = tokio::join!(cluster.path.write(body), goes_on);
    let read = cluster
        .read(&content(&written.unwrap()), 0..u64::MAX)
        .await
        .unwrap();
    assert_eq!(read, bytes);
    assert_eq!(cluster.path.inner.write_budget.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_vanishes_leaves_no_lease_and_no_record() {
    let cluster = Cluster::start(profile("4+2"), 6, |_| {}).await;
    let bytes = noise(200_000, 1);
    let silent = pieces(&bytes, 10_000).chain(stream::pending()).boxed();
    {
        let mut write = std::pin::pin!(cluster.path.write(cluster.body("key", silent)));
        let late = tokio::time::sleep(Duration::from_millis(30));
        tokio::select! {
            _ = &mut write => panic!("the body has not ended"),
            () = late => {}
        }
    }
    eventually(async || cluster.path.inner.write_budget.used() == 0).await;
    assert_eq!(cluster.metadata.writes().len(), 0);
}
