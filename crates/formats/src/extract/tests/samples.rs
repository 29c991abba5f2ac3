//! Files with real headers and footers. Their media data is a run of zeros that takes no memory.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use bytes::Bytes;

use crate::{Source, SourceError};

/// A file that is zero outside its parts, and that counts the bytes read from it.
#[derive(Default)]
pub(super) struct Sparse {
    parts: Vec<(u64, Vec<u8>)>,
    pub(super) size: u64,
    pub(super) read: AtomicU64,
}

impl Sparse {
    pub(super) fn of(bytes: impl AsRef<[u8]>) -> Self {
        Self::default().then(bytes)
    }

    pub(super) fn then(mut self, bytes: impl AsRef<[u8]>) -> Self {
        self.parts.push((self.size, bytes.as_ref().to_vec()));
        self.zeros(bytes.as_ref().len() as u64)
    }

    pub(super) fn zeros(mut self, length: u64) -> Self {
        self.size += length;
        self
    }

    fn append(mut self, other: Self) -> Self {
        let parts = other.parts.into_iter();
        let shift = self.size;
        self.parts
            .extend(parts.map(|(at, part)| (at + shift, part)));
        self.zeros(other.size)
    }

    /// Makes this the contents of a box with a 64-bit size.
    fn boxed(self, name: &[u8; 4]) -> Self {
        let size = (self.size + 16).to_be_bytes();
        Self::of([&[0, 0, 0, 1][..], name, &size].concat()).append(self)
    }

    pub(super) fn bytes(&self, range: Range<u64>) -> Vec<u8> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        for (at, part) in &self.parts {
            for offset in range.start.max(*at)..range.end.min(at + part.len() as u64) {
                bytes[(offset - range.start) as usize] = part[(offset - at) as usize];
            }
        }
        bytes
    }
}

#[async_trait]
impl Source for Sparse {
    fn size(&self) -> u64 {
        self.size
    }

    async fn read(&self, range: Range<u64>) -> Result<Bytes, SourceError> {
        let length = range.end - range.start;
        self.read.fetch_add(length, Ordering::Relaxed);
        Ok(self.bytes(range).into())
    }
}

fn be(numbers: &[u32]) -> Vec<u8> {
    numbers.iter().flat_map(|n| n.to_be_bytes()).collect()
}

fn le(numbers: &[u32]) -> Vec<u8> {
    numbers.iter().flat_map(|n| n.to_le_bytes()).collect()
}

fn atom(name: &[u8; 4], parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [&be(&[body.len() as u32 + 8])[..], name, &body].concat()
}

/// A big-endian TIFF directory at `start`: 6000 by 4000 pixels from a camera made by "Acme Inc".
fn directory(start: u32) -> Vec<u8> {
    let entries = [
        [256 << 16 | 4, 1, 6000],
        [257 << 16 | 4, 1, 4000],
        [271 << 16 | 2, 9, start + 42],
    ];
    let entries = be(entries.as_flattened());
    [&[0, 3][..], &entries, &[0; 4], b"Acme Inc\0"].concat()
}

fn exif() -> Vec<u8> {
    [&b"MM\0*\0\0\0\x08"[..], &directory(8)].concat()
}

pub(super) fn tiff(data: u64) -> Sparse {
    let start = data as u32 + 8;
    let header = Sparse::of(b"MM\0*").then(be(&[start]));
    header.zeros(data).then(directory(start))
}

pub(super) fn jpeg(data: u64, with_exif: bool) -> Sparse {
    let mut file = Sparse::of(b"\xff\xd8");
    if with_exif {
        let length = exif().len() as u8 + 8;
        file = file
            .then([0xff, 0xe1, 0, length])
            .then("Exif\0\0")
            .then(exif());
    }
    file.then(b"\xff\xc0\0\x0b\x08\x0f\xa0\x17\x70\x01\x01\x11\0")
        .then(b"\xff\xda\0\x08\x01\x01\0\0\x3f\0")
        .zeros(data)
        .then(b"\xff\xd9")
}

