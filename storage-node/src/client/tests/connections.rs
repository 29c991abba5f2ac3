//! The life of connections: reuse, retries, full ports, and TLS.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use enfilade_crypto::tls::peer::{Mode, PeerTls};
use enfilade_meta::testing::pace;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioIo};

use super::*;
use crate::api::Cause;
use crate::api::read::InventoryRequest;

/// Relays calls through hyper's server and client.
#[derive(Default)]
struct Relay {
    connections: AtomicUsize,
    requests: AtomicUsize,
    /// For each request, whether it leaves verification to the receiver.
    deferred: parking_lot::Mutex<Vec<bool>>,
    /// How many further responses are lost, along with their connections.
    losses: AtomicUsize,
}

impl Relay {
    async fn start(to: SocketAddr) -> (Arc<Self>, Arc<dyn ShardClient>) {
        pace();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let relay = Arc::new(Self::default());
        tokio::spawn(Arc::clone(&relay).serve(listener, to));
        (relay, client_of(address))
    }

    async fn serve(self: Arc<Self>, listener: TcpListener, to: SocketAddr) {
        let client = Client::builder(TokioExecutor::new()).build_http::<Full<Bytes>>();
        while let Ok((stream, _)) = listener.accept().await {
            stream.set_nodelay(true).unwrap();
            self.connections.fetch_add(1, SeqCst);
            let (relay, client) = (Arc::clone(&self), client.clone());
            let forward = hyper::service::service_fn(move |request: http::Request<Incoming>| {
                let (relay, client) = (Arc::clone(&relay), client.clone());
                async move {
                    relay.requests.fetch_add(1, SeqCst);
                    let (mut parts, body) = request.into_parts();
                    let deferred = parts.headers.contains_key("verifier");
                    relay.deferred.lock().push(deferred);
                    // Hyper's client cannot use a shared connection.
                    let call = parts.headers.remove("call");
                    parts.uri = format!("http://{to}{}", parts.uri).parse().unwrap();
                    let body = Full::new(body.collect().await.unwrap().to_bytes());
                    let response = client.request(http::Request::from_parts(parts, body)).await;
                    if relay.losses.load(SeqCst) > 0 {
                        relay.losses.fetch_sub(1, SeqCst);
                        return Err("the response is lost");
                    }
                    let mut response = response.unwrap();
                    if let Some(call) = call {
                        response.headers_mut().insert("call", call);
                    }
                    Ok(response)
                }
            });
            let server = hyper::server::conn::http1::Builder::new();
            tokio::spawn(server.serve_connection(TokioIo::new(stream), forward));
        }
    }
}

/// Settings whose deadlines a loaded machine does not miss.
pub(super) fn patient() -> Settings {
    let long = Duration::from_secs(60);
    Settings {
        append_deadline: long,
        read_deadline: long,
        connect_timeout: long,
        ..Settings::default()
    }
}

