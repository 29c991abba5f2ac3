//! Decodes `aws-chunked` bodies and verifies their chunk signatures, without buffering a chunk.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use http::{HeaderMap, HeaderName, HeaderValue};
use s3s::{S3Error, S3ErrorCode, S3Result};
use sha2::Digest as _;

use crate::front::auth::Trailers;
use crate::front::auth::v4::Signer;
use crate::front::s3::errors;
use crate::path::digest::sha::Sha256;

/// The longest signed chunk, and so the most bytes that pass before a signature is checked. SDKs
/// use 64 KiB to 1 MiB.
const SIGNED_CHUNK_MAX: u64 = 4 << 20;

/// The longest line before a chunk; its signature takes 81 bytes.
const LINE_MAX: usize = 256;

/// The most bytes of trailers; a checksum and a signature take under 200.
const TRAILERS_MAX: usize = 1024;

const EMPTY_SHA256: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// The chain of signatures: each covers a chunk and the signature before it.
pub(super) struct Chain {
    signer: Signer,
    previous: String,
    /// The signature that the current chunk claims.
    claimed: String,
    hasher: Sha256,
}

impl Chain {
    pub(super) fn new(signer: Signer, seed: &str) -> Self {
        Self {
            signer,
            previous: seed.to_owned(),
            claimed: String::new(),
            hasher: Sha256::new(),
        }
    }

    fn end_chunk(&mut self) -> S3Result<()> {
        let hash = hex::encode(std::mem::replace(&mut self.hasher, Sha256::new()).finish());
        let lines = format!("{}\n{EMPTY_SHA256}\n{hash}", self.previous);
        if !self
            .signer
            .verifies("-PAYLOAD", lines.as_bytes(), &self.claimed)
        {
            return Err(mismatch("a chunk"));
        }
        self.previous = std::mem::take(&mut self.claimed);
        Ok(())
    }

    fn verify_trailers(&self, canonical: &str, signature: &str) -> S3Result<()> {
        let hash = hex::encode(sha2::Sha256::digest(canonical));
        let lines = format!("{}\n{hash}", self.previous);
        match self
            .signer
            .verifies("-TRAILER", lines.as_bytes(), signature)
        {
            true => Ok(()),
            false => Err(mismatch("the trailers")),
        }
    }
}

/// The decoder of one body.
pub(crate) struct Chunks {
    /// None for unsigned chunks.
    chain: Option<Chain>,
    state: State,
    trailers: Trailers,
}

enum State {
    /// In the line before a chunk.
    Line(Vec<u8>),
    /// In a chunk, with this many bytes remaining.
    Data(u64),
    /// In the CRLF after a chunk, with this many bytes remaining.
    End(usize),
    /// After the last chunk: trailers.
    Tail(Vec<u8>),
}

impl Chunks {
    pub(super) fn new(chain: Option<Chain>) -> Self {
        Self {
            chain,
            state: State::Line(Vec::new()),
            trailers: Trailers::default(),
        }
    }

    pub(super) fn trailers(&self) -> Trailers {
        Arc::clone(&self.trailers)
    }

    /// Takes bytes from the connection and appends the content among them to `out`.
    pub(super) fn push(&mut self, mut bytes: Bytes, out: &mut VecDeque<Bytes>) -> S3Result<()> {
        while !bytes.is_empty() {
            match &mut self.state {
                State::Line(line) => {
                    let end = bytes.iter().position(|byte| *byte == b'\n');
                    let taken = bytes.split_to(end.map_or(bytes.len(), |end| end + 1));
                    if line.len() + taken.len() > LINE_MAX {
                        return Err(malformed("the line before a chunk is too long"));
                    }
                    line.extend_from_slice(&taken);
                    if end.is_some() {
                        let line = std::mem::take(line);
                        self.begin(&String::from_utf8_lossy(&line))?;
                    }
                }
                State::Data(left) => {
                    let len = usize::try_from(*left).unwrap_or(usize::MAX);
                    let piece = bytes.split_to(len.min(bytes.len()));
                    *left -= piece.len() as u64;
                    if let Some(chain) = &mut self.chain {
                        chain.hasher.update(&piece);
                        if *left == 0 {
                            chain.end_chunk()?;
                        }
                    }
                    if *left == 0 {
                        self.state = State::End(2);
                    }
                    out.push_back(piece);
                }
                State::End(left) => {
                    let expected = if *left == 2 { b'\r' } else { b'\n' };
                    if bytes.get_u8() != expected {
                        return Err(malformed("a chunk is longer than it declares"));
                    }
                    *left -= 1;
                    if *left == 0 {
                        self.state = State::Line(Vec::new());
                    }
                }
                State::Tail(tail) => {
                    if tail.len() + bytes.len() > TRAILERS_MAX {
                        return Err(malformed("the trailers are too long"));
                    }
                    tail.extend_from_slice(&std::mem::take(&mut bytes));
                }
            }
        }
        Ok(())
    }

