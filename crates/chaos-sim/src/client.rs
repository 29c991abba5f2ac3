//! The clients of S3 and of the admin API. They share no code with the product, and attempt each
//! request once, on a new connection.

use std::convert::Infallible;
use std::fmt::{self, Display};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use enfilade_net::Stream;
use futures::StreamExt as _;
use hmac::{Hmac, KeyInit as _, Mac as _};
use http::response::Parts;
use http::{HeaderMap, StatusCode};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use hyper_util::rt::TokioIo;
use md5::Md5;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::world::{ADMIN_PORT, Host, S3_PORT};

pub(crate) const USER: &str = "simulation";
pub(crate) const PASSWORD: &str = "simulation-secret";

/// The access key of a user who is not root. It has root's secret.
pub(crate) const OTHER_USER: &str = "colleague";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a client waits for a response, unless its request says otherwise.
const PATIENCE: Duration = Duration::from_secs(30);

/// A slow client pauses after each piece of this size.
const PIECE: usize = 32 << 10;

/// A request. Its path and parameters must need no escaping, apart from `/`.
#[derive(Clone)]
pub(crate) struct Request {
    method: &'static str,
    path: String,
    query: Vec<(&'static str, String)>,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
    pause: Duration,
    patience: Duration,
    user: &'static str,
}

/// A response, or the part of one that has arrived.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: StatusCode,
    headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// The reason why a request got no complete response.
#[derive(Debug)]
pub(crate) enum Silence {
    /// Nothing was sent.
    Unreachable,
    /// The cause, and the response if it had begun.
    Broken(String, Option<Box<Response>>),
}

impl Display for Silence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unreachable => "no connection",
            Self::Broken(why, _) => why,
        })
    }
}

impl std::error::Error for Silence {}

pub(crate) fn request(method: &'static str, path: impl Display) -> Request {
    Request {
        method,
        path: format!("/{path}"),
        query: Vec::new(),
        headers: Vec::new(),
        body: Bytes::new(),
        pause: Duration::ZERO,
        patience: PATIENCE,
        user: USER,
    }
}

impl Request {
    pub(crate) fn query(mut self, name: &'static str, value: &str) -> Self {
        self.query.push((name, value.replace('/', "%2F")));
        self
    }

    pub(crate) fn header(mut self, name: &'static str, value: impl Display) -> Self {
        self.headers.push((name, value.to_string()));
        self
    }

    pub(crate) fn body(mut self, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        let digest = BASE64.encode(Md5::digest(&self.body));
        self.header("content-md5", digest)
    }

    /// Sends and receives slowly, with this pause after each 32 KiB.
    pub(crate) const fn paced(mut self, pause: Duration) -> Self {
        self.pause = pause;
        self
    }

    pub(crate) const fn patient(mut self, patience: Duration) -> Self {
        self.patience = patience;
        self
    }

    pub(crate) const fn signed_by(mut self, user: &'static str) -> Self {
        self.user = user;
        self
    }

    /// The value of its `Range` header, if it has one.
    pub(crate) fn range(&self) -> Option<String> {
        let range = self.headers.iter().find(|(name, _)| *name == "range");
        range.map(|(_, value)| value.clone())
    }

    fn parameters(&self) -> String {
        let pairs = self
            .query
            .iter()
            .map(|(name, value)| format!("{name}={value}"));
        pairs.collect::<Vec<_>>().join("&")
    }

    /// Signs the request with Signature Version 4, and sends it to a gateway.
    pub(crate) async fn send(self, gateway: Host) -> Result<Response, Silence> {
        let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        let (now, payload) = (now.replace(['-', ':'], ""), "UNSIGNED-PAYLOAD");
        let mut this = self.header("host", gateway.port(S3_PORT));
        this = this
            .header("x-amz-date", &now)
            .header("x-amz-content-sha256", payload);
        this.query.sort();
        this.headers.sort();
        let names: Vec<_> = this.headers.iter().map(|(name, _)| *name).collect();
        let lines = this
            .headers
            .iter()
            .map(|(name, value)| format!("{name}:{value}\n"));
        let (names, lines) = (names.join(";"), lines.collect::<String>());
        let canonical = [
            this.method,
            &this.path,
            &this.parameters(),
            &lines,
            &names,
            payload,
        ];
        let digest = hex::encode(Sha256::digest(canonical.join("\n")));
        let scope = format!("{}/us-east-1/s3/aws4_request", &now[..8]);
        let text = format!("AWS4-HMAC-SHA256\n{now}\n{scope}\n{digest}");
        let mut key = format!("AWS4{PASSWORD}").into_bytes();
        for part in scope.split('/').chain([text.as_str()]) {
            let mac = Hmac::<Sha256>::new_from_slice(&key).expect("HMAC takes any key");
            key = mac.chain_update(part).finalize().into_bytes().to_vec();
        }
        let authorization = format!(
            "AWS4-HMAC-SHA256 Credential={}/{scope}, SignedHeaders={names}, Signature={}",
            this.user,
            hex::encode(key)
        );
        this.header("authorization", authorization)
            .exchange(gateway, S3_PORT)
            .await
    }

