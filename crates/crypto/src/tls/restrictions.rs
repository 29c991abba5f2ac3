//! Restrictions on all TLS connections of a process. They are global and cannot be lifted, so that
//! no client or server is left out. Each applies to the configurations that are built afterwards.

use std::sync::atomic::{AtomicBool, Ordering};

use rustls::CipherSuite;
use rustls::crypto::CryptoProvider;

static RUSTLS_ONLY: AtomicBool = AtomicBool::new(false);
static AES_256_ONLY: AtomicBool = AtomicBool::new(false);

const AES_256_SUITES: [CipherSuite; 3] = [
    CipherSuite::TLS13_AES_256_GCM_SHA384,
    CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
];

/// Makes rustls frame all records of this process, and keep its keys from
/// [`TlsStream`](super::TlsStream). Call it before any configuration is built.
pub fn restrict_to_rustls() {
    RUSTLS_ONLY.store(true, Ordering::Relaxed);
}

/// Makes this process offer and accept only AES-256-GCM. Call it before any configuration is built.
pub fn restrict_to_aes_256() {
    AES_256_ONLY.store(true, Ordering::Relaxed);
}

/// The algorithms of AWS-LC that this process may use, in the default order of rustls.
pub fn permitted_algorithms() -> CryptoProvider {
    let mut provider = rustls::crypto::aws_lc_rs::default_provider();
    if AES_256_ONLY.load(Ordering::Relaxed) {
        (provider.cipher_suites).retain(|suite| AES_256_SUITES.contains(&suite.suite()));
    }
    provider
}

pub(super) fn is_rustls_only() -> bool {
    RUSTLS_ONLY.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests;