    fn begin(&mut self, line: &str) -> S3Result<()> {
        let line = line.trim_end();
        let (digits, extension) = line.split_once(';').unwrap_or((line, ""));
        // The parser alone would accept a sign.
        let len = u64::from_str_radix(digits, 16).ok();
        let len = len.filter(|_| !digits.starts_with('+'));
        let len = len.ok_or_else(|| malformed("the length of a chunk is not hexadecimal"))?;
        if let Some(chain) = &mut self.chain {
            if len > SIGNED_CHUNK_MAX {
                return Err(malformed("a signed chunk is larger than 4 MiB"));
            }
            let signature = extension.strip_prefix("chunk-signature=");
            let signature = signature.ok_or_else(|| malformed("a chunk has no signature"))?;
            signature.clone_into(&mut chain.claimed);
            if len == 0 {
                chain.end_chunk()?;
            }
        }
        self.state = match len {
            0 => State::Tail(Vec::new()),
            len => State::Data(len),
        };
        Ok(())
    }

    /// Requires that the last chunk has arrived, and publishes the trailers.
    pub(super) fn finish(self) -> S3Result<()> {
        let State::Tail(tail) = &self.state else {
            let text = "The aws-chunked body ended before its last chunk";
            return Err(errors::error(S3ErrorCode::IncompleteBody, text));
        };
        let tail = String::from_utf8_lossy(tail);
        let (mut trailers, mut lines, mut signature) = (HeaderMap::new(), Vec::new(), "");
        for line in tail.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let invalid = || malformed("a trailer is not a header line");
            let (name, value) = line.split_once(':').ok_or_else(invalid)?;
            let name = HeaderName::try_from(name).map_err(|_| invalid())?;
            let value = value.trim();
            if name == "x-amz-trailer-signature" {
                signature = value;
                continue;
            }
            lines.push(format!("{name}:{value}\n"));
            trailers.append(
                name,
                HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid())?,
            );
        }
        if let Some(chain) = self.chain.as_ref().filter(|_| !lines.is_empty()) {
            lines.sort_unstable();
            chain.verify_trailers(&lines.concat(), signature)?;
        }
        self.trailers.get_or_init(|| trailers);
        Ok(())
    }
}

fn malformed(cause: &str) -> S3Error {
    errors::invalid_request(format!("The aws-chunked body is malformed: {cause}"))
}

fn mismatch(part: &str) -> S3Error {
    let text = format!("The signature of {part} does not match");
    errors::error(S3ErrorCode::SignatureDoesNotMatch, text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::{any, prop_assert_eq, proptest};

    /// Decodes an unsigned body that arrives in pieces of these lengths.
    fn decode(body: &[u8], pieces: &[usize]) -> S3Result<(Vec<u8>, HeaderMap)> {
        let mut chunks = Chunks::new(None);
        let trailers = chunks.trailers();
        let (mut out, mut rest, mut pieces) = (VecDeque::new(), body, pieces.iter().cycle());
        while !rest.is_empty() {
            let len = pieces
                .next()
                .map_or(rest.len(), |len| (*len).clamp(1, rest.len()));
            let (piece, after) = rest.split_at(len);
            chunks.push(Bytes::copy_from_slice(piece), &mut out)?;
            rest = after;
        }
        chunks.finish()?;
        Ok((Vec::from(out).concat(), trailers.get().unwrap().clone()))
    }

    proptest! {
        #[test]
        fn data_and_trailers_do_not_depend_on_how_the_body_arrives(
            chunks in any::<Vec<Vec<u8>>>(), pieces in any::<Vec<u8>>()
        ) {
            let mut body = Vec::new();
            for chunk in chunks.iter().filter(|chunk| !chunk.is_empty()) {
                body.extend_from_slice(format!("{:X};x=y\r\n", chunk.len()).as_bytes());
                body.extend_from_slice(chunk);
                body.extend_from_slice(b"\r\n");
            }
            body.extend_from_slice(b"0\r\nx-amz-checksum-crc32:AAAAAA==\r\n\r\n");
            let pieces: Vec<usize> = pieces.into_iter().map(usize::from).collect();
            let (data, trailers) = decode(&body, &pieces).unwrap();
            prop_assert_eq!(data, chunks.concat());
            prop_assert_eq!(&trailers["x-amz-checksum-crc32"], "AAAAAA==");
        }
    }

    #[test]
    fn an_unsigned_chunk_of_gigabytes_is_passed_on_as_it_arrives() {
        let mut out = VecDeque::new();
        let body = Bytes::from_static(b"140000000\r\nabc");
        Chunks::new(None).push(body, &mut out).unwrap();
        assert_eq!(Vec::from(out), ["abc"]);
    }

    #[test]
    fn malformed_framing_is_refused() {
        for body in [
            "xyz\r\n",
            "+5\r\nhello\r\n0\r\n\r\n",
            "5\r\nhello!\r\n0\r\n\r\n",
            "fffffffffffffffff\r\n",
            "0\r\nno colon\r\n",
            &"0".repeat(1000),
            &format!("0\r\na:{}", "b".repeat(TRAILERS_MAX)),
        ] {
            let error = decode(body.as_bytes(), &[3]).unwrap_err();
            assert_eq!(error.code(), &S3ErrorCode::InvalidRequest, "{body}");
        }
        let error = decode(b"5\r\nhello\r\n", &[3]).unwrap_err();
        assert_eq!(error.code(), &S3ErrorCode::IncompleteBody);
    }
}
