//! The certificate authority that a cluster's clients trust. Unlike the authority of the peers, it
//! is independent of the token, and its algorithm is one that browsers accept.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use time::OffsetDateTime;

use super::TlsError;
use super::authority::name;
use super::certificate::{Certificate, KeyPairPem};

const DAY: Duration = Duration::from_hours(24);

/// Longer than the life of the hardware, because each replacement involves every client.
const AUTHORITY_VALIDITY: Duration = DAY.saturating_mul(20 * 365);

const VALIDITY: Duration = DAY.saturating_mul(90);

/// The age at which a process replaces its certificate.
pub(super) const RENEWAL_AGE: Duration = DAY.saturating_mul(30);

/// A certificate is valid for this long before it is issued, for clients whose clocks are late.
pub(super) const BACKDATING: Duration = DAY.saturating_mul(7);

/// An authority that can issue certificates.
pub struct ClientAuthority(Issuer<'static, KeyPair>);

impl ClientAuthority {
    /// Creates the certificate and the key of a new authority. `now` is the Unix time.
    ///
    /// # Errors
    /// When the TLS library fails.
    pub fn generate(now: Duration) -> Result<KeyPairPem, TlsError> {
        let key = generate_key()?;
        let mut params = params_of(&key);
        // The first start of a host may precede the setting of its clock, which is then late or
        // early. A certificate of that date must not be useless afterwards.
        params.not_before = OffsetDateTime::UNIX_EPOCH + DAY;
        params.not_after = OffsetDateTime::UNIX_EPOCH + now + AUTHORITY_VALIDITY;
        let certificate = params.self_signed(&key).map_err(TlsError::library)?;
        Ok(KeyPairPem {
            chain: certificate.pem(),
            key: key.serialize_pem(),
        })
    }

    /// The authority with a key from [`Self::generate`].
    ///
    /// # Errors
    /// When the key is malformed.
    pub fn open(key: &str) -> Result<Self, TlsError> {
        let key = KeyPair::from_pem(key).map_err(TlsError::library)?;
        Ok(Self(Issuer::new(params_of(&key), key)))
    }

    /// Issues a server's certificate for host names and IP addresses.
    pub(super) fn issue(&self, names: Vec<String>, now: Duration) -> Result<Certificate, TlsError> {
        let key = generate_key()?;
        let mut params = CertificateParams::new(names).map_err(TlsError::library)?;
        params.distinguished_name = name("Enfilade");
        params.not_before = OffsetDateTime::UNIX_EPOCH + now.saturating_sub(BACKDATING);
        params.not_after = OffsetDateTime::UNIX_EPOCH + now + VALIDITY;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        // Python 3.13 and later refuse a certificate without it.
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(&key, &self.0);
        let pair = KeyPairPem {
            chain: certificate.map_err(TlsError::library)?.pem(),
            key: key.serialize_pem(),
        };
        Certificate::parse(&pair).map_err(TlsError::library)
    }
}

/// A key on the curve P-256.
fn generate_key() -> Result<KeyPair, TlsError> {
    // A simulation must be repeatable, and neither these keys nor their signatures follow a seed.
    #[cfg(feature = "test-util")]
    if crate::key::SIMULATED_RANDOM.get().is_some() {
        return super::authority::key_from_seed(&crate::key::random());
    }
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(TlsError::library)
}

/// Stored authorities depend on this, so every release must derive the same name from a key.
fn params_of(key: &KeyPair) -> CertificateParams {
    let id = hex::encode(&key.public_key_raw()[1..9]);
    let mut params = CertificateParams::default();
    params.distinguished_name = name(&format!("Enfilade CA {id}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}
