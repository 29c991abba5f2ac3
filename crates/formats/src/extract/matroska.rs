//! Matroska and WebM files.
//!
//! This module locates the `Info` and `Tracks` elements, and the `matroska` crate decodes them.
//! Given the whole file, the crate would also load every attachment.

use std::io;
use std::ops::Range;

use matroska::{Info, Parseable, Settings, Track};

use super::kind::{Format, Kind};
use super::reader::{Reader, big, damaged};
use super::stream::{Audio, Sample, Video, codec, pcm};
use crate::fields::Extracted;

const SEGMENT: u64 = 0x1853_8067;
const CLUSTER: u64 = 0x1f43_b675;
const SEEK_HEAD: u64 = 0x114d_9b74;
const SEEK: u64 = 0x4dbb;
const SEEK_ID: u64 = 0x53ab;
const SEEK_POSITION: u64 = 0x53ac;
/// The elements inside `Info` and `Tracks` that hold other elements.
const PARENTS: [u64; 17] = [
    0xae, 0xe0, 0xe1, 0xe2, 0xe3, 0xe4, 0xe9, 0x41e4, 0x47e7, 0x5034, 0x5035, 0x55b0, 0x55d0,
    0x6240, 0x6624, 0x6924, 0x6d80,
];
const DEPTH_MAX: usize = 8;

struct Element {
    id: u64,
    body: Range<u64>,
}

impl Element {
    /// Reads the header at the start of `rest` and moves `rest` past the element.
    fn next(file: &mut Reader, rest: &mut Range<u64>) -> io::Result<Option<Self>> {
        let start = rest.start;
        if start >= rest.end {
            return Ok(None);
        }
        let header = file.bytes(start..u64::MAX, 12)?;
        let width = |at| big(&header, at, 1).map(|byte| (byte as u8).leading_zeros() as usize + 1);
        let id_width = width(0)?;
        let size_width = width(id_width)?;
        if id_width > 4 || size_width > 8 {
            return Err(damaged(format!("byte {start} does not start an element")));
        }
        let unknown = (1 << (7 * size_width)) - 1;
        let size = big(&header, id_width, size_width)? & unknown;
        let body = start + (id_width + size_width) as u64;
        // A live recording leaves its sizes unknown.
        rest.start = match size == unknown {
            true => rest.end.max(body),
            false => body + size,
        };
        Ok(Some(Self {
            id: big(&header, 0, id_width)?,
            body: body..rest.start,
        }))
    }

    /// Finds the first element in `rest` with the given ID. The search ends at the media data.
    fn find(file: &mut Reader, mut rest: Range<u64>, id: u64) -> io::Result<Option<Self>> {
        while let Some(element) = Self::next(file, &mut rest)?.filter(|e| e.id != CLUSTER) {
            if element.id == id {
                return Ok(Some(element));
            }
        }
        Ok(None)
    }

    fn child_number(&self, file: &mut Reader, id: u64) -> io::Result<Option<u64>> {
        let Some(child) = Self::find(file, self.body.clone(), id)? else {
            return Ok(None);
        };
        let bytes = file.bytes(child.body, 8)?;
        big(&bytes, 0, bytes.len()).map(Some)
    }

    /// Finds a child of the segment. An editor may have moved it behind the media data.
    fn section(&self, file: &mut Reader, id: u64) -> io::Result<Option<Self>> {
        if let Some(section) = Self::find(file, self.body.clone(), id)? {
            return Ok(Some(section));
        }
        let index = Self::find(file, self.body.clone(), SEEK_HEAD)?;
        let mut rest = index.map_or(0..0, |index| index.body);
        while let Some(entry) = Self::next(file, &mut rest)? {
            if entry.id == SEEK
                && entry.child_number(file, SEEK_ID)? == Some(id)
                && let Some(position) = entry.child_number(file, SEEK_POSITION)?
            {
                let start = self.body.start.saturating_add(position);
                return Self::find(file, start..self.body.end, id);
            }
        }
        Ok(None)
    }

    /// Checks that every child fits in its parent, because the crate allocates what one declares.
    fn check(&self, file: &mut Reader, depth: usize) -> io::Result<()> {
        let mut rest = self.body.clone();
        while let Some(child) = Self::next(file, &mut rest)? {
            if child.body.end > self.body.end || depth > DEPTH_MAX {
                let start = child.body.start;
                return Err(damaged(format!("the element at byte {start} is invalid")));
            }
            if PARENTS.contains(&child.id) {
                child.check(file, depth + 1)?;
            }
        }
        Ok(())
    }

