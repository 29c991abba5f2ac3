//! The EXIF data of TIFF and BigTIFF files.
//!
//! The directories of a TIFF file may lie anywhere in it, and the `exif` crate parses only memory.
//! This module copies the directories of the first image, without their long values, into a small
//! TIFF file for it.

use std::io;

use super::exif;
use crate::extract::reader::{Reader, big, damaged, little};
use crate::fields::Extracted;

/// The tags that point to the EXIF directory and to the GPS directory.
const POINTERS: [u64; 2] = [0x8769, 0x8825];
/// The tags of the offsets and of the lengths of strips, and the same for tiles.
const PIXELS: [(u64, u64); 2] = [(273, 279), (324, 325)];
const ENTRIES_MAX: u64 = 512;
const VALUE_BYTES_MAX: u64 = 2048;
const TYPE_LONG: u64 = 4;

struct Entry {
    tag: u64,
    kind: u64,
    count: u64,
    /// The length of one value.
    unit: u64,
    /// The position of the first value in the file.
    offset: u64,
}

struct Tiff<'a> {
    file: &'a mut Reader,
    little_endian: bool,
    /// The length of an offset: 4, or 8 in BigTIFF.
    word: u64,
    copy: Vec<u8>,
}

pub(super) fn describe(file: &mut Reader, found: &mut Extracted) -> io::Result<()> {
    let header = file.array::<4>(0)?;
    let little_endian = header[0] == b'I';
    let copy = match little_endian {
        true => b"II*\0\0\0\0\0",
        false => b"MM\0*\0\0\0\0",
    };
    let mut tiff = Tiff {
        file,
        little_endian,
        word: if header.contains(&b'+') { 8 } else { 4 },
        copy: copy.to_vec(),
    };
    let first = tiff.number(tiff.word, tiff.word)?;
    let entries = tiff.directory(first)?;
    let root = tiff.copy_directory(&entries, true)?;
    let root = tiff.encode(root, 4);
    tiff.copy[4..8].copy_from_slice(&root);
    exif::describe(&tiff.copy, found)?;
    tiff.require_pixels(&entries)
}

impl Tiff<'_> {
    fn number(&mut self, offset: u64, length: u64) -> io::Result<u64> {
        let end = offset.saturating_add(length);
        self.file.require(end)?;
        let bytes = self.file.bytes(offset..end, length)?;
        let decode = if self.little_endian { little } else { big };
        decode(&bytes, 0, bytes.len())
    }

    fn encode(&self, number: u64, length: usize) -> Vec<u8> {
        match self.little_endian {
            true => number.to_le_bytes()[..length].to_vec(),
            false => number.to_be_bytes()[8 - length..].to_vec(),
        }
    }

    fn directory(&mut self, start: u64) -> io::Result<Vec<Entry>> {
        let word = self.word;
        let count_length = if word == 8 { 8 } else { 2 };
        let count = self.number(start, count_length)?;
        if count > ENTRIES_MAX {
            return Err(damaged(format!("the directory at byte {start} is invalid")));
        }
        let mut entries = Vec::new();
        for index in 0..count {
            let at = start + count_length + index * (4 + 2 * word);
            let (tag, kind) = (self.number(at, 2)?, self.number(at + 2, 2)?);
            let unit = match kind {
                1 | 2 | 6 | 7 => 1,
                3 | 8 => 2,
                4 | 9 | 11 | 13 => 4,
                5 | 10 | 12 | 16..=18 => 8,
                _ => continue,
            };
            let count = self.number(at + 4, word)?;
            let offset = match count.saturating_mul(unit) <= word {
                true => at + 4 + word,
                false => self.number(at + 4 + word, word)?,
            };
            entries.push(Entry {
                tag,
                kind,
                count,
                unit,
                offset,
            });
        }
        Ok(entries)
    }

    /// Appends the values and then the directory to the copy, and returns the directory's offset.
    fn copy_directory(&mut self, entries: &[Entry], is_root: bool) -> io::Result<u64> {
        let mut table = Vec::new();
        for entry in entries {
            let length = entry.count.saturating_mul(entry.unit);
            let end = entry.offset.saturating_add(length);
            let (kind, mut value) = if is_root && POINTERS.contains(&entry.tag) {
                let start = self.number(entry.offset, entry.unit)?;
                let children = self.directory(start)?;
                let start = self.copy_directory(&children, false)?;
                (TYPE_LONG, self.encode(start, 4))
            } else if length <= VALUE_BYTES_MAX && end <= self.file.size() {
                (entry.kind, self.file.bytes(entry.offset..end, length)?)
            } else {
                continue;
            };
            if value.len() > 4 {
                let start = self.encode(self.copy.len() as u64, 4);
                self.copy.append(&mut value);
                value = start;
            }
            value.resize(4, 0);
            let head = [(entry.tag, 2), (kind, 2), (entry.count, 4)];
            table.extend(head.iter().flat_map(|&(n, length)| self.encode(n, length)));
            table.extend(value);
        }
        let start = self.copy.len() as u64;
        let count = self.encode(table.len() as u64 / 12, 2);
        self.copy.extend([count, table, vec![0; 4]].concat());
        Ok(start)
    }

    /// Fails if the last strip or tile of the image lies past the end of the file.
    fn require_pixels(&mut self, entries: &[Entry]) -> io::Result<()> {
        for (offsets, lengths) in PIXELS {
            let mut end = 0u64;
            for entry in entries {
                if entry.tag == offsets || entry.tag == lengths {
                    let last = entry.count.saturating_sub(1).saturating_mul(entry.unit);
                    let value = self.number(entry.offset.saturating_add(last), entry.unit)?;
                    end = end.saturating_add(value);
                }
            }
            self.file.require(end)?;
        }
        Ok(())
    }
}