pub(super) fn png(data: u64) -> Sparse {
    Sparse::of(b"\x89PNG\r\n\x1a\n\0\0\0\x0dIHDR")
        .then(be(&[6000, 4000]))
        .zeros(9)
        .then(be(&[data as u32]))
        .then("IDAT")
        .zeros(data + 4)
        .then(be(&[exif().len() as u32]))
        .then("eXIf")
        .then(exif())
        .zeros(4)
        .then(b"\0\0\0\0IEND\xae\x42\x60\x82")
}

pub(super) fn webp(data: u64) -> Sparse {
    let chunks = Sparse::of(b"WEBPVP8X\x0a\0\0\0\x08\0\0\0\x6f\x17\0\x9f\x0f\0VP8 ")
        .then(le(&[data as u32]))
        .zeros(data)
        .then("EXIF")
        .then(le(&[exif().len() as u32]))
        .then(exif());
    let header = Sparse::of("RIFF").then(le(&[chunks.size as u32]));
    header.append(chunks)
}

/// The movie box of 3840 by 2160 ProRes at 25 frames per second, with a table of `frames` entries.
fn movie(frames: u32, extends: &[u8]) -> Sparse {
    let duration = frames * 40;
    let picture = be(&[0, 1, 0, 0, 0, 0, 3840 << 16 | 2160]);
    let entry = atom(b"apch", &[&picture, &[0; 50]]);
    let sizes = Sparse::of(be(&[0, 0, frames])).zeros(4 * u64::from(frames));
    let tables = Sparse::of(atom(b"stsd", &[&be(&[0, 1]), &entry])).append(sizes.boxed(b"stsz"));
    let media = Sparse::of(atom(b"mdhd", &[&be(&[0, 0, 0, 25, frames, 0])]))
        .then(atom(b"hdlr", &[&[0; 8], b"vide", &[0; 13]]))
        .append(tables.boxed(b"stbl").boxed(b"minf"));
    let track = Sparse::of(atom(b"tkhd", &[&be(&[3, 0, 0, 1, 0, duration]), &[0; 60]]))
        .append(media.boxed(b"mdia"));
    Sparse::of(atom(b"mvhd", &[&be(&[0, 0, 0, 1000, duration]), &[0; 80]]))
        .append(track.boxed(b"trak"))
        .then(extends)
        .boxed(b"moov")
}

pub(super) fn mov(data: u64, frames: u32, movie_first: bool) -> Sparse {
    let start = Sparse::of(atom(b"ftyp", &[b"qt  \0\0\0\0qt  "]));
    let data = Sparse::default().zeros(data).boxed(b"mdat");
    match movie_first {
        true => start.append(movie(frames, &[])).append(data),
        false => start.append(data).append(movie(frames, &[])),
    }
}

/// A fragmented MP4 file of 100 fragments of two seconds, whose clock does not start at zero.
pub(super) fn fragmented(fragment_data: u64, with_index: bool) -> Sparse {
    let extends = atom(b"mvex", &[&atom(b"trex", &[&be(&[0, 1, 1, 1, 0, 0])])]);
    let mut file = Sparse::of(atom(b"ftyp", &[b"iso5\0\0\0\0iso5"])).append(movie(0, &extends));
    let mut last = 0;
    for index in 0..100 {
        let track = [
            atom(b"tfhd", &[&be(&[0, 1])]),
            atom(b"tfdt", &[&be(&[0, 9000 + index * 50])]),
            atom(b"trun", &[&be(&[0, 50])]),
        ];
        let header = atom(b"mfhd", &[&be(&[0, index])]);
        last = file.size;
        file = file
            .then(atom(
                b"moof",
                &[&header, &atom(b"traf", &[&track.concat()])],
            ))
            .append(Sparse::default().zeros(fragment_data).boxed(b"mdat"));
    }
    if !with_index {
        return file;
    }
    let header = be(&[1 << 24, 1, 0, 1, 0, 0]);
    let table = atom(b"tfra", &[&header, &last.to_be_bytes(), &[1; 3]]);
    let footer = atom(b"mfro", &[&be(&[0, table.len() as u32 + 24])]);
    file.then(atom(b"mfra", &[&table, &footer]))
}

