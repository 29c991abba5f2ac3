//! Connects to a remote directly, or through an HTTP proxy.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use http::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection};
use tower::{BoxError, Service, ServiceExt as _};

use crate::error::root_cause;

type Socket = <enfilade_net::Connector as Service<Uri>>::Response;

#[derive(Debug, Clone)]
pub(crate) struct Route {
    pub(crate) tcp: enfilade_net::Connector,
    pub(crate) proxy: Option<Uri>,
    /// The remote's own host. Plain HTTP to any other asks a local service for credentials, and
    /// must not reach the proxy.
    pub(crate) host: Option<String>,
}

impl Service<Uri> for Route {
    type Response = Link;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Link, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, target: Uri) -> Self::Future {
        let is_tls = target.scheme_str() == Some("https");
        let is_own = target.host().zip(self.host.as_deref());
        let is_own = is_own.is_some_and(|(host, own)| host.eq_ignore_ascii_case(own));
        let (tcp, proxy) = (self.tcp.clone(), self.proxy.clone());
        Box::pin(async move {
            let Some(proxy) = proxy.filter(|_| is_tls || is_own) else {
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
                format!("the proxy {proxy} failed: {}", root_cause(&*error)).into()
            })
        })
    }
}

/// A connection, and whether its requests must carry their whole URL.
pub(crate) struct Link(Socket, bool);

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
