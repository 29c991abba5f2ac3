//! TLS by rustls: for clients of S3 and the admin API, for requests to external services, and
//! between the processes of a cluster.

mod authority;
pub mod certificate;
pub mod client;
pub mod client_authority;
pub mod connector;
pub mod files;
mod handshake;
pub mod http;
pub mod peer;
mod pem;
mod record;
mod restrictions;
pub mod server;
mod stream;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;

use rustls::CipherSuite;
use rustls::crypto::CryptoProvider;
pub use rustls::{ClientConfig, ServerConfig};

pub use self::handshake::accept;
pub use self::restrictions::{permitted_algorithms, restrict_to_aes_256, restrict_to_rustls};
pub use self::stream::{SEND_MEMORY, TlsStream};
#[cfg(any(test, feature = "test-util"))]
pub use self::stream::{differential::fuzz_against_rustls, fuzz::fuzz};

/// A TLS configuration could not be built.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// A certificate file is unreadable or malformed.
    #[error("cannot use the certificate file {}: {cause}", path.display())]
    Certificate {
        /// The file.
        path: PathBuf,
        /// The cause.
        cause: String,
    },
    /// A key file is unreadable or malformed, or does not match its certificate.
    #[error("cannot use the key file {}: {cause}", path.display())]
    Key {
        /// The file.
        path: PathBuf,
        /// The cause.
        cause: String,
    },
    /// The cluster's credential is empty or not printable ASCII.
    #[error("the cluster credential must be printable ASCII, and not empty")]
    Credential,
    /// The TLS library failed.
    #[error("cannot configure TLS: {0}")]
    Library(String),
}

impl TlsError {
    fn library(error: impl std::fmt::Display) -> Self {
        Self::Library(error.to_string())
    }
}

/// The permitted algorithms, with the cipher suites that cost this CPU least first.
fn provider() -> Arc<CryptoProvider> {
    let mut provider = permitted_algorithms();
    provider
        .cipher_suites
        .sort_by_key(|suite| match suite.suite() {
            CipherSuite::TLS13_CHACHA20_POLY1305_SHA256
            | CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256
            | CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256 => match accelerates_aes() {
                true => 3,
                false => 0,
            },
            CipherSuite::TLS13_AES_128_GCM_SHA256
            | CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256
            | CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 => 1,
            _ => 2,
        });
    Arc::new(provider)
}

fn accelerates_aes() -> bool {
    std::cfg_select! {
        target_arch = "x86_64" => is_x86_feature_detected!("aes"),
        target_arch = "aarch64" => std::arch::is_aarch64_feature_detected!("aes"),
        _ => false,
    }
}
