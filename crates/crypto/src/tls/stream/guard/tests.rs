//! Each limit at its boundary. `check` also shows that rustls draws the same line.

use std::io::Cursor;

use proptest::collection::vec;
use proptest::prelude::*;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex, join, sink, split};

use super::*;
use crate::tls::handshake::{accept, connect};
use crate::tls::peer::SERVER_NAME;
use crate::tls::record::{CONTENT_MAX, OVERHEAD};
use crate::tls::stream::differential::{
    End, Outcome, Setup, Step, compare, fuzz_against_rustls, key_update, theirs,
};
use crate::tls::stream::fuzz::{PEER, pair};

const CHANGE_CIPHER_SPEC: [u8; 6] = [20, 3, 3, 0, 1, 1];

const SETUP: Setup = Setup {
    suite: 0,
    client_receives: false,
    socket_len: 1000,
    read_len: 1000,
};

fn record(kind: ContentType, content: &[u8]) -> Vec<Step> {
    vec![Step::Record([content, &[kind.into()]].concat())]
}

fn data(content: &[u8]) -> Vec<Step> {
    record(ContentType::ApplicationData, content)
}

fn handshake(content: &[u8]) -> Vec<Step> {
    record(ContentType::Handshake, content)
}

fn alert(level: u8, description: AlertDescription) -> Vec<Step> {
    record(ContentType::Alert, &[level, description.into()])
}

fn times(count: usize, steps: Vec<Step>) -> Vec<Step> {
    vec![steps; count].concat()
}

fn refused(error: impl Into<Error>) -> End {
    End::Refused(error.into())
}

fn unexpected() -> End {
    refused(InvalidMessage::UnexpectedMessage("after the handshake"))
}

#[track_caller]
fn check(steps: &[Vec<Step>], received: &[u8], end: End) {
    for client_receives in [false, true] {
        let setup = Setup {
            client_receives,
            ..SETUP
        };
        let expected = Outcome(received.to_vec(), end.clone());
        assert_eq!(compare(setup, &steps.concat()), expected);
    }
}

#[test]
fn at_most_32_key_updates_come_without_data() {
    for request in [0, 1] {
        let updates = |count| times(count, key_update(request, 0, 0));
        check(&[updates(32), data(b"a"), updates(32)], b"a", End::Open);
        let excess = refused(PeerMisbehaved::TooManyKeyUpdateRequests);
        check(&[data(b"a"), updates(33)], b"a", excess.clone());
        let warning = alert(WARNING, AlertDescription::UserCanceled);
        check(&[updates(32), warning, updates(1)], b"", excess);
    }
}

#[test]
fn at_most_32_records_in_a_row_are_empty() {
    let empty = |count| times(count, data(b""));
    check(&[empty(32), data(b"a"), empty(32)], b"a", End::Open);
    let excess = refused(PeerMisbehaved::TooManyEmptyFragments);
    check(&[empty(33)], b"", excess.clone());
    let padded = vec![Step::Record(vec![23, 0, 0, 0])];
    check(&[times(33, padded)], b"", excess);
}

#[test]
fn at_most_four_warnings_come_in_all() {
    let warning = || [alert(WARNING, AlertDescription::UserCanceled), data(b"a")].concat();
    check(&[times(4, warning())], b"aaaa", End::Open);
    let excess = refused(PeerMisbehaved::TooManyWarningAlertsReceived);
    check(&[times(5, warning())], b"aaaa", excess);
}

#[test]
fn any_other_alert_ends_the_connection() {
    for level in [WARNING, FATAL] {
        let close = alert(level, AlertDescription::CloseNotify);
        check(&[data(b"a"), close, data(b"b")], b"a", End::Closed);
    }
    for (level, description) in [
        (FATAL, AlertDescription::UserCanceled),
        (WARNING, AlertDescription::HandshakeFailure),
        (3, AlertDescription::CloseNotify),
    ] {
        let end = refused(Error::AlertReceived(description));
        check(&[alert(level, description)], b"", end);
    }
    for content in [&[][..], &[1], &[1, 0, 1, 0]] {
        let end = refused(InvalidMessage::UnexpectedMessage("a malformed alert"));
        check(&[record(ContentType::Alert, content)], b"", end);
    }
}

#[test]
fn a_key_update_may_be_split_anywhere() {
    let all = (0..16).map(|splits| key_update(splits % 2, splits, 3));
    check(&all.collect::<Vec<_>>(), b"", End::Open);
}

#[test]
fn nothing_comes_between_the_fragments_of_a_message() {
    let close = alert(WARNING, AlertDescription::CloseNotify);
    for between in [data(b"a"), data(b""), close] {
        let end = refused(PeerMisbehaved::MessageInterleavedWithHandshakeMessage);
        check(&[handshake(&[24]), between], b"", end);
    }
}

#[test]
fn a_key_update_is_well_formed_and_ends_its_record() {
    let end = refused(InvalidMessage::InvalidKeyUpdate);
    check(&[key_update(2, 0, 0)], b"", end);
    let end = refused(PeerMisbehaved::KeyEpochWithPendingFragment);
    check(&[handshake(&[24, 0, 0, 1, 0, 24])], b"", end);
    check(&[handshake(&[24, 0, 0, 2, 0, 0])], b"", unexpected());
    check(&[handshake(&[24, 0, 0, 0])], b"", unexpected());
}

#[test]
fn other_handshake_messages_are_refused_before_their_body() {
    // A client's hello, which would renegotiate, and a message above 64 KiB.
    check(&[handshake(&[1, 0, 0, 200])], b"", unexpected());
    check(&[handshake(&[24, 1, 0, 0])], b"", unexpected());
}

