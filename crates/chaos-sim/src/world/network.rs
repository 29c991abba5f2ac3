//! The network: turmoil's TCP, on links that can stall in one direction and lose what they held.
//!
//! turmoil's own partitions drop segments for good, whereas TCP sends them again.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use enfilade_net::HangUp;
use enfilade_net::simulated::{self, Link, Network, Pending, Port};
use rand::RngExt as _;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use turmoil::net::{TcpListener, TcpStream};

use super::{Host, S3_PORT, SHARD_PORT, machine};

/// The segments that a connection buffers.
pub(super) const SEGMENTS: usize = 256;

/// The size of a segment. Those of S3 are small, so that a slow client holds its gateway back.
const SEGMENT_BYTES: usize = 64 << 10;
const S3_SEGMENT_BYTES: usize = 4 << 10;

/// A segment of this size ends with fragments. Other messages rely on the checksums of TCP or TLS.
const NOISY_BYTES: usize = 16 << 10;

/// The time for which a closed connection is not reset.
const LINGER: Duration = Duration::from_millis(100);

/// The connections that a port holds before they are accepted.
const BACKLOG: usize = 1024;

#[derive(Default)]
struct Links {
    /// The number of faults that stall each direction.
    stalls: BTreeMap<(Host, Host), u32>,
    /// How often the connections between two hosts were reset, with the lower host first.
    resets: BTreeMap<(Host, Host), u32>,
    /// The hosts whose processes are paused.
    paused: BTreeSet<Host>,
    /// The addresses from which clients had S3 connections that they have closed.
    hung_up: BTreeSet<SocketAddr>,
    waiting: Vec<Waker>,
    /// The number of faults that corrupt the data port's traffic.
    noises: u32,
}

thread_local! {
    static LINKS: RefCell<Links> = RefCell::default();
}

pub(super) fn install() {
    simulated::install(Box::new(Turmoil));
}

/// Holds back what one host sends to another, until it is dropped.
pub(crate) struct Stall(Host, Host);

impl Stall {
    pub(crate) fn new(from: Host, to: Host) -> Self {
        LINKS.with_borrow_mut(|links| *links.stalls.entry((from, to)).or_default() += 1);
        Self(from, to)
    }

    /// Ends the stall and resets the connections, so that what was held back never arrives.
    pub(crate) fn lose(self) {
        let pair = (self.0.min(self.1), self.0.max(self.1));
        LINKS.with_borrow_mut(|links| *links.resets.entry(pair).or_default() += 1);
    }
}

impl Drop for Stall {
    fn drop(&mut self) {
        let waiting = LINKS.with_borrow_mut(|links| {
            *links.stalls.entry((self.0, self.1)).or_default() -= 1;
            std::mem::take(&mut links.waiting)
        });
        waiting.into_iter().for_each(Waker::wake);
    }
}

/// Keeps a process from hearing and from being heard, until it is dropped. As for a process that is
/// stopped, its kernel still accepts connections and data. Its timers do run.
pub(crate) struct Pause(Host);

impl Pause {
    pub(crate) fn new(host: Host) -> Self {
        let is_new = LINKS.with_borrow_mut(|links| links.paused.insert(host));
        assert!(is_new, "{host} is already paused");
        Self(host)
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        let waiting = LINKS.with_borrow_mut(|links| {
            links.paused.remove(&self.0);
            std::mem::take(&mut links.waiting)
        });
        waiting.into_iter().for_each(Waker::wake);
    }
}

/// Flips bits in some large segments to and from data ports, until it is dropped.
pub(crate) struct Noise(());

impl Noise {
    pub(crate) fn new() -> Self {
        LINKS.with_borrow_mut(|links| links.noises += 1);
        Self(())
    }

    /// The corrupt form of a segment, if it is hit.
    fn hit(segment: &[u8]) -> Option<Vec<u8>> {
        let is_noisy = LINKS.with_borrow(|links| links.noises > 0);
        (is_noisy && segment.len() >= NOISY_BYTES && rand::rng().random_ratio(1, 4)).then(|| {
            let mut corrupt = segment.to_vec();
            corrupt[rand::rng().random_range(segment.len() / 2..segment.len())] ^= 0x10;
            corrupt
        })
    }
}

impl Drop for Noise {
    fn drop(&mut self) {
        LINKS.with_borrow_mut(|links| links.noises -= 1);
    }
}

fn poll_open(from: Host, to: Host, cx: &Context<'_>) -> Poll<()> {
    LINKS.with_borrow_mut(|links| {
        if links
            .stalls
            .get(&(from, to))
            .is_none_or(|count| *count == 0)
        {
            return Poll::Ready(());
        }
        links.waiting.push(cx.waker().clone());
        Poll::Pending
    })
}

fn poll_running(host: Host, cx: &Context<'_>) -> Poll<()> {
    LINKS.with_borrow_mut(|links| {
        if !links.paused.contains(&host) {
            return Poll::Ready(());
        }
        links.waiting.push(cx.waker().clone());
        Poll::Pending
    })
}

fn resets(one: Host, other: Host) -> u32 {
    let pair = (one.min(other), one.max(other));
    LINKS.with_borrow(|links| links.resets.get(&pair).copied().unwrap_or(0))
}

