//! Join tokens. A token tells a new host where the cluster is and how to recognise it, and entitles
//! the host to the cluster's secrets until it expires.
//!
//! A token carries a MAC that is keyed by the cluster token, so any process can verify it, and
//! rotating the cluster token revokes all join tokens. A token also needs its entry in the
//! [`super::register`].

use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use enfilade_host::credentials::Token;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

use super::enrolment::{Authority, Fingerprint};

/// The default lifetime of a token.
pub const VALID_SECONDS_DEFAULT: u64 = 3600;

/// The longest lifetime of a token.
pub(crate) const VALID_SECONDS_MAX: u64 = 7 * 24 * 3600;

/// Starts the text form, and names its version.
const PREFIX: &str = "enfj1_";

const MAC_BYTES: usize = 16;

/// The checksum lets a host tell a copying mistake from a refusal.
const CHECKSUM_BYTES: usize = 4;

/// A join token. It is a secret, so it does not implement `Debug`.
#[derive(Clone)]
pub struct JoinToken {
    /// The `host:port` of an admin port of the cluster.
    pub address: String,
    /// The fingerprint of the cluster's certificate authority.
    pub(crate) fingerprint: Fingerprint,
    /// The end of its validity, in Unix milliseconds.
    pub(crate) expires_ms: u64,
    mac: [u8; MAC_BYTES],
    /// Tells the hosts at one address apart, when uses are counted. It is not part of the text.
    pub(crate) holder: String,
}

impl JoinToken {
    /// Issues a token for the cluster of `cluster`.
    ///
    /// # Errors
    /// When the authority cannot be derived.
    pub fn issue(cluster: &Token, address: String, expires_ms: u64) -> Result<Self> {
        let mut token = Self {
            address,
            fingerprint: Authority::of(cluster)?.fingerprint(),
            expires_ms,
            mac: [0; MAC_BYTES],
            holder: String::new(),
        };
        token.mac = token.expected_mac(cluster);
        Ok(token)
    }

    /// Its name in the register, which reveals nothing of it.
    pub(crate) fn id(&self) -> String {
        hex::encode(&Sha256::digest(self.mac)[..6])
    }

    /// Names the host that presents it, so that a repeated command counts as one use.
    pub fn held_by(mut self, host: &str) -> Self {
        self.holder = hex::encode(Sha256::digest(host));
        self
    }

    /// Checks that the cluster issued this token, and that it has not expired.
    ///
    /// # Errors
    /// When the token must be refused.
    pub fn verify(&self, cluster: &Token, now_ms: u64) -> Result<()> {
        ensure!(
            bool::from(self.mac[..].ct_eq(&self.expected_mac(cluster))),
            "the join token was not issued by this cluster; print a new one with `enfilade cluster \
             token join`"
        );
        ensure!(
            now_ms < self.expires_ms,
            "the join token expired at {}; print a new one with `enfilade cluster token join`",
            self.expiry()
        );
        Ok(())
    }

    /// The end of its validity as text. Only for a token that is issued or authenticated, whose
    /// time is within the range of the format.
    pub fn expiry(&self) -> String {
        let time = UNIX_EPOCH + Duration::from_millis(self.expires_ms);
        humantime::format_rfc3339_seconds(time).to_string()
    }

    /// The text form, which needs no quoting in a shell or a header.
    pub fn text(&self) -> String {
        let mut bytes = [&self.mac[..], &self.claims()].concat();
        let checksum = Sha256::digest(&bytes);
        bytes.extend_from_slice(&checksum[..CHECKSUM_BYTES]);
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    fn claims(&self) -> Vec<u8> {
        let expires = self.expires_ms.to_be_bytes();
        [&expires[..], &self.fingerprint, self.address.as_bytes()].concat()
    }

    fn expected_mac(&self, cluster: &Token) -> [u8; MAC_BYTES] {
        let message = [b"registered ", PREFIX.as_bytes(), &self.claims()].concat();
        let full = hmac_sha256(cluster.text().as_bytes(), &message);
        std::array::from_fn(|index| full[index])
    }

    fn decode(text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (body, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
        let (mac, rest) = body.split_first_chunk()?;
        let (expires, rest) = rest.split_first_chunk()?;
        let (fingerprint, address) = rest.split_first_chunk()?;
        let intact =
            Sha256::digest(body).starts_with(checksum) && address.iter().all(u8::is_ascii_graphic);
        intact.then(|| Self {
            address: String::from_utf8_lossy(address).into_owned(),
            fingerprint: *fingerprint,
            expires_ms: u64::from_be_bytes(*expires),
            mac: *mac,
            holder: String::new(),
        })
    }
}

impl FromStr for JoinToken {
    type Err = anyhow::Error;

    /// No error quotes the text, which may be a secret.
    fn from_str(text: &str) -> Result<Self> {
        let encoded = text.trim().strip_prefix(PREFIX).with_context(|| {
            format!(
                "not a join token: it must start with {PREFIX}, as `enfilade cluster token join` \
                 prints it"
            )
        })?;
        Self::decode(encoded).context("the join token is damaged or incomplete: copy it again")
    }
}

pub(crate) fn hmac_sha256(key: &[u8], message: &[u8]) -> [u8; 32] {
    let mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC accepts keys of any length");
    mac.chain_update(message).finalize().into_bytes().into()
}

#[cfg(test)]
mod tests {
    use enfilade_meta::env::Env;

    use super::*;

    fn issued() -> (Token, JoinToken) {
        let cluster = Token::generate(&Env::seeded(1));
        let token = JoinToken::issue(&cluster, "[fd00::1]:9001".to_owned(), 5000).unwrap();
        (cluster, token)
    }

    #[test]
    fn a_token_is_valid_in_its_cluster_until_it_expires() {
        let (cluster, token) = issued();
        let read: JoinToken = format!(" {}\r\n", token.text()).parse().unwrap();
        assert_eq!(read.address, "[fd00::1]:9001");
        read.verify(&cluster, 4999).unwrap();
        let error = read.verify(&cluster, 5000).unwrap_err().to_string();
        assert!(error.contains("expired at 1970-01-01T00:00:05Z"), "{error}");
        let other = Token::generate(&Env::seeded(2));
        assert!(read.verify(&other, 0).is_err());
    }

    #[test]
    fn changed_claims_are_refused() {
        let (cluster, token) = issued();
        let mut changed = [token.clone(), token.clone(), token];
        changed[0].expires_ms = u64::MAX;
        changed[1].address.push('0');
        changed[2].fingerprint[0] ^= 1;
        for token in changed {
            let read: JoinToken = token.text().parse().unwrap();
            let error = read.verify(&cluster, 0).unwrap_err().to_string();
            assert!(error.contains("not issued by this cluster"), "{error}");
        }
    }

    #[test]
    fn every_typo_and_truncation_is_noticed() {
        let (cluster, token) = issued();
        let text = token.text();
        for index in 0..text.len() {
            assert!(text[..index].parse::<JoinToken>().is_err(), "{index}");
            let other = if &text[index..=index] == "A" {
                "B"
            } else {
                "A"
            };
            let mut typo = text.clone();
            typo.replace_range(index..=index, other);
            assert!(typo.parse::<JoinToken>().is_err(), "{index}");
        }
        let error = cluster.text().parse::<JoinToken>().err().unwrap();
        assert!(!format!("{error:#}").contains(&cluster.credential));
    }
}
