//! The entry point of the fuzzer, which the property tests share.

use std::sync::LazyLock;

use rustls::ContentType;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

use super::TlsStream;
use crate::tls::handshake::{accept, connect};
use crate::tls::peer::{Mode, PeerTls, SERVER_NAME};
use crate::tls::record::RECORD_MAX;

pub(super) static PEER: LazyLock<PeerTls> =
    LazyLock::new(|| PeerTls::new("token", Mode::Required).expect("a valid credential"));

/// Accepts a connection with TLS 1.3.
pub(super) async fn serve(socket: DuplexStream) -> TlsStream<DuplexStream> {
    accept(socket, PEER.server_config())
        .await
        .expect("a handshake")
}

/// A client and its server, whose socket holds `capacity` bytes.
pub(super) async fn pair(capacity: usize) -> [TlsStream<DuplexStream>; 2] {
    let (near, far) = duplex(capacity);
    let name = SERVER_NAME.try_into().expect("a valid name");
    let (client, server) = tokio::join!(connect(near, PEER.client_config(), name), serve(far));
    [client.expect("peers connect"), server]
}

/// Sends `input` to a server as a handshake, and then as records of a client. Encryption would hide
/// random records from the server, so each is a content type, a length and the content. The type
/// 255 stands for bytes that are sent as they are.
///
/// # Panics
/// If the server returns bytes that were not sent as application data.
pub fn fuzz(input: &[u8]) {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.expect("a runtime").block_on(async {
        let socket = tokio::io::join(input, tokio::io::sink());
        let accepted = accept(socket, PEER.server_config()).await;
        assert!(accepted.is_err());

        let [mut client, mut server] = pair(32 * input.len() + RECORD_MAX).await;
        let (mut rest, mut sent, mut record) = (input, Vec::new(), [0; 512]);
        while let [kind, len, tail @ ..] = rest {
            let mut bytes;
            (bytes, rest) = tail.split_at(tail.len().min(usize::from(*len)));
            if *kind != u8::MAX {
                // Zeros are padding, so the type is the last other byte.
                let inner = [bytes, &[*kind]].concat();
                let end = inner.iter().rposition(|byte| *byte != 0).unwrap_or(0);
                let len = client.sealer.seal((*kind).into(), bytes, &mut record);
                match inner[end].into() {
                    ContentType::ApplicationData => sent.extend_from_slice(&inner[..end]),
                    ContentType::Handshake => {
                        client.sealer = client.schedule.next_sealer().expect("a key");
                    }
                    _ => {}
                }
                bytes = &record[..len.expect("a record")];
            }
            client.socket.write_all(bytes).await.expect("room");
        }
        client.socket.shutdown().await.expect("an open socket");
        let mut received = Vec::new();
        let _ = server.read_to_end(&mut received).await;
        assert!(sent.starts_with(&received));
    });
}