struct Turmoil;

impl Network for Turmoil {
    fn bind(&self, address: SocketAddr) -> Pending<'static, Box<dyn Port>> {
        Box::pin(async move {
            let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await?;
            let (sender, backlog) = mpsc::channel(BACKLOG);
            // As a kernel does, this completes handshakes before the process accepts.
            let kernel = tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    let _ = sender.try_send(Connection::link(stream));
                }
            });
            Ok(Box::new(Listener {
                address,
                backlog: Mutex::new(backlog),
                _kernel: AbortOnDropHandle::new(kernel),
            }) as _)
        })
    }

    fn connect(&self, address: &str) -> Pending<'static, Box<dyn Link>> {
        let address = address.parse::<SocketAddr>().map_err(io::Error::other);
        Box::pin(async move {
            let address = address?;
            let (own, peer) = (machine::host().expect("a host connects"), Host::at(address));
            std::future::poll_fn(|cx| poll_open(own, peer, cx)).await;
            std::future::poll_fn(|cx| poll_open(peer, own, cx)).await;
            Connection::link(TcpStream::connect(address).await?)
        })
    }
}

struct Listener {
    address: SocketAddr,
    backlog: Mutex<mpsc::Receiver<io::Result<Box<dyn Link>>>>,
    _kernel: AbortOnDropHandle<()>,
}

impl Port for Listener {
    fn accept(&self) -> Pending<'_, Box<dyn Link>> {
        Box::pin(async {
            let next = self.backlog.lock().await.recv().await;
            next.ok_or(io::ErrorKind::NotConnected)?
        })
    }

    fn address(&self) -> SocketAddr {
        self.address
    }
}

struct Connection {
    /// Present until it is dropped.
    stream: Option<TcpStream>,
    own: Host,
    local: SocketAddr,
    peer: SocketAddr,
    /// The resets of its link when it was opened.
    resets: u32,
    segment: usize,
    carries_fragments: bool,
}

impl Connection {
    fn link(stream: TcpStream) -> io::Result<Box<dyn Link>> {
        let (local, peer) = (stream.local_addr()?, stream.peer_addr()?);
        if peer.port() == S3_PORT {
            // An earlier connection may have had this address.
            LINKS.with_borrow_mut(|links| links.hung_up.remove(&local));
        }
        Ok(Box::new(Self {
            stream: Some(stream),
            own: Host::at(local),
            local,
            peer,
            resets: resets(Host::at(local), Host::at(peer)),
            segment: match local.port() {
                S3_PORT => S3_SEGMENT_BYTES,
                _ => SEGMENT_BYTES,
            },
            carries_fragments: [local.port(), peer.port()].contains(&SHARD_PORT),
        }))
    }

    fn stream(&mut self) -> &mut TcpStream {
        self.stream.as_mut().expect("the connection is open")
    }

    fn check(&self) -> io::Result<()> {
        match resets(self.own, Host::at(self.peer)) == self.resets {
            true => Ok(()),
            false => Err(io::ErrorKind::ConnectionReset.into()),
        }
    }

    fn poll_receives(&self, cx: &Context<'_>) -> Poll<io::Result<()>> {
        ready!(poll_running(self.own, cx));
        ready!(poll_running(Host::at(self.peer), cx));
        ready!(poll_open(Host::at(self.peer), self.own, cx));
        Poll::Ready(self.check())
    }
}

/// turmoil's reset discards what the peer has not read yet, whereas Linux delivers it first.
impl Drop for Connection {
    fn drop(&mut self) {
        if self.peer.port() == S3_PORT {
            LINKS.with_borrow_mut(|links| links.hung_up.insert(self.local));
        }
        if let (Some(mut stream), Ok(runtime)) = (self.stream.take(), Handle::try_current()) {
            runtime.spawn(async move {
                let _ = stream.shutdown().await;
                sleep(LINGER).await;
            });
        }
    }
}

impl Link for Connection {
    fn peer(&self) -> SocketAddr {
        // The admin API exchanges secrets in plaintext only over loopback.
        match Host::at(self.peer) {
            Host::OPERATOR => (Ipv4Addr::LOCALHOST, self.peer.port()).into(),
            _ => self.peer,
        }
    }

    fn hang_up(&self) -> HangUp {
        let peer = self.peer;
        Box::new(move || LINKS.with_borrow(|links| links.hung_up.contains(&peer)))
    }

    fn poll_peek(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_receives(cx))?;
        self.stream().poll_peek(cx, buffer)
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_receives(cx))?;
        Pin::new(self.stream()).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check()?;
        let segment = &bytes[..bytes.len().min(self.segment)];
        let corrupt = self.carries_fragments.then(|| Noise::hit(segment));
        let corrupt = corrupt.flatten();
        Pin::new(self.stream()).poll_write(cx, corrupt.as_deref().unwrap_or(segment))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut segment = Vec::new();
        for slice in slices {
            segment.extend_from_slice(&slice[..slice.len().min(self.segment - segment.len())]);
        }
        self.poll_write(cx, &segment)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.stream()).poll_shutdown(cx)
    }
}
