//! Connects to an external service directly, or through an HTTP proxy.

use std::fmt;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::str::FromStr;
use std::task::{Context, Poll};

use http::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection};
use tower::{BoxError, Service, ServiceExt as _};

type Socket = <enfilade_net::Connector as Service<Uri>>::Response;

/// The address of an HTTP proxy. It holds no credentials, so it may be shown.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Proxy(Uri);

/// A text is not the URL of a proxy. The error omits the text, which may hold a password.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected http://HOST:PORT, without a password")]
pub struct ProxyError;

impl FromStr for Proxy {
    type Err = ProxyError;

    fn from_str(text: &str) -> Result<Self, ProxyError> {
        let uri: Uri = text.parse().map_err(|_| ProxyError)?;
        let authority = uri.authority().ok_or(ProxyError)?;
        let is_valid = uri.scheme_str() == Some("http")
            && !text.contains(['@', '?', '#'])
            && !authority.host().is_empty()
            && (authority.as_str() == authority.host() || authority.port_u16().is_some())
            && uri.path() == "/";
        is_valid.then_some(Self(uri)).ok_or(ProxyError)
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// The connector that [`super::HttpsClient`] and the clients of remotes share.
#[derive(Debug, Clone)]
pub struct Route {
    /// Opens connections to the proxy or the service.
    pub tcp: enfilade_net::Connector,
    /// The proxy for HTTPS, and for plain HTTP to `host`.
    pub proxy: Option<Proxy>,
    /// A remote's own host. Plain HTTP to any other may ask a local service for credentials, and
    /// must not reach the proxy.
    pub host: Option<String>,
}

impl Service<Uri> for Route {
    type Response = Link;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Link, BoxError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, target: Uri) -> Self::Future {
        let is_tls = target.scheme_str() == Some("https");
        let is_own = target.host().zip(self.host.as_deref());
        let is_own = is_own.is_some_and(|(host, own)| host.eq_ignore_ascii_case(own));
        let (tcp, proxy) = (self.tcp.clone(), self.proxy.clone());
        Box::pin(async move {
            let Some(Proxy(proxy)) = proxy.filter(|_| is_tls || is_own) else {
                return Ok(Link(tcp.oneshot(target).await?, false));
            };
            let link: Result<Link, BoxError> = async {
                Ok(match is_tls {
                    true => Link(
                        Tunnel::new(proxy.clone(), tcp).oneshot(target).await?,
                        false,
                    ),
                    false => Link(tcp.oneshot(proxy.clone()).await?, true),
                })
            }
            .await;
            link.map_err(|error| {
                let mut cause: &(dyn std::error::Error + 'static) = &*error;
                while let Some(source) = cause.source() {
                    cause = source;
                }
                format!("the proxy {proxy} failed: {cause}").into()
            })
        })
    }
}

/// A connection, and whether its requests must carry their whole URL.
pub struct Link(Socket, bool);

impl Connection for Link {
    fn connected(&self) -> Connected {
        self.0.connected().proxy(self.1)
    }
}

impl Read for Link {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl Write for Link {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use http::Request;
    use http_body_util::Full;
    use rustls::ServerConfig;
    use rustls::pki_types::PrivateKeyDer;
    use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::tls::http::HttpsClient;

    const SUCCESS: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";

    /// Answers a request without a body, and returns its head.
    async fn answer(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), reply: &str) -> String {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(char::from(stream.read_u8().await.unwrap()));
        }
        stream.write_all(reply.as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
        head
    }

    #[test]
    fn a_proxy_is_a_host_and_a_port_and_nothing_else() {
        for text in ["http://p", "http://p:3128/", "http://[::1]:3128"] {
            assert!(text.parse::<Proxy>().is_ok(), "{text}");
        }
        for text in [
            "",
            "p:3128",
            "https://p",
            "http://a:hunter2@p:1",
            "http://p:port",
            "http://p/path",
            "http://p?query",
        ] {
            assert_eq!(text.parse::<Proxy>(), Err(ProxyError), "{text}");
        }
    }

    /// One listener is both the proxy and the service.
    #[tokio::test]
    async fn https_is_tunnelled_and_plain_http_goes_directly() {
        let key = rcgen::KeyPair::generate().unwrap();
        let params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        let certificate = params.self_signed(&key).unwrap();
        let ca_file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(ca_file.path(), certificate.pem()).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate.der().clone()], key);
        let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let proxy: Proxy = format!("http://{address}").parse().unwrap();
        let client = HttpsClient::new(Some(ca_file.path())).unwrap();
        let client = client.through(Some(&proxy));
        let serve = async {
            let mut tcp = listener.accept().await.unwrap().0;
            let head = answer(&mut tcp, "HTTP/1.1 200 OK\r\n\r\n").await;
            assert!(head.starts_with(&format!("CONNECT {address} ")), "{head}");
            let mut tls = acceptor.accept(tcp).await.unwrap();
            assert!(answer(&mut tls, SUCCESS).await.starts_with("GET /a "));
            // A request for a proxy would carry its whole URL.
            let mut plain = listener.accept().await.unwrap().0;
            assert!(answer(&mut plain, SUCCESS).await.starts_with("GET /a "));
        };
        let ask = async {
            for scheme in ["https", "http"] {
                let request = Request::get(format!("{scheme}://{address}/a"));
                let response = client.send(request.body(Full::default()).unwrap(), 2).await;
                assert_eq!(response.unwrap().into_body(), "ok");
            }
        };
        tokio::join!(serve, ask);
    }
}
