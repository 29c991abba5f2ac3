//! Loopback servers for tests: a scripted one, and a bucket of S3 or Google Cloud Storage.

mod bucket;

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, JoinSet};

pub use self::bucket::{Loss, MockBucket};

/// An HTTP server on a free loopback port. It stops when dropped.
pub struct MockServer {
    /// The URL, without a trailing slash.
    pub url: String,
    task: JoinHandle<()>,
}

impl MockServer {
    /// Responds to each request with the result of `respond`.
    pub async fn start(
        respond: impl Fn(Request<Bytes>) -> Response<Bytes> + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await;
        let listener = listener.expect("loopback has a free port");
        let address = listener.local_addr().expect("the socket is bound");
        let respond = Arc::new(respond);
        let service = hyper::service::service_fn(move |request: Request<Incoming>| {
            let respond = Arc::clone(&respond);
            async move {
                let (head, body) = request.into_parts();
                let response = match body.collect().await {
                    Ok(body) => respond(Request::from_parts(head, body.to_bytes())),
                    Err(_) => response(400, &[], ""),
                };
                Ok::<_, Infallible>(response.map(Full::new))
            }
        });
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((socket, _)) = listener.accept().await {
                let socket = TokioIo::new(socket);
                connections.spawn(http1::Builder::new().serve_connection(socket, service.clone()));
            }
        });
        let url = format!("http://{address}");
        Self { url, task }
    }

    /// Serves one bucket with the part of Google's XML API that a tier uses. `is_valid` judges the
    /// bearer token, which is empty in an anonymous request.
    pub async fn gcs(
        bucket: &str,
        is_valid: impl Fn(&str) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self::bucket(bucket, move |request| {
            let token = header(request, "authorization").trim_start_matches("Bearer ");
            (!is_valid(token)).then(|| error(401, "AuthenticationRequired"))
        })
        .await
    }

    /// Serves one bucket to a tier on S3 or Google, except where `intercept` responds.
    pub async fn bucket(
        bucket: &str,
        intercept: impl Fn(&Request<Bytes>) -> Option<Response<Bytes>> + Send + Sync + 'static,
    ) -> Self {
        let bucket = MockBucket::new(bucket);
        Self::start(move |request| intercept(&request).unwrap_or_else(|| bucket.respond(&request)))
            .await
    }
}

impl Drop for MockServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Builds a response.
pub fn response(status: u16, headers: &[(&str, &str)], body: impl Into<Bytes>) -> Response<Bytes> {
    let mut builder = Response::builder().status(status);
    for (name, value) in headers {
        builder = builder.header(*name, value.as_bytes());
    }
    builder
        .body(body.into())
        .expect("the test's headers are valid")
}

/// Builds an S3 error.
pub fn error(status: u16, code: &str) -> Response<Bytes> {
    response(status, &[], format!("<Error><Code>{code}</Code></Error>"))
}

/// The value of a header; empty if it is absent.
pub fn header<'a>(request: &'a Request<Bytes>, name: &str) -> &'a str {
    let value = request.headers().get(name);
    value.and_then(|value| value.to_str().ok()).unwrap_or("")
}
