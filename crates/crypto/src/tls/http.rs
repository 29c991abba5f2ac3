//! A small http and https client for external services.

pub mod proxy;

use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};

use self::proxy::{Proxy, Route};
use super::{ClientConfig, TlsError, client};

/// The time for a whole request, including the connection and the response body.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The size and idle timeout of the connection pool for one host.
const IDLE_MAX: usize = 16;
const IDLE_TIME: Duration = Duration::from_secs(30);

/// A request got no complete response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HttpError {
    /// The connection or the handshake failed.
    #[error("{0}")]
    Connection(String),
    /// The response did not arrive in time.
    #[error("no response within {TIMEOUT:?}")]
    Timeout,
    /// The response body exceeds the limit.
    #[error("the response is longer than {0} bytes")]
    TooLong(usize),
}

/// A pooling HTTP/1.1 client that follows no redirects. Clones share the pool.
#[derive(Debug, Clone)]
pub struct HttpsClient {
    pool: Client<HttpsConnector<Route>, Full<Bytes>>,
    tls: Arc<ClientConfig>,
}

impl HttpsClient {
    /// Creates a client that trusts the system's authorities and those in `ca_file`.
    ///
    /// # Errors
    /// When the file is unreadable or malformed.
    pub fn new(ca_file: Option<&Path>) -> Result<Self, TlsError> {
        client::config(ca_file).map(Self::trusting)
    }

    /// Creates a client with a configuration from [`client`].
    pub fn trusting(tls: Arc<ClientConfig>) -> Self {
        Self::build(tls, None)
    }

    /// A client with the same trust that tunnels HTTPS through `proxy`, in a pool of its own. Plain
    /// HTTP, which the proxy could read and change, goes directly. Without a proxy, it is a clone.
    #[must_use]
    pub fn through(&self, proxy: Option<&Proxy>) -> Self {
        match proxy {
            Some(proxy) => Self::build(Arc::clone(&self.tls), Some(proxy.clone())),
            None => self.clone(),
        }
    }

    fn build(tls: Arc<ClientConfig>, proxy: Option<Proxy>) -> Self {
        let route = Route {
            tcp: enfilade_net::connector(TIMEOUT),
            proxy,
            host: None,
        };
        let pool = Client::builder(TokioExecutor::new())
            .pool_max_idle_per_host(IDLE_MAX)
            .pool_idle_timeout(IDLE_TIME)
            .pool_timer(TokioTimer::new())
            .build(HttpsConnector::from((route, Arc::clone(&tls))));
        Self { pool, tls }
    }

    /// Sends a request with an absolute URL, and reads a body of at most `max_len` bytes.
    ///
    /// # Errors
    /// When no complete response arrives. An error status is not an error here.
    pub async fn send(
        &self,
        request: Request<Full<Bytes>>,
        max_len: usize,
    ) -> Result<Response<Bytes>, HttpError> {
        let response = tokio::time::timeout(TIMEOUT, self.exchange(request, max_len)).await;
        response.unwrap_or(Err(HttpError::Timeout))
    }

    fn exchange(&self, request: Request<Full<Bytes>>, max_len: usize) -> Exchange<'_> {
        Box::pin(async move {
            let response = self.pool.request(request).await;
            let (head, body) = response.map_err(|error| describe(&error))?.into_parts();
            match Limited::new(body, max_len).collect().await {
                Ok(body) => Ok(Response::from_parts(head, body.to_bytes())),
                Err(error) if error.is::<LengthLimitError>() => Err(HttpError::TooLong(max_len)),
                Err(error) => Err(describe(&*error)),
            }
        })
    }
}

/// Boxed, so that hyper's client is compiled here and not in each caller.
type Exchange<'a> = Pin<Box<dyn Future<Output = Result<Response<Bytes>, HttpError>> + Send + 'a>>;

/// Formats an error with its source chain, which hyper omits.
fn describe(error: &(dyn std::error::Error + 'static)) -> HttpError {
    let chain = std::iter::successors(Some(error), |error| error.source());
    let chain: Vec<String> = chain.map(ToString::to_string).collect();
    HttpError::Connection(chain.join(": "))
}
