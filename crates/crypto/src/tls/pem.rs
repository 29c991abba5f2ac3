//! Reads PEM files. No error quotes a file, because it may hold a private key.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::ParsedCertificate;
use zeroize::Zeroizing;

/// Enough for a bundle of all public authorities.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The text of a PEM file, without a byte order mark, carriage returns or indentation.
#[derive(PartialEq, Eq)]
pub(super) struct Pem(Zeroizing<Vec<u8>>);

impl Pem {
    pub(super) fn read(path: &Path) -> Result<Self, String> {
        let mut bytes = Zeroizing::new(Vec::new());
        File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
            .map_err(|error| error.to_string())?;
        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err("it is larger than 4 MiB".to_owned());
        }
        Ok(Self::new(&bytes))
    }

    pub(super) fn new(bytes: &[u8]) -> Self {
        let mut text = Zeroizing::new(Vec::with_capacity(bytes.len() + 1));
        for line in bytes.split(|byte| matches!(byte, b'\n' | b'\r')) {
            let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line);
            if !line.is_empty() {
                text.extend_from_slice(line.trim_ascii());
                text.push(b'\n');
            }
        }
        Self(text)
    }

    /// All certificates; at least one.
    pub(super) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        let mut all = Vec::new();
        for (number, parsed) in (1..).zip(CertificateDer::pem_slice_iter(&self.0)) {
            all.push(parsed.map_err(|_| format!("certificate {number} is not valid PEM"))?);
        }
        if all.is_empty() {
            return Err("it contains no PEM block 'BEGIN CERTIFICATE'".to_owned());
        }
        Ok(all)
    }

    /// A server's certificate, followed by those of its issuers.
    pub(super) fn chain(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        let chain = self.certificates()?;
        for (number, certificate) in (1..).zip(&chain) {
            // Only an issuer may have the old format of version 1.
            let valid = match number {
                1 => ParsedCertificate::try_from(certificate).map(drop),
                _ => rustls::RootCertStore::empty().add(certificate.clone()),
            };
            valid.map_err(|error| format!("certificate {number} is not X.509 v3: {error}"))?;
        }
        Ok(chain)
    }

    /// The first private key.
    pub(super) fn key(&self) -> Result<PrivateKeyDer<'static>, String> {
        if self.0.windows(9).any(|word| word == b"ENCRYPTED") {
            return Err("the key has a passphrase; remove it with `openssl pkey`".to_owned());
        }
        PrivateKeyDer::from_pem_slice(&self.0)
            .map_err(|_| "it contains no valid PEM private key (PKCS#8, PKCS#1 or SEC1)".to_owned())
    }
}
