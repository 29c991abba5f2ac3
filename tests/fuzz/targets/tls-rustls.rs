//! Compares our TLS record layer with that of rustls, on authentic and damaged records.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| enfilade_crypto::tls::fuzz_against_rustls(input));
