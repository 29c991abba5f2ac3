//! The sample entry of a track, which names its codec and its picture size or sound format.
//!
//! `re_mp4` decodes the entries of only a few codecs, and none of QuickTime's variants.

use std::io;

use crate::extract::boxes::Atom;
use crate::extract::reader::{BLOCK, Reader, big, damaged, find};
use crate::extract::stream::{Audio, Sample, Video, codec, pcm};

/// These sample rates do not fit in an entry, so the track's timescale supplies them.
const HIGH_RATES: [u32; 6] = [88_200, 96_000, 176_400, 192_000, 352_800, 384_000];

pub(super) enum Stream {
    Video(Video),
    Audio(Audio),
}

impl Stream {
    /// Reads the first entry of an `stsd` box.
    pub(super) fn read(
        file: &mut Reader,
        descriptions: &Atom,
        is_video: bool,
        timescale: u32,
    ) -> io::Result<Self> {
        let mut entries = descriptions.body.start + 8..descriptions.body.end;
        let entry = Atom::next(file, &mut entries)?;
        let entry = entry.ok_or_else(|| damaged("a track has no sample description"))?;
        let body = file.bytes(entry.body, BLOCK)?;
        // An encrypted track keeps the code of its codec in a `frma` box.
        let original = after(&body, b"frma").and_then(|rest| rest.get(..4));
        let code = original.filter(|_| entry.name.starts_with(b"enc"));
        let code = code.unwrap_or(&entry.name);
        match is_video {
            true => video(code, &body).map(Self::Video),
            false => audio(code, &body, timescale).map(Self::Audio),
        }
    }

    pub(super) fn is_video(&self) -> bool {
        matches!(self, Self::Video(_))
    }
}

fn video(code: &[u8], body: &[u8]) -> io::Result<Video> {
    let decoder = decoder(body).filter(|_| code == b"mp4v");
    Ok(Video {
        codec: match decoder.map(|(object_type, _)| object_type) {
            Some(0x60..=0x65) => "mpeg2video".to_owned(),
            Some(0x6a) => "mpeg1video".to_owned(),
            Some(0x6c) => "mjpeg".to_owned(),
            Some(0x6d) => "png".to_owned(),
            _ => codec(code),
        },
        width: big(body, 24, 2)?,
        height: big(body, 26, 2)?,
        ..Video::default()
    })
}

fn audio(code: &[u8], body: &[u8], timescale: u32) -> io::Result<Audio> {
    let (mut channels, mut bits) = (big(body, 16, 2)?, big(body, 18, 2)?);
    let mut sample_rate = big(body, 24, 2)?;
    let mut flags = 0;
    // QuickTime's version 2 replaces these fields with wider ones.
    if big(body, 8, 2)? == 2 {
        sample_rate = f64::from_bits(big(body, 32, 8)?) as u64;
        (channels, bits, flags) = (big(body, 40, 4)?, big(body, 48, 4)?, big(body, 52, 4)?);
    } else if sample_rate == 0 || HIGH_RATES.contains(&timescale) {
        sample_rate = timescale.into();
    }
    let mut codec = uncompressed(code, body, bits, flags).unwrap_or_else(|| codec(code));
    // Many writers put 2 in the entry whatever the number of channels is.
    let mut exact_channels = dolby_channels(code, body);
    match decoder(body).filter(|_| code == b"mp4a") {
        Some((0x69 | 0x6b, _)) => codec = "mp3".to_owned(),
        Some((0xa9, _)) => codec = "dts".to_owned(),
        Some((0xdd, _)) => codec = "vorbis".to_owned(),
        Some((_, Some(configuration))) => exact_channels = aac_channels(configuration),
        _ => {}
    }
    Ok(Audio {
        codec,
        sample_rate,
        channels: exact_channels.unwrap_or(channels),
        seconds: 0.0,
    })
}

fn uncompressed(code: &[u8], body: &[u8], bits: u64, flags: u64) -> Option<String> {
    let little = after(body, b"enda").is_some_and(|flag| flag.starts_with(&[0, 1]));
    Some(match code {
        b"raw " => pcm(Sample::Unsigned, 8, false),
        b"sowt" => pcm(Sample::Signed, bits, true),
        b"twos" => pcm(Sample::Signed, bits, false),
        b"in24" => pcm(Sample::Signed, 24, little),
        b"in32" => pcm(Sample::Signed, 32, little),
        b"fl32" => pcm(Sample::Float, 32, little),
        b"fl64" => pcm(Sample::Float, 64, little),
        b"lpcm" if flags & 1 != 0 => pcm(Sample::Float, bits, flags & 2 == 0),
        b"lpcm" if flags & 4 != 0 => pcm(Sample::Signed, bits, flags & 2 == 0),
        b"lpcm" => pcm(Sample::Unsigned, bits, flags & 2 == 0),
        b"ipcm" | b"fpcm" => {
            let &[order, bits] = after(body, b"pcmC")?.get(4..)?.first_chunk()?;
            let sample = match code {
                b"ipcm" => Sample::Signed,
                _ => Sample::Float,
            };
            pcm(sample, bits.into(), order & 1 != 0)
        }
        _ => return None,
    })
}

/// The bytes after the name of a box, at whatever depth the box lies in the entry.
fn after<'a>(body: &'a [u8], name: &[u8; 4]) -> Option<&'a [u8]> {
    body.get(find(body, name)? + 4..)
}

/// The object type and the decoder's configuration from an `esds` box (ISO/IEC 14496-1).
fn decoder(body: &[u8]) -> Option<(u8, Option<&[u8]>)> {
    let stream = descriptor(after(body, b"esds")?.get(4..)?, 3)?;
    let flags = *stream.get(2)?;
    let mut offset = if flags & 0x80 == 0 { 3 } else { 5 };
    if flags & 0x40 != 0 {
        offset += 1 + usize::from(*stream.get(offset)?);
    }
    if flags & 0x20 != 0 {
        offset += 2;
    }
    let decoder = descriptor(stream.get(offset..)?, 4)?;
    let configuration = decoder.get(13..).and_then(|rest| descriptor(rest, 5));
    Some((*decoder.first()?, configuration))
}

/// Skips the tag and the length of a descriptor.
fn descriptor(bytes: &[u8], tag: u8) -> Option<&[u8]> {
    let rest = bytes.strip_prefix(&[tag])?;
    rest.get(rest.iter().position(|byte| byte & 0x80 == 0)? + 1..)
}

fn aac_channels(configuration: &[u8]) -> Option<u64> {
    let bits = big(configuration, 0, 2).ok()?;
    match (bits >> 11, (bits >> 7) & 15, (bits >> 3) & 15) {
        // An extended object type or an explicit sample rate moves the channel configuration.
        (31, _, _) | (_, 15, _) => None,
        // Parametric stereo decodes one channel into two.
        (29, _, 1) => Some(2),
        (_, _, channels @ 1..=6) => Some(channels),
        (_, _, 7 | 12 | 14) => Some(8),
        _ => None,
    }
}

fn dolby_channels(code: &[u8], body: &[u8]) -> Option<u64> {
    // Three bits of channel mode, and then one bit for the low-frequency channel.
    let layout = match code {
        b"ac-3" => after(body, b"dac3")?.get(1)? >> 2,
        b"ec-3" => *after(body, b"dec3")?.get(3)?,
        _ => return None,
    };
    Some([2, 1, 2, 3, 3, 4, 4, 5][usize::from((layout >> 1) & 7)] + u64::from(layout & 1))
}
