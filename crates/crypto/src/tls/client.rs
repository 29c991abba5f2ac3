//! Decides which servers an https client trusts.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::pem::{self, Pem};
use super::{TlsError, provider};

/// A configuration that trusts the system's authorities and those in `ca_file`.
///
/// A server that presents one of the file's certificates itself is trusted under any name. That
/// covers self-signed certificates, and a local server that is reached by its IP address.
///
/// # Errors
/// When the file is unreadable or malformed.
pub fn config(ca_file: Option<&Path>) -> Result<Arc<ClientConfig>, TlsError> {
    config_from_pem(&ca_file.map(read).transpose()?.unwrap_or_default())
}

/// The certificates in a PEM file, without any key or other text.
///
/// # Errors
/// When the file is unreadable or malformed.
pub fn read(ca_file: &Path) -> Result<String, TlsError> {
    let read = Pem::read(ca_file).and_then(|pem| add(&pem, &mut RootCertStore::empty()));
    let path = ca_file.to_owned();
    let certificates = read.map_err(|cause| TlsError::Certificate { path, cause })?;
    Ok(pem::encode(&certificates))
}

/// All that [`config`] trusts, for a program whose file of authorities replaces the system's.
///
/// # Errors
/// As for [`config`].
pub fn bundle(ca_file: Option<&Path>) -> Result<String, TlsError> {
    let system = pem::encode(&rustls_native_certs::load_native_certs().certs);
    Ok(system + &ca_file.map(read).transpose()?.unwrap_or_default())
}

/// Like [`config`], with the text of the file, which may be empty.
///
/// # Errors
/// When the text is malformed.
pub fn config_from_pem(ca_pem: &str) -> Result<Arc<ClientConfig>, TlsError> {
    let mut roots = RootCertStore::empty();
    if ca_pem.is_empty() {
        return trusting(roots, Vec::new());
    }
    let pinned = add(&Pem::new(ca_pem.as_bytes()), &mut roots)
        .map_err(|cause| TlsError::Library(format!("the CA file is unusable: {cause}")))?;
    trusting(roots, pinned)
}

fn trusting(
    mut roots: RootCertStore,
    pinned: Vec<CertificateDer<'static>>,
) -> Result<Arc<ClientConfig>, TlsError> {
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let provider = provider();
    let verifier = Verifier {
        roots,
        pinned,
        algorithms: provider.signature_verification_algorithms,
    };
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(TlsError::library)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    Ok(Arc::new(config))
}

fn add(pem: &Pem, roots: &mut RootCertStore) -> Result<Vec<CertificateDer<'static>>, String> {
    let certificates = pem.certificates()?;
    for (number, certificate) in (1..).zip(&certificates) {
        let added = roots.add(certificate.clone());
        added.map_err(|error| format!("certificate {number} is malformed: {error}"))?;
    }
    Ok(certificates)
}

/// The standard verification, preceded by a comparison with the pinned certificates.
#[derive(Debug)]
struct Verifier {
    roots: RootCertStore,
    pinned: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.pinned.iter().any(|pinned| pinned == certificate) {
            let (parsed, all) = (
                ParsedCertificate::try_from(certificate)?,
                self.algorithms.all,
            );
            verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, issuers, now, all)?;
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
