//! The stream against itself and against the record layer of rustls, on sockets in memory.

use std::io::IoSlice;
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;
use rustls::crypto::CryptoProvider;
use rustls::version::TLS13;
use rustls::{AlertDescription, CipherSuite, ClientConfig, ContentType, RootCertStore};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, duplex};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::fuzz::{PEER, fuzz, pair, serve};
use super::*;
use crate::tls::authority::Authority;
use crate::tls::handshake::{accept, connect};
use crate::tls::peer::{Mode, PeerTls, SERVER_NAME};
use crate::tls::record::{CONTENT_MAX, OVERHEAD, RECORD_MAX};
use crate::tls::{accelerates_aes, provider};

fn payload(len: usize) -> Vec<u8> {
    (0..251).cycle().take(len).collect()
}

fn cause(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Sends slices of the given lengths and closes, while the other end reads `piece` bytes at a time.
async fn transfer(
    from: &mut (impl AsyncWrite + Unpin),
    to: &mut (impl AsyncRead + Unpin),
    lens: &[usize],
    piece: usize,
) {
    let bytes = payload(lens.iter().sum());
    let send = async {
        let mut rest = &bytes[..];
        let slice = |len: &usize| IoSlice::new(rest.split_off(..*len).unwrap());
        let mut slices: Vec<_> = lens.iter().map(slice).collect();
        let mut slices = &mut slices[..];
        while !slices.is_empty() {
            let written = from.write_vectored(slices).await.unwrap();
            IoSlice::advance_slices(&mut slices, written);
        }
        from.shutdown().await.unwrap();
    };
    let receive = async {
        let (mut received, mut buffer) = (Vec::new(), vec![0; piece]);
        while let len @ 1.. = to.read(&mut buffer).await.unwrap() {
            received.extend_from_slice(&buffer[..len]);
        }
        received
    };
    assert!(tokio::join!(send, receive).1 == bytes);
}

/// A client without a certificate, and its server.
fn configs(offered: CryptoProvider) -> (Arc<ClientConfig>, Arc<rustls::ServerConfig>) {
    let authority = Authority::derive("token").unwrap();
    let (certificate, key) = authority.issue(crate::tls::peer::now()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(authority.certificate).unwrap();
    let client = ClientConfig::builder_with_provider(Arc::new(offered));
    let client = client.with_protocol_versions(&[&TLS13]).unwrap();
    let server = rustls::ServerConfig::builder_with_provider(provider());
    let server = server.with_protocol_versions(&[&TLS13]).unwrap();
    let server = server.with_no_client_auth();
    let mut server = server.with_single_cert(vec![certificate], key).unwrap();
    server.ignore_client_order = true;
    server.enable_secret_extraction = true;
    let client = client.with_root_certificates(roots).with_no_client_auth();
    (Arc::new(client), Arc::new(server))
}

#[tokio::test]
async fn every_suite_of_a_rustls_client_works() {
    let all = rustls::crypto::aws_lc_rs::default_provider();
    for suite in all.cipher_suites.iter().filter(|one| one.tls13().is_some()) {
        let offered = CryptoProvider {
            cipher_suites: vec![*suite],
            ..all.clone()
        };
        let ((client, server), (near, far)) = (configs(offered), duplex(100_000));
        let client = TlsConnector::from(client).connect(SERVER_NAME.try_into().unwrap(), near);
        let (client, server) = tokio::join!(client, accept(far, server));
        let (mut client, mut server) = (client.unwrap(), server.unwrap());
        let lens = [100, 0, 7, 300_000, CONTENT_MAX];
        assert!(!server.is_certified());
        transfer(&mut client, &mut server, &lens, 70_000).await;
        transfer(&mut server, &mut client, &lens, 70_000).await;
    }
}

#[tokio::test]
async fn the_server_chooses_its_cheapest_suite() {
    let offered = rustls::crypto::aws_lc_rs::default_provider();
    let ((client, server), (near, far)) = (configs(offered), duplex(100_000));
    let client = TlsConnector::from(client).connect(SERVER_NAME.try_into().unwrap(), near);
    let (client, _server) = tokio::join!(client, accept(far, server));
    let chosen = client.unwrap().get_ref().1.negotiated_cipher_suite();
    let cheapest = match accelerates_aes() {
        true => CipherSuite::TLS13_AES_128_GCM_SHA256,
        false => CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
    };
    assert_eq!(chosen.unwrap().suite(), cheapest);
}

/// As with a peer that is restricted to rustls.
#[tokio::test]
async fn a_rustls_server_works_and_both_ends_update_their_keys() {
    let (near, far) = duplex(50_000);
    let client = connect(near, PEER.client_config(), SERVER_NAME.try_into().unwrap());
    let server = TlsAcceptor::from(PEER.server_config()).accept(far);
    let (client, server) = tokio::join!(client, server);
    let (mut client, mut server) = (client.unwrap(), server.unwrap());
    client.write_u8(1).await.unwrap();
    // This also asks the client for a new key.
    server.get_mut().1.refresh_traffic_keys().unwrap();
    assert_eq!(server.read_u8().await.unwrap(), 1);
    transfer(&mut server, &mut client, &[100_000], 1000).await;
    client.write_u8(2).await.unwrap();
    assert_eq!(client.sealer.records(), 1);
    assert_eq!(server.read_u8().await.unwrap(), 2);
    client.records_max = 3;
    transfer(&mut client, &mut server, &[2_000_000], 1000).await;
    assert!(client.sealer.records() < 20);
}

#[tokio::test]
async fn data_that_arrives_with_the_handshake_is_kept() {
    let (near, far) = duplex(100_000);
    let client = async {
        let name = SERVER_NAME.try_into().unwrap();
        let mut client = connect(near, PEER.client_config(), name).await.unwrap();
        client.write_all(&payload(20_000)).await.unwrap();
        client
    };
    let (_client, mut server) = tokio::join!(client, serve(far));
    assert!(server.is_certified() && !server.sealed.is_empty());
    let mut received = vec![0; 20_000];
    server.read_exact(&mut received).await.unwrap();
    assert!(received == payload(20_000));
}

#[tokio::test]
async fn a_refused_client_learns_the_reason() {
    let stranger = PeerTls::new("theirs", Mode::Required).unwrap();
    stranger.set_credentials("theirs", Some("token")).unwrap();
    let (near, far) = duplex(100_000);
    let name = SERVER_NAME.try_into().unwrap();
    let client = connect(near, stranger.client_config(), name);
    let (client, server) = tokio::join!(client, accept(far, PEER.server_config()));
    assert!(server.is_err());
    let error = client.unwrap().read_u8().await.unwrap_err();
    assert!(matches!(cause(&error), Some(Error::AlertReceived(_))));
}

/// The records "first" and "second" of a new connection, and the two ends.
async fn two_records() -> (Vec<u8>, [TlsStream<tokio::io::DuplexStream>; 2]) {
    let ([mut client, server], mut records) = (pair(100_000).await, Vec::new());
    for content in ["first", "second"] {
        let (mut record, kind) = ([0; 64], ContentType::ApplicationData);
        let len = client.sealer.seal(kind, content.as_bytes(), &mut record);
        records.extend_from_slice(&record[..len.unwrap()]);
    }
    (records, [client, server])
}

#[tokio::test]
async fn an_altered_repeated_or_truncated_record_is_never_returned() {
    let (first, second) = (5 + OVERHEAD, 6 + OVERHEAD);
    for case in 0..=2 * second {
        let (mut records, [mut client, mut server]) = two_records().await;
        match case / second {
            0 => records[first + case] ^= 1,
            1 => records.truncate(first + case % second),
            _ => drop(records.splice(first..first, records[..first].to_vec())),
        }
        client.socket.write_all(&records).await.unwrap();
        client.socket.shutdown().await.unwrap();
        let mut received = Vec::new();
        for _ in 0..2 {
            assert!(server.read_to_end(&mut received).await.is_err(), "{case}");
            assert_eq!(received, b"first", "{case}");
        }
        if case == 2 * second {
            let error = client.read_u8().await.unwrap_err();
            let expected = Error::AlertReceived(AlertDescription::BadRecordMac);
            assert_eq!(cause(&error), Some(&expected));
            assert!(server.write_u8(0).await.is_err());
        }
    }
}

#[tokio::test]
async fn many_records_take_one_read_and_an_idle_connection_keeps_no_bytes() {
    let [mut client, mut server] = pair(1 << 20).await;
    let bytes = payload(4 * CONTENT_MAX);
    assert_eq!(client.write(&bytes).await.unwrap(), bytes.len());
    let mut buffer = vec![0; 4 * RECORD_MAX];
    assert_eq!(server.read(&mut buffer).await.unwrap(), bytes.len());
    assert!(client.unsent.bytes().is_empty());
    assert!(server.sealed.is_empty() && server.opened.is_empty());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn any_slices_survive_any_socket_and_any_reader(
        lens in vec(
            prop_oneof![0..20_usize, 900..1100_usize, 16_380..16_390_usize, 0..400_000_usize],
            0..8,
        ),
        // A handshake needs 6 bytes: the client sends ChangeCipherSpec while the server writes.
        capacity in prop_oneof![6..100_usize, 10_000..300_000_usize],
        piece in prop_oneof![50..100_usize, 16_380..16_390_usize, 20_000..600_000_usize],
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let [mut client, mut server] = pair(capacity).await;
            transfer(&mut client, &mut server, &lens, piece).await;
        });
    }

    #[test]
    fn only_application_data_is_returned(
        records in vec(
            (prop_oneof![Just(0), 21..24_u8, Just(23), Just(255)], vec(0..25_u8, 0..6)),
            0..8,
        ),
    ) {
        let encode = |(kind, content): (u8, Vec<u8>)| [vec![kind, content.len() as u8], content];
        fuzz(&records.into_iter().flat_map(encode).flatten().collect::<Vec<_>>());
    }
}
