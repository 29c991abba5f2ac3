//! Symmetric keys, and authenticated encryption of short messages.
//!
//! A sealed message is `version | salt | ciphertext | tag`. Each message has its own AES-256-GCM
//! key, derived from the salt, so there is no limit on the number of messages per key.

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, Zeroizing};

/// The length of a key in bytes.
pub const KEY_LEN: usize = 32;
/// The length of a [`KeyId`] in bytes.
pub const ID_LEN: usize = 16;

const VERSION: u8 = 1;
const SALT_LEN: usize = 24;
const TAG_LEN: usize = 16;

/// Why a message could not be sealed or opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CryptoError {
    /// The cluster has no active key, or this process does not hold it.
    #[error("the cluster keyring has no active key here yet; see `enfilade keyring status`")]
    NoActiveKey,
    /// The message names a key that this process does not hold.
    #[error(
        "this process does not hold key {0} of the cluster keyring; see `enfilade keyring \
         status`, and restore a lost key with `enfilade keyring import`"
    )]
    MissingKey(KeyId),
    /// The message was changed, or belongs to another key or context.
    #[error("decryption failed: the key is wrong or the data is corrupt")]
    Corrupt,
}

/// The public fingerprint of a key. It identifies the key and verifies a copy of it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct KeyId(pub [u8; ID_LEN]);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for KeyId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut id = [0; ID_LEN];
        hex::decode_to_slice(text, &mut id).map_err(|_| "a key id is 32 hexadecimal digits")?;
        Ok(Self(id))
    }
}

impl TryFrom<String> for KeyId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<KeyId> for String {
    fn from(id: KeyId) -> Self {
        id.to_string()
    }
}

/// A 256-bit secret key. It is erased when dropped, and `Debug` does not show it.
#[derive(Clone)]
pub struct DataKey([u8; KEY_LEN]);

impl DataKey {
    /// Returns a new random key.
    pub fn generate() -> Self {
        Self(random())
    }

    /// Returns the key with these bytes.
    pub fn from_bytes(bytes: [u8; KEY_LEN]) -> Self {
        Self(bytes)
    }

    /// Returns the key with these bytes, if there are [`KEY_LEN`] of them.
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// Returns the secret bytes.
    pub fn expose(&self) -> &[u8; KEY_LEN] {
        &self.0
    }

    /// Returns the key's fingerprint.
    pub fn id(&self) -> KeyId {
        let mut id = [0; ID_LEN];
        id.copy_from_slice(&self.derive("key id", &[]).0[..ID_LEN]);
        KeyId(id)
    }

    /// Derives an independent key for each `purpose` and `salt`, with HMAC-SHA-256.
    pub fn derive(&self, purpose: &'static str, salt: &[u8]) -> Self {
        let mut mac = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, &self.0));
        mac.update(purpose.as_bytes());
        mac.update(&[0]);
        mac.update(salt);
        let mut derived = Self([0; KEY_LEN]);
        derived.0.copy_from_slice(mac.sign().as_ref());
        derived
    }

    /// Encrypts `plain`. The result opens only with this key and the same `context`.
    pub fn seal(&self, context: &[u8], plain: &[u8]) -> Vec<u8> {
        let salt: [u8; SALT_LEN] = random();
        let mut sealed = Vec::with_capacity(1 + SALT_LEN + plain.len() + TAG_LEN);
        sealed.push(VERSION);
        sealed.extend_from_slice(&salt);
        sealed.extend_from_slice(plain);
        let tag = self
            .derive("seal", &salt)
            .cipher()
            .seal_in_place_separate_tag(nonce(), Aad::from(context), &mut sealed[1 + SALT_LEN..])
            .expect("AES-GCM accepts any message that fits in memory");
        sealed.extend_from_slice(tag.as_ref());
        sealed
    }

    /// Decrypts the output of [`DataKey::seal`].
    pub fn open(&self, context: &[u8], sealed: &[u8]) -> Result<Vec<u8>, CryptoError> {
        let rest = sealed
            .strip_prefix(&[VERSION])
            .ok_or(CryptoError::Corrupt)?;
        let (salt, body) = rest
            .split_at_checked(SALT_LEN)
            .ok_or(CryptoError::Corrupt)?;
        let mut plain = body.to_vec();
        let cipher = self.derive("seal", salt).cipher();
        let opened = cipher.open_in_place(nonce(), Aad::from(context), &mut plain);
        let len = opened.map_err(|_| CryptoError::Corrupt)?.len();
        plain.truncate(len);
        Ok(plain)
    }

    /// Encrypts `key` with this key.
    pub fn wrap(&self, key: &DataKey) -> Vec<u8> {
        self.seal(b"wrapped key", &key.0)
    }

    /// Decrypts the output of [`DataKey::wrap`].
    pub fn unwrap_key(&self, wrapped: &[u8]) -> Result<DataKey, CryptoError> {
        Self::from_opened(self.open(b"wrapped key", wrapped)?)
    }

    /// Turns a decrypted message into a key, and erases the message.
    pub fn from_opened(plain: Vec<u8>) -> Result<DataKey, CryptoError> {
        Self::from_slice(&Zeroizing::new(plain)).ok_or(CryptoError::Corrupt)
    }

    /// Returns AES-256-GCM with this key. The caller must never repeat a nonce.
    pub(crate) fn cipher(&self) -> LessSafeKey {
        let key = UnboundKey::new(&AES_256_GCM, &self.0);
        LessSafeKey::new(key.expect("an AES-256 key has 32 bytes"))
    }
}

impl Drop for DataKey {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DataKey(..)")
    }
}

#[cfg(feature = "test-util")]
type Fill = fn(&mut [u8]);

#[cfg(feature = "test-util")]
thread_local! {
    /// Replaces the generator of [`random`] on the thread of a simulation.
    pub static SIMULATED_RANDOM: std::cell::Cell<Option<Fill>> =
        const { std::cell::Cell::new(None) };
}

/// Returns bytes from a cryptographically secure generator.
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    #[cfg(feature = "test-util")]
    if let Some(fill) = SIMULATED_RANDOM.get() {
        fill(&mut bytes);
        return bytes;
    }
    aws_lc_rs::rand::fill(&mut bytes).expect("AWS-LC aborts instead of failing to draw bytes");
    bytes
}

/// A constant nonce is safe, because a derived key seals one message.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_opens_only_with_its_key_and_context() {
        let key = DataKey::generate();
        let sealed = key.seal(b"context", b"message");
        assert_eq!(key.open(b"context", &sealed).unwrap(), b"message");
        assert_eq!(key.open(b"another", &sealed), Err(CryptoError::Corrupt));
        assert_eq!(
            DataKey::generate().open(b"context", &sealed),
            Err(CryptoError::Corrupt)
        );
        assert_ne!(sealed, key.seal(b"context", b"message"));
    }

    #[test]
    fn every_changed_or_truncated_message_is_refused() {
        let key = DataKey::generate();
        let sealed = key.seal(b"", b"message");
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert_eq!(key.open(b"", &changed), Err(CryptoError::Corrupt));
            assert_eq!(key.open(b"", &sealed[..at]), Err(CryptoError::Corrupt));
        }
    }

    #[test]
    fn a_wrapped_key_round_trips_and_debug_hides_it() {
        let (outer, inner) = (DataKey::generate(), DataKey::generate());
        assert_eq!(
            outer.unwrap_key(&outer.wrap(&inner)).unwrap().expose(),
            inner.expose()
        );
        assert_eq!(format!("{inner:?}"), "DataKey(..)");
    }
}
