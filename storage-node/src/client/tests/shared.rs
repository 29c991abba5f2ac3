//! Small calls on a shared connection.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use enfilade_crypto::tls::peer::{Mode, PeerTls};
use futures::future::{join, join_all};

use super::connections::patient;
use super::*;
use crate::wire::SHARED_CALLS_MAX;

/// Relays connections and counts them. It passes nothing on for the first `silent` ones.
async fn counted(to: SocketAddr, silent: usize) -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, count) = (listener.local_addr().unwrap(), Arc::default());
    let counter: Arc<AtomicUsize> = Arc::clone(&count);
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let is_silent = counter.fetch_add(1, SeqCst) < silent;
            tokio::spawn(async move {
                if is_silent {
                    return tokio::io::copy(&mut client, &mut tokio::io::sink())
                        .await
                        .map(drop);
                }
                let mut server = TcpStream::connect(to).await?;
                client.set_nodelay(true)?;
                server.set_nodelay(true)?;
                tokio::io::copy_bidirectional(&mut client, &mut server)
                    .await
                    .map(drop)
            });
        }
    });
    (address, count)
}

fn newest(address: SocketAddr) -> Arc<dyn ShardClient> {
    client_of(address)
}

async fn append(client: &dyn ShardClient, at: ShardAddress, blob: u32) -> Result<(), ShardError> {
    let request = append_of(
        at,
        BlobId::new(blob.into()),
        blob,
        &sample(blob..blob + 1, 4096),
    );
    client.append(request).await.map(drop)
}

async fn read(client: &dyn ShardClient, at: ShardAddress, blob: u32) {
    let range = FragmentRange {
        stripe: blob,
        offset: 0,
        len: 4096,
    };
    let read = client.read(ReadRequest::get(at, BlobId::new(blob.into()), vec![range]));
    let expected = sample(blob..blob + 1, 4096).remove(0);
    assert!(read.await.unwrap() == [Ok(expected)], "blob {blob}");
}

async fn round_trip(client: &dyn ShardClient, at: ShardAddress, blob: u32) {
    append(client, at, blob).await.unwrap();
    read(client, at, blob).await;
}

#[tokio::test(start_paused = true)]
async fn a_client_with_a_shared_connection_conforms() {
    let served = Served::new().await;
    let (client, at) = (newest(served.server.address()), served.at);
    conformance::all(&Subject { client, at }).await;
}

/// PROTOCOLS 10.
#[tokio::test(start_paused = true)]
async fn concurrent_small_calls_share_connections() {
    let served = Served::new().await;
    let full = SHARED_CALLS_MAX;
    // Beyond four shared connections, each call has its own.
    let cases = [(full, 1), (full + 1, 2), (4 * full + 3, 7)];
    for (calls, connections) in cases {
        let (address, count) = counted(served.server.address(), 0).await;
        let client = client_of(address);
        let blobs = 0..u32::try_from(calls).unwrap();
        join_all(blobs.map(|blob| round_trip(&*client, served.at, blob))).await;
        assert_eq!(count.load(SeqCst), connections, "{calls} calls");
    }
}

#[tokio::test(start_paused = true)]
async fn more_gateways_than_a_port_holds_all_proceed() {
    let served = Served::new().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let node = Arc::clone(served.node().service());
    let server = HttpServer::start_limited(listener, node, CREDENTIAL, 4).unwrap();
    let (satisfied, at, address) = (&AtomicUsize::new(0), served.at, server.address());
    let gateway = |number: u32| async move {
        let (client, mut rounds) = (newest(address), 0);
        while satisfied.load(SeqCst) < 12 {
            join_all((0..4).map(|call| round_trip(&*client, at, 4 * number + call))).await;
            rounds += 1;
            satisfied.fetch_add(usize::from(rounds == 3), SeqCst);
        }
    };
    join_all((0..12).map(gateway)).await;
}

#[tokio::test(start_paused = true)]
async fn a_call_that_waits_delays_no_other_and_is_answered_before_a_shutdown() {
    let served = Served::new().await;
    let (address, count) = counted(served.server.address(), 0).await;
    let (client, at) = (newest(address), served.at);
    append(&*client, at, 0).await.unwrap();
    let memory = served.node().service().host().reads.lease(u64::MAX).await;
    let others = async {
        for blob in 1..5 {
            append(&*client, at, blob).await.unwrap();
        }
        let release = async {
            tokio::time::sleep(Duration::from_millis(10)).await;
            drop(memory);
        };
        join(served.server.shutdown(), release).await;
    };
    join(read(&*client, at, 0), others).await;
    assert_eq!(count.load(SeqCst), 1);
}

/// PROTOCOLS 16.
#[tokio::test(start_paused = true)]
async fn a_busy_drive_refuses_a_shared_call_and_the_connection_goes_on() {
    let served = Served::new().await;
    let (address, count) = counted(served.server.address(), 0).await;
    let (client, engine) = (newest(address), served.node().service().engines().remove(0));
    let all = Settings::default().drive_queue.get();
    let held = engine.admit(all).unwrap();
    assert_eq!(append(&*client, served.at, 1).await, Err(ShardError::Busy));
    drop(held);
    round_trip(&*client, served.at, 1).await;
    until("the lease is returned", async || engine.admit(all).is_ok()).await;
    assert_eq!(count.load(SeqCst), 1);
}

#[tokio::test(start_paused = true)]
async fn a_silent_connection_is_replaced_within_the_deadline() {
    let served = Served::new().await;
    let (address, count) = counted(served.server.address(), 1).await;
    let client = newest(address);
    let hasten = async {
        until("the first connection", async || count.load(SeqCst) == 1).await;
        for _ in 0..4 {
            tokio::time::sleep(Duration::from_millis(10)).await;
            tokio::time::advance(patient().read_deadline / 10).await;
        }
    };
    join(round_trip(&*client, served.at, 1), hasten).await;
    assert_eq!(count.load(SeqCst), 2);
}

#[tokio::test(start_paused = true)]
async fn every_shared_call_is_checked_against_the_current_mode_and_token() {
    let served = Served::new().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let [ours, theirs] = [(); 2].map(|()| PeerTls::new(CREDENTIAL, Mode::Off).unwrap());
    let node = Arc::clone(served.node().service());
    let server = HttpServer::start_tls(listener, node, theirs.clone()).unwrap();
    let transport = Transport::with_tls(&ours, &patient());
    let (client, at) = (client_with(transport, server.address()), served.at);
    round_trip(&*client, at, 1).await;
    theirs.set_mode(Mode::Required);
    let refused = append(&*client, at, 2).await;
    assert!(matches!(refused, Err(ShardError::Forbidden(_))));
    ours.set_mode(Mode::Required);
    round_trip(&*client, at, 3).await;
    theirs.set_credentials("rotated", None).unwrap();
    assert!(append(&*client, at, 4).await.is_err());
    ours.set_credentials("rotated", None).unwrap();
    let stored = client.inventory(connections::listing(at)).await.unwrap();
    assert_eq!(stored.blobs.len(), 2);
}
