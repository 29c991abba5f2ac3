//! Finds the type of a file from its first bytes.

use std::io;

use infer::MatcherType;
use lofty::file::FileType;

use super::image::ImageFormat;
use super::reader::{BLOCK, Reader, find, little};
use super::{audio, table};
use crate::fields::Extracted;

const MXF_SIGNATURE: &[u8] = b"\x06\x0e\x2b\x34\x02\x05\x01\x01\x0d\x01\x02";

/// The extractor that reads a type.
#[derive(Clone, Copy)]
pub(super) enum Format {
    Image(ImageFormat),
    Audio(FileType),
    Wave,
    Ogg,
    Mp4,
    Matroska,
    Text,
    Parquet,
    /// Only the type is known.
    Opaque,
}

/// A type of file.
#[derive(Clone, Copy)]
pub(super) struct Kind {
    media_type: &'static str,
    extension: &'static str,
    pub(super) format: Format,
}

impl Kind {
    const UNKNOWN: Self = Self::opaque("application/octet-stream", "");

    pub(super) const fn new(
        media_type: &'static str,
        extension: &'static str,
        format: Format,
    ) -> Self {
        Self {
            media_type,
            extension,
            format,
        }
    }

    const fn opaque(media_type: &'static str, extension: &'static str) -> Self {
        Self::new(media_type, extension, Format::Opaque)
    }

    pub(super) fn detect(file: &mut Reader) -> io::Result<Self> {
        let head = file.bytes(0..file.size(), BLOCK)?;
        if head.is_empty() {
            return Ok(Self::UNKNOWN);
        }
        // Text comes first, because many signatures are ordinary letters: "BMI,age" is no bitmap.
        if table::decode(&head).is_some() {
            return Ok(Self::text(&head));
        }
        let kind = Self::container(&head)
            .or_else(|| Self::audio(file, &head))
            .or_else(|| Self::inferred(&head));
        Ok(kind.unwrap_or(Self::UNKNOWN))
    }

    /// Sets `file.type` and `file.extension`, and replaces an earlier, less exact type.
    pub(super) fn record(self, found: &mut Extracted) {
        found.fields.retain(|name, _| !name.starts_with("file."));
        found.set_text("file.type", self.media_type);
        found.set_text("file.extension", self.extension);
    }

    fn text(head: &[u8]) -> Self {
        let markup = infer::get(head).filter(|known| {
            known.matcher_type() == MatcherType::Text
                || ["pdf", "pem", "ps", "rtf"].contains(&known.extension())
        });
        let is_svg = find(&head[..head.len().min(1024)], b"<svg").is_some();
        // `infer` takes every file that starts with a comment for HTML.
        let comment = find(head, b"-->").filter(|_| head.starts_with(b"<!--"));
        let first = head[comment.map_or(0, |end| end + 3)..].trim_ascii_start();
        match markup.map(|known| (known.mime_type(), known.extension())) {
            _ if first.starts_with(b"<svg") => Self::opaque("image/svg+xml", "svg"),
            Some((_, "xml")) if is_svg => Self::opaque("image/svg+xml", "svg"),
            Some((media_type, extension)) => Self::opaque(media_type, extension),
            None => Self::new("text/plain", "txt", Format::Text),
        }
    }

