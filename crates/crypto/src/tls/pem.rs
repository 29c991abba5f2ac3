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

/// The byte order mark.
const MARK: &[u8] = "\u{feff}".as_bytes();

/// The text of a PEM file, without a byte order mark, carriage returns or indentation.
#[derive(Clone, PartialEq, Eq)]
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
            for part in <[&[u8]; 2]>::from(split_joined(line)) {
                let part = part.strip_prefix(MARK).unwrap_or(part);
                if !part.is_empty() {
                    text.extend_from_slice(part.trim_ascii());
                    text.push(b'\n');
                }
            }
        }
        Self(text)
    }

    pub(super) fn text(&self) -> String {
        String::from_utf8_lossy(&self.0).into_owned()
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

/// Splits a line after the end of a block. If a file lacks its last newline, `cat` continues that
/// line with the next file.
fn split_joined(line: &[u8]) -> (&[u8], &[u8]) {
    const END: &[u8] = b"-----END ";
    let label = line
        .trim_ascii_start()
        .strip_prefix(END)
        .unwrap_or_default();
    match label.windows(5).position(|dashes| dashes == b"-----") {
        Some(at) => line.split_at(line.len() - label.len() + at + 5),
        None => (line, &[]),
    }
}

/// Certificates as the text of a PEM file.
pub(super) fn encode(certificates: &[CertificateDer<'_>]) -> String {
    let block = |der: &CertificateDer<'_>| ::pem::Pem::new("CERTIFICATE", der.to_vec());
    let style = ::pem::EncodeConfig::new().set_line_ending(::pem::LineEnding::LF);
    let blocks = certificates.iter().map(block);
    blocks.map(|it| ::pem::encode_config(&it, style)).collect()
}
