//! A client of the admin API.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use base64::Engine as _;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Method, Request, StatusCode, Uri};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::admin::model::ErrorBody;
use crate::credentials::RootCredentials;

/// The maximum response size; enough to list a million volumes.
const RESPONSE_MAX: usize = 512 << 20;

/// Long enough to start an enclosure, which reads its logs.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

/// An authenticated client of one admin API endpoint.
pub(crate) struct AdminClient {
    base: String,
    authorization: String,
    client: Client<HttpConnector, Full<Bytes>>,
}

impl AdminClient {
    /// Creates a client for `url`, such as `http://127.0.0.1:9001`.
    ///
    /// # Errors
    /// When `url` is not of the form `http://host:port`.
    pub(crate) fn new(url: &str, credentials: &RootCredentials) -> Result<Self> {
        let uri: Uri = url
            .parse()
            .with_context(|| format!("'{url}' is not a valid URL"))?;
        ensure!(
            uri.scheme_str() == Some("http") && uri.host().is_some() && uri.path() == "/",
            "'{url}' is not of the form http://host:port"
        );
        let pair = format!("{}:{}", credentials.user, credentials.password);
        let encoded = base64::engine::general_purpose::STANDARD.encode(pair);
        let mut connector = HttpConnector::new();
        connector.set_connect_timeout(Some(Duration::from_secs(5)));
        Ok(Self {
            base: url.trim_end_matches('/').to_owned(),
            authorization: format!("Basic {encoded}"),
            client: Client::builder(TokioExecutor::new()).build(connector),
        })
    }

    /// Sends a GET request to `path` below `/admin/v1/` and decodes the JSON response.
    ///
    /// # Errors
    /// When the API returns an error, is unreachable or times out.
    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.request_json(Method::GET, path, Bytes::new()).await
    }

    /// Sends a POST request with a JSON body and decodes the JSON response.
    ///
    /// # Errors
    /// As for [`AdminClient::get`]. The operation may have been applied if no response arrives.
    pub(crate) async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T> {
        let body = serde_json::to_vec(body).context("failed to encode the request")?;
        self.request_json(Method::POST, path, Bytes::from(body))
            .await
    }

    /// Sends a POST request with binary request and response bodies.
    ///
    /// # Errors
    /// As for [`AdminClient::get`].
    pub(crate) async fn post_bytes(&self, path: &str, body: Vec<u8>) -> Result<Bytes> {
        self.exchange(Method::POST, path, Bytes::from(body)).await
    }

    async fn request_json<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<T> {
        let bytes = self.exchange(method, path, body).await?;
        serde_json::from_slice(&bytes)
            .with_context(|| format!("{}: failed to decode the response", self.base))
    }

    async fn exchange(&self, method: Method, path: &str, body: Bytes) -> Result<Bytes> {
        let (status, bytes) = self
            .send(method, &format!("/admin/v1/{path}"), body)
            .await?;
        if !status.is_success() {
            let failure = serde_json::from_slice::<ErrorBody>(&bytes);
            let text = failure.map_or_else(|_| format!("HTTP status {status}"), |f| f.error);
            bail!("{}: {text}", self.base);
        }
        Ok(bytes)
    }

    /// Whether the probe `/health/PART` succeeds within two seconds.
    pub(crate) async fn is(&self, part: &str) -> bool {
        let path = format!("/health/{part}");
        let sent = self.send(Method::GET, &path, Bytes::new());
        let sent = timeout(Duration::from_secs(2), sent).await;
        matches!(sent, Ok(Ok((status, _))) if status.is_success())
    }

    async fn send(&self, method: Method, path: &str, body: Bytes) -> Result<(StatusCode, Bytes)> {
        let request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.base))
            .header(AUTHORIZATION, &self.authorization)
            .header(CONTENT_TYPE, "application/json")
            .body(Full::new(body))
            .context("failed to build the request")?;
        let exchange = async {
            let response = self.client.request(request).await.map_err(|error| {
                anyhow!(error).context(format!("cannot reach the admin API at {}", self.base))
            })?;
            let status = response.status();
            let body = Limited::new(response.into_body(), RESPONSE_MAX)
                .collect()
                .await;
            let body = body.map_err(|error| anyhow!("failed to read the response: {error}"))?;
            Ok((status, body.to_bytes()))
        };
        let response = timeout(REQUEST_TIMEOUT, exchange).await;
        response.with_context(|| format!("request to the admin API at {} timed out", self.base))?
    }
}
