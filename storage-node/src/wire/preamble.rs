//! The start line and header fields of an HTTP/1.1 message.
//!
//! The parser accepts only the subset that nodes and their clients send. In particular, it rejects
//! every way to delimit a body other than one `Content-Length`.

use http::StatusCode;

use super::WireError;

/// The parts of an HTTP header that the shard service uses.
pub(crate) struct Preamble<'a> {
    /// The method and path of a request, or the version and status of a response.
    pub(crate) start: [&'a str; 2],
    /// The value of `Authorization`; empty if there is none.
    pub(crate) authorization: &'a [u8],
    /// Whether the connection ends after this call.
    pub(crate) closes: bool,
    /// The length of the body.
    pub(super) length: usize,
}

fn malformed(part: &str) -> WireError {
    WireError::Malformed(format!("invalid or unsupported HTTP {part}"))
}

impl<'a> Preamble<'a> {
    /// Parses the lines that precede a body.
    pub(super) fn parse(text: &'a [u8]) -> Result<Self, WireError> {
        let mut lines = text
            .split(|byte| *byte == b'\n')
            .map(<[u8]>::trim_ascii_end);
        let start = lines.next().and_then(|line| str::from_utf8(line).ok());
        let mut words = start.unwrap_or_default().splitn(3, ' ');
        let words: [&str; 3] = std::array::from_fn(|_| words.next().unwrap_or_default());
        let mut closes = match words {
            ["HTTP/1.1", _, _] | [_, _, "HTTP/1.1"] => false,
            ["HTTP/1.0", _, _] | [_, _, "HTTP/1.0"] => true,
            _ => return Err(malformed("start line")),
        };
        let (mut authorization, mut length) = (None, None);
        for line in lines.take_while(|line| !line.is_empty()) {
            let (name, value) = field(line).ok_or_else(|| malformed("header field"))?;
            if name.eq_ignore_ascii_case(b"content-length") {
                let value = number(value).filter(|_| length.is_none());
                length = Some(value.ok_or_else(|| malformed("Content-Length"))?);
            } else if name.eq_ignore_ascii_case(b"authorization") {
                authorization.get_or_insert(value);
            } else if name.eq_ignore_ascii_case(b"connection") {
                let mut options = value.split(|byte| *byte == b',');
                closes |= options.any(|option| option.trim_ascii().eq_ignore_ascii_case(b"close"));
            } else if name.eq_ignore_ascii_case(b"transfer-encoding") {
                return Err(malformed("Transfer-Encoding"));
            }
        }
        Ok(Self {
            start: [words[0], words[1]],
            authorization: authorization.unwrap_or_default(),
            closes,
            length: length.unwrap_or(0),
        })
    }

    /// The status of a response.
    pub(crate) fn status(&self) -> Result<StatusCode, WireError> {
        StatusCode::from_bytes(self.start[1].as_bytes()).map_err(|_| malformed("status"))
    }
}

/// Splits a header field into its name and value.
fn field(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let (name, rest) = line.split_at(line.iter().position(|byte| *byte == b':')?);
    let valid = !name.is_empty() && name.iter().all(u8::is_ascii_graphic);
    valid.then(|| (name, rest[1..].trim_ascii()))
}

fn number(digits: &[u8]) -> Option<usize> {
    let digits = str::from_utf8(digits).ok()?;
    digits.parse().ok().filter(|_| !digits.starts_with('+'))
}

/// Formats the header of a request to `path` on `host`.
pub(super) fn request(
    (host, path): (&str, &str),
    authorization: &[u8],
    length: usize,
    closes: bool,
) -> Vec<u8> {
    let parts = [
        b"POST ",
        path.as_bytes(),
        b" HTTP/1.1\r\nauthorization: ",
        authorization,
        b"\r\nhost: ",
        host.as_bytes(),
    ];
    assemble(&parts, Some(length), closes)
}

/// Formats the header of a response.
pub(super) fn response(status: StatusCode, length: usize, closes: bool) -> Vec<u8> {
    let reason = status.canonical_reason().unwrap_or_default().as_bytes();
    let parts = [b"HTTP/1.1 ", status.as_str().as_bytes(), b" ", reason];
    let length = (status != StatusCode::NO_CONTENT).then_some(length);
    assemble(&parts, length, closes)
}

fn assemble(parts: &[&[u8]], length: Option<usize>, closes: bool) -> Vec<u8> {
    let mut text = Vec::with_capacity(256);
    for part in parts {
        text.extend_from_slice(part);
    }
    if closes {
        text.extend_from_slice(b"\r\nconnection: close");
    }
    if let Some(length) = length {
        text.extend_from_slice(b"\r\ncontent-length: ");
        text.extend_from_slice(length.to_string().as_bytes());
    }
    text.extend_from_slice(b"\r\n\r\n");
    text
}
