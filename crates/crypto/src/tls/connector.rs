//! Opens connections to the other processes of a cluster, for hyper and tonic.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use enfilade_net::{Connector, Stream};
use http::Uri;
use hyper_rustls::MaybeHttpsStream;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, ClientConfig, Error};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;
use tower::{BoxError, Service, ServiceExt as _};

use super::peer::{PeerTls, Protocol, SERVER_NAME};
use super::restrictions::is_rustls_only;
use super::{TlsStream, handshake};

/// The time that a peer has for its part of the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection to a peer, with the I/O traits of hyper. rustls frames its records.
pub type PeerStream = MaybeHttpsStream<TokioIo<Stream>>;

/// A connection to a peer, with the I/O traits of tokio. Its records are framed without copies.
pub enum PeerSocket {
    /// Without TLS.
    Plain(Stream),
    /// With a completed handshake.
    Tls(Box<TlsStream<Stream>>),
}

/// A connection to a peer, with the I/O traits of tokio and the record layer of this process.
#[non_exhaustive]
pub enum PeerConnection {
    /// Without TLS, or with records that are framed without copies.
    Direct(PeerSocket),
    /// With records that rustls frames.
    Buffered(Box<tokio_rustls::client::TlsStream<Stream>>),
}

/// Connects to `http://host:port` with one [`Protocol`].
#[derive(Debug, Clone)]
pub struct PeerConnector {
    tcp: Connector,
    tls: Option<PeerTls>,
    fall_back: bool,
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
            fall_back: false,
        }
    }

    /// Creates a connector that uses the current certificate of `tls` for each connection.
    pub fn new(tls: &PeerTls, protocol: Protocol, connect_timeout: Duration) -> Self {
        Self {
            tls: (protocol != Protocol::Plaintext).then(|| tls.clone()),
            fall_back: protocol == Protocol::TlsIfSupported,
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
        if !is_rustls_only() {
            return self.open(uri).await.map(PeerConnection::Direct);
        }
        let plain = |tcp| PeerConnection::Direct(PeerSocket::Plain(tcp));
        let secure = |tcp, config, name| async move {
            let stream = TlsConnector::from(config).connect(name, tcp).await?;
            Ok(PeerConnection::Buffered(Box::new(stream)))
        };
        self.connect(uri, plain, secure).await
    }

    /// Opens a connection that costs less CPU time per byte than the [`PeerStream`] of the service.
    ///
    /// # Errors
    /// When the peer is unreachable, or the handshake fails. After
    /// [`restrict_to_rustls`](super::restrict_to_rustls) it always fails; use [`Self::dial`].
    pub async fn open(self, uri: Uri) -> Result<PeerSocket, BoxError> {
        let secure = |tcp, config, name| async move {
            let stream = handshake::connect(tcp, config, name).await?;
            Ok(PeerSocket::Tls(Box::new(stream)))
        };
        self.connect(uri, PeerSocket::Plain, secure).await
    }

    /// Connects, and passes the socket to `plain` or, for a handshake, to `secure`.
    async fn connect<S, F: Future<Output = io::Result<S>>>(
        self,
        uri: Uri,
        plain: fn(Stream) -> S,
        secure: fn(Stream, Arc<ClientConfig>, ServerName<'static>) -> F,
    ) -> Result<S, BoxError> {
        let tcp = self.tcp.clone().oneshot(uri.clone()).await?.into_inner();
        let Some(tls) = &self.tls else {
            return Ok(plain(tcp));
        };
        let handshake = secure(tcp, tls.client_config(), ServerName::try_from(SERVER_NAME)?);
        let handshake = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await;
        let error = match handshake.map_err(|_| "the TLS handshake timed out")? {
            Ok(stream) => return Ok(stream),
            Err(error) => error,
        };
        match tls_error(&error) {
            Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                Err(UnknownAuthority.into())
            }
            // A release without TLS responds in HTTP. A closed connection proves nothing.
            Some(Error::InvalidMessage(_)) if self.fall_back => {
                Ok(plain(self.tcp.oneshot(uri).await?.into_inner()))
            }
            _ => Err(format!("the TLS handshake failed: {error}").into()),
        }
    }
}

fn tls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

impl Service<Uri> for PeerConnector {
    type Response = PeerStream;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<PeerStream, BoxError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let plain = |tcp| PeerStream::Http(TokioIo::new(tcp));
        let secure = |tcp, config, name| async move {
            let tcp = TokioIo::new(TokioIo::new(tcp));
            let stream = TlsConnector::from(config).connect(name, tcp).await?;
            Ok(PeerStream::Https(TokioIo::new(stream)))
        };
        Box::pin(self.clone().connect(uri, plain, secure))
    }
}

/// Implements the I/O traits of tokio for an enum of streams.
macro_rules! delegate_io {
    ($stream:ident: $($variant:ident),+) => {
        impl AsyncRead for $stream {
            fn poll_read(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                buffer: &mut ReadBuf<'_>,
            ) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    $(Self::$variant(inner) => Pin::new(inner).poll_read(cx, buffer),)+
                }
            }
        }

        impl AsyncWrite for $stream {
            fn poll_write(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                bytes: &[u8],
            ) -> Poll<io::Result<usize>> {
                match self.get_mut() {
                    $(Self::$variant(inner) => Pin::new(inner).poll_write(cx, bytes),)+
                }
            }

            fn poll_write_vectored(
                self: Pin<&mut Self>,
                cx: &mut Context<'_>,
                slices: &[IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                match self.get_mut() {
                    $(Self::$variant(inner) => Pin::new(inner).poll_write_vectored(cx, slices),)+
                }
            }

            fn is_write_vectored(&self) -> bool {
                match self {
                    $(Self::$variant(inner) => inner.is_write_vectored(),)+
                }
            }

            fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    $(Self::$variant(inner) => Pin::new(inner).poll_flush(cx),)+
                }
            }

            fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    $(Self::$variant(inner) => Pin::new(inner).poll_shutdown(cx),)+
                }
            }
        }
    };
}

delegate_io!(PeerSocket: Plain, Tls);
delegate_io!(PeerConnection: Direct, Buffered);
