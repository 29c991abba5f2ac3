//! HTTP for all clients: one connection pool per remote, deadlines, and safe error texts.

use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use enfilade_crypto::tls;
use enfilade_crypto::tls::http::proxy::Route;
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::Response;
use http_body::Frame;
use http_body_util::{BodyExt as _, Limited, StreamBody};
use hyper::body::Incoming;
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{BackoffConfig, ClientOptions, RetryConfig};
use rustls::{CertificateError, InvalidMessage};
use tokio::time::{Instant, timeout};

use crate::error::{find_cause, printable, root_cause};
use crate::xml::Element;
use crate::{
    ByteStream, Endpoint, ErrorResponse, Meter, Options, RemoteError, RemoteFailure, Usage,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest silence of a remote. It is well below the 60 s after which S3 clients give up.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(15);
/// A body that moves more slowly than this, in bytes per second, times out.
const RATE_MIN: f64 = 64.0 * 1024.0;
/// Idle connections are closed before Amazon S3 closes them, after about 20 s.
const IDLE_TIME: Duration = Duration::from_secs(15);
const IDLE_MAX: usize = 256;
/// Four times the largest object on a tier. A page of 1,000 long, escaped keys has 4 MiB.
pub(crate) const RESPONSE_MAX: usize = 64 << 20;
const ERROR_BODY_MAX: usize = 64 << 10;

/// The error codes for an object that is archived, or is being restored.
const OFFLINE: [&str; 4] = [
    "InvalidObjectState",
    "RestoreAlreadyInProgress",
    "BlobArchived",
    "BlobBeingRehydrated",
];

/// A request header that makes the 404 or 405 response for a delete marker a success.
pub(crate) const ACCEPT_MARKERS: &str = "x-enfilade-accept-markers";

/// Retries bridge a lost connection or brief throttling; jobs and S3 clients retry for longer.
pub(crate) fn retry_config() -> RetryConfig {
    RetryConfig {
        backoff: BackoffConfig {
            init_backoff: Duration::from_millis(50),
            max_backoff: Duration::from_secs(1),
            base: 3.0,
        },
        max_retries: 3,
        // Long enough for a second attempt after a timeout, but not for a third.
        retry_timeout: TIMEOUT + CONNECT_TIMEOUT,
    }
}

/// A pooling HTTP/1.1 client that follows no redirects. Clones share the pool.
#[derive(Debug, Clone)]
pub(crate) struct Transport {
    client: Client<HttpsConnector<Route>, HttpRequestBody>,
    pub(crate) meter: Meter,
}

/// A response, with the summary of its body if its status is an error.
pub(crate) enum Reply {
    Success(Response<ByteStream>),
    Failure(ErrorResponse),
}

impl Transport {
    pub(crate) fn new(
        endpoint: &Endpoint,
        options: &Options,
        meter: Meter,
    ) -> Result<Self, RemoteError> {
        endpoint.validate()?;
        options.validate(endpoint).map_err(RemoteError::Rejected)?;
        let tls = match &endpoint.ca_pem {
            Some(pem) => tls::client::config_from_pem(pem),
            None => tls::client::config(None),
        };
        let tls = tls.map_err(|error| RemoteError::Rejected(error.to_string()))?;
        let route = Route {
            tcp: enfilade_net::connector(CONNECT_TIMEOUT),
            proxy: options.proxy.as_deref().and_then(|url| url.parse().ok()),
            host: endpoint.host(options),
        };
        let client = Client::builder(TokioExecutor::new())
            .pool_max_idle_per_host(IDLE_MAX)
            .pool_idle_timeout(IDLE_TIME)
            .pool_timer(TokioTimer::new())
            .build(HttpsConnector::from((route, tls)));
        Ok(Self { client, meter })
    }

    /// Sends a request once. The remote may be silent for `patience`.
    pub(crate) fn send(
        &self,
        mut request: HttpRequest,
        patience: Duration,
    ) -> BoxFuture<'_, Result<Reply, RemoteError>> {
        Box::pin(async move {
            let host = request.uri().authority().map(ToString::to_string);
            let host = host.unwrap_or_default();
            let len = request.body().content_length();
            let sends_body = matches!(request.method().as_str(), "PUT" | "POST");
            let headers = request.headers_mut();
            let agent = concat!("enfilade/", env!("CARGO_PKG_VERSION"));
            headers.insert("user-agent", http::HeaderValue::from_static(agent));
            if sends_body {
                headers.entry("content-length").or_insert(len.into());
            }
            let accepts_markers = headers.contains_key(ACCEPT_MARKERS);
            let is_success = |response: &Response<Incoming>| {
                let marker = response.headers().get("x-amz-delete-marker");
                let is_marker = matches!(response.status().as_u16(), 404 | 405)
                    && marker.is_some_and(|value| value == "true");
                response.status().is_success() || (accepts_markers && is_marker)
            };
            let limit = patience + transfer_time(len);
            let meter = self.meter.clone();
            let usage = Usage::of(&request);
            meter.count(usage, 1);
            meter.count(Usage::Upload, len as u64);
            let cause = match timeout(limit, self.client.request(request)).await {
                Ok(Ok(response)) if is_success(&response) => {
                    let count =
                        move |piece: &Bytes| meter.count(Usage::Download, piece.len() as u64);
                    let counted = |body| paced(body, patience).inspect_ok(count).boxed();
                    return Ok(Reply::Success(response.map(counted)));
                }
                Ok(Ok(response)) => {
                    if response.status().is_server_error() || response.status() == 429 {
                        meter.refund(usage, 1);
                        meter.refund(Usage::Upload, len as u64);
                    }
                    return Ok(Reply::Failure(summary(response).await));
                }
                Ok(Err(error)) => format!("{}{}", root_cause(&error), hint(find_cause(&error))),
                Err(_) => format!("timed out after {} s", limit.as_secs()),
            };
            Err(RemoteError::Unavailable(format!(
                "no response from {host}: {cause}"
            )))
        })
    }
}