    /// Recognizes the containers that `infer` does not know, or knows only in some variants.
    fn container(head: &[u8]) -> Option<Self> {
        let has = |offset: usize, bytes: &[u8]| {
            head.get(offset..)
                .is_some_and(|rest| rest.starts_with(bytes))
        };
        let has_any = |offset, names: &[&[u8; 4]]| names.iter().any(|name| has(offset, *name));
        let has_packets =
            |first: usize, step: usize| (0..8).all(|n| has(first + n * step, b"\x47"));
        Some(if has(4, b"ftyp") {
            Self::branded(head)
        } else if has_any(4, &[b"moov", b"mdat", b"wide"]) {
            Self::new("video/quicktime", "mov", Format::Mp4)
        } else if has(0, b"\x1a\x45\xdf\xa3") {
            match find(&head[..head.len().min(64)], b"webm") {
                Some(_) => Self::new("video/webm", "webm", Format::Matroska),
                None => Self::new("video/x-matroska", "mkv", Format::Matroska),
            }
        } else if has_any(0, &[b"RIFF", b"RF64", b"BW64"]) && has(8, b"WAVE") {
            Self::new("audio/x-wav", "wav", Format::Wave)
        } else if has_any(0, &[b"II+\0", b"MM\0+"]) {
            Self::new("image/tiff", "tif", Format::Image(ImageFormat::Tiff))
        } else if has(0, b"\x76\x2f\x31\x01") {
            Self::new("image/x-exr", "exr", Format::Image(ImageFormat::Other))
        } else if has_any(0, &[b"SDPX", b"XPDS"]) {
            Self::opaque("image/x-dpx", "dpx")
        } else if has(0, b"PAR1") {
            Self::new("application/vnd.apache.parquet", "parquet", Format::Parquet)
        } else if has(0, MXF_SIGNATURE) {
            Self::opaque("application/mxf", "mxf")
        } else if has(0, b"OggS") {
            let start = &head[..head.len().min(512)];
            match (find(start, b"\x80theora"), find(start, b"OpusHead")) {
                (Some(_), _) => Self::opaque("video/ogg", "ogv"),
                (None, Some(_)) => Self::new("audio/ogg", "opus", Format::Ogg),
                (None, None) => Self::new("audio/ogg", "ogg", Format::Ogg),
            }
        } else if (has_packets(0, 188) || has_packets(4, 192)) && infer::get(head).is_none() {
            Self::opaque("video/mp2t", "ts")
        } else {
            return None;
        })
    }

    /// Tells the users of the ISO base media format apart by their major brand.
    fn branded(head: &[u8]) -> Self {
        let image = Format::Image(ImageFormat::Heif);
        match head.get(8..12).unwrap_or_default() {
            _ if infer::image::is_avif(head) => Self::new("image/avif", "avif", image),
            b"heic" | b"heix" | b"hevc" | b"hevx" => Self::new("image/heic", "heic", image),
            b"mif1" | b"msf1" => Self::new("image/heif", "heif", image),
            b"crx " => Self::opaque("image/x-canon-cr3", "cr3"),
            b"qt  " => Self::new("video/quicktime", "mov", Format::Mp4),
            b"M4A " | b"M4B " => Self::new("audio/mp4", "m4a", Format::Mp4),
            [b'3', b'g', ..] => Self::new("video/3gpp", "3gp", Format::Mp4),
            _ => Self::new("video/mp4", "mp4", Format::Mp4),
        }
    }

    fn audio(file: &mut Reader, head: &[u8]) -> Option<Self> {
        let format = audio::detect(file, head)?;
        let (media_type, extension) = match format {
            FileType::Mpeg => ("audio/mpeg", "mp3"),
            FileType::Flac => ("audio/flac", "flac"),
            FileType::Aiff => ("audio/x-aiff", "aiff"),
            // The duration of raw AAC is known only after reading every frame.
            FileType::Aac => return Some(Self::opaque("audio/aac", "aac")),
            _ => return None,
        };
        Some(Self::new(media_type, extension, Format::Audio(format)))
    }

    fn inferred(head: &[u8]) -> Option<Self> {
        let known = infer::get(head)?;
        let format = match known.extension() {
            "jpg" => Format::Image(ImageFormat::Jpeg),
            "png" => Format::Image(ImageFormat::Png),
            "gif" => Format::Image(ImageFormat::Gif),
            "webp" => Format::Image(ImageFormat::Webp),
            "tif" | "cr2" => Format::Image(ImageFormat::Tiff),
            // The signatures of BMP and MP3 have two bytes, which other data matches by chance.
            "bmp" if !matches!(little(head, 14, 4), Ok(12..=124)) => return None,
            "mp3" => return None,
            "bmp" | "psd" => Format::Image(ImageFormat::Other),
            _ => Format::Opaque,
        };
        Some(Self::new(known.mime_type(), known.extension(), format))
    }
}
