//! Loopback servers for tests: a scripted one, and a mock of Google Cloud Storage.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use quick_xml::escape::escape;
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, JoinSet};

/// A small page, so that tests follow continuation tokens.
const PAGE_LEN: usize = 7;
/// A tier does not compare ETags, but object_store requires one.
const ETAG: &str = "\"0\"";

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
        let (root, objects) = (format!("/{bucket}"), Mutex::new(BTreeMap::new()));
        Self::start(move |request| {
            if let Some(response) = intercept(&request) {
                return response;
            }
            let path = decoded(request.uri().path());
            match path.strip_prefix(&root).map(|rest| rest.strip_prefix('/')) {
                None => error(404, "NoSuchBucket"),
                Some(None | Some("")) => list(&objects.lock(), request.uri().query().unwrap_or("")),
                Some(Some(name)) => object(&mut objects.lock(), name, &request),
            }
        })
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
        builder = builder.header(*name, *value);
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

fn decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// The content and the time of each object.
type Objects = BTreeMap<String, (Bytes, std::time::SystemTime)>;

fn object(objects: &mut Objects, name: &str, request: &Request<Bytes>) -> Response<Bytes> {
    if request.method() == Method::PUT {
        let object = (request.body().clone(), std::time::SystemTime::now());
        objects.insert(name.to_owned(), object);
        return response(200, &[("etag", ETAG)], "");
    }
    let Some((body, time)) = objects.get(name).cloned() else {
        return error(404, "NoSuchKey");
    };
    if request.method() == Method::DELETE {
        objects.remove(name);
        return response(204, &[], "");
    }
    let (len, time) = (body.len(), httpdate::fmt_http_date(time));
    let headers = [("etag", ETAG), ("last-modified", time.as_str())];
    let range = header(request, "range").strip_prefix("bytes=");
    let Some((first, last)) = range.and_then(|range| range.split_once('-')) else {
        let len = len.to_string();
        return response(
            200,
            &[headers[0], headers[1], ("content-length", &len)],
            body,
        );
    };
    let first: usize = first.parse().unwrap_or(len);
    if first >= len {
        return error(416, "InvalidRange");
    }
    let last = last.parse().unwrap_or(len).min(len - 1);
    let range = format!("bytes {first}-{last}/{len}");
    let headers = [headers[0], headers[1], ("content-range", &range)];
    response(206, &headers, body.slice(first..=last))
}

fn list(objects: &Objects, query: &str) -> Response<Bytes> {
    let parameter = |name: &str| {
        let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        let (_, value) = pairs.find(|(key, _)| *key == name)?;
        Some(decoded(&value.replace('+', " ")))
    };
    let prefix = parameter("prefix").unwrap_or_default();
    let after = parameter("continuation-token").or_else(|| parameter("start-after"));
    let wanted = |name: &String| name.starts_with(&prefix) && Some(name) > after.as_ref();
    let found = objects.iter().filter(|(name, _)| wanted(name));
    let mut xml = String::from("<ListBucketResult>");
    for (count, (name, (body, time))) in (1..=PAGE_LEN).zip(found) {
        let (name, len) = (escape(name), body.len());
        let time = time::OffsetDateTime::from(*time);
        let time = time.format(&time::format_description::well_known::Rfc3339);
        let time = time.expect("the present has a year of four digits");
        xml.push_str(&format!(
            "<Contents><Key>{name}</Key><Size>{len}</Size><LastModified>{time}</LastModified>\
             </Contents>"
        ));
        if count == PAGE_LEN {
            xml.push_str(&format!(
                "<NextContinuationToken>{name}</NextContinuationToken>"
            ));
        }
    }
    response(200, &[], xml + "</ListBucketResult>")
}
