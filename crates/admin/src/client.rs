//! A client of the admin API.

use std::error::Error;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use base64::Engine as _;
use bytes::Bytes;
use enfilade_crypto::tls::client;
use enfilade_crypto::tls::connector::PeerConnector;
use enfilade_crypto::tls::peer::Protocol;
use enfilade_host::credentials::RootCredentials;
use enfilade_host::layout::Layout;
use enfilade_host::run_file::RunFile;
use enfilade_host::security::AUTHORITY_FILE;
use enfilade_host::transport::Transport;
use enfilade_remote::find_cause;
use futures::future::BoxFuture;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Method, Request, Response, StatusCode, Uri};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::model::ErrorBody;
use crate::model::security::Authorities;
use crate::signature::{Message, Signer};

/// The maximum response size; enough to list a million volumes.
const RESPONSE_MAX: usize = 512 << 20;

/// Long enough to start an enclosure, which reads its logs.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// An authenticated client of one admin API endpoint.
pub struct AdminClient {
    base: String,
    /// The file whose certificates an https client trusts besides those of the system and the host.
    ca_file: Option<PathBuf>,
    authentication: Authentication,
    pool: Pool,
}

/// An error response of the admin API.
#[derive(Debug)]
#[non_exhaustive]
pub struct Refusal {
    /// Its status.
    pub status: StatusCode,
    text: String,
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Refusal {}

enum Authentication {
    Signed(Signer),
    /// The current cluster token, by HTTP Basic.
    Token(Transport),
}

enum Pool {
    Https(Client<HttpsConnector<HttpConnector>, Full<Bytes>>),
    /// Plaintext or mutual TLS.
    Direct(Client<PeerConnector, Full<Bytes>>),
}

impl AdminClient {
    /// Creates a client for `url`, such as `https://s3.example.com:9001`, which trusts the
    /// certificates in a PEM text besides those of the system.
    ///
    /// # Errors
    /// When `url` or the text is malformed.
    pub fn new(url: &str, ca_pem: &str, signer: Signer) -> Result<Self> {
        let uri = parse_url(url)?;
        let https = uri.scheme_str() == Some("https");
        let builder = Client::builder(TokioExecutor::new());
        let pool = if https {
            let config = client::config_from_pem(ca_pem)?;
            let mut tcp = HttpConnector::new();
            tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
            tcp.set_nodelay(true);
            tcp.enforce_http(false);
            Pool::Https(builder.build(HttpsConnector::from((tcp, config))))
        } else {
            Pool::Direct(builder.build(PeerConnector::plaintext(CONNECT_TIMEOUT)))
        };
        Ok(Self {
            base: url.trim_end_matches('/').to_owned(),
            ca_file: None,
            authentication: Authentication::Signed(signer),
            pool,
        })
    }

    /// Creates the client of a command, which trusts `ca_file` and the authorities in the state
    /// folder `state`, if it can read that.
    ///
    /// # Errors
    /// When `url` or the file with certificates is malformed.
    pub fn on_host(
        url: &str,
        ca_file: Option<&Path>,
        state: &Path,
        signer: Signer,
    ) -> Result<Self> {
        let is_https = parse_url(url)?.scheme_str() == Some("https");
        let given = ca_file.filter(|_| is_https).map(client::read).transpose();
        let given = given.context("--ca-cert (ENFILADE_CA_CERT)")?;
        let own = client::read(&state.join(AUTHORITY_FILE));
        let trusted = given.unwrap_or_default() + &own.unwrap_or_default();
        Ok(Self {
            ca_file: ca_file.filter(|_| is_https).map(Path::to_owned),
            ..Self::new(url, &trusted, signer)?
        })
    }

    /// Like [`Self::on_host`] for the folder of `up`. If `url` leads to that cluster, and it has a
    /// certificate of its own, the client uses https and by default trusts that certificate.
    ///
    /// # Errors
    /// As for that.
    pub fn for_command(
        url: &str,
        ca_file: Option<&Path>,
        layout: &Layout,
        signer: Signer,
    ) -> Result<Self> {
        let (uri, link) = (parse_url(url)?, layout.certificate_link());
        match uri.authority() {
            Some(authority) if link.exists() && is_embedded(&uri, layout) => {
                let url = format!("https://{authority}");
                Self::on_host(&url, ca_file.or(Some(&link)), layout.root(), signer)
            }
            _ => Self::on_host(url, ca_file, layout.root(), signer),
        }
    }

