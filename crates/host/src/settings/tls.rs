//! The `[tls]` section, and the flags of `up` that correspond to it.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, bail};
use clap::Args;
use enfilade_crypto::tls::files::CertificateFiles;
use enfilade_crypto::tls::{TlsError, restrict_to_aes_256, restrict_to_rustls};
use http::Uri;
use serde::{Deserialize, Serialize};

/// TLS for the clients of S3 and the admin API, and restrictions on all connections.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TlsConfig {
    /// The PEM certificate, followed by those of its issuers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cert: Option<PathBuf>,
    /// The PEM private key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
    /// Whether the process refuses plaintext on every port, and never sends any to a peer.
    pub required: bool,
    /// Whether rustls also frames the records between processes, instead of our faster layer.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub rustls_only: bool,
    /// Whether AES-256-GCM is the only cipher that the process offers and accepts.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub aes256_only: bool,
}

/// The TLS flags of `up`.
#[derive(Debug, Clone, Args)]
pub struct TlsFlags {
    /// Serves S3 and the admin API over https with this PEM certificate chain; reloaded on change.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// PEM private key of --tls-cert.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Refuses plaintext on the admin port and between processes.
    #[arg(long, requires = "tls_cert")]
    tls_required: bool,
    /// Uses rustls between processes too, instead of Enfilade's faster record layer.
    #[arg(long)]
    tls_rustls_only: bool,
    /// Offers and accepts only AES-256-GCM on all TLS connections.
    #[arg(long)]
    tls_aes256_only: bool,
}

impl From<&TlsFlags> for TlsConfig {
    fn from(flags: &TlsFlags) -> Self {
        Self {
            cert: flags.tls_cert.clone(),
            key: flags.tls_key.clone(),
            required: flags.tls_required,
            rustls_only: flags.tls_rustls_only,
            aes256_only: flags.tls_aes256_only,
        }
    }
}

impl TlsConfig {
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The section for an enclosure process of `up`, whose only client is Prometheus. It needs the
    /// certificate only if it refuses plaintext.
    pub fn for_child(&self) -> Self {
        let shared = |file: &Option<PathBuf>| {
            let file = file.as_ref().filter(|_| self.required)?;
            std::path::absolute(file).ok()
        };
        Self {
            cert: shared(&self.cert),
            key: shared(&self.key),
            ..*self
        }
    }

    /// Checks that the keys of the section fit together.
    pub(super) fn check(&self) -> Result<()> {
        match (&self.cert, &self.key) {
            (Some(_), None) => bail!("tls.key is missing: tls.cert needs its private key"),
            (None, Some(_)) => bail!("tls.cert is missing: tls.key needs its certificate"),
            _ => Ok(()),
        }
    }

    /// Restricts all TLS connections of this process, and then reads the certificate and its key.
    /// Call it before any TLS client or server is created.
    ///
    /// # Errors
    /// Names the setting whose file is unreadable or malformed.
    pub fn load(&self) -> Result<Option<CertificateFiles>> {
        if self.rustls_only {
            restrict_to_rustls();
        }
        if self.aes256_only {
            restrict_to_aes_256();
        }
        let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.into());
        let files = self.cert.as_deref().zip(self.key.as_deref());
        let load = |(cert, key)| CertificateFiles::load(&absolute(cert), &absolute(key));
        let loaded = files.map(load).transpose();
        loaded.map_err(|error| name_setting(&error))
    }
}

/// Prefixes an error with the setting that it concerns.
pub(crate) fn name_setting(error: &TlsError) -> anyhow::Error {
    match error {
        TlsError::Key { .. } => anyhow!("tls.key (--tls-key): {error}"),
        _ => anyhow!("tls.cert (--tls-cert): {error}"),
    }
}

/// Whether requests to `uri` would leave this machine unencrypted.
pub fn is_exposed(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let local = host.parse().map_or(host == "localhost", |ip: IpAddr| {
        ip.is_loopback() || ip.is_unspecified()
    });
    uri.scheme_str() != Some("https") && !local
}
