//! More slow uploads than their budgets hold at once.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use enfilade_crypto::DataKey;
use enfilade_crypto::frame::Sealer;
use enfilade_meta::env::Env;
use enfilade_meta::testing::{eventually, fast_forward};
use enfilade_placement::UploadId;
use futures::{StreamExt, future, stream};
use s3s::crypto::{Checksum as _, Md5};
use tokio_util::sync::CancellationToken;

use super::{Cluster, content, noise, pieces, profile};
use crate::path::DataPath;
use crate::path::budget::Budget;
use crate::path::compression::tests::text;
use crate::path::settings::PathSettings;
use crate::path::types::{Body, Framing};

/// All fragments of a stripe at 16+4.
const STRIPE: u64 = 20 * 4096;

/// A cluster whose budgets hold a few stripes and frames.
async fn cramped() -> Cluster {
    let mut cluster = Cluster::start(profile("16+4"), 20, |settings| {
        settings.write_budget = 8 * STRIPE;
        settings.run_fill_time = Duration::from_millis(1);
    })
    .await;
    let inner = Arc::get_mut(&mut cluster.path.inner).unwrap();
    inner.slow_budget = Budget::private(8 * STRIPE);
    inner.framing_budget = Budget::private(4 << 20);
    cluster
}

/// Sends a piece every 60 ms. Pieces that are not read pile up, as they do in a socket.
fn trickle(bytes: &[u8]) -> Body {
    let began = tokio::time::Instant::now();
    let paced = move |(index, piece)| async move {
        tokio::time::sleep_until(began + Duration::from_millis(60 * index as u64)).await;
        piece
    };
    pieces(bytes, 20_000).enumerate().then(paced).boxed()
}

/// A cluster with the default budgets, in virtual time.
async fn paused() -> Cluster {
    let mut cluster = Cluster::start(profile("16+4"), 20, |_| {}).await;
    cluster.path = DataPath::new(
        PathSettings::default(),
        Env::seeded(1),
        cluster.metadata.clone(),
        cluster.nodes.clone(),
        Arc::clone(&cluster.view),
    );
    fast_forward();
    cluster
}

/// Sends 8 KiB every 10 s, which is a frame every 80 s.
fn crawl(bytes: &Bytes) -> Body {
    let send = |mut rest: Bytes| async move {
        if rest.is_empty() {
            return None;
        }
        tokio::time::sleep(Duration::from_secs(10)).await;
        let piece = rest.split_to(rest.len().min(8 << 10));
        Some((Ok(piece), rest))
    };
    stream::unfold(bytes.clone(), send).boxed()
}

/// Compresses a part that may have up to 256 MiB, and returns its length.
async fn write_part(cluster: &Cluster, body: Body, key: Option<&DataKey>) -> u64 {
    let mut body = cluster.body("key", body);
    // Virtual time does not wait for the threads of MD5.
    (body.len_max, body.md5) = (256 << 20, false);
    body.owner.upload = Some((UploadId::new(1), 1));
    let framing = Framing {
        compress: true,
        sealer: key.map(|key| Sealer::new(key, 1)),
        crc64: false,
    };
    let write = Box::pin(cluster.path.write_framed(None, body, framing));
    let stored = write.await.unwrap();
    assert!(stored.compressed_len.is_some());
    stored.len
}

async fn assert_released(cluster: &Cluster) {
    let inner = &cluster.path.inner;
    let budgets = [
        &inner.write_budget,
        &inner.slow_budget,
        &inner.framing_budget,
    ];
    eventually(async || budgets.iter().all(|budget| budget.used() == 0)).await;
}

/// PROTOCOLS 16.
#[tokio::test(start_paused = true)]
async fn slow_uploads_that_exceed_their_budget_all_succeed() {
    let cluster = &cramped().await;
    let upload = |index: usize| async move {
        let bytes = noise(150_000 + index, index as u64);
        let mut body = cluster.body("key", trickle(&bytes));
        body.len = (!index.is_multiple_of(4)).then_some(bytes.len() as u64);
        let written = cluster.path.write(body).await.unwrap();
        let read = cluster.read(&content(&written), 0..u64::MAX).await;
        assert!(read.unwrap() == bytes, "upload {index}");
    };
    future::join_all((0..48).map(upload)).await;
    assert_released(cluster).await;
}

