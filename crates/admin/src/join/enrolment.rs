//! The connection over which a new host exchanges a join token for the cluster's secrets.
//!
//! The host has no certificate yet, so it cannot use peer TLS. It asks the admin port for
//! [`SERVER_NAME`] instead. The server then authenticates with the key of the cluster's certificate
//! authority, as a raw public key (RFC 7250), which the host compares with the token's fingerprint.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use bytes::Bytes;
use enfilade_host::credentials::Token;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::Request;
use hyper::header::{AUTHORIZATION, HOST, HeaderValue};
use hyper_util::rt::TokioIo;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::sign::{CertifiedKey, SigningKey};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, PeerIncompatible, ServerConfig,
    SignatureScheme,
};
use sha2::{Digest as _, Sha256};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::token::{JoinToken, hmac_sha256};
use crate::model::ErrorBody;
use crate::model::join::Admission;

/// The TLS server name that selects this connection on the admin port.
pub(crate) const SERVER_NAME: &str = "join.enfilade.internal";

/// The route that redeems a join token.
pub(crate) const PATH: &str = "/join";

/// Lists addresses of the host, to which the cluster is to connect before it responds.
pub(crate) const PROBE_HEADER: &str = "x-enfilade-probe";

/// The header that identifies the host.
pub(crate) const HOLDER_HEADER: &str = "x-enfilade-holder";

/// The time allowed for the whole exchange.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Enough to list 100,000 drives.
const RESPONSE_MAX: usize = 128 << 20;

/// The bytes before the seed in the PKCS#8 form of an Ed25519 key (RFC 8410).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// The SHA-256 digest of the authority's public key (its `SubjectPublicKeyInfo`).
pub(crate) type Fingerprint = [u8; 32];

/// The key of a cluster's certificate authority.
pub(crate) struct Authority {
    key: Arc<dyn SigningKey>,
    public_key: Vec<u8>,
}

impl Authority {
    /// Derives the key as peer TLS does, by HKDF-SHA256. That derivation is the same in every
    /// release.
    ///
    /// # Errors
    /// When the TLS library rejects the key.
    pub(crate) fn of(token: &Token) -> Result<Self> {
        let extracted = hmac_sha256(b"enfilade cluster authority", token.credential.as_bytes());
        let seed = hmac_sha256(&extracted, b"ed25519\x01");
        let pkcs8 = PrivatePkcs8KeyDer::from([PKCS8_PREFIX, &seed].concat());
        let key = provider().key_provider.load_private_key(pkcs8.into())?;
        let public_key = key.public_key().map(|key| key.to_vec());
        let public_key = public_key.context("the certificate authority has no public key")?;
        Ok(Self { key, public_key })
    }

    pub(crate) fn fingerprint(&self) -> Fingerprint {
        Sha256::digest(&self.public_key).into()
    }

    /// The configuration for accepting a connection to [`SERVER_NAME`].
    ///
    /// # Errors
    /// When the TLS library fails.
    pub(crate) fn server_config(self) -> Result<Arc<ServerConfig>> {
        let key = CertifiedKey::new(vec![self.public_key.into()], self.key);
        let resolver = AlwaysResolvesServerRawPublicKeys::new(Arc::new(key));
        let config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(resolver));
        Ok(Arc::new(config))
    }
}

/// Exchanges a join token for the cluster's secrets. Also returns the local address of the
/// connection. The cluster tries to connect to the addresses in `probe`. Changes nothing on either
/// side.
///
/// # Errors
/// When the cluster is unreachable, is not the one that the token names, or refuses the token.
pub async fn redeem(token: &JoinToken, probe: &[String]) -> Result<(Admission, IpAddr)> {
    let exchange = async {
        let tcp = TcpStream::connect(&token.address).await;
        let tcp = tcp.context("cannot connect; check that the node runs and its port is open")?;
        let local = tcp.local_addr()?.ip();
        let stream = authenticate(tcp, token.fingerprint).await?;
        Ok((request(stream, token, probe).await?, local))
    };
    let result = tokio::time::timeout(TIMEOUT, exchange).await;
    result
        .unwrap_or_else(|_| Err(anyhow!("no response; check the network and the firewall")))
        .with_context(|| format!("cannot join the cluster at {}", token.address))
}

