//! Sockets that are tokio's, unless a simulation has installed its [`Network`] on this thread.

use std::cell::OnceCell;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tower::{BoxError, Service};

use crate::HangUp;

/// An operation of a simulated network.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

/// A simulated network, as the host that is running sees it.
pub trait Network {
    /// Listens on an address.
    fn bind(&self, address: SocketAddr) -> Pending<'static, Box<dyn Port>>;

    /// Connects to `host:port`.
    fn connect(&self, address: &str) -> Pending<'static, Box<dyn Link>>;
}

/// A simulated listener.
pub trait Port: Send + Sync {
    /// Waits for the next connection.
    fn accept(&self) -> Pending<'_, Box<dyn Link>>;

    /// The address that it listens on.
    fn address(&self) -> SocketAddr;
}

/// A simulated connection.
pub trait Link: AsyncRead + AsyncWrite + Send + Sync + Unpin {
    /// The address of the other end.
    fn peer(&self) -> SocketAddr;

    /// Observes whether the other end has closed the connection.
    fn hang_up(&self) -> HangUp;

    /// Reads without consuming.
    fn poll_peek(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<usize>>;
}

thread_local! {
    static NETWORK: OnceCell<Box<dyn Network>> = const { OnceCell::new() };
}

/// Replaces the network of this thread for good.
pub fn install(network: Box<dyn Network>) {
    let is_first = NETWORK.with(|cell| cell.set(network).is_ok());
    assert!(is_first, "a thread has one network");
}

fn simulated<T>(act: impl FnOnce(&dyn Network) -> T) -> Option<T> {
    NETWORK.with(|cell| cell.get().map(|network| act(&**network)))
}

/// Listens on the simulated network, if there is one.
pub async fn bind(address: SocketAddr) -> Option<io::Result<Listener>> {
    let bound = simulated(|network| network.bind(address))?;
    Some(bound.await.map(Listener::Simulated))
}

/// A listening socket.
pub enum Listener {
    /// Of the kernel.
    Real(TcpListener),
    /// Of the simulation.
    Simulated(Box<dyn Port>),
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self::Real(listener)
    }
}

impl Listener {
    /// As [`TcpListener::accept`].
    pub async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        match self {
            Self::Real(listener) => {
                let (stream, peer) = listener.accept().await?;
                Ok((Stream::Real(stream), peer))
            }
            Self::Simulated(port) => {
                let link = port.accept().await?;
                let peer = link.peer();
                Ok((Stream::Simulated(link), peer))
            }
        }
    }

    /// As [`TcpListener::local_addr`].
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Real(listener) => listener.local_addr(),
            Self::Simulated(port) => Ok(port.address()),
        }
    }
}

/// A connection.
pub enum Stream {
    /// Of the kernel.
    Real(TcpStream),
    /// Of the simulation.
    Simulated(Box<dyn Link>),
}

impl Stream {
    /// As [`TcpStream::connect`].
    pub async fn connect(address: &str) -> io::Result<Self> {
        match simulated(|network| network.connect(address)) {
            Some(link) => link.await.map(Self::Simulated),
            None => TcpStream::connect(address).await.map(Self::Real),
        }
    }

    /// As [`TcpStream::peer_addr`].
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Real(stream) => stream.peer_addr(),
            Self::Simulated(link) => Ok(link.peer()),
        }
    }

    /// As [`TcpStream::poll_peek`].
    pub fn poll_peek(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<usize>> {
        match self {
            Self::Real(stream) => stream.poll_peek(cx, buffer),
            Self::Simulated(link) => link.poll_peek(cx, buffer),
        }
    }
}

/// Calls a polling method of either variant.
macro_rules! delegate {
    ($stream:ident.$method:ident($($argument:expr),*)) => {
        match $stream.get_mut() {
            Stream::Real(inner) => Pin::new(inner).$method($($argument),*),
            Stream::Simulated(inner) => Pin::new(inner).$method($($argument),*),
        }
    };
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        delegate!(self.poll_read(cx, buffer))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        delegate!(self.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        delegate!(self.poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self.poll_shutdown(cx))
    }
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        crate::socket(self).map_or_else(Connected::new, Connection::connected)
    }
}

/// Opens connections for hyper's and tonic's clients.
#[derive(Debug, Clone)]
pub struct Connector {
    pub(crate) tcp: HttpConnector,
    pub(crate) timeout: Duration,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.tcp.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let address = uri.authority().map_or("", |authority| authority.as_str());
        if let Some(link) = simulated(|network| network.connect(address)) {
            let link = tokio::time::timeout(self.timeout, link);
            return Box::pin(async { Ok(TokioIo::new(Stream::Simulated(link.await??))) });
        }
        let tcp = self.tcp.call(uri);
        Box::pin(async { Ok(TokioIo::new(Stream::Real(tcp.await?.into_inner()))) })
    }
}