    /// Like [`Self::send`], and requires a success. As an SDK does, it tries again after a 503.
    pub(crate) async fn expect(self, gateway: Host) -> Result<Response> {
        let what = format!("{} {}?{}", self.method, self.path, self.parameters());
        let mut response = self.clone().send(gateway).await.context(what.clone())?;
        if response.status == 503 {
            sleep(Duration::from_millis(500)).await;
            response = self.send(gateway).await.context(what.clone())?;
        }
        let (status, text) = (response.status, response.text());
        ensure!(
            status.is_success(),
            "{what}: {status} {}",
            text.replace('\n', "")
        );
        Ok(response)
    }

    async fn exchange(self, host: Host, port: u16) -> Result<Response, Silence> {
        let stream = timeout(
            CONNECT_TIMEOUT,
            Stream::connect(&host.port(port).to_string()),
        )
        .await;
        let stream = stream
            .ok()
            .and_then(Result::ok)
            .ok_or(Silence::Unreachable)?;
        let mut received = None;
        let end = timeout(self.patience, self.converse(stream, &mut received)).await;
        let response = received.map(|(head, body)| Response {
            status: head.status,
            headers: head.headers,
            body: body.into(),
        });
        match (end, response) {
            (Ok(Ok(())), Some(response)) => Ok(response),
            (Ok(Err(why)), part) => Err(Silence::Broken(format!("{why:#}"), part.map(Box::new))),
            (_, part) => Err(Silence::Broken("timed out".to_owned(), part.map(Box::new))),
        }
    }

    /// Leaves what has arrived in `received`, also after a failure.
    async fn converse(self, stream: Stream, received: &mut Option<(Parts, Vec<u8>)>) -> Result<()> {
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let target = format!("{}?{}", self.path, self.parameters());
        let mut request = http::Request::builder().method(self.method);
        request = request.uri(target.trim_end_matches('?'));
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        let Self { body, pause, .. } = self;
        let pieces: Vec<_> = body.chunks(PIECE).map(|it| body.slice_ref(it)).collect();
        let frames = futures::stream::iter(pieces).then(move |piece| async move {
            if !pause.is_zero() {
                sleep(pause).await;
            }
            Ok::<_, Infallible>(Frame::data(piece))
        });
        let request = request.header("content-length", body.len());
        let request = request.body(StreamBody::new(frames.boxed()))?;
        let (head, mut incoming) = sender.send_request(request).await?.into_parts();
        let (_, body) = received.insert((head, Vec::new()));
        while let Some(frame) = incoming.frame().await {
            let piece = frame?.into_data().unwrap_or_default();
            body.extend_from_slice(&piece);
            if !pause.is_zero() {
                sleep(pause.mul_f64(piece.len() as f64 / PIECE as f64)).await;
            }
        }
        Ok(())
    }
}

impl Response {
    /// The value of a header without quotes; empty if it is absent.
    pub(crate) fn header(&self, name: &str) -> &str {
        let value = self.headers.get(name).and_then(|it| it.to_str().ok());
        value.unwrap_or_default().trim_matches('"')
    }

    pub(crate) fn text(&self) -> &str {
        str::from_utf8(&self.body).unwrap_or_default()
    }

    /// The S3 error code; empty if there is none.
    pub(crate) fn code(&self) -> &str {
        element(self.text(), "Code")
    }
}

/// The contents of the XML elements with a name.
pub(crate) fn elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let (open, close) = (format!("<{name}>"), format!("</{name}>"));
    let rests = xml.split(&open).skip(1);
    rests
        .filter_map(|rest| Some(rest.split_once(&close)?.0))
        .collect()
}

/// The content of the first such element, without quotes; empty if there is none.
pub(crate) fn element<'a>(xml: &'a str, name: &str) -> &'a str {
    let text = elements(xml, name).first().copied().unwrap_or_default();
    text.trim_matches('"')
        .trim_start_matches("&quot;")
        .trim_end_matches("&quot;")
}

/// The admin API of a process.
#[derive(Clone, Copy)]
pub(crate) struct Admin(pub(crate) Host);

impl Admin {
    pub(crate) async fn get(self, path: impl Display) -> Result<Value> {
        Ok(serde_json::from_slice(
            &self.send("GET", path, Vec::new()).await?,
        )?)
    }

    pub(crate) async fn post(self, path: impl Display, body: Value) -> Result<Value> {
        let response = self.send("POST", path, body.to_string().into()).await?;
        Ok(serde_json::from_slice(&response)?)
    }

    /// The entries of a list.
    pub(crate) async fn list(self, path: &str) -> Result<Vec<Value>> {
        Ok(serde_json::from_value(self.get(path).await?)?)
    }

    pub(crate) async fn send(
        self,
        method: &'static str,
        path: impl Display,
        body: Vec<u8>,
    ) -> Result<Bytes> {
        self.send_as((USER, PASSWORD), method, path, body).await
    }

    pub(crate) async fn send_as(
        self,
        (user, password): (&str, &str),
        method: &'static str,
        path: impl Display,
        body: Vec<u8>,
    ) -> Result<Bytes> {
        let login = BASE64.encode(format!("{user}:{password}"));
        let request = request(method, format_args!("admin/v1/{path}"))
            .header("host", self.0.port(ADMIN_PORT))
            .header("authorization", format_args!("Basic {login}"))
            .header("content-type", "application/json")
            .body(body);
        let response = request.exchange(self.0, ADMIN_PORT).await;
        let response = response.with_context(|| format!("{method} {path}"))?;
        let (status, text) = (response.status, response.text());
        ensure!(status.is_success(), "{method} {path}: {status} {text}");
        Ok(response.body)
    }
}
