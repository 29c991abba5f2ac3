//! The detection of the text encoding, and the conversion of UTF-16 to UTF-8.

use crate::{Error, Result};

/// The number of bytes at the start of a text that decide its encoding.
const SIGNATURE_BYTES: usize = 10;

/// The encoding of a text.
#[derive(Debug)]
pub(super) enum Encoding {
    /// Too few bytes have arrived to tell.
    Unknown(Vec<u8>),
    Utf8,
    Utf16 {
        big_endian: bool,
        /// The bytes of an incomplete character.
        pending: Vec<u8>,
    },
}

impl Default for Encoding {
    fn default() -> Self {
        Self::Unknown(Vec::new())
    }
}

impl Encoding {
    /// Converts `text[from..]`, the next bytes of the input, to UTF-8 in place. `last` says that
    /// the input ends with them, and `delimits_with_nul` that a zero byte is ordinary text.
    ///
    /// After an error, `text` ends with the characters before the bad one.
    pub(super) fn convert(
        &mut self,
        text: &mut Vec<u8>,
        from: usize,
        last: bool,
        delimits_with_nul: bool,
    ) -> Result<()> {
        if let Self::Unknown(start) = self {
            start.extend(text.drain(from..));
            if start.len() < SIGNATURE_BYTES && !last {
                return Ok(());
            }
            let start = std::mem::take(start);
            *self = Self::detect(&start, delimits_with_nul)?;
            text.extend_from_slice(&start);
        }
        let Self::Utf16 {
            big_endian,
            pending,
        } = self
        else {
            return Ok(());
        };
        pending.extend(text.drain(from..));
        let unit = if *big_endian {
            u16::from_be_bytes
        } else {
            u16::from_le_bytes
        };
        let mut used = 0;
        for character in char::decode_utf16(pending.as_chunks().0.iter().map(|pair| unit(*pair))) {
            let Ok(character) = character else { break };
            used += 2 * character.len_utf16();
            text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        }
        pending.drain(..used);
        // Every valid character fits in four bytes.
        if pending.len() >= 4 || (last && !pending.is_empty()) {
            return Err(invalid(
                "the UTF-16 text has an incomplete character; save the file again as UTF-8",
            ));
        }
        Ok(())
    }

    fn detect(start: &[u8], delimits_with_nul: bool) -> Result<Self> {
        let compressed = |format: &str| {
            let message = format!("the text is compressed; set CompressionType to {format}");
            Err(Error::new("InvalidCompressionFormat", message))
        };
        match start {
            [0x1f, 0x8b, ..] => compressed("GZIP"),
            [b'B', b'Z', b'h', _, b'1', b'A', b'Y', b'&', b'S', b'Y', ..] => compressed("BZIP2"),
            [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
                Err(invalid("the text is UTF-32; convert the object to UTF-8"))
            }
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => Ok(Self::Utf16 {
                big_endian: start[0] == 0xfe,
                pending: Vec::new(),
            }),
            _ if !delimits_with_nul && start.iter().take(SIGNATURE_BYTES).any(|&b| b == 0) => {
                Err(invalid(
                    "the text has a zero byte at its start, so it is binary data or UTF-16 \
                     without a byte order mark; convert the object to UTF-8",
                ))
            }
            _ => Ok(Self::Utf8),
        }
    }
}

fn invalid(message: &str) -> Error {
    Error::new("InvalidTextEncoding", message)
}
