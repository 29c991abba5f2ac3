//! HTTP on one S3 connection, with bounds on what the HTTP library buffers for it.

use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::connections::{Activity, Connection, Stream};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::header::{CONNECTION, CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, Request, Response, StatusCode, Version};
use http_body_util::{BodyExt, Either, Full};
use hyper::body::{Body, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::server::graceful::Watcher;
use s3s::StdError;
use tokio::io::DuplexStream;
use tokio::sync::Semaphore;

use crate::front::ingress::Exposure;
use crate::front::s3::S3Settings;
use crate::front::service::batch::{Batch, BatchedBody};
use crate::front::service::layer::Layer;
use crate::front::service::{Client, resets, spelling};
use crate::front::throttle::Proof;

/// The size of an HTTP/1.1 connection's read buffer and of its write buffer, and therefore the
/// largest request head. A paused transfer holds about twice this much.
const BUFFER_BYTES: usize = 128 << 10;

/// Header fields of one request. 8 KiB of headers are at most this many.
const HEADERS_MAX: usize = 1024;

/// Requests at the same time on one HTTP/2 connection.
const STREAMS_MAX: u32 = 128;

/// HTTP/2 buffer sizes: for one request's headers, for one response, and for the request bodies of
/// one connection.
const HEADER_LIST_BYTES: u32 = 32 << 10;
const SEND_BUFFER_BYTES: usize = 64 << 10;
const WINDOW_BYTES: u32 = 256 << 10;

/// How often a silent HTTP/2 connection is pinged, and how long it has to respond.
const PING: Duration = Duration::from_secs(30);

/// The message for a plaintext request to a port that has a certificate of its own.
const HTTPS_ONLY: &str = "This port accepts only HTTPS. Use an https:// endpoint.";

/// Serves HTTP/1.1 on an in-memory connection, as if `client` had opened it. Closing the connection
/// cancels its request (PROTOCOLS 2).
pub(super) fn serve_local(
    layer: Layer,
    stream: DuplexStream,
    client: Client,
) -> BoxFuture<'static, ()> {
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(client);
        let layer = layer.clone();
        async move { layer.call(request).await.map(spelling::apply) }
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .max_buf_size(BUFFER_BYTES)
        .max_headers(HEADERS_MAX)
        .serve_connection(TokioIo::new(stream), service);
    Box::pin(connection.map(|closed| {
        if let Err(error) = closed {
            tracing::debug!(%error, "local S3 connection closed with an error");
        }
    }))
}

/// Serves the connections of one listener. Cheap to clone.
#[derive(Clone)]
pub(super) struct Server {
    layer: Layer,
    http: Arc<auto::Builder<TokioExecutor>>,
    /// HTTP/2 requests in flight, which the connection limit alone would not bound.
    streams: Arc<Semaphore>,
}

