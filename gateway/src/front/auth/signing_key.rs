//! Derives the signing keys of Signature Version 4, and remembers the latest ones.
//!
//! A derivation hashes more blocks than the rest of a signature, and its result holds for a day.
//! The cache grants nothing: every request still resolves its access key, and finds a signing key
//! only through the secret that it resolved.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// The most keys that a thread remembers.
const KEYS_MAX: usize = 64;

/// The longest scope whose key is remembered. Clients choose the region in it.
const SCOPE_LEN_MAX: usize = 128;

struct Derived {
    /// Compared by address, which reveals nothing about the secret. The entry keeps the allocation
    /// alive, so no other secret can have that address.
    secret: Arc<str>,
    scope: Box<str>,
    key: Hmac<Sha256>,
}

thread_local! {
    /// Newest first.
    static KEYS: RefCell<VecDeque<Derived>> = const { RefCell::new(VecDeque::new()) };
}

/// The key of a secret for a scope, `DATE/REGION/SERVICE/aws4_request`.
pub(super) fn signing_key(secret: &Arc<str>, scope: &str) -> Hmac<Sha256> {
    KEYS.with_borrow_mut(|keys| {
        let matches =
            |known: &&Derived| Arc::ptr_eq(&known.secret, secret) && *known.scope == *scope;
        if let Some(known) = keys.iter().find(matches) {
            return known.key.clone();
        }
        let key = derive(secret, scope);
        if scope.len() <= SCOPE_LEN_MAX {
            keys.truncate(KEYS_MAX - 1);
            keys.push_front(Derived {
                secret: Arc::clone(secret),
                scope: scope.into(),
                key: key.clone(),
            });
        }
        key
    })
}

fn derive(secret: &str, scope: &str) -> Hmac<Sha256> {
    let keyed = |key: &[u8]| Hmac::new_from_slice(key).expect("HMAC accepts keys of any length");
    let first: Hmac<Sha256> = keyed(format!("AWS4{secret}").as_bytes());
    scope.split('/').fold(first, |key, step| {
        keyed(&key.chain_update(step).finalize().into_bytes())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCOPE: &str = "20260101/us-east-1/s3/aws4_request";

    fn remembered() -> usize {
        KEYS.with_borrow(VecDeque::len)
    }

    #[test]
    fn a_key_is_derived_once_and_never_used_for_another_secret_or_scope() {
        let secrets: [Arc<str>; 2] = ["old".into(), "new".into()];
        let scopes = [
            SCOPE,
            "20260102/us-east-1/s3/aws4_request",
            "20260101/eu-west-1/s3/aws4_request",
            "20260101/us-east-1/sts/aws4_request",
        ];
        for _ in 0..3 {
            for (secret, scope) in secrets.iter().flat_map(|one| scopes.map(|of| (one, of))) {
                let expected = derive(secret, scope).finalize().into_bytes();
                assert_eq!(signing_key(secret, scope).finalize().into_bytes(), expected);
            }
        }
        assert_eq!(remembered(), 8);
    }

    #[test]
    fn the_cache_is_bounded_in_keys_and_in_bytes() {
        signing_key(&"secret".into(), &"x".repeat(SCOPE_LEN_MAX + 1));
        assert_eq!(remembered(), 0);
        for number in 0..3 * KEYS_MAX {
            let secret = Arc::from(number.to_string());
            let expected = derive(&secret, SCOPE).finalize().into_bytes();
            let key = signing_key(&secret, SCOPE);
            assert_eq!(key.finalize().into_bytes(), expected);
        }
        assert_eq!(remembered(), KEYS_MAX);
    }
}
