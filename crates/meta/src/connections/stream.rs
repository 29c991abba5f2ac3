//! An accepted connection after its TLS handshake, if it has one.

use std::io::{self, IoSlice};
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use enfilade_crypto::tls::peer::PeerTls;
use enfilade_crypto::tls::{self, ServerConfig};
use futures::FutureExt as _;
use tokio::io::BufReader;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::server::Acceptor;
use tokio_rustls::server::TlsStream;
use tonic::transport::server::Connected;

use super::{Activity, Connection, WORKER};
use crate::workers;

/// The time from the first byte of a handshake to its end.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The first byte of a TLS connection. No HTTP request begins with it.
const HANDSHAKE_RECORD: u8 = 0x16;

/// The bytes that are read from a socket at once for rustls, which asks for only 4 KiB.
const READ_LEN: usize = 32 << 10;

/// A connection in plaintext or with TLS.
pub enum Stream {
    /// Without TLS.
    Plain(Connection),
    /// With TLS records that rustls frames.
    Tls(Box<TlsStream<BufReader<Connection>>>),
    /// From an authenticated peer, with TLS 1.3 records that [`tls::TlsStream`] frames.
    DirectTls(Box<tls::TlsStream<Connection>>),
}

/// The properties of a connection that request handlers see.
#[derive(Clone)]
pub struct Origin {
    /// The request activity of the connection.
    pub activity: Activity,
    /// Whether the client presented a valid certificate.
    pub certified: bool,
}

impl Stream {
    /// Accepts a connection on a port that strangers reach, where rustls alone frames records.
    ///
    /// Waits for the client's first byte, and completes the handshake that it may begin. `choose`
    /// gets the server name that the client asks for. Meanwhile the connection counts against its
    /// port's limit, and is evicted like any other that has not authenticated.
    ///
    /// # Errors
    /// When the connection is closed, the handshake fails or times out, or `choose` returns `None`.
    pub async fn accept(
        connection: Connection,
        choose: impl FnOnce(Option<&str>) -> Option<Arc<ServerConfig>>,
    ) -> io::Result<Self> {
        Self::accept_with(connection, |connection| async {
            let socket = BufReader::with_capacity(READ_LEN, connection);
            let start = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
            let config = choose(start.client_hello().server_name());
            let config = config.ok_or_else(|| io::Error::other("no certificate is configured"))?;
            Ok(Self::Tls(Box::new(start.into_stream(config).await?)))
        })
        .await
    }

    /// Accepts a connection from another process of the cluster. Failures are logged.
    pub async fn accept_peer(connection: Connection, tls: Option<&PeerTls>) -> Option<Self> {
        let Some(tls) = tls else {
            return Some(Self::Plain(connection));
        };
        let address = connection.peer_ip();
        let accepting = async {
            let config = tls.server_config();
            if !config.enable_secret_extraction {
                return Self::accept(connection, |_| Some(config)).await;
            }
            Self::accept_with(connection, |connection| async {
                let stream = tls::accept(connection, config).await?;
                Ok(Self::DirectTls(Box::new(stream)))
            })
            .await
        };
        // The metadata port runs its handshakes inside its accept loop.
        let accepting = AssertUnwindSafe(accepting).catch_unwind();
        let report = |panic| workers::report_panic(WORKER, panic);
        let accepted = accepting.await.map_err(report).ok()?;
        let log = |error: &io::Error| tracing::debug!(?address, %error, "peer handshake failed");
        accepted.inspect_err(log).ok()
    }

    /// Runs `handshake` if the client's first byte begins one.
    async fn accept_with<F: Future<Output = io::Result<Self>>>(
        mut connection: Connection,
        handshake: impl FnOnce(Connection) -> F,
    ) -> io::Result<Self> {
        if connection.peek().await? != Some(HANDSHAKE_RECORD) {
            return Ok(Self::Plain(connection));
        }
        let clock = connection.activity().clock();
        tokio::select! {
            // Boxed, so that its size does not add to the task of every plaintext connection.
            stream = Box::pin(handshake(connection)) => stream,
            () = clock.sleep(HANDSHAKE_TIMEOUT) => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    /// Whether the connection is encrypted.
    pub const fn is_tls(&self) -> bool {
        !matches!(self, Self::Plain(_))
    }

    /// Whether the connection uses TLS 1.3.
    pub fn is_tls_1_3(&self) -> bool {
        let newest = Some(tokio_rustls::rustls::ProtocolVersion::TLSv1_3);
        match self {
            Self::Plain(_) => false,
            Self::Tls(stream) => stream.get_ref().1.protocol_version() == newest,
            Self::DirectTls(_) => true,
        }
    }

    /// The activity and the authentication of the connection.
    pub fn origin(&self) -> Origin {
        let (connection, certified) = match self {
            Self::Plain(connection) => (connection, false),
            Self::Tls(stream) => {
                let (connection, session) = stream.get_ref();
                (connection.get_ref(), session.peer_certificates().is_some())
            }
            Self::DirectTls(stream) => (stream.socket(), stream.is_certified()),
        };
        Origin {
            activity: connection.activity(),
            certified,
        }
    }
}

impl Connected for Stream {
    type ConnectInfo = Origin;

    fn connect_info(&self) -> Origin {
        self.origin()
    }
}

/// Calls a polling method of either variant.
macro_rules! delegate {
    ($stream:ident.$method:ident($($argument:expr),*)) => {
        match $stream.get_mut() {
            Stream::Plain(inner) => Pin::new(inner).$method($($argument),*),
            Stream::Tls(inner) => Pin::new(inner).$method($($argument),*),
            Stream::DirectTls(inner) => Pin::new(inner).$method($($argument),*),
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
        match self {
            Self::Plain(inner) => inner.is_write_vectored(),
            Self::Tls(inner) => inner.is_write_vectored(),
            Self::DirectTls(inner) => inner.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self.poll_shutdown(cx))
    }
}
