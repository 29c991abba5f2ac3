//! Keys, encryption and TLS.

pub mod frame;
pub mod key;
pub mod keyring;
pub mod tls;

pub use key::{CryptoError, DataKey, KeyId};
pub use keyring::Keyring;
