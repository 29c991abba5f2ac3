//! MP3, FLAC, AIFF, Vorbis and Speex files, and the tags of all audio files.
//!
//! `lofty` reads the headers. It does not notice a missing end, so this module checks for that.

use std::error::Error;
use std::io::{self, Cursor, ErrorKind};

use lofty::config::ParseOptions;
use lofty::file::{AudioFile, FileType, TaggedFileExt};
use lofty::iff::aiff::{AiffCompressionType, AiffFile, AiffProperties};
use lofty::mpeg::{Layer, MpegFile};
use lofty::probe::Probe;
use lofty::properties::FileProperties;
use lofty::tag::Accessor;

use super::reader::{BLOCK, Reader, big, damaged, find};
use super::stream::{Audio, Sample, codec, pcm};
use crate::fields::Extracted;

/// Holds two frames of MPEG audio at any bit rate.
const TWO_FRAMES: usize = 8192;

/// Finds the format of a file that starts with an audio signature or with an ID3 tag.
pub(super) fn detect(file: &mut Reader, head: &[u8]) -> Option<FileType> {
    if head.starts_with(b"ID3") {
        let probe = Probe::new(file.at(0).ok()?).guess_file_type().ok();
        let guess = probe.and_then(|probe| probe.file_type());
        return guess.or(Some(FileType::Mpeg));
    }
    FileType::from_buffer(head).filter(|format| {
        // The signature of a frame is so short that only a second frame confirms it.
        let mut start = Cursor::new(&head[..head.len().min(TWO_FRAMES)]);
        *format != FileType::Mpeg || MpegFile::read_from(&mut start, without_tags()).is_ok()
    })
}

pub(super) fn describe(
    file: &mut Reader,
    format: FileType,
    found: &mut Extracted,
) -> io::Result<()> {
    let end = match format {
        FileType::Mpeg => require_mpeg_end(file),
        FileType::Flac => require_flac_end(file),
        FileType::Aiff => file
            .array(4)
            .and_then(|length| file.require(8 + u64::from(u32::from_be_bytes(length)))),
        _ => Ok(()),
    };
    let stream = read_stream(file.at(0)?, format).map(|audio| audio.record(found));
    describe_tags(file, format, found);
    end.and(stream)
}

/// Adds the title, the artist and the album. Tags that cannot be read do not count as damage.
pub(super) fn describe_tags(file: &mut Reader, format: FileType, found: &mut Extracted) {
    let Ok(file) = file.at(0) else { return };
    let options = ParseOptions::new()
        .read_properties(false)
        .read_cover_art(false);
    let Ok(tagged) = Probe::with_file_type(file, format).options(options).read() else {
        return;
    };
    for tag in tagged.primary_tag().into_iter().chain(tagged.tags()) {
        found.set_text("audio.title", &tag.title().unwrap_or_default());
        found.set_text("audio.artist", &tag.artist().unwrap_or_default());
        found.set_text("audio.album", &tag.album().unwrap_or_default());
    }
}

fn without_tags() -> ParseOptions {
    ParseOptions::new().read_tags(false).read_cover_art(false)
}

fn read_stream(file: &mut Reader, format: FileType) -> io::Result<Audio> {
    let (codec, properties): (String, FileProperties) = match format {
        FileType::Mpeg => {
            let mpeg = MpegFile::read_from(file, without_tags()).map_err(invalid)?;
            let codec = match mpeg.properties().layer() {
                Layer::Layer1 => "mp1",
                Layer::Layer2 => "mp2",
                Layer::Layer3 => "mp3",
            };
            (codec.to_owned(), (*mpeg.properties()).into())
        }
        FileType::Aiff => {
            let aiff = read_aiff(file)?;
            let properties = aiff.properties();
            (aiff_codec(properties), properties.clone().into())
        }
        _ => {
            let probe = Probe::with_file_type(file, format).options(without_tags());
            let codec = match format {
                FileType::Flac => "flac",
                FileType::Speex => "speex",
                _ => "vorbis",
            };
            let properties = probe.read().map_err(invalid)?.properties().clone();
            (codec.to_owned(), properties)
        }
    };
    Ok(Audio {
        codec,
        sample_rate: properties.sample_rate().unwrap_or(0).into(),
        channels: properties.channels().unwrap_or(0).into(),
        seconds: properties.duration().as_secs_f64(),
    })
}

