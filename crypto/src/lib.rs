//! Keys, encryption and TLS.
