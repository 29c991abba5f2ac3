//! The decompression of gzip and bzip2 objects, a bounded piece at a time.

use std::fmt;

use flate2::FlushDecompress;

use super::request::Compression;
use crate::{Error, Result};

/// The most members that one call starts. Each has a cost even if it is empty.
const MEMBERS_PER_CALL: usize = 256;

/// A decoder of concatenated gzip members or bzip2 streams.
#[derive(Debug)]
pub(super) struct Decompressor {
    gzip: bool,
    /// The member that is being decoded.
    member: Option<Member>,
    /// Whether a member has been decoded to its end.
    any_complete: bool,
}

enum Member {
    Gzip(flate2::Decompress),
    Bzip2(bzip2::Decompress),
}

impl fmt::Debug for Member {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Member")
    }
}

impl Member {
    /// Returns the numbers of bytes read and written so far.
    fn totals(&self) -> (u64, u64) {
        match self {
            Self::Gzip(member) => (member.total_in(), member.total_out()),
            Self::Bzip2(member) => (member.total_in(), member.total_out()),
        }
    }

    /// Returns whether the member has ended, or the reason why it is invalid.
    fn decode(&mut self, input: &[u8], output: &mut [u8]) -> Result<bool, String> {
        match self {
            Self::Gzip(member) => member
                .decompress(input, output, FlushDecompress::None)
                .map(|status| status == flate2::Status::StreamEnd)
                .map_err(|error| error.to_string()),
            Self::Bzip2(member) => match member.decompress(input, output) {
                Ok(bzip2::Status::MemNeeded) => Err("out of memory".into()),
                Ok(status) => Ok(status == bzip2::Status::StreamEnd),
                Err(error) => Err(error.to_string()),
            },
        }
    }
}

impl Decompressor {
    pub(super) fn new(compression: Compression) -> Option<Self> {
        (compression != Compression::None).then_some(Self {
            gzip: compression == Compression::Gzip,
            member: None,
            any_complete: false,
        })
    }

    /// Appends at most `room` bytes to `text`, and advances `input` past the bytes that it used.
    /// After an error, `text` ends with the bytes that were decoded before it.
    pub(super) fn decode(
        &mut self,
        input: &mut &[u8],
        room: usize,
        text: &mut Vec<u8>,
    ) -> Result<()> {
        let mut filled = text.len();
        text.resize(filled + room, 0);
        let mut result = Ok(());
        for _ in 0..MEMBERS_PER_CALL {
            if self.member.is_none() && self.any_complete {
                // Tape and block devices pad a file with zeros.
                *input = &input[input.iter().take_while(|&&byte| byte == 0).count()..];
            }
            if self.member.is_none() && input.is_empty() {
                break;
            }
            let member = self.member.get_or_insert_with(|| match self.gzip {
                true => Member::Gzip(flate2::Decompress::new_gzip(15)),
                false => Member::Bzip2(bzip2::Decompress::new(false)),
            });
            let before = member.totals();
            let ended = member.decode(input, &mut text[filled..]);
            let after = member.totals();
            *input = &input[(after.0 - before.0) as usize..];
            filled += (after.1 - before.1) as usize;
            match ended {
                Ok(true) => (self.member, self.any_complete) = (None, true),
                Ok(false) => break,
                Err(cause) => {
                    let message = format!(
                        "the object is not valid {} data ({cause}); check CompressionType, or \
                         upload the object again",
                        self.name(),
                    );
                    result = Err(Error::new("InvalidCompressionFormat", message));
                    break;
                }
            }
        }
        text.truncate(filled);
        result
    }

    /// Checks that the object does not end within a member.
    pub(super) fn finish(&self) -> Result<()> {
        if self.member.is_none() {
            return Ok(());
        }
        let message = format!(
            "the object ends within its {} data; check that the whole file was uploaded",
            self.name(),
        );
        Err(Error::new("TruncatedInput", message))
    }

    fn name(&self) -> &'static str {
        if self.gzip { "gzip" } else { "bzip2" }
    }
}
