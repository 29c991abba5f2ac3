//! The service: order, neighbours, cancelled bodies, fairness, panics, memory.

use std::sync::atomic::{AtomicUsize, Ordering};

use enfilade_meta::testing::{eventually, pace};
use futures::future::join_all;
use md5::{Digest as _, Md5 as Reference};
use proptest::prelude::*;

use super::*;

/// The pieces that fill a queue in the tests of its limit.
const PIECES_MAX: usize = 4;

fn noise(len: usize, seed: usize) -> Bytes {
    let byte = |at: usize| (at.wrapping_mul(31) ^ at >> 7 ^ seed.wrapping_mul(73)) as u8;
    (0..len).map(byte).collect()
}

fn reference(bytes: &[u8]) -> [u8; 16] {
    Reference::digest(bytes).into()
}

async fn hash(lanes: &Lanes, pieces: &[Bytes]) -> Result<[u8; 16], DigestError> {
    let mut stream = lanes.open(Md5::default());
    for piece in pieces {
        stream.push(piece.clone(), None).await?;
        tokio::task::yield_now().await;
    }
    stream.finish().await
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap()
}

/// Lengths around the ends of blocks and of what padding fits into.
fn len() -> impl Strategy<Value = usize> {
    prop_oneof![
        prop::sample::select(vec![
            0usize, 1, 55, 56, 57, 63, 64, 65, 119, 120, 127, 128, 129
        ]),
        0usize..5000,
        30_000usize..80_000,
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Any bodies in any pieces at once, some of them given up mid-way, on every kernel.
    #[test]
    fn bodies_side_by_side_have_the_digests_of_the_reference(
        bodies in prop::collection::vec((prop::collection::vec(len(), 0..6), 0u8..5), 1..40),
        threads in 1usize..3,
    ) {
        for kernel in Kernel::available() {
            let lanes = Lanes::new(kernel, threads);
            let bodies: Vec<(Vec<Bytes>, bool)> = bodies
                .iter()
                .enumerate()
                .map(|(at, (lens, fate))| {
                    (lens.iter().map(|len| noise(*len, at)).collect(), *fate == 0)
                })
                .collect();
            let digests = runtime().block_on(join_all(bodies.iter().map(async |(pieces, cancel)| {
                if !cancel {
                    return Some(hash(&lanes, pieces).await);
                }
                let mut stream = lanes.open(Md5::default());
                for piece in pieces {
                    stream.push(piece.clone(), None).await.unwrap();
                }
                None
            })));
            for ((pieces, _), digest) in bodies.iter().zip(digests) {
                if let Some(digest) = digest {
                    prop_assert_eq!(digest, Ok(reference(&pieces.concat())), "{:?}", kernel);
                }
            }
            let state = lanes.shared.state.lock();
            prop_assert_eq!((state.bodies.len(), state.ready.len(), state.urgent), (0, 0, 0));
            prop_assert_eq!(state.active, 0);
        }
    }
}

/// Lanes with one thread that needs a message for each turn, until the sender is dropped.
fn gated_lanes(kernel: Kernel) -> (Lanes, std::sync::mpsc::SyncSender<()>) {
    let (gate, turns) = std::sync::mpsc::sync_channel(64);
    let turns = Mutex::new(turns);
    let compress = move |lanes: &mut [Lane<'_>]| {
        let _ = turns.lock().recv();
        kernel.compress(lanes);
    };
    (Lanes::with(kernel, Box::new(compress), 1, LINGER), gate)
}

/// Opens a stream and queues all of `pieces`.
async fn queued_stream(lanes: &Lanes, pieces: &[Bytes]) -> Md5Stream {
    let mut stream = lanes.open(Md5::default());
    stream.limit_backlog(pieces.iter().map(Bytes::len).sum());
    for piece in pieces {
        stream.push(piece.clone(), None).await.unwrap();
    }
    stream
}

#[tokio::test(start_paused = true)]
async fn many_bodies_share_rows_and_a_lone_one_waits_for_none() {
    pace();
    let (lanes, gate) = gated_lanes(Kernel::best());
    let bodies: Vec<Vec<Bytes>> = (0..16).map(|at| vec![noise(1 << 20, at); 2]).collect();
    let streams = join_all(bodies.iter().map(|pieces| queued_stream(&lanes, pieces))).await;
    drop(gate);
    let digests = join_all(streams.into_iter().map(Md5Stream::finish)).await;
    for (pieces, digest) in bodies.iter().zip(digests) {
        assert_eq!(digest, Ok(reference(&pieces.concat())));
    }
    let counts = lanes.counts();
    assert_eq!(counts.bytes, 32 << 20);
    // On the average, a third of the lanes was taken.
    let row = Kernel::best().row().min(16) as u64;
    assert!(
        counts.row_blocks * row * 64 <= counts.bytes * 3,
        "{counts:?}"
    );
}

/// Lanes with one thread that never stops waiting for them to fill.
fn patient_lanes() -> Lanes {
    let compress = |lanes: &mut [Lane<'_>]| Kernel::best().compress(lanes);
    let linger = Duration::from_secs(3600);
    Lanes::with(Kernel::best(), Box::new(compress), 1, linger)
}

/// Opens a stream that counts as active and has nothing queued.
async fn active_stream(lanes: &Lanes) -> Md5Stream {
    let mut stream = lanes.open(Md5::default());
    stream.limit_backlog(16 << 20);
    stream.push(noise(BLOCK, 0), None).await.unwrap();
    let drained = stream.wait_for(true, |body| body.pieces.is_empty());
    drained.await.unwrap();
    stream
}

async fn until_hashed(lanes: &Lanes, bytes: usize) {
    eventually(async || lanes.counts().bytes == bytes as u64).await;
}

#[tokio::test(start_paused = true)]
async fn bodies_that_arrive_one_after_the_other_share_rows() {
    pace();
    let lanes = patient_lanes();
    let mut streams = Vec::new();
    for _ in 0..Kernel::best().row() {
        streams.push(active_stream(&lanes).await);
    }
    let (before, piece) = (lanes.counts(), noise(256 << 10, 1));
    for stream in &mut streams {
        for _ in 0..8 {
            stream.push(piece.clone(), None).await.unwrap();
        }
        // Gives the thread the opportunity to start too early.
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let expected = reference(&[noise(BLOCK, 0).to_vec(), piece.repeat(8)].concat());
    for digest in join_all(streams.into_iter().map(Md5Stream::finish)).await {
        assert_eq!(digest, Ok(expected));
    }
    // One row starts at three quarters of the bodies, and another takes the rest.
    let blocks = lanes.counts().row_blocks - before.row_blocks;
    assert!(blocks <= (2 * 8 * piece.len() / BLOCK) as u64, "{blocks}");
}

#[tokio::test(start_paused = true)]
async fn a_body_is_hashed_unasked_once_the_others_have_settled_or_left() {
    pace();
    let lanes = patient_lanes();
    let mut paused = active_stream(&lanes).await;
    let mut stream = active_stream(&lanes).await;
    stream.push(noise(10 * BLOCK, 1), None).await.unwrap();
    paused.settle().await.unwrap();
    until_hashed(&lanes, 12 * BLOCK).await;

    let gone = active_stream(&lanes).await;
    stream.push(noise(10 * BLOCK, 1), None).await.unwrap();
    drop(gone);
    until_hashed(&lanes, 23 * BLOCK).await;
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_does_not_wait_for_other_bodies() {
    pace();
    let lanes = patient_lanes();
    let _idle = active_stream(&lanes).await;
    let pieces = vec![noise(BACKLOG / 4, 1); 12];
    assert_eq!(hash(&lanes, &pieces).await, Ok(reference(&pieces.concat())));
}

#[tokio::test(start_paused = true)]
async fn the_queue_of_a_stalled_body_is_hashed_in_the_end() {
    pace();
    let lanes = Lanes::new(Kernel::best(), 1);
    let _idle = active_stream(&lanes).await;
    let mut stalled = active_stream(&lanes).await;
    let piece = noise(1 << 20, 1);
    stalled.push(piece, None).await.unwrap();
    until_hashed(&lanes, 2 * BLOCK + (1 << 20)).await;
}

#[test]
fn a_lone_body_per_thread_is_hashed_in_parallel() {
    let both = Arc::new(std::sync::Barrier::new(2));
    let compress = move |lanes: &mut [Lane<'_>]| {
        both.wait();
        Kernel::best().compress(lanes);
    };
    let lanes = Lanes::with(Kernel::best(), Box::new(compress), 2, LINGER);
    let body = [noise(10 * BLOCK, 1)];
    let digests = runtime().block_on(join_all([hash(&lanes, &body), hash(&lanes, &body)]));
    assert_eq!(digests, [Ok(reference(&body[0])); 2]);
    assert_eq!(lanes.counts().row_blocks, 20);
}

/// Something that is held until a piece is hashed or given up.
struct Counted(Arc<AtomicUsize>);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

#[test]
fn a_body_waits_when_too_many_of_its_pieces_do_and_holds_nothing_when_it_is_gone() {
    let (lanes, gate) = gated_lanes(Kernel::Single);
    let gone = Arc::new(AtomicUsize::new(0));
    runtime().block_on(async {
        let mut stream = lanes.open(Md5::default());
        stream.limit_backlog(PIECES_MAX * 100);
        let held = || -> PieceGuard { Some(Arc::new(Counted(Arc::clone(&gone)))) };
        for _ in 0..PIECES_MAX {
            stream.push(noise(100, 1), held()).await.unwrap();
        }
        {
            let more = std::pin::pin!(stream.push(noise(100, 1), None));
            assert!(futures::poll!(more).is_pending());
        }
        assert_eq!(gone.load(Ordering::SeqCst), 0);
        drop(stream);
        // The thread has one of them until its turn ends.
        assert!(gone.load(Ordering::SeqCst) >= PIECES_MAX - 1);
        drop(gate);
        assert_eq!(
            hash(&lanes, &[noise(1000, 2)]).await,
            Ok(reference(&noise(1000, 2)))
        );
        assert_eq!(gone.load(Ordering::SeqCst), PIECES_MAX);
    });
}

#[tokio::test(start_paused = true)]
async fn a_short_body_does_not_wait_for_the_end_of_long_ones() {
    pace();
    let (lanes, gate) = gated_lanes(Kernel::Single);
    let long = queued_stream(&lanes, &vec![noise(1 << 20, 1); PIECES_MAX]).await;
    let bytes = [noise(100_000, 2)];
    let short = queued_stream(&lanes, &bytes).await;
    // The bodies alternate, so the short one needs twice its own turns.
    for _ in 0..2 * bytes[0].len().div_ceil(TURN_BLOCKS * BLOCK) {
        gate.send(()).unwrap();
    }
    let digest = tokio::time::timeout(Duration::from_secs(60), short.finish()).await;
    assert_eq!(digest, Ok(Ok(reference(&bytes[0]))));
    assert!(!lanes.shared.state.lock().bodies[&long.id].pieces.is_empty());
}

#[test]
fn a_panic_loses_one_body_and_no_other() {
    let compress = |lanes: &mut [Lane<'_>]| {
        Kernel::best().compress(lanes);
        assert!(
            lanes.iter().all(|lane| lane.blocks[0] != [0xee; 64]),
            "poison"
        );
    };
    let lanes = Lanes::with(Kernel::best(), Box::new(compress), 1, LINGER);
    let poison = vec![noise(6400, 9), Bytes::from(vec![0xee; 6400])];
    let mut bodies: Vec<Vec<Bytes>> = (0..10).map(|at| vec![noise(6400, at); 3]).collect();
    bodies.insert(4, poison);
    for _ in 0..2 {
        let hashes = bodies.iter().map(|pieces| hash(&lanes, pieces));
        let digests = runtime().block_on(join_all(hashes));
        for (at, (pieces, digest)) in bodies.iter().zip(digests).enumerate() {
            let expected = if at == 4 {
                Err(DigestError)
            } else {
                Ok(reference(&pieces.concat()))
            };
            assert_eq!(digest, expected, "{at}");
        }
    }
}

#[test]
fn bodies_are_told_when_the_lanes_close() {
    let lanes = Lanes::new(Kernel::best(), 1);
    runtime().block_on(async {
        let mut stream = lanes.open(Md5::default());
        stream.push(noise(1000, 1), None).await.unwrap();
        drop(lanes);
        assert_eq!(stream.push(noise(1000, 1), None).await, Err(DigestError));
    });
}
