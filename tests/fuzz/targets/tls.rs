//! Fuzzes the bytes that a TLS server receives, in its handshake and after it.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| enfilade_crypto::tls::fuzz(input));