impl Server {
    pub(super) fn new(layer: Layer, settings: &S3Settings) -> Self {
        let mut http = auto::Builder::new(TokioExecutor::new());
        http.http1()
            .timer(TokioTimer::new())
            .header_read_timeout(settings.head_time)
            .max_buf_size(BUFFER_BYTES)
            .max_headers(HEADERS_MAX)
            // A client that has sent less than it announced still receives the error.
            .half_close(true);
        http.http2()
            .timer(TokioTimer::new())
            .max_concurrent_streams(STREAMS_MAX)
            .max_header_list_size(HEADER_LIST_BYTES)
            .max_send_buf_size(SEND_BUFFER_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .initial_stream_window_size(WINDOW_BYTES / 2)
            .keep_alive_interval(PING)
            .keep_alive_timeout(PING);
        let streams = settings.connections_max.min(Semaphore::MAX_PERMITS);
        Self {
            layer,
            http: Arc::new(http),
            streams: Arc::new(Semaphore::new(streams)),
        }
    }

    /// Serves a connection until it closes.
    pub(super) async fn serve(self, connection: Connection, watcher: Watcher) {
        let (http, activity) = (Arc::clone(&self.http), connection.activity());
        let (peer, local) = (connection.peer_ip(), connection.local_ip());
        let tls = self.layer.backend().settings.ingress.tls();
        let connection = match Stream::accept(connection, |name| tls.config(name, local)).await {
            Ok(stream) => stream,
            Err(error) => return tracing::debug!(?peer, %error, "S3 handshake failed"),
        };
        let client = Client {
            is_tls_1_3: connection.is_tls_1_3(),
            ..Client::new(peer, connection.is_tls())
        };
        let proof = Proof::default();
        let service = service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(proof.clone());
            self.clone().respond(request, activity.clone(), client)
        });
        let connection = http.serve_connection(TokioIo::new(connection), service);
        if let Err(error) = watcher.watch(connection.into_owned()).await {
            tracing::debug!(error, "S3 connection closed with an error");
        }
    }

    async fn respond(
        self,
        request: Request<Incoming>,
        activity: Activity,
        client: Client,
    ) -> Result<Response<impl Body<Data = Batch, Error = StdError>>, s3s::HttpError> {
        let is_http1 = request.version() < Version::HTTP_2;
        let layer = self.layer.clone();
        let mut response = self.answer(request, &activity, client).await?;
        if is_http1 {
            response = spelling::apply(response);
        }
        if response.headers().contains_key(CONNECTION) {
            activity.linger();
        }
        let backend = layer.backend();
        // HTTP/2 divides every write into small frames.
        Ok(response.map(|body| match is_http1 {
            true => BatchedBody::joined(body, backend.path.sending(), &backend.env.clock),
            false => BatchedBody::single(body),
        }))
    }

    /// Why a request is refused for its lack of TLS. `client` may be behind a proxy.
    fn refusal(&self, connection: Client, client: Client, headers: &HeaderMap) -> Option<String> {
        let backend = self.layer.backend();
        let ingress = &backend.settings.ingress;
        if !connection.secure && ingress.rules().is_s3_https_only {
            return Some(HTTPS_ONLY.to_owned());
        }
        if client.secure {
            return None;
        }
        let now_ms = || backend.env.clock.wall_ms();
        let admitted = ingress.admit((client.peer, Exposure::S3), headers, now_ms);
        admitted.err().map(|refusal| refusal.to_string())
    }

    async fn answer(
        self,
        mut request: Request<Incoming>,
        activity: &Activity,
        client: Client,
    ) -> Result<
        Response<impl Body<Data = bytes::Bytes, Error = StdError> + Unpin + use<>>,
        s3s::HttpError,
    > {
        let ingress = &self.layer.backend().settings.ingress;
        let behind = ingress.forwarded((client.peer, client.secure), request.headers());
        let behind = behind.map_or(client, |(peer, secure)| Client::new(peer, secure));
        request.extensions_mut().insert(behind);
        if let Some(message) = self.refusal(client, behind, request.headers()) {
            let body = format!(
                "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>InvalidRequest</Code>\
                 <Message>{message}</Message></Error>"
            );
            let mut response = Response::new(Either::Left(Full::from(body)));
            *response.status_mut() = StatusCode::BAD_REQUEST;
            let headers = response.headers_mut();
            headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
            self.layer.refused(request, &mut response, "InvalidRequest");
            return Ok(response);
        }
        let stream = match request.version() {
            Version::HTTP_2 => match self.streams.try_acquire_owned() {
                Ok(permit) => Some(permit),
                Err(_) => {
                    // Without a body, so that flow control cannot keep the response in memory.
                    let mut response = Response::new(Either::Left(Full::default()));
                    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
                    self.layer.refused(request, &mut response, "SlowDown");
                    return Ok(response);
                }
            },
            _ => None,
        };
        // The layer marks the call as authenticated when it has verified the signature.
        let call = activity.begin();
        request.extensions_mut().insert(call.clone());
        let is_multiplexed_write = stream.is_some() && !request.method().is_safe();
        let response = if is_multiplexed_write {
            let clock = &*self.layer.backend().env.clock;
            resets::heed(Box::pin(self.layer.call(request)), activity, clock).await?
        } else {
            self.layer.call(request).await?
        };
        // The request is in flight until its response body is dropped.
        let in_flight = (call, stream);
        Ok(response.map(|body| {
            Either::Right(body.map_err(move |error| {
                let _held = &in_flight;
                error
            }))
        }))
    }
}
