//! The certificate authority of a cluster. Its key is derived from the cluster's credential, so a
//! process that has the token can issue its own certificate.

use std::time::Duration;

use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ED25519,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use time::OffsetDateTime;
use zeroize::Zeroizing;

use super::TlsError;
use super::peer::SERVER_NAME;

/// A certificate is valid for this long before and after it is issued. Both directions allow for
/// differences between clocks.
pub(super) const VALIDITY: Duration = Duration::from_secs(7 * 24 * 3600);

/// The bytes before the seed in the PKCS#8 form of an Ed25519 key (RFC 8410).
const PKCS8_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// The authority of one credential. Every release must derive the same key and name.
pub(super) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pub(super) certificate: CertificateDer<'static>,
}

impl Authority {
    pub(super) fn derive(credential: &str) -> Result<Self, TlsError> {
        let mut seed = Zeroizing::new([0; 32]);
        Salt::new(HKDF_SHA256, b"enfilade cluster authority")
            .extract(credential.as_bytes())
            .expand(&[b"ed25519"], HKDF_SHA256)
            .and_then(|output| output.fill(&mut *seed))
            .map_err(TlsError::library)?;
        let key = key_from_seed(&seed)?;
        // With a name of its own, another token's authority is reported as unknown.
        let id = hex::encode(&key.public_key_raw()[..8]);
        let mut params = CertificateParams::default();
        params.distinguished_name = name(&format!("Enfilade cluster {id}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let certificate = params.self_signed(&key).map_err(TlsError::library)?;
        Ok(Self {
            certificate: certificate.der().clone(),
            issuer: Issuer::new(params, key),
        })
    }

    /// Issues a client and server certificate for a new key. `now` is the Unix time.
    pub(super) fn issue(
        &self,
        now: Duration,
    ) -> Result<(CertificateDer<'static>, PrivateKeyDer<'static>), TlsError> {
        let key = KeyPair::generate_for(&PKCS_ED25519).map_err(TlsError::library)?;
        let mut params =
            CertificateParams::new([SERVER_NAME.to_owned()]).map_err(TlsError::library)?;
        params.distinguished_name = name(SERVER_NAME);
        params.not_before = OffsetDateTime::UNIX_EPOCH + now.saturating_sub(VALIDITY);
        params.not_after = OffsetDateTime::UNIX_EPOCH + now + VALIDITY;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let certificate = params.signed_by(&key, &self.issuer);
        let certificate = certificate.map_err(TlsError::library)?.der().clone();
        Ok((
            certificate,
            PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
        ))
    }
}

pub(super) fn key_from_seed(seed: &[u8; 32]) -> Result<KeyPair, TlsError> {
    let pkcs8 = Zeroizing::new([&PKCS8_PREFIX[..], seed].concat());
    let key = PrivatePkcs8KeyDer::from(&pkcs8[..]);
    KeyPair::from_pkcs8_der_and_sign_algo(&key, &PKCS_ED25519).map_err(TlsError::library)
}

pub(super) fn name(common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name
}
