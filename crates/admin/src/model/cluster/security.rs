//! The security settings of the cluster. The types with secrets have no `Debug`.

use enfilade_gateway::ingress::Exposure;
use enfilade_gateway::proxy::{Network, TrustedProxy};
use enfilade_host::transport::policy::Progress;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The settings that all processes share, without their secrets.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct SecurityState {
    /// Whether any host may use plaintext, and read metrics without credentials.
    pub open: bool,
    /// The networks that are served in plaintext, besides loopback.
    pub plaintext_from: Vec<String>,
    pub trusted_proxies: Vec<String>,
    /// The base domain of virtual-hosted-style requests.
    pub domain: Option<String>,
    /// Further names in the certificate of every process.
    pub names: Vec<String>,
    /// Whether every process keeps an audit log; `null` leaves that to each.
    pub audit: Option<bool>,
    /// The URL of Vault's transit engine.
    pub vault: Option<String>,
    /// Its key for SSE-S3.
    pub vault_key: Option<String>,
    /// The operator's certificate.
    pub certificate: Option<CertificateInfo>,
    /// The time at which a new authority takes over, in Unix milliseconds.
    pub next_authority_ms: Option<u64>,
    /// The clients that relied on `open` in the last day. A process forgets them when it restarts.
    pub clients: Vec<OpenClient>,
    /// The admin addresses of the processes that did not respond.
    pub silent: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct CertificateInfo {
    pub names: Vec<String>,
    /// The time at which it or an issuer expires, in Unix milliseconds.
    pub expires_ms: u64,
}

/// A client beyond loopback that uses plaintext, or reads metrics without credentials.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct OpenClient {
    pub address: String,
    /// `s3`, `admin` or `metrics`.
    #[schema(value_type = String)]
    pub uses: Exposure,
    /// The first word of its `User-Agent`.
    pub agent: String,
    /// The time of its last request, in Unix milliseconds.
    pub last_ms: u64,
    /// Whether its address is in `plaintext_from`.
    pub is_in_named_network: bool,
}

/// The body of `POST security`. A field that is absent keeps its value.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SecurityChange {
    #[schema(value_type = Option<Vec<String>>)]
    pub plaintext_from: Option<Vec<Network>>,
    #[schema(value_type = Option<Vec<String>>)]
    pub trusted_proxies: Option<Vec<TrustedProxy>>,
    /// An empty text removes the domain.
    pub domain: Option<String>,
    pub names: Option<Vec<String>>,
    pub audit: Option<bool>,
}

/// The body of a change that is refused while something depends on the present state.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Forced {
    pub force: bool,
}

/// The response of `GET ca`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Authorities {
    /// The certificates that a client must trust, as a PEM file: two during a replacement.
    pub pem: String,
    /// The URL of this process's admin port.
    pub admin: String,
    /// The URL of its S3 port, if it has one.
    pub s3: Option<String>,
}

/// The body of `POST security/rotate-ca`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RotateAuthority {
    /// The time for which the present authority stays in use; at most a year.
    pub overlap_seconds: u64,
}

/// The body of `POST security/certificate`.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetCertificate {
    /// The certificate and its issuers, in PEM form.
    pub chain: String,
    /// The private key, in PEM form.
    pub secret_key: String,
}

/// The body of `POST security/vault`.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetVault {
    pub address: String,
    pub token: String,
    /// The mount path of the transit engine; by default, `transit`.
    pub mount: Option<String>,
    /// The transit key for SSE-S3 and the default KMS key.
    pub key: Option<String>,
    /// The URL of an HTTP proxy.
    pub proxy: Option<String>,
    /// Certificates to trust besides those of the system, in PEM form.
    #[serde(default)]
    pub ca_pem: String,
    /// Whether it may replace a Vault with another address or mount path.
    #[serde(default)]
    pub force: bool,
}

/// The body of `POST security/root-password`.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetRootPassword {
    pub password: String,
    /// Proceeds without the enclosures that do not respond.
    #[serde(default)]
    pub force: bool,
}

/// A change of the root password that has begun. `GET tls` shows its further progress.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RootPasswordChange {
    /// The name of the root user.
    pub user: String,
    pub progress: Progress,
}
