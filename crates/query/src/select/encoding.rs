//! The detection of the text encoding, and the conversion of UTF-16 to UTF-8.

use encoding_rs::{Decoder, DecoderResult, UTF_16BE, UTF_16LE};

use crate::{Error, Result};

/// The number of bytes at the start of a text that decide its encoding.
const SIGNATURE_BYTES: usize = 10;

/// The encoding of a text.
#[derive(Debug)]
pub(super) enum Encoding {
    /// Too few bytes have arrived to tell.
    Unknown(Vec<u8>),
    Utf8,
    Utf16(Decoder),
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
        let Self::Utf16(decoder) = self else {
            return Ok(());
        };
        let units = text.split_off(from);
        let room = decoder.max_utf8_buffer_length_without_replacement(units.len());
        text.resize(from + room.expect("the text fits in memory"), 0);
        let (result, _, written) =
            decoder.decode_to_utf8_without_replacement(&units, &mut text[from..], last);
        text.truncate(from + written);
        if result != DecoderResult::InputEmpty {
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
            [0xff, 0xfe, ..] => Ok(Self::Utf16(UTF_16LE.new_decoder_without_bom_handling())),
            [0xfe, 0xff, ..] => Ok(Self::Utf16(UTF_16BE.new_decoder_without_bom_handling())),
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