    /// The cluster's certificate authorities in PEM form; empty if it has none.
    ///
    /// # Errors
    /// As for [`AdminClient::get`].
    pub async fn authorities(&self) -> Result<String> {
        match self.get::<Authorities>("ca").await {
            Ok(authorities) => Ok(authorities.pem),
            // An earlier release lacks the route, and refuses it to most users.
            Err(error) if error.downcast_ref().is_some_and(is_without_authority) => {
                Ok(String::new())
            }
            Err(error) => Err(error),
        }
    }

    /// The URL of the admin API.
    pub fn url(&self) -> &str {
        &self.base
    }

    /// The file with additional trusted certificates, if any.
    pub fn ca_file(&self) -> Option<&Path> {
        self.ca_file.as_deref()
    }

    /// Creates a short-lived client for the internal routes of the process at `host:port`. It uses
    /// mutual TLS if the cluster does, or with `force_tls`.
    ///
    /// # Errors
    /// When `address` is malformed.
    pub fn peer(address: &str, transport: &Transport, force_tls: bool) -> Result<Self> {
        let base = format!("http://{address}");
        let protocol = match force_tls {
            true => Protocol::Tls,
            false => transport.tls().protocol(),
        };
        let connector = PeerConnector::new(transport.tls(), protocol, CONNECT_TIMEOUT);
        Ok(Self {
            base,
            ca_file: None,
            authentication: Authentication::Token(transport.clone()),
            pool: Pool::Direct(Client::builder(TokioExecutor::new()).build(connector)),
        })
    }

    /// Authenticates as a user instead of with the cluster token.
    pub fn signed_with(self, credentials: &RootCredentials) -> Self {
        Self {
            authentication: Authentication::Signed(Signer::new(credentials)),
            ..self
        }
    }

    /// Sends a GET request to `path` below `/admin/v1/` and decodes the JSON response.
    ///
    /// # Errors
    /// When the API returns an error, is unreachable or times out.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.request_json(Method::GET, path, Bytes::new()).await
    }

    /// Sends a POST request with a JSON body and decodes the JSON response.
    ///
    /// # Errors
    /// As for [`AdminClient::get`]. The operation may have been applied if no response arrives.
    pub async fn post<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T> {
        let body = serde_json::to_vec(body).context("failed to encode the request")?;
        self.request_json(Method::POST, path, Bytes::from(body))
            .await
    }

    /// Sends a POST request with binary request and response bodies.
    ///
    /// # Errors
    /// As for [`AdminClient::get`].
    pub async fn post_bytes(&self, path: &str, body: Vec<u8>) -> Result<Bytes> {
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
        ensure!(status.is_success(), self.refusal(status, &bytes));
        Ok(bytes)
    }

    fn refusal(&self, status: StatusCode, body: &[u8]) -> Refusal {
        let failure = serde_json::from_slice::<ErrorBody>(body);
        let text = failure.map_or_else(|_| format!("HTTP status {status}"), |f| f.error);
        let text = format!("{}: {text}", self.base);
        Refusal { status, text }
    }

    /// The epoch in which a NAS volume is attached to a bucket. It needs no valid credentials.
    ///
    /// # Errors
    /// As for [`AdminClient::get`].
    pub async fn nas_epoch(&self, bucket: &str, volume: u64) -> Result<Option<u32>> {
        let path = format!("/nas/{bucket}/{volume}/epoch");
        let (status, bytes) = self.send(Method::GET, &path, Bytes::new()).await?;
        let text = format!("{}: HTTP status {status}", self.base);
        ensure!(status.is_success(), Refusal { status, text });
        Ok(serde_json::from_slice(&bytes)?)
    }