/// Reports the innermost cause, because the outer errors only name the format.
fn invalid(error: impl Error) -> io::Error {
    let mut cause: &dyn Error = &error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    damaged(format!("its headers are invalid: {cause}"))
}

/// `lofty` refuses a truncated file, so it then gets the headers and an empty sound chunk.
fn read_aiff(file: &mut Reader) -> io::Result<AiffFile> {
    AiffFile::read_from(file, without_tags()).or_else(|_| {
        let mut head = file.bytes(0..file.size(), BLOCK)?;
        head.truncate(find(&head, b"SSND").unwrap_or(head.len()));
        head.extend(b"SSND\0\0\0\x08\0\0\0\0\0\0\0\0");
        AiffFile::read_from(&mut Cursor::new(head), without_tags()).map_err(invalid)
    })
}

fn aiff_codec(properties: &AiffProperties) -> String {
    use AiffCompressionType as Type;
    let bits = properties.sample_size().into();
    match properties.compression_type() {
        None | Some(Type::None) => pcm(Sample::Signed, bits, false),
        Some(Type::sowt) => pcm(Sample::Signed, bits, true),
        Some(Type::fl32 | Type::FL32) => pcm(Sample::Float, 32, false),
        Some(Type::fl64) => pcm(Sample::Float, 64, false),
        Some(Type::alaw | Type::ALAW) => codec(b"alaw"),
        Some(Type::ulaw | Type::ULAW) => codec(b"ulaw"),
        Some(Type::Other {
            compression_type, ..
        }) => codec(compression_type),
        Some(_) => String::new(),
    }
}

/// The offset at which the audio starts, behind an ID3 tag if there is one.
fn audio_start(file: &mut Reader) -> io::Result<u64> {
    let header = file.array::<10>(0)?;
    if !header.starts_with(b"ID3") {
        return Ok(0);
    }
    let digits = header[6..].iter().map(|byte| u64::from(byte & 0x7f));
    Ok(10 + digits.fold(0, |length, digit| (length << 7) | digit))
}

/// Compares the file with the length in its Xing header. Without one, the length is unknown.
fn require_mpeg_end(file: &mut Reader) -> io::Result<()> {
    let start = audio_start(file)?;
    let frame = file.bytes(start..u64::MAX, 56)?;
    let Some(header) = find(&frame, b"Xing").or_else(|| find(&frame, b"Info")) else {
        return Ok(());
    };
    match big(&frame, header + 4, 4)? & 3 {
        // Some encoders count the tags in this length, so it is not added to `start`.
        3 => file.require(big(&frame, header + 12, 4)?),
        _ => Ok(()),
    }
}

/// Looks in the tail for the header of the last frame, whose number follows from `STREAMINFO`.
fn require_flac_end(file: &mut Reader) -> io::Result<()> {
    let start = audio_start(file)?;
    let info = file.array::<18>(start + 8)?;
    let (block, samples) = (big(&info, 0, 2)?, big(&info, 13, 5)? & ((1 << 36) - 1));
    if block == 0 || block != big(&info, 2, 2)? || samples == 0 {
        return Ok(());
    }
    let number = flac_number((samples - 1) / block);
    let frame_max = big(&info, 7, 3)?.clamp(BLOCK, 16 * BLOCK);
    let tail = file.tail(frame_max + BLOCK)?;
    let is_last = |frame: &[u8]| frame.starts_with(b"\xff\xf8") && frame.ends_with(&number);
    match tail.windows(4 + number.len()).any(is_last) {
        true => Ok(()),
        false => Err(ErrorKind::UnexpectedEof.into()),
    }
}

/// Encodes a frame number, which FLAC does in the manner of UTF-8.
fn flac_number(mut number: u64) -> Vec<u8> {
    if number < 0x80 {
        return vec![number as u8];
    }
    let mut bytes = Vec::new();
    while number >= 0x40 >> bytes.len() {
        bytes.insert(0, 0x80 | (number & 0x3f) as u8);
        number >>= 6;
    }
    bytes.insert(0, (0xff80_u16 >> bytes.len()) as u8 | number as u8);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_numbers_are_encoded_like_characters() {
        for character in [
            '\0',
            '\x7f',
            '\u{80}',
            '\u{7ff}',
            '\u{800}',
            '\u{ffff}',
            '\u{10000}',
        ] {
            let expected = character.to_string().into_bytes();
            assert_eq!(flac_number(character.into()), expected);
        }
    }
}
