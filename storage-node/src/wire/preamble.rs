//! The start line and header fields of an HTTP/1.1 message.
//!
//! Nodes and their clients delimit a body with one `Content-Length`. Every other way is rejected.

use std::io::Write as _;
use std::str::FromStr;

use http::StatusCode;

use super::WireError;
use crate::api::read::Verifier;

/// The maximum number of header fields. Nodes and their clients send at most six.
const FIELDS_MAX: usize = 32;

/// The start line of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start<'a> {
    /// The method and the path.
    Request(&'a str, &'a str),
    /// The status.
    Response(u16),
}

/// How a message uses its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Usage {
    /// Alone, and whether the connection ends after the call.
    Alone { closes: bool },
    /// With others, as part of the call with this number.
    Call(u64),
}

/// The parts of an HTTP header that the shard service uses.
pub(crate) struct Preamble<'a> {
    pub(crate) start: Start<'a>,
    /// The value of `Authorization`; empty if there is none.
    pub(crate) authorization: &'a [u8],
    /// Whether the connection ends after this call.
    pub(crate) closes: bool,
    /// Set by `Verifier: receiver`.
    pub(crate) verifier: Verifier,
    /// The number of the call, on a shared connection.
    pub(crate) call: Option<u64>,
    /// The length of the body.
    pub(super) length: usize,
}

fn malformed(part: &str) -> WireError {
    WireError::Malformed(format!("invalid or unsupported HTTP {part}"))
}

impl<'a> Preamble<'a> {
    /// Parses the lines that precede a body.
    pub(super) fn parse(text: &'a [u8]) -> Result<Self, WireError> {
        let mut fields = [httparse::EMPTY_HEADER; FIELDS_MAX];
        let (parsed, start, version, fields) = if text.starts_with(b"HTTP/") {
            let mut response = httparse::Response::new(&mut fields);
            let parsed = response.parse(text);
            let start = response.code.map(Start::Response);
            (parsed, start, response.version, response.headers)
        } else {
            let mut request = httparse::Request::new(&mut fields);
            let parsed = request.parse(text);
            let start = request.method.zip(request.path);
            let start = start.map(|(method, path)| Start::Request(method, path));
            (parsed, start, request.version, request.headers)
        };
        let start = match (parsed, start) {
            (Ok(httparse::Status::Complete(_)), Some(start)) => start,
            (Err(httparse::Error::TooManyHeaders), _) => return Err(WireError::Oversized),
            _ => return Err(malformed("header")),
        };
        let (mut authorization, mut length, mut closes) = (None, None, version != Some(1));
        let (mut verifier, mut call) = (Verifier::Node, None);
        for &httparse::Header { name, value } in &*fields {
            if name.eq_ignore_ascii_case("content-length") {
                let value = number(value).filter(|_| length.is_none());
                length = Some(value.ok_or_else(|| malformed("Content-Length"))?);
            } else if name.eq_ignore_ascii_case("authorization") {
                authorization.get_or_insert(value);
            } else if name.eq_ignore_ascii_case("connection") {
                let mut options = value.split(|byte| *byte == b',');
                closes |= options.any(|option| option.trim_ascii().eq_ignore_ascii_case(b"close"));
            } else if name.eq_ignore_ascii_case("verifier") && value == b"receiver" {
                verifier = Verifier::Receiver;
            } else if name.eq_ignore_ascii_case("call") {
                call = Some(number(value).ok_or_else(|| malformed("Call"))?);
            } else if name.eq_ignore_ascii_case("transfer-encoding") {
                return Err(malformed("Transfer-Encoding"));
            }
        }
        Ok(Self {
            start,
            authorization: authorization.unwrap_or_default(),
            closes,
            verifier,
            call,
            length: length.unwrap_or(0),
        })
    }

    /// The status of a response.
    pub(crate) fn status(&self) -> Result<StatusCode, WireError> {
        match self.start {
            Start::Response(code) => StatusCode::from_u16(code).map_err(|_| malformed("status")),
            Start::Request(..) => Err(malformed("response")),
        }
    }
}

fn number<T: FromStr>(digits: &[u8]) -> Option<T> {
    let digits = str::from_utf8(digits).ok()?;
    digits.parse().ok().filter(|_| !digits.starts_with('+'))
}

/// Formats the header of a request to `path` on `host`.
pub(super) fn request(
    (host, path, verifier): (&str, &str, Verifier),
    authorization: &[u8],
    length: usize,
    usage: Usage,
) -> Vec<u8> {
    let parts: [&[u8]; 7] = [
        b"POST ",
        path.as_bytes(),
        b" HTTP/1.1\r\nauthorization: ",
        authorization,
        b"\r\nhost: ",
        host.as_bytes(),
        match verifier {
            Verifier::Node => b"",
            Verifier::Receiver => b"\r\nverifier: receiver",
        },
    ];
    assemble(&parts, Some(length), usage)
}

/// Formats the header of a response.
pub(super) fn response(status: StatusCode, length: usize, usage: Usage) -> Vec<u8> {
    let reason = status.canonical_reason().unwrap_or_default().as_bytes();
    let parts = [b"HTTP/1.1 ", status.as_str().as_bytes(), b" ", reason];
    let length = (status != StatusCode::NO_CONTENT).then_some(length);
    assemble(&parts, length, usage)
}

fn assemble(parts: &[&[u8]], length: Option<usize>, usage: Usage) -> Vec<u8> {
    let mut text = Vec::with_capacity(256);
    for part in parts {
        text.extend_from_slice(part);
    }
    // Writing to a vector cannot fail.
    let _ = match usage {
        Usage::Alone { closes: false } => Ok(()),
        Usage::Alone { closes: true } => text.write_all(b"\r\nconnection: close"),
        Usage::Call(number) => write!(text, "\r\ncall: {number}"),
    };
    if let Some(length) = length {
        let _ = write!(text, "\r\ncontent-length: {length}");
    }
    text.extend_from_slice(b"\r\n\r\n");
    text
}
