//! How many runs a body keeps in flight, how long they are, and when they release their memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use enfilade_meta::api::record::Place;
use enfilade_meta::env::Env;
use enfilade_meta::testing::eventually;
use enfilade_placement::EnclosureId;
use enfilade_storage_node::api::error::ShardError;
use enfilade_storage_node::client::hooked::{Call, Hook, hooked};
use futures::{FutureExt, StreamExt, future, stream};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::{Cluster, content, noise, pieces, profile};
use crate::path::DataPath;
use crate::path::admission::TURN_MAX;
use crate::path::settings::PathSettings;

/// The data of a stripe, and all its fragments.
const DATA: usize = 4 * 4096;
const STRIPE: u64 = 6 * 4096;

/// Holds back the first run of every blob at member 0.
#[derive(Default)]
struct Gate {
    open: CancellationToken,
    /// Whether the next run that was held back fails.
    fail: AtomicBool,
    /// The first stripe and the length of each append that reached member 0.
    appends: Mutex<Vec<(u32, usize)>>,
}

#[async_trait]
impl Hook for Gate {
    async fn before(&self, _: EnclosureId, call: Call<'_>) -> Result<(), ShardError> {
        if let Call::Append(request) = call
            && request.header.at.member == 0
        {
            let first = request.header.first_stripe;
            self.appends.lock().push((first, request.fragments.len()));
            if first == 0 {
                self.open.cancelled().await;
                if self.fail.swap(false, Ordering::SeqCst) {
                    return Err(ShardError::NotOpen(request.header.at.volume));
                }
            }
        }
        Ok(())
    }
}

/// A cluster with runs of up to 8 stripes, in which nothing times out.
async fn gated(write_budget: u64) -> (Cluster, Arc<Gate>) {
    let mut cluster = Cluster::start(profile("4+2"), 6, |_| {}).await;
    let never = Duration::from_secs(3600);
    let settings = PathSettings {
        write_budget,
        run_bytes: 8 * 4096,
        run_fill_time: never,
        append_deadline: never,
        append_deadline_min: never,
        ..PathSettings::default()
    };
    let gate = Arc::new(Gate::default());
    let nodes = hooked(cluster.nodes.clone(), gate.clone());
    let (env, view) = (Env::seeded(8), Arc::clone(&cluster.view));
    cluster.path = DataPath::new(settings, env, cluster.metadata.clone(), nodes, view);
    (cluster, gate)
}

#[tokio::test(start_paused = true)]
async fn a_lone_body_fills_its_pipeline_and_moves_all_of_it_when_the_first_run_fails() {
    let (cluster, gate) = gated(1000 * STRIPE).await;
    let depth = PathSettings::default().runs_in_flight;
    assert!(depth > 2);
    let bytes = noise((depth + 2) * 8 * DATA, 1);
    let release = async {
        eventually(async || gate.appends.lock().len() == depth).await;
        let held = cluster.path.inner.write_budget.used();
        assert_eq!(held, depth as u64 * 8 * STRIPE);
        gate.fail.store(true, Ordering::SeqCst);
        gate.open.cancel();
    };
    let (written, ()) = tokio::join!(cluster.write(&bytes, 50_000), release);
    let written = written.unwrap();
    let Place::Striped { extents, .. } = &written.blob.place else {
        panic!("inline")
    };
    assert_eq!(extents.len(), 1);
    assert_eq!(gate.appends.lock().len(), 2 * depth + 2);
    let read = cluster.read(&content(&written), 0..u64::MAX).await;
    assert!(read.unwrap() == bytes);
}

#[tokio::test(start_paused = true)]
async fn acknowledged_runs_release_their_memory_while_the_body_waits_for_its_client() {
    let (cluster, gate) = gated(1000 * STRIPE).await;
    gate.open.cancel();
    let (bytes, resume) = (noise(3 * 8 * DATA, 1), CancellationToken::new());
    let (sent, rest) = bytes.split_at(2 * 8 * DATA);
    let resumed = resume.clone().cancelled_owned();
    let pause = stream::once(async move {
        resumed.await;
        Ok(Bytes::new())
    });
    let body = pieces(sent, 50_000).chain(pause);
    let mut body = cluster.body("key", body.chain(pieces(rest, 50_000)).boxed());
    body.len = Some(bytes.len() as u64);
    let budget = &cluster.path.inner.write_budget;
    let watch = async {
        eventually(async || gate.appends.lock().len() == 2 && budget.used() == 8 * STRIPE).await;
        resume.cancel();
    };
    let (written, ()) = tokio::join!(cluster.path.write(body), watch);
    assert_eq!(budget.used(), 0);
    let read = cluster.read(&content(&written.unwrap()), 0..u64::MAX).await;
    assert!(read.unwrap() == bytes);
}

