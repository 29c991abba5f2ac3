//! Audio in Ogg files.
//!
//! `lofty` reads Vorbis and Speex. It does not read FLAC in Ogg, and it refuses Opus with discrete
//! or ambisonic channels, so this module reads the first packet of those two codecs.

use std::io::{self, ErrorKind};

use lofty::file::FileType;

use super::audio;
use super::reader::{BLOCK, Reader, big, find_last, little};
use super::stream::Audio;
use crate::fields::Extracted;

/// The offset of the first packet, which is alone in its page.
const FIRST_PACKET: u64 = 28;

pub(super) fn describe(file: &mut Reader, found: &mut Extracted) -> io::Result<()> {
    let packet = file.bytes(FIRST_PACKET..file.size(), 64)?;
    let end = last_position(file);
    let samples = *end.as_ref().unwrap_or(&0);
    let mut record = |codec: &str, sample_rate: u64, channels, samples: u64| {
        let audio = Audio {
            codec: codec.to_owned(),
            sample_rate,
            channels,
            seconds: samples as f64 / sample_rate as f64,
        };
        audio.record(found);
    };
    let mut stream = Ok(());
    if packet.starts_with(b"OpusHead") {
        let samples = samples.saturating_sub(little(&packet, 10, 2)?);
        record("opus", 48_000, big(&packet, 9, 1)?, samples);
        audio::describe_tags(file, FileType::Opus, found);
    } else if packet.starts_with(b"\x7fFLAC") {
        let format = big(&packet, 27, 3)?;
        record("flac", format >> 4, ((format >> 1) & 7) + 1, samples);
    } else if packet.starts_with(b"\x01vorbis") {
        stream = audio::describe(file, FileType::Vorbis, found);
    } else if packet.starts_with(b"Speex   ") {
        stream = audio::describe(file, FileType::Speex, found);
    }
    end.and(stream)
}

/// The number of samples at the end of the last page, which must be whole.
fn last_position(file: &mut Reader) -> io::Result<u64> {
    // A page is shorter than a block.
    let tail = file.tail(BLOCK)?;
    let page = find_last(&tail, b"OggS\0").map(|start| &tail[start..]);
    let whole = page.and_then(|page| {
        let lengths = page.get(27..27 + usize::from(*page.get(26)?))?;
        let body: usize = lengths.iter().map(|&length| usize::from(length)).sum();
        let end = 27 + lengths.len() + body;
        // Only a tag or padding may follow the last page.
        let rest = page.get(end..)?;
        let is_last = rest.starts_with(b"TAG")
            || rest.starts_with(b"APETAG")
            || rest.iter().all(|&byte| byte == 0);
        is_last.then_some(page)
    });
    let position = little(whole.ok_or(ErrorKind::UnexpectedEof)?, 6, 8)?;
    // A page in which no packet ends has all bits set.
    Ok(if position == u64::MAX { 0 } else { position })
}
