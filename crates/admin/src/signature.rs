//! Signed admin requests, which prove knowledge of a secret key without sending it.
//!
//! A signature covers the method, path, query, body, session token, a nonce, and a *challenge*: the
//! receiving process's random id and its own time. So a recorded request is useless on any other
//! process and after a restart, a process needs to remember nonces only briefly, and the client's
//! clock does not matter. docs/concepts/admin-api.md specifies the format.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Context as _, Result};
use enfilade_host::credentials::RootCredentials;
use enfilade_meta::env::Env;
use hmac::{Hmac, KeyInit as _, Mac as _};
use http::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use http::{Method, Response, StatusCode};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

const SCHEME: &str = "ENFILADE-HMAC-SHA256";

/// The header that carries the challenge in every 401 response.
pub(super) const CHALLENGE: &str = "x-enfilade-challenge";

/// Present in a 401 response if signing again with its challenge may succeed.
pub(super) const STALE: &str = "x-enfilade-stale";

/// The header that carries the token of temporary credentials.
pub(super) const SESSION_TOKEN: &str = "x-amz-security-token";

/// How long a challenge is valid, in seconds.
const CHALLENGE_LIFETIME_S: u64 = 60;

/// The most nonces that a process remembers. Beyond it, challenges expire early.
const NONCES_MAX: usize = 100_000;

/// Behind a load balancer, successive attempts can reach different processes.
const ATTEMPTS_MAX: usize = 4;

/// The parts of a request that a signature covers.
pub struct Message<'a> {
    pub(crate) method: &'a Method,
    /// The path and query, as sent.
    pub target: &'a str,
    pub body: &'a [u8],
}

/// The content of a signed request's `Authorization` header.
pub(super) struct Signature {
    pub(super) access_key: String,
    challenge: String,
    nonce: u128,
    mac: String,
}

impl Signature {
    /// Parses `SCHEME ACCESS_KEY:CHALLENGE:NONCE:MAC`.
    pub(super) fn parse(header: &str) -> Option<Self> {
        let fields: Vec<&str> = header.strip_prefix(SCHEME)?.trim().split(':').collect();
        let [access_key, challenge, nonce, mac] = fields[..] else {
            return None;
        };
        Some(Self {
            access_key: access_key.to_owned(),
            challenge: challenge.to_owned(),
            nonce: u128::from_str_radix(nonce, 16).ok()?,
            mac: mac.to_owned(),
        })
    }

    fn compute(&self, secret_key: &str, token: Option<&str>, message: &Message) -> Option<String> {
        let Self {
            access_key,
            challenge,
            nonce,
            ..
        } = self;
        let Message {
            method,
            target,
            body,
        } = message;
        let (token, body) = (token.unwrap_or_default(), hex::encode(Sha256::digest(body)));
        let text = format!(
            "{SCHEME}\n{access_key}\n{challenge}\n{nonce:032x}\n{method}\n{target}\n{token}\n{body}"
        );
        let mac = Hmac::<Sha256>::new_from_slice(secret_key.as_bytes()).ok()?;
        Some(hex::encode(mac.chain_update(text).finalize().into_bytes()))
    }

    /// Whether the holder of `secret_key` signed `message`.
    pub(super) fn covers(&self, secret_key: &str, token: Option<&str>, message: &Message) -> bool {
        let expected = self.compute(secret_key, token, message);
        expected.is_some_and(|mac| mac.as_bytes().ct_eq(self.mac.as_bytes()).into())
    }
}

/// Issues a process's challenges and accepts each signature once.
pub(super) struct ReplayGuard {
    process: String,
    started: Instant,
    used: Mutex<UsedNonces>,
}

#[derive(Default)]
struct UsedNonces {
    /// Nonces with the time of their challenge.
    nonces: BTreeSet<(u64, u128)>,
    /// Nonces of challenges before this time may have been forgotten.
    complete_from_s: u64,
}

impl UsedNonces {
    fn insert(&mut self, issued_s: u64, nonce: u128, now_s: u64) -> bool {
        while let Some(&(oldest, _)) = self.nonces.first()
            && (oldest + CHALLENGE_LIFETIME_S < now_s || self.nonces.len() >= NONCES_MAX)
        {
            self.nonces.pop_first();
            self.complete_from_s = oldest + 1;
        }
        issued_s >= self.complete_from_s && self.nonces.insert((issued_s, nonce))
    }
}

