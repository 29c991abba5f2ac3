//! Leases and aborts, on virtual time.

use enfilade_meta::env::Env;
use futures::FutureExt;
use http_body_util::BodyExt;

use super::*;

const MIB: usize = 1 << 20;

/// 16 MiB, of which a caller gets 12.
fn memory() -> ResponseMemory {
    let settings = PathSettings {
        read_budget: 0,
        ..PathSettings::default()
    };
    ResponseMemory::new(&settings, Env::seeded(1).clock)
}

fn used(memory: &ResponseMemory) -> usize {
    16 * MIB - memory.shares.all().available_permits()
}

async fn lease(memory: &ResponseMemory, holder: &str, bytes: usize) -> S3Result<Lease> {
    memory.wait_for(&memory.shares.of(holder), bytes).await
}

async fn response(memory: &ResponseMemory, holder: &str, len: usize) -> s3s::Body {
    let lease = lease(memory, holder, len).await.unwrap();
    memory.send(vec![0; len].into(), Some(lease)).unwrap()
}

/// Takes a chunk every second until the body fails.
async fn trickle(body: &mut s3s::Body) {
    while body.frame().await.unwrap().is_ok() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_lease_shrinks_to_its_response_and_ends_with_the_last_chunk() {
    let memory = memory();
    let lease = memory.lease(None, usize::MAX).await.unwrap();
    assert_eq!(used(&memory), 12 * MIB);
    let bytes = Bytes::from_iter((0..=250).cycle().take(2 * CHUNK_BYTES + 1));
    let mut body = memory.send(bytes.clone(), lease).unwrap();
    let mut chunks = Vec::new();
    while !body.is_end_stream() {
        assert_eq!(used(&memory), bytes.len());
        chunks.push(body.frame().await.unwrap().unwrap().into_data().unwrap());
    }
    assert_eq!(used(&memory), 0);
    assert!(chunks.concat() == bytes);
    assert!(bytes.is_unique(), "a chunk keeps the response alive");
}

#[tokio::test(start_paused = true)]
async fn without_memory_a_small_response_is_sent_and_a_large_one_is_refused() {
    let memory = memory();
    let mut held = lease(&memory, "a", 12 * MIB).await.ok();
    let short = lease(&memory, "b", 4 * MIB).await.ok();
    let small = memory.lease(None, CHUNK_BYTES).now_or_never();
    let bytes = |len| Bytes::from(vec![0; len]);
    assert!(
        memory
            .send(bytes(CHUNK_BYTES), small.unwrap().unwrap())
            .is_ok()
    );
    let refusal = memory.lease(None, CHUNK_BYTES + 1).await.unwrap_err();
    assert_eq!(refusal.code().as_str(), "SlowDown");
    assert!(memory.send(bytes(CHUNK_BYTES + 1), None).is_err());
    assert!(memory.send(bytes(5 * MIB), short).is_err());

    held.take();
    let short = lease(&memory, "b", MIB).await.ok();
    let grown = memory.send(bytes(5 * MIB), short).unwrap();
    let unforeseen = memory.send(bytes(MIB), None).unwrap();
    assert_eq!(used(&memory), 6 * MIB);
    drop((grown, unforeseen));
    assert_eq!(used(&memory), 0);
}

#[tokio::test(start_paused = true)]
async fn a_caller_aborts_only_its_own_paused_responses_and_no_more_than_it_needs() {
    let memory = memory();
    let foreign = response(&memory, "b", MIB).await;
    let mut slow = response(&memory, "a", 4 * MIB).await;
    let oldest = response(&memory, "a", 4 * MIB).await;
    let newest = response(&memory, "a", 4 * MIB).await;
    tokio::select! {
        lease = lease(&memory, "a", MIB) => assert!(lease.is_ok()),
        () = trickle(&mut slow) => panic!("a response that advances was aborted"),
    }
    assert!(oldest.collect().await.is_err());
    for spared in [foreign, slow, newest] {
        assert!(spared.collect().await.is_ok());
    }
}

#[tokio::test(start_paused = true)]
async fn clients_that_trickle_do_not_starve_another_caller() {
    let memory = memory();
    let mut first = response(&memory, "a", 12 * MIB).await;
    let mut second = response(&memory, "b", 4 * MIB).await;
    let waiting = async { tokio::join!(lease(&memory, "c", MIB), trickle(&mut first)) };
    tokio::select! {
        (lease, ()) = waiting => assert!(lease.is_ok()),
        () = trickle(&mut second) => panic!("more was aborted than needed"),
    }
}