    fn parse<P: Parseable>(&self, file: &mut Reader, name: &str) -> io::Result<P::Output> {
        let section = self.section(file, P::ID.into())?;
        let section = section.ok_or_else(|| damaged(format!("it has no {name} element")))?;
        file.require(section.body.end)?;
        section.check(file, 0)?;
        let Range { start, end } = section.body;
        P::parse(file.at(start)?, end - start)
            .map_err(|error| damaged(format!("its {name} element is invalid: {error}")))
    }
}

pub(super) fn describe(file: &mut Reader, found: &mut Extracted) -> io::Result<()> {
    let segment = Element::find(file, 0..file.size(), SEGMENT)?;
    let segment = segment.ok_or_else(|| damaged("it has no Segment element"))?;
    let outcome = describe_tracks(file, &segment, found);
    file.require(segment.body.end).and(outcome)
}

fn describe_tracks(file: &mut Reader, segment: &Element, found: &mut Extracted) -> io::Result<()> {
    let tracks = segment.parse::<Track>(file, "Tracks")?;
    let info = segment.parse::<Info>(file, "Info");
    let duration = info.as_ref().ok().and_then(|info| info.duration);
    let seconds = duration.unwrap_or_default().as_secs_f64();
    if let Some(track) = tracks.iter().find(|track| track.is_video()) {
        video(track, seconds).record(found);
    } else if found.text("file.type") == Some("video/webm") {
        Kind::new("audio/webm", "webm", Format::Matroska).record(found);
    } else {
        Kind::new("audio/x-matroska", "mka", Format::Matroska).record(found);
    }
    if let Some(track) = tracks.iter().find(|track| track.is_audio()) {
        audio(track, seconds).record(found);
    }
    info.map(drop)
}

fn video(track: &Track, seconds: f64) -> Video {
    let private = track.codec_private.as_deref().unwrap_or_default();
    let codec = match track.codec_id.as_str() {
        "V_MPEG4/ISO/AVC" => "h264".to_owned(),
        "V_MPEGH/ISO/HEVC" => "hevc".to_owned(),
        "V_MPEGI/ISO/VVC" => "vvc".to_owned(),
        "V_MPEG1" => "mpeg1video".to_owned(),
        "V_MPEG2" => "mpeg2video".to_owned(),
        "V_UNCOMPRESSED" => "rawvideo".to_owned(),
        "V_MS/VFW/FOURCC" => codec(private.get(16..20).unwrap_or_default()),
        "V_QUICKTIME" => codec(private.get(4..8).unwrap_or_default()),
        other => family(other),
    };
    let (width, height) = match &track.settings {
        Settings::Video(picture) => (picture.pixel_width, picture.pixel_height),
        _ => (0, 0),
    };
    let frame = track.default_duration.unwrap_or_default();
    Video {
        codec,
        width,
        height,
        seconds,
        frame_rate: frame.as_secs_f64().recip(),
    }
}

fn audio(track: &Track, seconds: f64) -> Audio {
    let (sample_rate, channels, bits) = match &track.settings {
        Settings::Audio(sound) => (sound.sample_rate as u64, sound.channels, sound.bit_depth),
        _ => (0, 0, None),
    };
    let bits = bits.unwrap_or(16);
    let codec = match track.codec_id.as_str() {
        "A_MPEG/L2" => "mp2".to_owned(),
        "A_MPEG/L3" => "mp3".to_owned(),
        "A_PCM/INT/LIT" | "A_PCM/INT/BIG" if bits == 8 => pcm(Sample::Unsigned, bits, true),
        "A_PCM/INT/LIT" => pcm(Sample::Signed, bits, true),
        "A_PCM/INT/BIG" => pcm(Sample::Signed, bits, false),
        "A_PCM/FLOAT/IEEE" => pcm(Sample::Float, bits, true),
        other => family(other),
    };
    // Writers may leave out the format's defaults, which are 8 kHz and one channel.
    Audio {
        codec,
        sample_rate: if sample_rate == 0 { 8000 } else { sample_rate },
        channels: channels.max(1),
        seconds,
    }
}

/// Most codec IDs hold ffprobe's name: `V_VP9` is `vp9`, and `A_AAC/MPEG4/LC` is `aac`.
fn family(id: &str) -> String {
    let name = id.split(['_', '/']).nth(1).unwrap_or(id);
    name.to_ascii_lowercase()
}