pub(super) fn listing(at: ShardAddress) -> InventoryRequest {
    InventoryRequest {
        at,
        after: None,
        limit: 10,
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_is_repeated_a_few_times_when_its_connection_is_closed() {
    let served = Served::new().await;
    let (relay, client) = Relay::start(served.server.address()).await;
    let at = served.at;
    client.inventory(listing(at)).await.unwrap();
    relay.losses.store(2, SeqCst);
    let append = append_of(at, BlobId::new(1), 0, &sample(0..4, 65536));
    client.append(append).await.unwrap();
    assert_eq!(relay.requests.swap(0, SeqCst), 1 + 3);
    let blobs = client.inventory(listing(at)).await.unwrap().blobs;
    assert_eq!((blobs.len(), &blobs[0].stripes[..]), (1, &[(0, 3)][..]));

    relay.losses.store(100, SeqCst);
    let lost = client.inventory(listing(at)).await;
    assert!(matches!(lost, Err(ShardError::Unreachable(_))), "{lost:?}");
    assert_eq!(relay.requests.load(SeqCst), 1 + 3);
}

/// PROTOCOLS 18.
#[tokio::test(start_paused = true)]
async fn the_node_verifies_reads_for_repair_and_after_a_mismatch() {
    let served = Served::new().await;
    let (at, blob, bytes) = (served.at, BlobId::new(1), sample(0..1, 65536));
    let append = append_of(at, blob, 0, &bytes);
    served.client(CREDENTIAL).append(append).await.unwrap();
    let range = FragmentRange {
        stripe: 0,
        offset: 0,
        len: 65536,
    };
    let flips_once = tamper(served.server.address(), false).await;
    let (relay, client) = Relay::start(flips_once).await;
    for cause in [Cause::Get, Cause::Repair, Cause::Scrub] {
        let mut read = ReadRequest::get(at, blob, vec![range]);
        read.cause = cause;
        assert_eq!(client.read(read).await.unwrap(), [Ok(bytes[0].clone())]);
    }
    assert_eq!(*relay.deferred.lock(), [true, false, false, false]);
}

/// No connection is ever idle for long, so the port finds none to evict.
#[tokio::test(start_paused = true)]
async fn busy_gateways_cannot_lock_others_out_of_a_full_port() {
    const GATEWAYS: usize = 24;
    pace();
    let served = Served::new().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let node = Arc::clone(served.node().service());
    let server = HttpServer::start_limited(listener, node, CREDENTIAL, 4).unwrap();
    let transport = Transport::new(CREDENTIAL, &patient()).unwrap();
    let (satisfied, at) = (&AtomicUsize::new(0), served.at);
    let gateways = (0..GATEWAYS).map(|_| {
        let client = transport.node(&server.address().to_string());
        async move {
            let mut calls = 0;
            while satisfied.load(SeqCst) < GATEWAYS {
                client.inventory(listing(at)).await.unwrap();
                calls += 1;
                satisfied.fetch_add(usize::from(calls == 5), SeqCst);
            }
        }
    });
    futures::future::join_all(gateways).await;
}

#[tokio::test(start_paused = true)]
async fn the_remote_client_conforms_over_tls_and_follows_a_change_of_mode() {
    pace();
    let served = Served::new().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let [ours, theirs] = [(); 2].map(|()| PeerTls::new(CREDENTIAL, Mode::Off).unwrap());
    let node = Arc::clone(served.node().service());
    let server = HttpServer::start_tls(listener, node, theirs.clone()).unwrap();
    let client = Transport::with_tls(&ours, &patient()).node(&server.address().to_string());
    let (client, at) = (Arc::new(client), served.at);
    client.inventory(listing(at)).await.unwrap();
    theirs.set_mode(Mode::Required);
    let refused = client.inventory(listing(at)).await;
    assert!(
        matches!(refused, Err(ShardError::Forbidden(_))),
        "{refused:?}"
    );
    theirs.set_mode(Mode::Off);
    client.inventory(listing(at)).await.unwrap();

    // The idle plaintext connection must not be used again.
    for tls in [&ours, &theirs] {
        tls.set_mode(Mode::Required);
    }
    let large = append_of(at, BlobId::new(1), 0, &sample(0..64, 65536));
    client.append(large).await.unwrap();
    conformance::all(&Subject { client, at }).await;
}

#[tokio::test(start_paused = true)]
async fn the_own_node_is_called_directly_with_the_same_checks() {
    let served = Served::new().await;
    let (id, other, at) = (EnclosureId::new(1), EnclosureId::new(2), served.at);
    let service = Arc::clone(served.node().service());
    // The data port is closed.
    let address = served.server.address().to_string();
    served.server.shutdown().await;
    let mut view = RootView {
        topology: served.nodes.topology().clone(),
        ..RootView::default()
    };
    let enclosures = &mut view.topology.enclosures;
    enclosures.get_mut(&id).unwrap().shard_address = address;
    enclosures.insert(other, enclosures[&id].clone());
    let (sender, receiver) = watch::channel(Arc::new(view.clone()));
    let transport = Transport::new(CREDENTIAL, &Settings::default()).unwrap();
    let nodes = RemoteNodes::new(transport, receiver).with_own(&service);
    let client = nodes.node(id).unwrap();
    conformance::all(&Subject { client, at }).await;
    let remote = nodes.node(other).unwrap().inventory(listing(at)).await;
    assert!(matches!(remote, Err(ShardError::Unreachable(_))));

    // The drive moves away, or the node stops.
    service.withdraw(at.drive).unwrap();
    let moved = nodes.node(id).unwrap().inventory(listing(at)).await;
    assert!(matches!(moved, Err(ShardError::NotHere(_))), "{moved:?}");
    view.topology.enclosures.remove(&id);
    sender.send(Arc::new(view)).unwrap();
    assert!(nodes.node(id).is_none());
}
