//! TLS by rustls: for clients of S3 and the admin API, for requests to external services, and
//! between the processes of a cluster.

mod authority;
pub mod client;
pub mod connector;
pub mod http;
pub mod peer;
mod pem;
pub mod server;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
pub use rustls::{ClientConfig, ServerConfig};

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

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}
