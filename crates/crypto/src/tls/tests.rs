//! Handshakes between real configurations, in memory and on loopback.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::TlsConnector;

use super::authority::{Authority, VALIDITY};
use super::connector::PeerConnector;
use super::files::CertificateFiles;
use super::handshake;
use super::peer::{self, Mode, PeerTls, Rejection, SERVER_NAME};
use super::{TlsError, client};

mod clients;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Whether both sides complete a handshake.
async fn connects(client: Arc<ClientConfig>, server: Arc<ServerConfig>, name: &str) -> bool {
    let (near, far) = tokio::io::duplex(64 << 10);
    let name = ServerName::try_from(name.to_owned()).unwrap();
    let (client, server) = tokio::join!(
        TlsConnector::from(client).connect(name, near),
        TlsAcceptor::from(server).accept(far)
    );
    client.is_ok() && server.is_ok()
}

async fn peers_connect(client: &PeerTls, server: &PeerTls) -> bool {
    let (near, far) = tokio::io::duplex(64 << 10);
    let name = SERVER_NAME.try_into().unwrap();
    let (client, server) = tokio::join!(
        handshake::connect(near, client.client_config(), name),
        handshake::accept(far, server.server_config())
    );
    client.is_ok() && server.is_ok()
}

fn peer(credential: &str) -> PeerTls {
    PeerTls::new(credential, Mode::Required).unwrap()
}

/// Writes a self-signed certificate, marked as an authority as `openssl req -x509` does.
fn self_signed(folder: &Path, name: &str) -> (PathBuf, PathBuf) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let [cert_file, key_file] = ["crt", "key"].map(|kind| folder.join(format!("{name}.{kind}")));
    std::fs::write(&cert_file, params.self_signed(&key).unwrap().pem()).unwrap();
    std::fs::write(&key_file, key.serialize_pem()).unwrap();
    (cert_file, key_file)
}

async fn trusts(ca_file: &Path, server: &CertificateFiles, name: &str) -> bool {
    let client = client::config(Some(ca_file)).unwrap();
    connects(client, server.certificate().config(), name).await
}

#[tokio::test]
async fn only_holders_of_the_token_connect() {
    let ours = peer("ours");
    assert!(peers_connect(&peer("ours"), &ours).await);
    assert!(!peers_connect(&peer("theirs"), &ours).await);
    // This client trusts the server, but its own certificate is from another authority.
    let stranger = peer("theirs");
    stranger.set_credentials("theirs", Some("ours")).unwrap();
    assert!(!peers_connect(&stranger, &ours).await);
    let mut roots = rustls::RootCertStore::empty();
    let authority = Authority::derive("ours").unwrap();
    roots.add(authority.certificate).unwrap();
    let anonymous = ClientConfig::builder_with_provider(super::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    assert!(!connects(Arc::new(anonymous), ours.server_config(), SERVER_NAME).await);
}

#[tokio::test]
async fn adjacent_phases_of_a_rotation_accept_each_other() {
    let phases = [
        ("old", None),
        ("old", Some("new")),
        ("new", Some("old")),
        ("new", None),
    ];
    let phases = phases.map(|(current, other)| {
        let tls = peer("old");
        tls.set_credentials(current, other).unwrap();
        tls
    });
    for pair in phases.windows(2) {
        for (from, to) in [(&pair[0], &pair[1]), (&pair[1], &pair[0])] {
            assert!(peers_connect(from, to).await);
            assert_eq!(to.admit(from.authorization().as_bytes(), true), Ok(()));
        }
    }
    let (old, new) = (&phases[0], &phases[3]);
    assert!(!peers_connect(old, new).await);
    let refused = new.admit(old.authorization().as_bytes(), true);
    assert_eq!(refused, Err(Rejection::Credential));
}

#[test]
fn plaintext_is_refused_only_when_tls_is_required() {
    let tls = peer("ours");
    let header = tls.authorization();
    let refused = tls.admit(header.as_bytes(), false);
    assert_eq!(refused, Err(Rejection::Plaintext));
    for mode in [Mode::Off, Mode::Enabled, Mode::Unknown] {
        tls.set_mode(mode);
        assert_eq!(tls.admit(header.as_bytes(), false), Ok(()));
        assert_eq!(tls.admit(b"", false), Err(Rejection::Credential));
    }
}

#[tokio::test]
async fn a_certificate_is_renewed_before_it_expires() {
    let (tls, other) = (peer("ours"), peer("ours"));
    let then = peer::now() - VALIDITY * 2;
    let expired = tls.issued(then).server;
    assert!(!connects(other.client_config(), Arc::clone(&expired), SERVER_NAME).await);
    let an_hour_later = tls.issued(then + Duration::from_secs(3600)).server;
    assert!(Arc::ptr_eq(&expired, &an_hour_later));
    let at_half_life = tls.issued(then + VALIDITY / 2).server;
    assert!(!Arc::ptr_eq(&expired, &at_half_life));
    assert!(peers_connect(&other, &tls).await && peers_connect(&tls, &other).await);
}

#[tokio::test]
async fn a_new_process_never_sends_its_credential_to_a_peer_without_tls() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let uri = format!("http://{}", listener.local_addr().unwrap());
    let old_release = tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
            let _ = stream.read_to_end(&mut Vec::new()).await;
        }
    });
    let tls = PeerTls::new("ours", Mode::Unknown).unwrap();
    let connector = PeerConnector::new(&tls, tls.protocol(), TIMEOUT);
    let error = connector.dial(uri.parse().unwrap()).await.err().unwrap();
    assert!(error.to_string().contains("stop all nodes"), "{error}");
    old_release.abort();
}

