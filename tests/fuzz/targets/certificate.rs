//! Fuzzes the PEM files of an operator's certificate. One text holds the chain and the key.
#![no_main]

use std::time::Duration;

use enfilade_crypto::tls::certificate::{Certificate, KeyPairPem, expiry_of};

libfuzzer_sys::fuzz_target!(|text: &str| {
    let (chain, key) = (text.to_owned(), text.to_owned());
    let first_expiry = expiry_of(text);
    let Ok(certificate) = Certificate::parse(&KeyPairPem { chain, key }) else {
        return;
    };
    let expiry = certificate.expiry();
    assert!(first_expiry.is_none_or(|first| expiry <= first));
    assert!(certificate.check(expiry + Duration::from_secs(1)).is_err());
    assert!(!certificate.chain_pem().contains("PRIVATE KEY"));
});
