//! Reads a small zip archive in memory. It knows neither zip64 nor encryption, which MinIO does
//! not write.

use std::collections::BTreeMap;
use std::io::Read as _;

use flate2::Crc;
use flate2::read::DeflateDecoder;

use super::{CONTENT_LEN_MAX, ExportError};

const ENTRIES_MAX: usize = 64;

const END: &[u8] = b"PK\x05\x06";
const END_LEN: usize = 22;
const CENTRAL: &[u8] = b"PK\x01\x02";
const CENTRAL_LEN: usize = 46;
const LOCAL: &[u8] = b"PK\x03\x04";
const LOCAL_LEN: usize = 30;

const STORED: usize = 0;
const DEFLATED: usize = 8;

/// A file, as the central directory describes it.
struct Entry<'a> {
    name: &'a [u8],
    method: usize,
    crc: usize,
    len: usize,
    data: &'a [u8],
}

/// The files of an archive, by name. Their lengths and checksums have been verified.
pub(super) fn files(archive: &[u8]) -> Result<BTreeMap<String, Vec<u8>>, ExportError> {
    let damaged = |cause: String| ExportError::Damaged(cause);
    let entries = entries(archive);
    let entries = entries.ok_or_else(|| damaged("it is not a complete zip archive".to_owned()))?;
    let total: u64 = entries.iter().map(|entry| entry.len as u64).sum();
    if total > CONTENT_LEN_MAX as u64 {
        return Err(ExportError::TooLarge);
    }
    let mut files = BTreeMap::new();
    for entry in entries {
        let name = String::from_utf8_lossy(entry.name);
        let content = entry.content();
        let content = content.ok_or_else(|| damaged(format!("{name:?} fails its checksum")))?;
        if files.insert(name.to_string(), content).is_some() {
            return Err(damaged(format!("it has {name:?} twice")));
        }
    }
    Ok(files)
}

fn entries(archive: &[u8]) -> Option<Vec<Entry<'_>>> {
    // A comment of up to 64 KiB follows the last record, which gives its length.
    let is_end = |start: &usize| {
        let comment = archive.len() - start - END_LEN;
        record(archive, *start, END, END_LEN).is_some_and(|end| number(&end[20..22]) == comment)
    };
    let last = archive.len().checked_sub(END_LEN)?;
    let end = &archive[(last.saturating_sub(0xffff)..=last).rfind(is_end)?..];
    let (count, mut at) = (number(&end[10..12]), number(&end[16..20]));
    let directory_end = at.checked_add(number(&end[12..16]))?;
    if count > ENTRIES_MAX {
        return None;
    }
    let mut entries = Vec::new();
    for _ in 0..count {
        let central = record(archive, at, CENTRAL, CENTRAL_LEN)?;
        let (name_len, start) = (number(&central[28..30]), number(&central[42..46]));
        let local = record(archive, start, LOCAL, LOCAL_LEN)?;
        let data = start + LOCAL_LEN + number(&local[26..28]) + number(&local[28..30]);
        let name = slice(archive, at + CENTRAL_LEN, name_len)?;
        // No checksum covers a name, but the archive has it twice.
        if slice(archive, start + LOCAL_LEN, number(&local[26..28]))? != name {
            return None;
        }
        entries.push(Entry {
            name,
            method: number(&central[10..12]),
            crc: number(&central[16..20]),
            len: number(&central[24..28]),
            data: slice(archive, data, number(&central[20..24]))?,
        });
        at += CENTRAL_LEN + name_len + number(&central[30..32]) + number(&central[32..34]);
    }
    (at == directory_end).then_some(entries)
}

impl Entry<'_> {
    /// Never inflates more than one byte beyond the stated length.
    fn content(&self) -> Option<Vec<u8>> {
        let mut content = Vec::new();
        match self.method {
            STORED if self.data.len() == self.len => content.extend(self.data),
            DEFLATED => {
                let mut decoder = DeflateDecoder::new(self.data).take(self.len as u64 + 1);
                decoder.read_to_end(&mut content).ok()?;
            }
            _ => return None,
        }
        let mut crc = Crc::new();
        crc.update(&content);
        (content.len() == self.len && crc.sum() as usize == self.crc).then_some(content)
    }
}

fn slice(archive: &[u8], start: usize, len: usize) -> Option<&[u8]> {
    archive.get(start..)?.get(..len)
}

fn record<'a>(archive: &'a [u8], start: usize, magic: &[u8], len: usize) -> Option<&'a [u8]> {
    slice(archive, start, len).filter(|record| record.starts_with(magic))
}

/// A little-endian number of at most four bytes.
fn number(bytes: &[u8]) -> usize {
    let bytes = bytes.iter().rev();
    bytes.fold(0, |sum, byte| (sum << 8) | usize::from(*byte))
}