#[test]
fn the_records_of_a_message_take_less_than_64_kib() {
    let padding = (HANDSHAKE_MAX - 5 * (1 + OVERHEAD)) / 5;
    let mut longest = key_update(0, 15, padding);
    check(&[longest.clone(), longest.clone()], b"", End::Open);
    longest[4] = key_update(0, 15, padding + 1).remove(4);
    let end = refused(InvalidMessage::HandshakePayloadTooLarge);
    check(&[longest], b"", end);
}

#[test]
fn a_record_has_a_known_type_and_at_most_16_kib() {
    let longest = [7; CONTENT_MAX];
    check(&[data(&longest)], &longest, End::Open);
    let end = refused(Error::PeerSentOversizedRecord);
    check(&[data(&[7; CONTENT_MAX + 1])], b"", end.clone());
    let padded = Step::Record([&longest[..], &[23, 0]].concat());
    check(&[vec![padded]], b"", end);
    let end = refused(PeerMisbehaved::IllegalTlsInnerPlaintext);
    check(&[vec![Step::Record(vec![0; 5])]], b"", end);
    let end = refused(InvalidMessage::InvalidContentType);
    check(&[record(ContentType::Heartbeat, b"a")], b"", end);
    let short = Step::Raw(vec![23, 3, 3, 0, 0]);
    check(&[vec![short]], b"", refused(Error::DecryptError));
}

#[test]
fn another_version_is_refused_at_the_header() {
    let header = Step::Raw(vec![23, 2, 3, 16, 0]);
    let end = refused(InvalidMessage::UnknownProtocolVersion);
    check(&[vec![header]], b"", end);
}

#[test]
fn no_change_cipher_spec_or_plaintext_alert_follows_the_handshake() {
    let end = refused(PeerMisbehaved::IllegalMiddleboxChangeCipherSpec);
    check(&[record(ContentType::ChangeCipherSpec, &[1])], b"", end);
    for plain in [&CHANGE_CIPHER_SPEC[..], &[21, 3, 3, 0, 2, 1, 0]] {
        let end = refused(InvalidMessage::InvalidContentType);
        check(&[vec![Step::Raw(plain.to_vec())]], b"", end);
    }
}

/// If rustls becomes as strict in one of these, remove its exception from `differential`.
#[test]
fn we_refuse_three_things_that_rustls_accepts() {
    let setup = Setup {
        client_receives: true,
        ..SETUP
    };
    let ticket = [4, 0, 0, 14, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 1, 7, 0, 0];
    for steps in [
        [data(b""), vec![Step::Flip(0, 1)]].concat(),
        [data(b""), vec![Step::Flip(2, 1)]].concat(),
        handshake(&[]),
        handshake(&ticket),
    ] {
        assert!(matches!(compare(setup, &steps).1, End::Refused(_)));
        assert_eq!(theirs(setup, &steps, |records| records.sent).1, End::Open);
    }
}

#[tokio::test]
async fn the_peer_learns_why_its_key_update_is_refused() {
    let ([mut client, mut server], mut record) = (pair(1000).await, [0; 5 + OVERHEAD]);
    let sealed = (client.sealer).seal(ContentType::Handshake, &[24, 0, 0, 1, 2], &mut record);
    assert_eq!(sealed, Ok(record.len()));
    client.socket.write_all(&record).await.unwrap();
    server.read_u8().await.unwrap_err();
    let error = client.read_u8().await.unwrap_err().downcast().ok();
    let expected = Error::AlertReceived(AlertDescription::IllegalParameter);
    assert_eq!(error, Some(expected));
}

#[tokio::test]
async fn a_handshake_has_at_most_two_change_cipher_specs() {
    let excess = Error::from(PeerMisbehaved::IllegalMiddleboxChangeCipherSpec);
    // The client sends one more.
    for (inserted, expected) in [(1, None), (2, Some(excess))] {
        let (near, far) = duplex(100_000);
        let server = async {
            let ((mut reader, writer), mut first) = (split(far), Vec::with_capacity(10_000));
            reader.read_buf(&mut first).await.unwrap();
            first.extend(CHANGE_CIPHER_SPEC.repeat(inserted));
            let socket = join(Cursor::new(first).chain(reader), writer);
            accept(socket, PEER.server_config()).await
        };
        let client = connect(near, PEER.client_config(), SERVER_NAME.try_into().unwrap());
        let error = tokio::join!(client, server).1.err();
        assert_eq!(error.map(|error| error.downcast().unwrap()), expected);
    }
}

#[tokio::test]
async fn the_records_of_a_message_take_less_than_64_kib_during_the_handshake_too() {
    // A server's hello that only the headers of its records take above the limit.
    let hello = [&[2, 0, 0xff, 0][..], &[0; 0xff00]].concat();
    let frame = |piece: &[u8]| [&[22, 3, 3, 0, piece.len() as u8], piece].concat();
    let records: Vec<u8> = hello.chunks(250).flat_map(frame).collect();
    let (socket, name) = (join(&records[..], sink()), SERVER_NAME.try_into().unwrap());
    let error = connect(socket, PEER.client_config(), name).await.err();
    let expected = Error::from(InvalidMessage::HandshakePayloadTooLarge);
    assert_eq!(error.unwrap().downcast().ok(), Some(expected));
}

#[test]
fn the_fuzz_seeds_pass() {
    let folder = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/fuzz/seeds/tls-rustls"
    );
    for seed in std::fs::read_dir(folder).unwrap() {
        fuzz_against_rustls(&std::fs::read(seed.unwrap().path()).unwrap());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn any_records_mean_the_same_to_rustls(input in vec(any::<u8>(), 2..24)) {
        fuzz_against_rustls(&input);
    }
}
