//! An operator's certificate in a pair of files, which may be replaced while it is served.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::TlsError;
use super::certificate::{Certificate, KeyPairPem, Unusable};
use super::peer::now;
use super::pem::Pem;

/// A certificate and key from PEM files. Clones share them, and see every reload.
#[derive(Clone)]
pub struct CertificateFiles(Arc<Shared>);

struct Shared {
    paths: Paths,
    loaded: Mutex<(KeyPairPem, Arc<Certificate>)>,
    /// Why the last reload changed nothing.
    refusal: Mutex<Option<TlsError>>,
}

impl CertificateFiles {
    /// Reads a certificate chain and its private key. It accepts one that fails
    /// [`Certificate::check`], because that is no reason to keep a node's drives out of service.
    ///
    /// # Errors
    /// When a file is unreadable or malformed, or the key does not match the certificate.
    pub fn load(certificate_file: &Path, key_file: &Path) -> Result<Self, TlsError> {
        let paths = Paths(certificate_file.to_owned(), key_file.to_owned());
        let pair = paths.read()?;
        let certificate = paths.parse(&pair)?;
        Ok(Self(Arc::new(Shared {
            paths,
            loaded: Mutex::new((pair, Arc::new(certificate))),
            refusal: Mutex::default(),
        })))
    }

    /// Reads the files again, and returns whether they have changed. Blocks on the file system.
    ///
    /// # Errors
    /// As for [`Self::load`], and when clients would refuse the new certificate but not the
    /// previous one. The previous one then stays in use.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let result = self.replace();
        *self.0.refusal.lock() = result.as_ref().err().cloned();
        result
    }

    fn replace(&self) -> Result<bool, TlsError> {
        let paths = &self.0.paths;
        let pair = paths.read()?;
        if self.0.loaded.lock().0 == pair {
            return Ok(false);
        }
        let (previous, new) = (self.certificate(), paths.parse(&pair)?);
        if previous.check(now()).is_ok() {
            let checked = new.check_as_successor(&previous, now());
            checked.map_err(|cause| paths.blame(Unusable::Chain(cause)))?;
        }
        *self.0.loaded.lock() = (pair, Arc::new(new));
        Ok(true)
    }

    /// The certificate in use.
    pub fn certificate(&self) -> Arc<Certificate> {
        Arc::clone(&self.0.loaded.lock().1)
    }

    /// The texts of that certificate and of its key.
    pub fn pair(&self) -> KeyPairPem {
        self.0.loaded.lock().0.clone()
    }

    /// Why the present content of the files is not in use.
    pub fn refusal(&self) -> Option<TlsError> {
        self.0.refusal.lock().clone()
    }

    /// The path of the certificate chain.
    pub fn certificate_file(&self) -> &Path {
        &self.0.paths.0
    }
}

impl fmt::Debug for CertificateFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CertificateFiles({})", self.certificate_file().display())
    }
}

/// The certificate file and the key file.
struct Paths(PathBuf, PathBuf);

impl Paths {
    fn blame(&self, error: Unusable) -> TlsError {
        let Self(chain, key) = self;
        match error {
            Unusable::Chain(cause) => TlsError::Certificate {
                path: chain.clone(),
                cause,
            },
            Unusable::Key(cause) => TlsError::Key {
                path: key.clone(),
                cause,
            },
        }
    }

    fn read(&self) -> Result<KeyPairPem, TlsError> {
        let chain = Pem::read(&self.0).map_err(|cause| self.blame(Unusable::Chain(cause)))?;
        let key = Pem::read(&self.1).map_err(|cause| self.blame(Unusable::Key(cause)))?;
        Ok(KeyPairPem {
            chain: chain.text(),
            key: key.text(),
        })
    }

    fn parse(&self, pair: &KeyPairPem) -> Result<Certificate, TlsError> {
        Certificate::parse(pair).map_err(|error| self.blame(error))
    }
}