/// PROTOCOLS 16.
#[tokio::test(start_paused = true)]
async fn slow_compressed_and_encrypted_parts_that_exceed_their_budgets_all_succeed() {
    let (cluster, key) = (&cramped().await, &DataKey::generate());
    let upload = |index: usize| async move {
        let (compress, encrypt) = [(true, true), (true, false), (false, true)][index % 3];
        let bytes = match index % 2 {
            0 => text(300_000, index as u64),
            _ => noise(300_000, index as u64),
        };
        let mut body = cluster.body("key", trickle(&bytes));
        (body.len, body.len_max) = ((!index.is_multiple_of(5)).then_some(300_000), 1 << 30);
        body.owner.upload = Some((UploadId::new(1), 1));
        let framing = Framing {
            compress,
            sealer: encrypt.then(|| Sealer::new(key, 1)),
            crc64: false,
        };
        let stored = cluster.path.write_framed(None, body, framing).await;
        assert_eq!(stored.unwrap().digests.md5, Some(Md5::checksum(&bytes)));
    };
    future::join_all((0..48).map(upload)).await;
    assert_released(cluster).await;
}

/// PROTOCOLS 16.
#[tokio::test(start_paused = true)]
async fn long_slow_compressed_and_encrypted_uploads_all_proceed_and_admit_a_fast_one() {
    let (cluster, key) = (&paused().await, &DataKey::generate());
    let bytes = &Bytes::from(vec![7; 140_000]);
    let fast_ended = &CancellationToken::new();
    let slow = |_| async move {
        let end = stream::once(fast_ended.clone().cancelled_owned()).map(|()| Ok(Bytes::new()));
        let body = crawl(bytes).chain(end).boxed();
        assert_eq!(write_part(cluster, body, Some(key)).await, 140_000);
    };
    let fast = async {
        tokio::time::sleep(cluster.path.inner.settings.slow_wait() * 5 / 4).await;
        let body = pieces(&text(1 << 20, 1), 50_000);
        assert_eq!(write_part(cluster, body, Some(key)).await, 1 << 20);
        fast_ended.cancel();
    };
    future::join(future::join_all((0..1500).map(slow)), fast).await;
    assert_released(cluster).await;
}

/// PROTOCOLS 16.
#[tokio::test(start_paused = true)]
async fn uploads_keep_their_place_behind_compressed_ones_that_fill_a_stripe_in_minutes() {
    let mut cluster = paused().await;
    Arc::get_mut(&mut cluster.path.inner).unwrap().slow_budget = Budget::private(4 * STRIPE);
    let (cluster, bytes) = (&cluster, &Bytes::from(text(400_000, 1)));
    let upload = |_| async move {
        assert_eq!(write_part(cluster, crawl(bytes), None).await, 400_000);
    };
    future::join_all((0..16).map(upload)).await;
    assert_released(cluster).await;
}

/// PROTOCOLS 16.
#[tokio::test(start_paused = true)]
async fn a_body_that_withholds_its_end_holds_no_write_budget() {
    let (cluster, resume) = (cramped().await, CancellationToken::new());
    let bytes = noise(100_000, 1);
    let end = stream::once(resume.clone().cancelled_owned()).map(|()| Ok(Bytes::new()));
    let mut body = cluster.body("key", pieces(&bytes, 50_000).chain(end).boxed());
    body.len = Some(bytes.len() as u64);
    let inner = &cluster.path.inner;
    let watch = async {
        eventually(async || inner.slow_budget.used() > 0 && inner.write_budget.used() == 0).await;
        resume.cancel();
    };
    let (written, ()) = tokio::join!(cluster.path.write(body), watch);
    let read = cluster.read(&content(&written.unwrap()), 0..u64::MAX).await;
    assert!(read.unwrap() == bytes);
}