/// A Matroska file of 90 seconds of 1920 by 1080 VP9, with an attachment before its tracks.
pub(super) fn matroska(data: u64) -> Sparse {
    let element = |id: &[u8], body: Sparse| {
        let size = (1 << 56 | body.size).to_be_bytes();
        Sparse::of(id).then(size).append(body)
    };
    let zeros = || Sparse::default().zeros(data / 2);
    let info = Sparse::of(b"\x44\x89\x88").then(90_000f64.to_be_bytes());
    let track = b"\xae\x94\x83\x81\x01\x86\x85V_VP9\xe0\x88\xb0\x82\x07\x80\xba\x82\x04\x38";
    let segment = element(b"\x15\x49\xa9\x66", info)
        .append(element(b"\x19\x41\xa4\x69", zeros()))
        .append(element(b"\x16\x54\xae\x6b", Sparse::of(track)))
        .append(element(b"\x1f\x43\xb6\x75", zeros()));
    element(b"\x1a\x45\xdf\xa3", Sparse::of(b"\x42\x82\x88matroska"))
        .append(element(b"\x18\x53\x80\x67", segment))
}

/// An RF64 file of 16-bit stereo at 48 kHz.
pub(super) fn wave(data: u64) -> Sparse {
    Sparse::of(b"RF64\xff\xff\xff\xffWAVEds64\x1c\0\0\0")
        .zeros(8)
        .then(data.to_le_bytes())
        .zeros(12)
        .then("fmt ")
        .then(le(&[16, 2 << 16 | 1, 48_000, 192_000, 16 << 16 | 4]))
        .then(b"data\xff\xff\xff\xff")
        .zeros(data)
}

/// An MP3 file at 48 kHz whose Xing header declares 2500 frames, which last one minute.
pub(super) fn mp3(data: u64) -> Sparse {
    let header = b"\xff\xfb\x94\x00";
    Sparse::of(header)
        .zeros(32)
        .then("Xing")
        .then(be(&[3, 2500, data as u32 + 768]))
        .zeros(384 - 52)
        .then(header)
        .zeros(380 + data)
}

/// A FLAC file of 16-bit stereo at 48 kHz with 100 frames of 4800 samples.
pub(super) fn flac(data: u64) -> Sparse {
    let format: u64 = 48_000 << 44 | 1 << 41 | 15 << 36 | 480_000;
    Sparse::of(b"fLaC\x80\0\0\x22\x12\xc0\x12\xc0")
        .zeros(6)
        .then(format.to_be_bytes())
        .zeros(16 + data)
        .then([0xff, 0xf8, 0x7a, 0x18, 99, 0x12, 0xbf, 0])
}

/// An Ogg file of 10 seconds of Opus in stereo.
pub(super) fn opus(data: u64) -> Sparse {
    let page = |flags: u8, position: u64, packet: &[u8]| {
        let lengths = [1, packet.len() as u8];
        let position = position.to_le_bytes();
        [
            &b"OggS\0"[..],
            &[flags],
            &position,
            &[0; 12],
            &lengths,
            packet,
        ]
        .concat()
    };
    Sparse::of(page(2, 0, b"OpusHead\x01\x02\0\0\x44\xac\0\0\0\0\0"))
        .then(page(0, 0, b"OpusTags\0\0\0\0\0\0\0\0"))
        .zeros(data)
        .then(page(4, 480_000, &[0; 100]))
}