async fn authenticate(tcp: TcpStream, fingerprint: Fingerprint) -> Result<TlsStream<TcpStream>> {
    let config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PinnedAuthority(fingerprint)))
        .with_no_client_auth();
    let connector = TlsConnector::from(Arc::new(config));
    let connected = connector.connect(ServerName::try_from(SERVER_NAME)?, tcp);
    connected.await.map_err(|error| {
        let cause = error.get_ref();
        match cause.and_then(|cause| cause.downcast_ref::<rustls::Error>()) {
            Some(rustls::Error::InvalidCertificate(_)) => anyhow!(
                "its certificate authority does not match the fingerprint in the join token, so \
                 nothing was sent. The token is from another cluster, or older than the last \
                 rotation; print a new one with `enfilade cluster token join`"
            ),
            _ => anyhow!(error).context("the TLS handshake failed"),
        }
    })
}

async fn request(
    stream: TlsStream<TcpStream>,
    token: &JoinToken,
    probe: &[String],
) -> Result<Admission> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let mut authorization = HeaderValue::try_from(format!("Bearer {}", token.text()))?;
    authorization.set_sensitive(true);
    let request = Request::post(PATH)
        .header(HOST, SERVER_NAME)
        .header(PROBE_HEADER, probe.join(" "))
        .header(HOLDER_HEADER, &token.holder)
        .header(AUTHORIZATION, authorization)
        .body(Empty::<Bytes>::new())?;
    let (head, body) = sender.send_request(request).await?.into_parts();
    let body = Limited::new(body, RESPONSE_MAX).collect().await;
    let body = body.map_err(|error| anyhow!("failed to read the response: {error}"))?;
    let body = body.to_bytes();
    if !head.status.is_success() {
        match serde_json::from_slice::<ErrorBody>(&body) {
            Ok(failure) => bail!("{}", failure.error),
            Err(_) => bail!("HTTP status {}", head.status),
        }
    }
    // The parser's message could quote a secret.
    let admission = serde_json::from_slice(&body).ok();
    admission.context("the response is malformed; install the release that the cluster runs")
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(enfilade_crypto::tls::permitted_algorithms())
}

/// Accepts only a server that signs the handshake with the key of this fingerprint.
#[derive(Debug)]
struct PinnedAuthority(Fingerprint);

impl ServerCertVerifier for PinnedAuthority {
    fn verify_server_cert(
        &self,
        public_key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match Sha256::digest(public_key)[..] == self.0 {
            true => Ok(ServerCertVerified::assertion()),
            false => Err(CertificateError::UnknownIssuer.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        public_key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let public_key = SubjectPublicKeyInfoDer::from(&public_key[..]);
        let algorithms = provider().signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &public_key, signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use enfilade_crypto::tls::peer::{Mode, PeerTls};
    use enfilade_meta::env::Env;

    use super::*;

    #[test]
    fn the_authority_is_the_issuer_of_peer_certificates() {
        let token = Token::generate(&Env::seeded(1));
        let public_key = Authority::of(&token).unwrap().public_key;
        let raw = &public_key[public_key.len() - 32..];
        let issuer = format!("Enfilade cluster {}", hex::encode(&raw[..8]));
        let peer = PeerTls::new(&token.credential, Mode::Required).unwrap();
        let resolver = &peer.client_config().client_auth_cert_resolver;
        let certified = resolver.resolve(&[], &[SignatureScheme::ED25519]).unwrap();
        assert!(String::from_utf8_lossy(&certified.cert[0]).contains(&issuer));
    }
}
