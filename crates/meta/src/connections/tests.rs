use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::env::Env;
use crate::testing::pace;

const LONG: Duration = Duration::from_secs(600);

/// Echoes bytes. `a` authenticates, and `b` also begins a request that never ends. `g` closes the
/// connection if it must give way.
async fn echo(mut connection: Connection, _watcher: Watcher) {
    let mut in_flight = Vec::new();
    while let Ok(byte) = connection.read_u8().await {
        let call = connection.activity().begin();
        call.authenticated();
        in_flight.extend((byte == b'b').then_some(call));
        let gives_way = byte == b'g' && connection.activity().gives_way();
        if gives_way || connection.write_u8(byte).await.is_err() {
            break;
        }
    }
}

struct Server {
    address: SocketAddr,
    stop: CancellationToken,
    task: tokio::task::JoinHandle<()>,
}

impl Server {
    async fn start(max: usize, anonymous_timeout: Duration) -> Self {
        pace();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let clock = Env::real().clock;
        let acceptor = Acceptor::new(listener, Port::S3, max, anonymous_timeout, clock);
        let stop = CancellationToken::new();
        let (stopped, drain_time) = (stop.clone().cancelled_owned(), Duration::from_millis(20));
        let task = tokio::spawn(acceptor.serve(stopped, drain_time, echo));
        Self {
            address,
            stop,
            task,
        }
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }

    async fn client(&self, byte: u8) -> TcpStream {
        let mut stream = self.connect().await;
        assert!(is_served(&mut stream, byte).await);
        stream
    }
}

async fn is_served(stream: &mut TcpStream, byte: u8) -> bool {
    stream.write_u8(byte).await.is_ok() && stream.read_u8().await.ok() == Some(byte)
}

#[tokio::test(start_paused = true)]
async fn silent_connections_give_way_and_earlier_clients_keep_theirs() {
    let server = Server::start(8, LONG).await;
    let (mut idle, mut busy) = (server.client(b'a').await, server.client(b'b').await);
    let mut silent = Vec::new();
    for _ in 0..20 {
        silent.push(server.connect().await);
    }
    server.client(b'a').await;
    for earlier in [&mut idle, &mut busy, &mut silent[0]] {
        assert!(is_served(earlier, b'a').await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_surplus_connection_waits_for_a_busy_one() {
    let server = Server::start(1, LONG).await;
    let mut busy = server.client(b'b').await;
    let mut surplus = server.connect().await;
    let mut served = pin!(is_served(&mut surplus, b'a'));
    let early = tokio::time::timeout(3 * ANONYMOUS_GRACE, &mut served).await;
    assert!(early.is_err());
    assert!(is_served(&mut busy, b'a').await);
    drop(busy);
    assert!(served.await);
}

#[tokio::test(start_paused = true)]
async fn a_busy_connection_gives_way_only_while_another_waits() {
    let server = Server::start(1, LONG).await;
    let mut busy = server.client(b'b').await;
    assert!(is_served(&mut busy, b'g').await);
    let mut surplus = server.connect().await;
    while is_served(&mut busy, b'g').await {}
    assert!(is_served(&mut surplus, b'g').await);
}

#[tokio::test(start_paused = true)]
async fn a_busy_connection_does_not_give_way_to_silent_ones() {
    let server = Server::start(8, LONG).await;
    let (mut busy, mut silent) = (server.client(b'b').await, Vec::new());
    for _ in 0..20 {
        silent.push(server.connect().await);
    }
    tokio::select! {
        _ = server.client(b'a') => {}
        () = async { while is_served(&mut busy, b'g').await {} } => panic!("it gave way"),
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_authenticated_connection_gives_way() {
    let server = Server::start(1, LONG).await;
    let mut idle = server.client(b'a').await;
    server.client(b'a').await;
    assert!(!is_served(&mut idle, b'a').await);
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_never_authenticates_times_out() {
    let server = Server::start(8, Duration::from_millis(50)).await;
    assert!(server.connect().await.read_u8().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn shutdown_closes_a_request_that_never_ends() {
    let server = Server::start(8, LONG).await;
    let mut busy = server.client(b'b').await;
    server.stop.cancel();
    server.task.await.unwrap();
    assert!(!is_served(&mut busy, b'a').await);
}

#[test]
fn a_stalled_response_is_the_last_to_give_way() {
    let seconds = Duration::from_secs;
    let stalled = (Idle::Stalled, seconds(60), "stalled");
    let keep_alive = (Idle::KeepAlive, seconds(2), "keep-alive");
    let anonymous = (Idle::Anonymous, seconds(1), "anonymous");
    let choose = |idle: &[_]| choose_victim(idle.to_vec(), 100);
    assert_eq!(choose(&[stalled, keep_alive, anonymous]), Some("anonymous"));
    assert_eq!(choose(&[stalled, keep_alive]), Some("keep-alive"));
    assert_eq!(choose(&[stalled]), Some("stalled"));
    assert_eq!(choose(&[(Idle::Stalled, seconds(9), "slow")]), None);
}

/// The runtime's clock, which panics when it is next read after `panics` was set.
struct Treacherous {
    clock: Arc<dyn Clock>,
    panics: Arc<AtomicBool>,
}

#[async_trait::async_trait]
// tidy: allow time: it injects a panic, and takes the time from the runtime
impl Clock for Treacherous {
    fn now(&self) -> Duration {
        assert!(!self.panics.swap(false, Ordering::Relaxed), "injected");
        self.clock.now()
    }

    fn wall_ms(&self) -> u64 {
        self.clock.wall_ms()
    }

    async fn sleep(&self, time: Duration) {
        self.clock.sleep(time).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_while_accepting_costs_one_connection_and_is_counted() {
    pace();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let [in_accept, in_handler] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
    let clock = Arc::new(Treacherous {
        clock: Env::real().clock,
        panics: Arc::clone(&in_accept),
    });
    let panics = Arc::clone(&in_handler);
    let handler = move |connection, watcher| {
        assert!(!panics.swap(false, Ordering::Relaxed), "injected");
        echo(connection, watcher)
    };
    let acceptor = Acceptor::new(listener, Port::S3, 8, LONG, clock);
    tokio::spawn(acceptor.serve(std::future::pending(), LONG, handler));
    for (count, panics) in (1..).zip([in_accept, in_handler]) {
        panics.store(true, Ordering::Relaxed);
        is_served(&mut TcpStream::connect(address).await.unwrap(), b'a').await;
        assert!(is_served(&mut TcpStream::connect(address).await.unwrap(), b'a').await);
        assert_eq!(workers::PANICS.with_label_values(&[WORKER]).get(), count);
    }
}