impl ReplayGuard {
    pub(super) fn new(env: &Env) -> Self {
        let process = format!("{:032x}", env.random.next_u128());
        Self {
            process,
            started: Instant::now(),
            used: Mutex::default(),
        }
    }

    pub(super) fn challenge(&self) -> String {
        format!("{}-{}", self.process, self.started.elapsed().as_secs())
    }

    /// Whether the signature answers a recent challenge of this process.
    pub(super) fn is_fresh(&self, signature: &Signature) -> bool {
        self.issued_s(signature).is_some()
    }

    /// Records a verified signature. Returns false if it is stale or was used before.
    pub(super) fn consume(&self, signature: &Signature) -> bool {
        let now_s = self.started.elapsed().as_secs();
        self.issued_s(signature)
            .is_some_and(|issued_s| self.used.lock().insert(issued_s, signature.nonce, now_s))
    }

    fn issued_s(&self, signature: &Signature) -> Option<u64> {
        let (process, issued_s) = signature.challenge.split_once('-')?;
        let issued_s = issued_s.parse().ok()?;
        let age_s = self.started.elapsed().as_secs().checked_sub(issued_s)?;
        (process == self.process && age_s <= CHALLENGE_LIFETIME_S).then_some(issued_s)
    }
}

/// Authenticates a client's requests to one endpoint.
pub struct Signer {
    credentials: RootCredentials,
    session_token: Option<String>,
    challenge: Mutex<String>,
}

impl Signer {
    /// A signer for the root user, or for a user's access key and secret key.
    pub fn new(credentials: &RootCredentials) -> Self {
        Self {
            credentials: credentials.clone(),
            session_token: None,
            challenge: Mutex::default(),
        }
    }

    /// Adds the token of temporary credentials.
    pub fn with_session_token(self, session_token: Option<String>) -> Self {
        Self {
            session_token,
            ..self
        }
    }

    /// Calls `send` with authentication headers, and again if the server asks for other ones. A
    /// request that is answered with 401 has had no effect.
    pub async fn exchange<B, F: Future<Output = Result<Response<B>>>>(
        &self,
        message: Message<'_>,
        send: impl Fn(HeaderMap) -> F,
    ) -> Result<Response<B>> {
        let mut attempts = 0;
        loop {
            let response = send(self.signed_headers(&message)?).await?;
            attempts += 1;
            if response.status() != StatusCode::UNAUTHORIZED {
                return Ok(response);
            }
            let Some(challenge) = response.headers().get(CHALLENGE) else {
                return Ok(response);
            };
            *self.challenge.lock() = challenge.to_str().unwrap_or_default().to_owned();
            if !response.headers().contains_key(STALE) || attempts == ATTEMPTS_MAX {
                return Ok(response);
            }
        }
    }

    fn signed_headers(&self, message: &Message) -> Result<HeaderMap> {
        let signature = Signature {
            access_key: self.credentials.user.clone(),
            challenge: self.challenge.lock().clone(),
            nonce: Env::real().random.next_u128(),
            mac: String::new(),
        };
        let token = self.session_token.as_deref();
        let mac = signature.compute(&self.credentials.password, token, message);
        let mac = mac.context("cannot sign with this secret key")?;
        let Signature {
            access_key,
            challenge,
            nonce,
            ..
        } = signature;
        self.headers(&format!(
            "{SCHEME} {access_key}:{challenge}:{nonce:032x}:{mac}"
        ))
    }

    fn headers(&self, authorization: &str) -> Result<HeaderMap> {
        let value = |text: &str| {
            HeaderValue::from_bytes(text.as_bytes()).context("the credentials are not printable")
        };
        let mut headers = HeaderMap::from_iter([(AUTHORIZATION, value(authorization)?)]);
        if let Some(token) = &self.session_token {
            headers.insert(SESSION_TOKEN, value(token)?);
        }
        Ok(headers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nonce_stays_refused_after_it_is_forgotten() {
        let mut used = UsedNonces::default();
        assert!(used.insert(1, 0, 1) && !used.insert(1, 0, 2));
        for nonce in 0..NONCES_MAX as u128 {
            assert!(used.insert(2, nonce, 2));
        }
        assert_eq!(used.nonces.len(), NONCES_MAX);
        assert!(!used.insert(1, 0, 2));
        assert!(used.insert(100, 0, 100));
        assert_eq!(used.nonces.len(), 1);
        assert!(!used.insert(2, 7, 100));
    }
}
