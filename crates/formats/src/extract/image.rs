//! The size and the EXIF data of images.
//!
//! The `exif` crate searches a whole file for EXIF data, so this module locates the data itself.

mod exif;
mod tiff;

use std::io::{self, ErrorKind};

use imagesize::ImageError;

use super::boxes::Atom;
use super::reader::{BLOCK, Reader, big, damaged, find_last, little};
use crate::fields::Extracted;

const EXIF_BYTES_MAX: u64 = 1024 * 1024;
/// The label before the EXIF data in a JPEG file. Some programs also write it in other formats.
const EXIF_LABEL: &[u8] = b"Exif\0\0";

/// The formats that differ in where they keep EXIF data and in how they end.
#[derive(Clone, Copy)]
pub(super) enum ImageFormat {
    Jpeg,
    Png,
    Gif,
    Webp,
    Tiff,
    Heif,
    /// Only the size is read.
    Other,
}

pub(super) fn describe(
    file: &mut Reader,
    format: ImageFormat,
    found: &mut Extracted,
) -> io::Result<()> {
    let rest = match format {
        ImageFormat::Jpeg => return jpeg(file, found),
        ImageFormat::Png if file.array(12)? != *b"IHDR" || file.array(26)? != [0, 0] => {
            return Err(damaged("it does not start with a valid IHDR chunk"));
        }
        ImageFormat::Png => png(file, found),
        ImageFormat::Gif => gif(file),
        ImageFormat::Webp => webp(file, found),
        ImageFormat::Tiff => tiff::describe(file, found),
        ImageFormat::Heif => heif(file, found),
        ImageFormat::Other => Ok(()),
    };
    rest.and(size(file, found))
}

fn size(file: &mut Reader, found: &mut Extracted) -> io::Result<()> {
    let size = imagesize::reader_size(file.at(0)?).map_err(|error| match error {
        ImageError::IoError(error) => error,
        _ => damaged("its header holds no valid size"),
    })?;
    // A bitmap that is stored from the top down has a negative height.
    let magnitude = |pixels: usize| (pixels as i32).unsigned_abs();
    found.set_positive("image.width", magnitude(size.width));
    found.set_positive("image.height", magnitude(size.height));
    Ok(())
}

fn jpeg(file: &mut Reader, found: &mut Extracted) -> io::Result<()> {
    let mut offset = 2;
    let mut exif = Ok(());
    loop {
        let [0xff, marker, high, low] = file.array(offset)? else {
            return Err(damaged(format!("byte {offset} does not start a segment")));
        };
        let body = offset + 4..offset + 2 + u64::from(u16::from_be_bytes([high, low]));
        match marker {
            0xff => {
                offset += 1;
                continue;
            }
            0xda => break,
            0xe1 if file.array::<6>(body.start)? == EXIF_LABEL => {
                file.require(body.end)?;
                exif = exif.and(exif::describe(&file.bytes(body.clone(), BLOCK)?, found));
            }
            0xc0..=0xc3 | 0xc5..=0xc7 | 0xc9..=0xcb | 0xcd..=0xcf => {
                let frame = file.array::<5>(body.start)?;
                found.set_positive("image.height", big(&frame, 1, 2)?);
                found.set_positive("image.width", big(&frame, 3, 2)?);
            }
            _ => {}
        }
        offset = body.end;
    }
    // Phones append other data after the end marker, so the file need not end with it. The file is
    // truncated if its tail holds only the markers that occur inside and between scans.
    let tail = file.tail(BLOCK.min(file.size() - offset))?;
    let is_past_scans = |pair: &[u8]| {
        pair[0] == 0xff && !matches!(pair[1], 0 | 0xc4 | 0xd0..=0xd7 | 0xda | 0xdd | 0xff)
    };
    complete(tail.windows(2).any(is_past_scans)).and(exif)
}

fn png(file: &mut Reader, found: &mut Extracted) -> io::Result<()> {
    let tail = file.tail(BLOCK)?;
    let mut offset = 8;
    let exif = loop {
        let header = file.array::<8>(offset)?;
        let body = offset + 8..offset + 8 + big(&header, 0, 4)?;
        match &header[4..] {
            b"eXIf" => break exif::describe(&file.bytes(body, EXIF_BYTES_MAX)?, found),
            b"IDAT" => break trailing_exif(&tail, b"eXIf", 4, found),
            name if name.iter().all(u8::is_ascii_alphabetic) => offset = body.end + 4,
            _ => return Err(damaged(format!("byte {offset} does not start a chunk"))),
        }
    };
    complete(find_last(&tail, b"\0\0\0\0IEND").is_some()).and(exif)
}

fn gif(file: &mut Reader) -> io::Result<()> {
    let tail = file.tail(BLOCK)?;
    let is_padding = |byte: &u8| *byte == 0 || byte.is_ascii_whitespace();
    complete(tail.iter().rfind(|byte| !is_padding(byte)) == Some(&b';'))
}

fn webp(file: &mut Reader, found: &mut Extracted) -> io::Result<()> {
    let end = 8 + little(&file.array::<4>(4)?, 0, 4)?;
    file.require(end)?;
    let mut offset = 12;
    while offset + 8 <= end {
        let header = file.array::<8>(offset)?;
        let body = offset + 8..offset + 8 + little(&header, 4, 4)?;
        match &header[..4] {
            _ if body.end > end => {
                return Err(damaged(format!("the chunk at byte {offset} is invalid")));
            }
            b"EXIF" => return exif::describe(&file.bytes(body, EXIF_BYTES_MAX)?, found),
            b"ANMF" => return trailing_exif(&file.tail(BLOCK)?, b"EXIF", 8, found),
            _ => offset = body.end.next_multiple_of(2),
        }
    }
    Ok(())
}

fn heif(file: &mut Reader, found: &mut Extracted) -> io::Result<()> {
    let exif = exif::describe_heif(file, found);
    let mut rest = 0..file.size();
    while let Some(atom) = Atom::next(file, &mut rest)? {
        file.require(atom.body.end)?;
        if atom.name == *b"mdat" {
            break;
        }
    }
    exif
}

/// Reads an EXIF chunk that follows the pixels. Its data starts `distance` bytes after its name.
fn trailing_exif(
    tail: &[u8],
    name: &[u8],
    distance: usize,
    found: &mut Extracted,
) -> io::Result<()> {
    let data = find_last(tail, name).and_then(|offset| tail.get(offset + distance..));
    let starts: [&[u8]; 3] = [b"II*\0", b"MM\0*", EXIF_LABEL];
    match data.filter(|data| starts.iter().any(|start| data.starts_with(start))) {
        Some(data) => exif::describe(data, found),
        None => Ok(()),
    }
}

fn complete(has_end: bool) -> io::Result<()> {
    has_end.then_some(()).ok_or(ErrorKind::UnexpectedEof.into())
}
