//! The master keys of a cluster, as one process holds them in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;

use crate::key::{CryptoError, DataKey, ID_LEN, KeyId};

const VERSION: u8 = 1;

/// A set of master keys, one of which seals new messages. Clones share the set, and keys are
/// never removed. A sealed message is `version | key id | output of DataKey::seal`.
#[derive(Debug, Clone, Default)]
pub struct Keyring(Arc<RwLock<Keys>>);

#[derive(Debug, Default)]
struct Keys {
    held: BTreeMap<KeyId, DataKey>,
    active: Option<KeyId>,
}

impl Keyring {
    /// Returns a keyring with one random active key that is stored nowhere, for tests.
    pub fn ephemeral() -> Self {
        let keyring = Self::default();
        keyring.set_active(Some(keyring.insert(DataKey::generate())));
        keyring
    }

    /// Adds a key, which can then open messages.
    pub fn insert(&self, key: DataKey) -> KeyId {
        let id = key.id();
        self.0.write().held.insert(id, key);
        id
    }

    /// Selects the key that seals new messages. It need not be held yet.
    pub fn set_active(&self, id: Option<KeyId>) {
        self.0.write().active = id;
    }

    /// Returns the id of the active key, if it is held.
    pub fn active(&self) -> Option<KeyId> {
        let keys = self.0.read();
        keys.active.filter(|id| keys.held.contains_key(id))
    }

    /// Returns whether the key is held.
    pub fn holds(&self, id: KeyId) -> bool {
        self.0.read().held.contains_key(&id)
    }

    /// Returns every key that is held, ordered by id.
    pub fn keys(&self) -> Vec<DataKey> {
        self.0.read().held.values().cloned().collect()
    }

    /// Encrypts `plain` with the active key.
    pub fn seal(&self, context: &[u8], plain: &[u8]) -> Result<Vec<u8>, CryptoError> {
        let id = self.0.read().active.ok_or(CryptoError::NoActiveKey)?;
        Ok([&[VERSION][..], &id.0, &self.key(id)?.seal(context, plain)].concat())
    }

    /// Decrypts the output of [`Keyring::seal`], with the key that it names.
    pub fn open(&self, context: &[u8], sealed: &[u8]) -> Result<Vec<u8>, CryptoError> {
        let rest = sealed
            .strip_prefix(&[VERSION])
            .ok_or(CryptoError::Corrupt)?;
        let (id, body) = rest
            .split_first_chunk::<ID_LEN>()
            .ok_or(CryptoError::Corrupt)?;
        self.key(KeyId(*id))?.open(context, body)
    }

    fn key(&self, id: KeyId) -> Result<DataKey, CryptoError> {
        self.0
            .read()
            .held
            .get(&id)
            .cloned()
            .ok_or(CryptoError::MissingKey(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_seals_only_once_it_is_active() {
        let keyring = Keyring::default();
        let id = keyring.insert(DataKey::generate());
        assert_eq!(keyring.seal(b"", b"message"), Err(CryptoError::NoActiveKey));
        keyring.clone().set_active(Some(id));
        assert!(keyring.seal(b"", b"message").is_ok());
    }

    /// The sample was produced by an independent implementation of the format.
    #[test]
    fn a_stored_message_still_opens() {
        let sealed = "01fe542e1a9c4cf336a730499183195b3d01000102030405060708090a0b0c0d0e0f10111213\
                      14151617f463397236c7d5d7f5d420cf3484a91595ebf372f94e97";
        let keyring = Keyring::default();
        keyring.insert(DataKey::from_bytes([7; 32]));
        assert_eq!(
            keyring
                .open(b"context", &hex::decode(sealed).unwrap())
                .unwrap(),
            b"message"
        );
    }

    #[test]
    fn old_messages_open_after_a_rotation() {
        let keyring = Keyring::ephemeral();
        let old = keyring.seal(b"c", b"old").unwrap();
        keyring.set_active(Some(keyring.insert(DataKey::generate())));
        let new = keyring.seal(b"c", b"new").unwrap();
        assert_ne!(old[..=ID_LEN], new[..=ID_LEN]);
        assert_eq!(keyring.open(b"c", &old).unwrap(), b"old");
        assert_eq!(keyring.open(b"c", &new).unwrap(), b"new");
    }

    #[test]
    fn a_missing_key_is_not_reported_as_corruption() {
        let keyring = Keyring::ephemeral();
        let sealed = keyring.seal(b"", b"message").unwrap();
        let missing = CryptoError::MissingKey(keyring.active().unwrap());
        assert_eq!(Keyring::ephemeral().open(b"", &sealed), Err(missing));
        assert_eq!(keyring.open(b"", &sealed[..5]), Err(CryptoError::Corrupt));
    }
}