#[tokio::test(start_paused = true)]
async fn a_body_that_announces_a_pause_releases_its_lease_at_once() {
    let change =
        |s: &mut crate::path::settings::PathSettings| s.run_fill_time = Duration::from_secs(3600);
    let cluster = Cluster::start(profile("4+2"), 6, change).await;
    let (bytes, resume) = (noise(8 * DATA, 1), CancellationToken::new());
    let (sent, rest) = bytes.split_at(DATA + 100);
    let pause = stream::once(resume.clone().cancelled_owned()).map(|()| Ok(Bytes::new()));
    let body = pieces(sent, 5000).chain(stream::iter([Ok(Bytes::new())]));
    let mut body = cluster.body("key", body.chain(pause).chain(pieces(rest, 5000)).boxed());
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

#[tokio::test(start_paused = true)]
async fn runs_shrink_to_the_share_of_a_body_instead_of_one_stripe() {
    // Sixteen bodies divide 96 stripes; fifteen of them hold no memory.
    let (cluster, gate) = gated(128 * STRIPE).await;
    gate.open.cancel();
    let budget = &cluster.path.inner.write_budget;
    let _others: Vec<_> = (0..15).map(|_| budget.share()).collect();
    let bytes = noise(24 * DATA, 1);
    cluster.write(&bytes, 50_000).await.unwrap();
    assert_eq!(*gate.appends.lock(), [(0, 6), (6, 6), (12, 6), (18, 6)]);
}

#[tokio::test(start_paused = true)]
async fn a_run_that_does_not_fit_is_halved() {
    let (cluster, gate) = gated(128 * STRIPE).await;
    let budget = &cluster.path.inner.write_budget;
    let taken = budget.lease_now(91 * STRIPE).unwrap();
    let bytes = noise(24 * DATA, 1);
    let release = async {
        eventually(async || !gate.appends.lock().is_empty()).await;
        drop(taken);
        gate.open.cancel();
    };
    let (written, ()) = future::join(cluster.write(&bytes, 50_000), release).await;
    written.unwrap();
    assert_eq!(gate.appends.lock()[0], (0, 4));
}

#[tokio::test(start_paused = true)]
async fn a_run_waits_for_its_turn_and_keeps_its_length() {
    let (cluster, gate) = gated(1000 * STRIPE).await;
    gate.open.cancel();
    let all = cluster.path.inner.write_turns.admit(1, 1).await;
    let bytes = noise(8 * DATA, 1);
    let mut write = std::pin::pin!(cluster.write(&bytes, 50_000));
    let early = tokio::time::timeout(2 * TURN_MAX, &mut write).await;
    assert!(early.is_err() && gate.appends.lock().is_empty());
    drop(all);
    write.await.unwrap();
    assert_eq!(*gate.appends.lock(), [(0, 8)]);
}

#[tokio::test(start_paused = true)]
async fn a_body_holds_no_turn_while_it_waits_for_its_client() {
    let (cluster, _gate) = gated(1000 * STRIPE).await;
    let turns = &cluster.path.inner.write_turns;
    for stripes in [1, 2, 7, 8] {
        let waits = CancellationToken::new();
        let signal = waits.clone();
        let stall = stream::poll_fn(move |_| {
            signal.cancel();
            Poll::Pending
        });
        let sent = pieces(&noise(stripes * DATA, 1), 50_000).chain(stall);
        let mut body = cluster.body("key", sent.boxed());
        body.len = Some(8 * DATA as u64);
        let watch = waits.cancelled().map(|()| turns.admit(1, 1).now_or_never());
        tokio::select! {
            turn = watch => assert!(turn.is_some(), "{stripes}"),
            _ = cluster.path.write(body) => panic!("the body ended"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_gives_up_its_turn_while_one_member_hangs() {
    let (cluster, gate) = gated(1000 * STRIPE).await;
    let bytes = noise(8 * DATA, 1);
    let release = async {
        eventually(async || !gate.appends.lock().is_empty()).await;
        let turns = &cluster.path.inner.write_turns;
        eventually(async || turns.admit(1, 1).now_or_never().is_some()).await;
        gate.open.cancel();
    };
    let (written, ()) = tokio::join!(cluster.write(&bytes, 50_000), release);
    written.unwrap();
    assert_eq!(*gate.appends.lock(), [(0, 8)]);
}
