//! How the processes of a cluster authenticate each other: a credential on every request, and
//! mutual TLS under an authority that is derived from that credential.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderValue;
use parking_lot::RwLock;
use rustls::client::Resumption;
use rustls::pki_types::UnixTime;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq as _;

use super::authority::Authority;
use super::restrictions::is_rustls_only;
use super::{TlsError, provider};

/// The name in every process's certificate. It selects peer TLS on the admin port.
pub const SERVER_NAME: &str = "peer.enfilade.internal";

/// The age at which a certificate is replaced.
const RENEWAL_AGE: Duration = Duration::from_secs(24 * 3600);

/// Whether a process uses TLS towards its peers. It accepts TLS in every mode.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Connects in plaintext.
    #[default]
    Off,
    /// Connects with TLS, and accepts plaintext.
    Enabled,
    /// Connects with TLS, and refuses plaintext.
    Required,
    /// The cluster's mode is not known yet. Connects with TLS, which every peer accepts.
    Unknown,
}

/// How a connection to a peer is opened. A connection must not be reused for another value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// Without TLS.
    Plaintext,
    /// With TLS.
    Tls,
}

/// Why a peer's request is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The credential is not accepted.
    #[error(
        "the cluster credential is missing or wrong; if the token was rotated, configure the one \
         that `enfilade cluster token` prints"
    )]
    Credential,
    /// The request did not arrive over mutual TLS.
    #[error("the cluster requires mutual TLS, but the request arrived without it")]
    Plaintext,
}

/// The credentials, certificate and mode of a process. Clones share them.
#[derive(Clone)]
pub struct PeerTls(Arc<RwLock<State>>);

struct State {
    mode: Mode,
    /// The credential that is sent, and that issues this process's certificate.
    current: Credential,
    /// Also accepted while the token is rotated.
    other: Option<Credential>,
    issued: Issued,
}

struct Credential {
    header: HeaderValue,
    authority: Authority,
}

/// The configurations for one certificate.
#[derive(Clone)]
pub(super) struct Issued {
    at: Duration,
    pub(super) server: Arc<ServerConfig>,
    pub(super) client: Arc<ClientConfig>,
}

impl PeerTls {
    /// Issues a certificate under the authority of `credential`.
    ///
    /// # Errors
    /// When the credential is empty or not a valid header value.
    pub fn new(credential: &str, mode: Mode) -> Result<Self, TlsError> {
        let current = Credential::new(credential)?;
        let issued = Issued::new(&current, None, now())?;
        Ok(Self(Arc::new(RwLock::new(State {
            mode,
            current,
            other: None,
            issued,
        }))))
    }

    /// Sends `current` from now on, and accepts only it and `other`.
    ///
    /// # Errors
    /// As for [`PeerTls::new`]; nothing changes then.
    pub fn set_credentials(&self, current: &str, other: Option<&str>) -> Result<(), TlsError> {
        let current = Credential::new(current)?;
        let other = other.map(Credential::new).transpose()?;
        let issued = Issued::new(&current, other.as_ref(), now())?;
        let mut state = self.0.write();
        (state.current, state.other, state.issued) = (current, other, issued);
        Ok(())
    }

    /// The current mode.
    pub fn mode(&self) -> Mode {
        self.0.read().mode
    }

    /// Changes the mode for all further requests.
    pub fn set_mode(&self, mode: Mode) {
        self.0.write().mode = mode;
    }

    /// The protocol for the next request to a peer.
    pub fn protocol(&self) -> Protocol {
        match self.mode() {
            Mode::Off => Protocol::Plaintext,
            Mode::Enabled | Mode::Required | Mode::Unknown => Protocol::Tls,
        }
    }

    /// The `Authorization` header for the next request to a peer.
    pub fn authorization(&self) -> HeaderValue {
        self.0.read().current.header.clone()
    }

    /// Checks the `Authorization` header of a request in constant time. `secure` says whether it
    /// arrived over peer TLS.
    ///
    /// # Errors
    /// When the request must be refused.
    pub fn admit(&self, authorization: &[u8], secure: bool) -> Result<(), Rejection> {
        let state = self.0.read();
        if state.mode == Mode::Required && !secure {
            return Err(Rejection::Plaintext);
        }
        let matches = |one: &Credential| bool::from(one.header.as_bytes().ct_eq(authorization));
        match matches(&state.current) | state.other.as_ref().is_some_and(matches) {
            true => Ok(()),
            false => Err(Rejection::Credential),
        }
    }

    /// The configuration for accepting a connection. It demands a client certificate.
    pub fn server_config(&self) -> Arc<ServerConfig> {
        self.issued(now()).server
    }

    /// The configuration for opening a connection to [`SERVER_NAME`].
    pub fn client_config(&self) -> Arc<ClientConfig> {
        self.issued(now()).client
    }

    /// Renews the certificate if it is old, or if the clock has been set back. Renewing on use
    /// needs no timer, so it also works after a suspension.
    pub(super) fn issued(&self, now: Duration) -> Issued {
        let issued = self.0.read().issued.clone();
        if issued.at.abs_diff(now) < RENEWAL_AGE {
            return issued;
        }
        let mut state = self.0.write();
        match Issued::new(&state.current, state.other.as_ref(), now) {
            Ok(renewed) => state.issued = renewed,
            Err(error) => tracing::error!(%error, "failed to renew the peer certificate"),
        }
        state.issued.clone()
    }
}

impl fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PeerTls({:?})", self.mode())
    }
}

impl Credential {
    fn new(credential: &str) -> Result<Self, TlsError> {
        let header = HeaderValue::try_from(format!("Bearer {credential}")).ok();
        let header = header.filter(|_| !credential.is_empty() && credential.is_ascii());
        let mut header = header.ok_or(TlsError::Credential)?;
        header.set_sensitive(true);
        let authority = Authority::derive(credential)?;
        Ok(Self { header, authority })
    }
}

impl Issued {
    fn new(
        current: &Credential,
        other: Option<&Credential>,
        now: Duration,
    ) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        for trusted in std::iter::once(current).chain(other) {
            let certificate = trusted.authority.certificate.clone();
            roots.add(certificate).map_err(TlsError::library)?;
        }
        let (roots, provider) = (Arc::new(roots), provider());
        let (certificate, key) = current.authority.issue(now)?;
        let clients =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .map_err(TlsError::library)?
            .with_client_cert_verifier(clients.build().map_err(TlsError::library)?)
            .with_single_cert(vec![certificate.clone()], key.clone_key())
            .map_err(TlsError::library)?;
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(TlsError::library)?
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate], key)
            .map_err(TlsError::library)?;
        // All peers have the same name, so a session could not be matched to its server.
        client.resumption = Resumption::disabled();
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        server.ignore_client_order = true;
        // This lets `TlsStream` take over the connections.
        server.enable_secret_extraction = !is_rustls_only();
        client.enable_secret_extraction = server.enable_secret_extraction;
        Ok(Self {
            at: now,
            server: Arc::new(server),
            client: Arc::new(client),
        })
    }
}

/// The clock that rustls validates certificates with.
pub(super) fn now() -> Duration {
    Duration::from_secs(UnixTime::now().as_secs())
}
