//! Opens connections to the other processes of a cluster, for hyper and tonic.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use enfilade_net::{Connector, Stream};
use http::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, Error};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;
use tower::{BoxError, Service, ServiceExt as _};

use super::peer::{PeerTls, Protocol, SERVER_NAME};
use super::{TlsStream, handshake};

/// The time that a peer has for its part of the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection to a peer.
pub enum PeerConnection {
    Plain(Stream),
    /// With TLS records that [`TlsStream`] frames, without copies.
    Direct(Box<TlsStream<Stream>>),
    /// With TLS records that rustls frames.
    Buffered(Box<tokio_rustls::client::TlsStream<Stream>>),
}

/// Connects to `http://host:port` with one [`Protocol`].
#[derive(Debug, Clone)]
pub struct PeerConnector {
    tcp: Connector,
    tls: Option<PeerTls>,
}

/// A peer's certificate is from another authority.
#[derive(Debug, thiserror::Error)]
#[error("the peer has another cluster token; compare with `enfilade cluster token`")]
struct UnknownAuthority;

impl PeerConnector {
    /// Creates a connector that never uses TLS.
    pub fn plaintext(connect_timeout: Duration) -> Self {
        Self {
            tcp: enfilade_net::connector(connect_timeout),
            tls: None,
        }
    }

    /// Creates a connector that uses the current certificate of `tls` for each connection.
    pub fn new(tls: &PeerTls, protocol: Protocol, connect_timeout: Duration) -> Self {
        Self {
            tls: (protocol != Protocol::Plaintext).then(|| tls.clone()),
            ..Self::plaintext(connect_timeout)
        }
    }

    /// Whether the metadata port at `address` accepts this process's certificate, and the other
    /// way round. `None` if the handshake fails for another reason. The credential is not sent.
    pub async fn is_trusted_by(tls: &PeerTls, address: &str, timeout: Duration) -> Option<bool> {
        let uri = format!("http://{address}").parse().ok()?;
        let check = async {
            let connected = Self::new(tls, Protocol::Tls, timeout).dial(uri).await;
            let mut stream = match connected {
                Ok(stream) => stream,
                Err(error) => return error.is::<UnknownAuthority>().then_some(false),
            };
            // The server checks last. If it accepts, it begins with its HTTP/2 settings.
            match stream.read_u8().await {
                Ok(_) => Some(true),
                Err(error) => {
                    let unknown = Error::AlertReceived(AlertDescription::UnknownCA);
                    (tls_error(&error) == Some(&unknown)).then_some(false)
                }
            }
        };
        tokio::time::timeout(timeout, check).await.ok()?
    }

    /// Opens a connection with the cheapest record layer that this process may use.
    ///
    /// # Errors
    /// When the peer is unreachable, or the handshake fails.
    pub async fn dial(self, uri: Uri) -> Result<PeerConnection, BoxError> {
        let tcp = self.tcp.oneshot(uri).await?.into_inner();
        let Some(tls) = &self.tls else {
            return Ok(PeerConnection::Plain(tcp));
        };
        let (config, name) = (tls.client_config(), ServerName::try_from(SERVER_NAME)?);
        let handshake = async {
            if config.enable_secret_extraction {
                let stream = handshake::connect(tcp, config, name).await?;
                return Ok(PeerConnection::Direct(Box::new(stream)));
            }
            let stream = TlsConnector::from(config).connect(name, tcp).await?;
            Ok(PeerConnection::Buffered(Box::new(stream)))
        };
        let handshake = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await;
        (handshake.map_err(|_| "the TLS handshake timed out")?).map_err(explain)
    }
}

/// The error of a failed handshake.
fn explain(error: io::Error) -> BoxError {
    match tls_error(&error) {
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => UnknownAuthority.into(),
        Some(Error::InvalidMessage(_)) => "the peer does not speak TLS; check its address, or, if \
             it runs release 0.1, stop all nodes, install this release on each, and start them"
            .into(),
        _ => format!("the TLS handshake failed: {error}").into(),
    }
}

fn tls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

impl Service<Uri> for PeerConnector {
    type Response = TokioIo<PeerConnection>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connection = self.clone().dial(uri);
        Box::pin(async { connection.await.map(TokioIo::new) })
    }
}

impl Connection for PeerConnection {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

/// Calls a polling method of any variant.
macro_rules! delegate {
    ($stream:ident.$method:ident($($argument:expr),*)) => {
        match $stream.get_mut() {
            PeerConnection::Plain(inner) => Pin::new(inner).$method($($argument),*),
            PeerConnection::Direct(inner) => Pin::new(inner).$method($($argument),*),
            PeerConnection::Buffered(inner) => Pin::new(inner).$method($($argument),*),
        }
    };
}

impl AsyncRead for PeerConnection {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        delegate!(self.poll_read(cx, buffer))
    }
}

impl AsyncWrite for PeerConnection {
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
            Self::Direct(inner) => inner.is_write_vectored(),
            Self::Buffered(inner) => inner.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self.poll_shutdown(cx))
    }
}
