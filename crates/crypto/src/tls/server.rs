//! The certificate that S3 and the admin API present to their clients.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::pem::Pem;
use super::{TlsError, provider};

/// A certificate and key from PEM files. Clones share them, and see every reload.
#[derive(Clone)]
pub struct ServerTls(Arc<Shared>);

struct Shared {
    certificate_file: PathBuf,
    key_file: PathBuf,
    loaded: Mutex<(Files, Arc<ServerConfig>)>,
}

#[derive(PartialEq, Eq)]
struct Files {
    certificate: Pem,
    key: Pem,
}

impl ServerTls {
    /// Reads and validates a certificate chain and its private key.
    ///
    /// # Errors
    /// When a file is unreadable or malformed, or the key does not match the certificate.
    pub fn load(certificate_file: &Path, key_file: &Path) -> Result<Self, TlsError> {
        let paths = Paths(certificate_file, key_file);
        let files = paths.read()?;
        let config = paths.parse(&files)?;
        Ok(Self(Arc::new(Shared {
            certificate_file: certificate_file.to_owned(),
            key_file: key_file.to_owned(),
            loaded: Mutex::new((files, config)),
        })))
    }

    /// Reads the files again, and returns whether they have changed. Blocks on the file system.
    ///
    /// # Errors
    /// As for [`ServerTls::load`]. The previous certificate then stays in use.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let paths = Paths(&self.0.certificate_file, &self.0.key_file);
        let files = paths.read()?;
        if self.0.loaded.lock().0 == files {
            return Ok(false);
        }
        let config = paths.parse(&files)?;
        *self.0.loaded.lock() = (files, config);
        Ok(true)
    }

    /// The configuration for a new connection.
    pub fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.0.loaded.lock().1)
    }

    /// The path of the certificate chain.
    pub fn certificate_file(&self) -> &Path {
        &self.0.certificate_file
    }
}

impl fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ServerTls({})", self.certificate_file().display())
    }
}

/// The certificate file and the key file.
struct Paths<'a>(&'a Path, &'a Path);

impl Paths<'_> {
    fn bad_certificate(&self, cause: String) -> TlsError {
        let path = self.0.to_owned();
        TlsError::Certificate { path, cause }
    }

    fn bad_key(&self, cause: String) -> TlsError {
        let path = self.1.to_owned();
        TlsError::Key { path, cause }
    }

    fn read(&self) -> Result<Files, TlsError> {
        Ok(Files {
            certificate: Pem::read(self.0).map_err(|cause| self.bad_certificate(cause))?,
            key: Pem::read(self.1).map_err(|cause| self.bad_key(cause))?,
        })
    }

    fn parse(&self, files: &Files) -> Result<Arc<ServerConfig>, TlsError> {
        let chain = files.certificate.chain();
        let chain = chain.map_err(|cause| self.bad_certificate(cause))?;
        let key = files.key.key().map_err(|cause| self.bad_key(cause))?;
        let provider = provider();
        let pair = CertifiedKey::from_der(chain, key, &provider).map_err(|error| {
            self.bad_key(match error {
                rustls::Error::InconsistentKeys(_) => format!(
                    "the key does not belong to the first certificate in {}",
                    self.0.display()
                ),
                _ => "expected an RSA key of at least 2048 bits, or an ECDSA or Ed25519 key".into(),
            })
        })?;
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(TlsError::library)?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(pair)));
        // As on AWS. HTTP/2 would put all transfers of a client into one flow-control window.
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        config.ignore_client_order = true;
        Ok(Arc::new(config))
    }
}
