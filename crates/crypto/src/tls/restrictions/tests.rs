//! Each test runs in a process of its own, because a restriction cannot be lifted.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::aws_lc_rs::{ALL_CIPHER_SUITES, default_provider};
use rustls::{ClientConfig, RootCertStore, SupportedCipherSuite};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, duplex};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::TlsConnector;

use super::*;
use crate::tls::client;
use crate::tls::connector::{PeerConnection, PeerConnector};
use crate::tls::files::CertificateFiles;
use crate::tls::peer::{Mode, PeerTls, Protocol};

/// Runs the calling test again in a child, and checks that it passes. Returns `true` in the child.
fn is_own_process() -> bool {
    const MARK: &str = "ENFILADE_TEST_IS_CHILD";
    if std::env::var_os(MARK).is_some() {
        return true;
    }
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", std::thread::current().name().unwrap()]);
    let output = child.env(MARK, "1").output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && text.contains(" 1 passed"),
        "{text}"
    );
    false
}

/// Whether a server like that of the S3 port accepts a client that offers only `suite`.
async fn serves(suite: SupportedCipherSuite) -> bool {
    let made = rcgen::generate_simple_self_signed(["s3.test".to_owned()]).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, made.cert.pem() + &made.signing_key.serialize_pem()).unwrap();
    let server = CertificateFiles::load(file.path(), file.path()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();
    let offered = CryptoProvider {
        cipher_suites: vec![suite],
        ..default_provider()
    };
    let client = ClientConfig::builder_with_provider(Arc::new(offered));
    let client = client.with_protocol_versions(&[suite.version()]).unwrap();
    let client = Arc::new(client.with_root_certificates(roots).with_no_client_auth());
    let (near, far) = duplex(100_000);
    let client = TlsConnector::from(client).connect("s3.test".try_into().unwrap(), near);
    assert!(!server.certificate().config().enable_secret_extraction);
    let (client, server) = tokio::join!(
        client,
        TlsAcceptor::from(server.certificate().config()).accept(far)
    );
    assert_eq!(client.is_ok(), server.is_ok());
    server.is_ok()
}

/// The suites that work with an ECDSA certificate.
fn suites() -> impl Iterator<Item = SupportedCipherSuite> {
    let is_usable = |suite: &SupportedCipherSuite| !format!("{suite:?}").contains("_RSA_");
    ALL_CIPHER_SUITES.iter().copied().filter(is_usable)
}

async fn send_byte(from: &mut (impl AsyncWrite + Unpin), to: &mut (impl AsyncRead + Unpin)) {
    from.write_u8(7).await.unwrap();
    from.flush().await.unwrap();
    assert_eq!(to.read_u8().await.unwrap(), 7);
}

/// Connects two peers on loopback. Returns whether rustls frames the client's records.
async fn peers_use_rustls() -> bool {
    let tls = PeerTls::new("token", Mode::Required).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let uri = format!("http://{}", listener.local_addr().unwrap());
    let connector = PeerConnector::new(&tls, Protocol::Tls, Duration::from_secs(30));
    let server = async {
        let (socket, _) = listener.accept().await.unwrap();
        TlsAcceptor::from(tls.server_config()).accept(socket).await
    };
    let (client, server) = tokio::join!(connector.dial(uri.parse().unwrap()), server);
    let (mut client, mut server) = (client.unwrap(), server.unwrap());
    assert!(server.get_ref().1.peer_certificates().is_some());
    send_byte(&mut client, &mut server).await;
    send_byte(&mut server, &mut client).await;
    match client {
        PeerConnection::Plain(_) => panic!("the connection has no TLS"),
        PeerConnection::Direct(_) => false,
        PeerConnection::Buffered(_) => true,
    }
}

#[tokio::test]
async fn a_process_restricted_to_rustls_never_extracts_keys() {
    if !is_own_process() {
        return;
    }
    assert!(!peers_use_rustls().await);
    restrict_to_rustls();
    assert!(peers_use_rustls().await);
    for suite in suites() {
        assert!(serves(suite).await, "{suite:?}");
    }
    let peer = PeerTls::new("token", Mode::Required).unwrap();
    assert!(!peer.client_config().enable_secret_extraction);
    assert!(!peer.server_config().enable_secret_extraction);
}

#[tokio::test]
async fn a_process_restricted_to_aes_256_offers_and_accepts_nothing_else() {
    if !is_own_process() {
        return;
    }
    let is_aes_256 = |suite: &SupportedCipherSuite| format!("{suite:?}").contains("AES_256_GCM");
    for suite in suites() {
        assert!(serves(suite).await, "{suite:?}");
    }
    restrict_to_aes_256();
    for suite in suites() {
        assert_eq!(serves(suite).await, is_aes_256(&suite), "{suite:?}");
    }
    assert!(!peers_use_rustls().await);
    let peer = PeerTls::new("token", Mode::Required).unwrap();
    for provider in [
        peer.client_config().crypto_provider(),
        peer.server_config().crypto_provider(),
        client::config(None).unwrap().crypto_provider(),
    ] {
        assert_eq!(provider.cipher_suites.len(), 3);
        assert!(provider.cipher_suites.iter().all(is_aes_256));
    }
    restrict_to_rustls();
    assert!(peers_use_rustls().await);
}
