use std::pin::Pin;
use std::task::{Context, Poll};

use proptest::collection::vec;
use proptest::prelude::*;
use tokio::io::ReadBuf;

use super::*;
use crate::wire::{Outbox, Start, head};

/// A peer that delivers its input in pieces, and records how the channel reads and writes.
#[derive(Default)]
struct Peer {
    input: Bytes,
    piece: usize,
    /// The address and length of each read.
    reads: Vec<(usize, usize)>,
    writes: Vec<Vec<u8>>,
}

fn channel(input: impl Into<Bytes>, piece: usize) -> Channel<Peer> {
    Channel::new(Peer {
        input: input.into(),
        piece,
        ..Peer::default()
    })
}

impl AsyncRead for Peer {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let len = buffer.remaining().min(self.piece).min(self.input.len());
        let address = buffer.filled().as_ptr_range().end.addr();
        buffer.put_slice(&self.input.split_to(len));
        self.reads.push((address, len));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Peer {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes = slices.iter().flat_map(|slice| slice.iter().copied());
        let written: Vec<u8> = bytes.take(self.piece).collect();
        let len = written.len();
        self.writes.push(written);
        Poll::Ready(Ok(len))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

fn payload(len: usize) -> Bytes {
    (0..251).cycle().take(len).collect()
}

/// The writes that send a request with the head 7 and `payload`.
async fn sent(payload: &Bytes, piece: usize) -> Vec<Vec<u8>> {
    let mut sender = channel("", piece);
    let (first, second) = (payload.slice(..3), payload.slice(3..));
    let body = [head(&7u32), first, Bytes::new(), second, Bytes::new()];
    let target = ("node:1", "/path", Verifier::Node);
    let request = sender.send_request(target, b"Bearer a b", &body, false);
    request.await.unwrap();
    sender.stream.into_inner().writes
}

#[tokio::test(start_paused = true)]
async fn messages_survive_any_segmentation() {
    let payload = payload(40_000);
    for piece in [1, 7, 4096, READ_AHEAD + 1, usize::MAX] {
        let message = sent(&payload, piece).await.concat();
        let mut receiver = channel(message.repeat(2), piece);
        for skips in [true, false] {
            let request = receiver.receive().await.unwrap();
            assert_eq!(request.start, Start::Request("POST", "/path"));
            assert_eq!(request.authorization, b"Bearer a b");
            assert!(!request.closes);
            assert_eq!(receiver.head::<u32>(16).await.unwrap(), 7);
            assert_eq!(receiver.take(2).await.unwrap(), payload[..2]);
            assert!(receiver.take(payload.len() - 1).await.is_err());
            match skips {
                true => receiver.discard(payload.len()).await,
                false => assert_eq!(receiver.take(39_998).await.unwrap(), payload[2..]),
            }
            assert_eq!(receiver.unread(), 0);
        }
        let end = receiver.receive().await;
        assert!(matches!(end, Err(WireError::Closed(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_payload_takes_one_write_and_is_read_into_its_final_buffer() {
    let payload = payload(1 << 20);
    let writes = sent(&payload, usize::MAX).await;
    assert_eq!(writes.len(), 1);
    let mut receiver = channel(writes.concat(), usize::MAX);
    receiver.receive().await.unwrap();
    receiver.head::<u32>(16).await.unwrap();
    let received = receiver.take(payload.len()).await.unwrap();
    assert_eq!(received, payload);
    let [_, (address, len)] = receiver.stream.get_ref().reads[..] else {
        panic!("the message took other than two reads");
    };
    assert!(len > payload.len() - READ_AHEAD);
    assert_eq!(address + len, received.as_ptr_range().end.addr());
}

#[tokio::test(start_paused = true)]
async fn the_calls_of_a_batch_take_one_write_and_keep_their_numbers() {
    let (mut outbox, mut peer) = (
        Outbox::default(),
        channel("", usize::MAX).stream.into_inner(),
    );
    for number in [7, u64::MAX] {
        outbox.response(number, StatusCode::OK, vec![head(&number), payload(100)]);
    }
    outbox.send(&mut peer).await.unwrap();
    assert_eq!(peer.writes.len(), 1);
    let mut whole = channel(peer.writes.concat(), 150);
    assert_eq!(whole.receive().await.unwrap().call, Some(7));
    // The split keeps the bytes that were read ahead.
    let (mut receiver, _writer) = whole.split();
    let body = receiver.body(100).await.unwrap();
    assert_eq!(
        (body.head::<u64>().unwrap(), body.payload),
        (7, payload(100))
    );
    assert_eq!(receiver.receive().await.unwrap().call, Some(u64::MAX));
    assert!(receiver.body(99).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_message_that_is_cut_short_is_an_error_and_never_a_clean_close() {
    let message = sent(&payload(POOLED_MIN), usize::MAX).await.concat();
    for len in (1..200).chain([message.len() - 1]) {
        let mut receiver = channel(message[..len].to_vec(), usize::MAX);
        let read = async {
            receiver.receive().await?;
            receiver.head::<u32>(16).await?;
            receiver.take(POOLED_MIN).await
        };
        assert!(matches!(read.await, Err(WireError::Io(_))), "{len}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_head_that_claims_too_much_is_refused() {
    let message = b"HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\n\xff\xff\xff\xff0000";
    let mut receiver = channel(&message[..], usize::MAX);
    receiver.receive().await.unwrap();
    let error = receiver.head::<u32>(16).await.unwrap_err();
    assert_eq!(error.to_string(), "header of 4294967295 bytes exceeds 16");
}

#[tokio::test(start_paused = true)]
async fn ambiguous_framing_and_other_protocols_are_refused() {
    let fields = [
        "transfer-encoding: chunked",
        "content-length: 1\r\ncontent-length: 2",
        "content-length: +1",
        "content-length: -1",
        "content-length: 99999999999999999999999",
        "content-length : 1",
        "call: -1",
        " folded: line",
        "no colon",
    ];
    let messages = fields.map(|field| format!("POST / HTTP/1.1\r\n{field}\r\n\r\n"));
    let others = ["\x16\x03\x01", "PRI * HTTP/2.0\r\n\r\n", "POST\r\n\r\n"];
    for message in messages.into_iter().chain(others.map(String::from)) {
        let mut receiver = channel(message.clone(), usize::MAX);
        let refused = matches!(receiver.receive().await, Err(WireError::Malformed(_)));
        assert!(refused, "{message}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_endless_header_costs_bounded_memory() {
    for filler in ["a", "a: b\r\n"] {
        let message = format!("POST / HTTP/1.1\r\n{}", filler.repeat(4 * PREAMBLE_MAX));
        let mut receiver = channel(message, usize::MAX);
        let refused = matches!(receiver.receive().await, Err(WireError::Oversized));
        assert!(refused && receiver.lines.len() == PREAMBLE_MAX);
    }
}

#[tokio::test(start_paused = true)]
async fn work_is_abandoned_only_when_the_peer_closes() {
    let (mut closed, mut pipelining) = (channel("", 1), channel("POST", 1));
    let never = std::future::pending::<()>();
    assert!(closed.while_open(never).await.is_err());
    let later = tokio::task::yield_now();
    assert!(pipelining.while_open(later).await.is_ok());
}

proptest! {
    #[test]
    fn a_parsed_length_is_one_that_the_header_states(
        fields in vec("(content-length|connection|x|)[: ]{0,2}[0-9+,\r]{0,3}", 0..4),
    ) {
        let text = format!("POST / HTTP/1.1\r\n{}\r\n\r\n", fields.join("\r\n"));
        if let Ok(Preamble { length: length @ 1.., .. }) = Preamble::parse(text.as_bytes()) {
            let states = |field: &String| {
                let value = field.strip_prefix("content-length:");
                value.and_then(|value| value.trim().parse().ok()) == Some(length)
            };
            prop_assert!(fields.iter().any(states));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_checked_body_is_rejected_if_any_bit_changes_or_if_it_is_too_large() {
    let body = crate::wire::checked(&"1,a\n".to_owned()).concat();
    let receive = async |body: Vec<u8>, most| {
        let preamble =
            preamble::response(StatusCode::OK, body.len(), Usage::Alone { closes: false });
        let mut channel = channel([preamble, body].concat(), 7);
        channel.receive().await.unwrap();
        channel.checked::<String>(most).await.ok()
    };
    assert_eq!(receive(body.clone(), body.len()).await.unwrap(), "1,a\n");
    assert_eq!(receive(body.clone(), body.len() - 1).await, None);
    for bit in 0..body.len() * 8 {
        let mut altered = body.clone();
        altered[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(receive(altered, body.len()).await, None, "bit {bit}");
    }
}