#[tokio::test]
async fn a_bad_replacement_keeps_the_previous_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let [live, second] = ["live", "second"].map(|name| self_signed(folder.path(), name));
    let first = folder.path().join("first.crt");
    std::fs::copy(&live.0, &first).unwrap();
    let server = CertificateFiles::load(&live.0, &live.1).unwrap();
    assert_eq!(server.reload(), Ok(false));
    std::fs::copy(&second.0, &live.0).unwrap();
    let error = server.reload().unwrap_err();
    assert!(error.to_string().contains("does not belong"), "{error}");
    assert!(trusts(&first, &server, "127.0.0.1").await);
    assert!(!trusts(&second.0, &server, "localhost").await);
    std::fs::copy(&second.1, &live.1).unwrap();
    assert_eq!(server.reload(), Ok(true));
    assert!(trusts(&second.0, &server, "localhost").await);
}

#[test]
fn errors_name_the_file_and_never_quote_it() {
    let folder = tempfile::tempdir().unwrap();
    let (cert, key) = self_signed(folder.path(), "good");
    let bad = folder.path().join("bad");
    let block = |label| format!("-----BEGIN {label}-----\nc2VjcmV0\n-----END {label}-----\n");
    for text in [
        String::new(),
        block("CERTIFICATE"),
        block("PRIVATE KEY"),
        block("ENCRYPTED PRIVATE KEY"),
        "-----BEGIN PRIVATE KEY-----\nc2VjcmV0".to_owned(),
    ] {
        std::fs::write(&bad, text).unwrap();
        let error = CertificateFiles::load(&bad, &key).unwrap_err();
        assert!(matches!(&error, TlsError::Certificate { path, .. } if *path == bad));
        let error = CertificateFiles::load(&cert, &bad).unwrap_err();
        assert!(matches!(&error, TlsError::Key { path, .. } if *path == bad));
        assert!(!error.to_string().contains("c2VjcmV0"), "{error}");
        assert!(client::config(Some(&bad)).is_err());
    }
}

#[tokio::test]
async fn a_file_from_windows_works_and_an_authority_vouches_only_for_its_names() {
    let folder = tempfile::tempdir().unwrap();
    let [ca_key, key] = [(); 2].map(|()| KeyPair::generate().unwrap());
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let (ca_file, both) = (folder.path().join("ca"), folder.path().join("both"));
    std::fs::write(&ca_file, ca.self_signed(&ca_key).unwrap().pem()).unwrap();
    let leaf = CertificateParams::new(["s3.test".to_owned()]).unwrap();
    let leaf = leaf.signed_by(&key, &Issuer::new(ca, ca_key)).unwrap();
    let text = format!("\u{feff}{}{}", leaf.pem(), key.serialize_pem());
    std::fs::write(&both, text.replace('\n', "\r\n")).unwrap();
    let server = CertificateFiles::load(&both, &both).unwrap();
    assert!(trusts(&ca_file, &server, "s3.test").await);
    assert!(!trusts(&ca_file, &server, "other.test").await);
}