    /// Asks for the targets of service discovery as Prometheus does: by HTTP Basic as `login`, or
    /// without credentials. `None` if that is refused.
    ///
    /// # Errors
    /// As for [`AdminClient::get`].
    pub async fn discover(
        &self,
        login: Option<&RootCredentials>,
    ) -> Result<Option<Vec<serde_json::Value>>> {
        let path = "/prometheus/targets";
        let exchange = async {
            let headers = match login {
                Some(login) => basic(login)?,
                None => HeaderMap::new(),
            };
            let sent = self.send_once(&Method::GET, path, Bytes::new(), headers);
            let response = sent.await?;
            let status = response.status();
            if matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
                return Ok(None);
            }
            let body = Limited::new(response.into_body(), RESPONSE_MAX);
            let body = body.collect().await;
            let body = body.map_err(|error| anyhow!("failed to read the response: {error}"))?;
            let body = body.to_bytes();
            ensure!(status.is_success(), self.refusal(status, &body));
            Ok(Some(serde_json::from_slice(&body)?))
        };
        let targets = timeout(REQUEST_TIMEOUT, exchange).await;
        targets.with_context(|| format!("request to the admin API at {} timed out", self.base))?
    }

    /// The metrics of the process, as text.
    ///
    /// # Errors
    /// As for [`AdminClient::get`].
    pub async fn metrics(&self) -> Result<String> {
        let (status, bytes) = self.send(Method::GET, "/metrics", Bytes::new()).await?;
        ensure!(status.is_success(), self.refusal(status, &bytes));
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Whether the probe `/health/PART` succeeds within two seconds.
    pub async fn is(&self, part: &str) -> bool {
        let path = format!("/health/{part}");
        let sent = self.send(Method::GET, &path, Bytes::new());
        let sent = timeout(Duration::from_secs(2), sent).await;
        matches!(sent, Ok(Ok((status, _))) if status.is_success())
    }

    fn send<'a>(
        &'a self,
        method: Method,
        path: &'a str,
        body: Bytes,
    ) -> BoxFuture<'a, Result<(StatusCode, Bytes)>> {
        Box::pin(async move {
            let send = |headers| self.send_once(&method, path, body.clone(), headers);
            let exchange = async {
                let response = match &self.authentication {
                    Authentication::Signed(signer) => {
                        let message = Message {
                            method: &method,
                            target: path,
                            body: &body,
                        };
                        signer.exchange(message, send).await?
                    }
                    Authentication::Token(transport) => {
                        send(basic(&transport.credentials())?).await?
                    }
                };
                let status = response.status();
                let body = Limited::new(response.into_body(), RESPONSE_MAX)
                    .collect()
                    .await;
                let body = body.map_err(|error| anyhow!("failed to read the response: {error}"))?;
                Ok((status, body.to_bytes()))
            };
            let response = timeout(REQUEST_TIMEOUT, exchange).await;
            response
                .with_context(|| format!("request to the admin API at {} timed out", self.base))?
        })
    }

    async fn send_once(
        &self,
        method: &Method,
        path: &str,
        body: Bytes,
        headers: HeaderMap,
    ) -> Result<Response<Incoming>> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.base))
            .header(CONTENT_TYPE, "application/json")
            .body(Full::new(body))
            .context("failed to build the request")?;
        request.headers_mut().extend(headers);
        let response = match &self.pool {
            Pool::Https(client) => client.request(request),
            Pool::Direct(client) => client.request(request),
        };
        response.await.map_err(|error| {
            let is_cut = |cause: &(dyn Error + 'static)| {
                let cause = find_cause::<io::Error>(cause);
                cause.is_some_and(|cause| cause.kind() == io::ErrorKind::UnexpectedEof)
            };
            let inner = find_cause::<io::Error>(&error).and_then(io::Error::get_ref);
            let advice = match find_cause(&error) {
                Some(rustls::Error::InvalidCertificate(_)) => {
                    " (pass its authority with --ca-cert; `enfilade security ca` prints the \
                     cluster's on a node)"
                }
                _ if error.is_connect()
                    && (is_cut(&error) || inner.is_some_and(|it| is_cut(it))) =>
                {
                    " (if the process has no certificate, use http://)"
                }
                _ => "",
            };
            let error = anyhow!(error);
            error.context(format!(
                "cannot reach the admin API at {}{advice}",
                self.base
            ))
        })
    }
}

fn is_without_authority(refusal: &Refusal) -> bool {
    matches!(refusal.status.as_u16(), 403 | 404 | 409)
}

fn parse_url(url: &str) -> Result<Uri> {
    let uri: Uri = url
        .parse()
        .with_context(|| format!("'{url}' is not a valid URL"))?;
    ensure!(
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.host().is_some()
            && uri.path() == "/",
        "'{url}' is not of the form http://host:port or https://host:port"
    );
    Ok(uri)
}

fn ip_of(uri: &Uri) -> Option<IpAddr> {
    uri.host()?.trim_matches(['[', ']']).parse().ok()
}

fn is_loopback(uri: &Uri) -> bool {
    uri.host() == Some("localhost") || ip_of(uri).is_some_and(|ip| ip.is_loopback())
}

/// Whether `uri` is the admin address of the embedded cluster in `layout`.
fn is_embedded(uri: &Uri, layout: &Layout) -> bool {
    RunFile::read(layout).ok().flatten().is_some_and(|run| {
        uri.port_u16() == Some(run.admin.port())
            && (is_loopback(uri) || ip_of(uri) == Some(run.admin.ip()))
    })
}

fn basic(RootCredentials { user, password }: &RootCredentials) -> Result<HeaderMap> {
    let pair = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
    let mut value = HeaderValue::try_from(format!("Basic {pair}"))?;
    value.set_sensitive(true);
    Ok(HeaderMap::from_iter([(AUTHORIZATION, value)]))
}