const fn hint(error: Option<&rustls::Error>) -> &'static str {
    match error {
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "; give its certificate authority with --ca-file"
        }
        Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            "; the server may not use TLS, so try http://"
        }
        _ => "",
    }
}

fn transfer_time(len: usize) -> Duration {
    Duration::from_secs_f64(len as f64 / RATE_MIN)
}

/// Ends a body that stalls or trickles. Only the time spent waiting for the remote counts.
fn paced(body: Incoming, patience: Duration) -> ByteStream {
    let state = (body.into_data_stream(), patience);
    let pieces = stream::try_unfold(state, move |(mut body, credit)| async move {
        let start = Instant::now();
        let cause = match timeout(credit, body.next()).await {
            Ok(None) => return Ok(None),
            Ok(Some(Ok(piece))) => {
                let credit = credit.saturating_sub(start.elapsed()) + transfer_time(piece.len());
                return Ok(Some((piece, (body, credit.min(patience)))));
            }
            Ok(Some(Err(error))) => format!("the response broke off: {}", root_cause(&error)),
            Err(_) => "the response stalled".to_owned(),
        };
        Err(RemoteError::Unavailable(cause))
    });
    pieces.fuse().boxed()
}

/// Keeps only the code and message of an error. The rest can repeat a session token.
async fn summary(response: Response<Incoming>) -> ErrorResponse {
    let (head, body) = response.into_parts();
    let header = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
    let body = collect(paced(body, TIMEOUT), ERROR_BODY_MAX).await;
    let error = body.ok().and_then(|body| Element::parse(&body).ok());
    let (code, mut text) = match error.as_ref().filter(|error| error.name == "Error") {
        Some(error) => (error.get("Code").unwrap_or_default(), error.error_summary()),
        None => {
            let code = header("x-ms-error-code").unwrap_or_default();
            (code, code.to_owned())
        }
    };
    let misdirected = head.status.is_redirection() || code.starts_with("AuthorizationHeader");
    match header("x-amz-bucket-region") {
        Some(region) if misdirected => text = format!("the bucket needs --region {region}"),
        _ if head.status.is_redirection() => {
            text = "redirects are not followed; give the final URL".to_owned();
        }
        _ => {}
    }
    ErrorResponse {
        status: head.status,
        code: printable(code),
        detail: printable(&text),
    }
}

/// Reads a body of at most `max` bytes.
pub(crate) async fn collect(mut body: ByteStream, max: usize) -> Result<Bytes, RemoteError> {
    let mut all = BytesMut::new();
    while let Some(piece) = body.try_next().await? {
        if piece.len() > max - all.len() {
            return Err(RemoteError::Changed(format!(
                "it is longer than {max} bytes"
            )));
        }
        all.extend_from_slice(&piece);
    }
    Ok(all.freeze())
}

/// Fails unless the body has exactly the length of `range`.
pub(crate) fn exactly(body: ByteStream, range: &Range<u64>) -> ByteStream {
    let state = (body, range.end - range.start);
    let pieces = stream::try_unfold(state, |(mut body, left)| async move {
        let cause = match body.try_next().await? {
            None if left == 0 => return Ok(None),
            None => format!("the response ended {left} bytes early"),
            Some(piece) => match left.checked_sub(piece.len() as u64) {
                Some(left) => return Ok(Some((piece, (body, left)))),
                None => "the response is longer than requested".to_owned(),
            },
        };
        Err(RemoteError::Unavailable(cause))
    });
    pieces.fuse().boxed()
}

/// Every request of a tier is idempotent, so object_store may retry it after any failure.
fn retryable(error: RemoteError) -> HttpError {
    HttpError::new(HttpErrorKind::Request, error)
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        match self.send(request, TIMEOUT).await.map_err(retryable)? {
            Reply::Success(response) => Ok(response.map(|body| {
                // The mutex makes the stream `Sync`, as object_store requires.
                let mut body = parking_lot::Mutex::new(body);
                let pieces = stream::poll_fn(move |cx| body.get_mut().poll_next_unpin(cx));
                let body = Limited::new(StreamBody::new(pieces.map_ok(Frame::data)), RESPONSE_MAX);
                let broken = |error| HttpError::new_boxed(HttpErrorKind::Interrupted, error);
                HttpResponseBody::new(body.map_err(broken))
            })),
            Reply::Failure(response) => refusal(response),
        }
    }
}

/// object_store gets only the responses that it acts on: a missing object, and what it retries.
/// The others pass through it as errors, because it keeps a status and a code only as text.
fn refusal(response: ErrorResponse) -> Result<HttpResponse, HttpError> {
    let failure = match response.status.as_u16() {
        _ if OFFLINE.contains(&response.code.as_str()) => response.failure(RemoteError::Archived),
        404 | 408 | 429 | 500 | 502.. => {
            let mut passed = HttpResponse::new(response.detail.into());
            *passed.status_mut() = response.status;
            return Ok(passed);
        }
        300..=399 | 401 | 403 | 416 => RemoteFailure::from(response),
        // Providers also answer 400 to an expired token or a damaged body.
        _ => response.failure(RemoteError::Unavailable),
    };
    Err(HttpError::new(HttpErrorKind::Unknown, failure))
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}
