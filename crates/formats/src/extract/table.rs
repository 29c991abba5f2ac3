//! Text files: tells CSV, TSV and JSON from other text, and finds the names of the columns.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;

use csv_core::{ReadFieldResult, ReaderBuilder};
use encoding_rs::{UTF_16LE, WINDOWS_1252};
use serde::de::IgnoredAny;

use super::kind::{Format, Kind};
use super::reader::{BLOCK, Reader, damaged};
use crate::fields::{Extracted, FieldValue};

/// If two delimiters fit equally well, the later one wins.
const DELIMITERS: [u8; 4] = *b"|,;\t";
/// The sample of a file whose lines are so long that one block holds too few of them.
const WIDE_SAMPLE: u64 = 4 * BLOCK;
/// The header must be among this many first records. Titles and comments may precede it.
const LEADING_MAX: usize = 32;

pub(super) fn describe(file: &mut Reader, found: &mut Extracted) -> io::Result<()> {
    let mut sample = file.bytes(0..file.size(), BLOCK)?;
    if sample.iter().filter(|byte| b"\r\n".contains(byte)).count() < 8 {
        sample = file.bytes(0..file.size(), WIDE_SAMPLE)?;
    }
    let is_whole = sample.len() as u64 == file.size();
    let Some(mut text) = decode(&sample) else {
        return Ok(());
    };
    if let Some(kind) = json(&text, is_whole) {
        kind.record(found);
        return Ok(());
    }
    if is_whole {
        text.push('\n');
    }
    // Excel reads the delimiter from a first line such as "sep=;".
    let (delimiters, text) = match text.as_bytes() {
        [b's', b'e', b'p', b'=', one, b'\r' | b'\n', rest @ ..] => (vec![*one], rest),
        all => (DELIMITERS.to_vec(), all),
    };
    let tables = delimiters.iter().filter_map(|&one| Table::read(text, one));
    let Some(table) = tables.max_by_key(|table| (table.agreement, table.columns.len())) else {
        return Ok(());
    };
    match table.delimiter {
        b'\t' => Kind::new("text/tab-separated-values", "tsv", Format::Text).record(found),
        _ => Kind::new("text/csv", "csv", Format::Text).record(found),
    }
    found.set("table.columns", FieldValue::List(table.columns));
    if is_whole && table.has_open_record {
        let row = table.rows + 1;
        return Err(damaged(format!("a quote in row {row} is never closed")));
    } else if is_whole {
        found.set("table.rows", FieldValue::Integer(table.rows as i64));
    }
    Ok(())
}

/// Decodes the start of a file, or returns `None` if it is not text.
pub(super) fn decode(bytes: &[u8]) -> Option<String> {
    let text = match bytes {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => UTF_16LE.decode(bytes).0.into_owned(),
        // No text starts with this byte, but JPEG and MP3 files do.
        [0xff, ..] => return None,
        // Most binary files are known before they are decoded.
        _ if bytes.contains(&0) => return None,
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => decode_bytes(rest).into_owned(),
    };
    // DOS programs end a file with Control-Z. Excel writes a vertical tab for a line break.
    let text = text.trim_end_matches('\x1a');
    let is_binary = |c: char| c < ' ' && !matches!(c, '\t'..='\r' | '\x1b');
    (!text.contains(is_binary)).then(|| text.to_owned())
}

/// Decodes UTF-8, which may be cut inside its last character, or else Windows-1252.
pub(super) fn decode_bytes(bytes: &[u8]) -> Cow<'_, str> {
    let is_utf8 = match std::str::from_utf8(bytes) {
        Ok(_) => true,
        Err(error) => error.error_len().is_none() && bytes.len() as u64 >= BLOCK - 3,
    };
    if is_utf8 {
        return String::from_utf8_lossy(bytes);
    }
    WINDOWS_1252.decode_without_bom_handling(bytes).0
}

fn json(text: &str, is_whole: bool) -> Option<Kind> {
    if !text.trim_start().starts_with(['{', '[']) {
        return None;
    }
    let mut values = 0;
    for value in serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>() {
        if value.is_err_and(|error| is_whole || !error.is_eof()) {
            return None;
        }
        values += 1;
    }
    Some(match values {
        1 => Kind::new("application/json", "json", Format::Text),
        _ => Kind::new("application/x-ndjson", "jsonl", Format::Text),
    })
}

/// A sample as it reads with one delimiter.
struct Table {
    delimiter: u8,
    columns: Vec<String>,
    rows: usize,
    /// The percentage of all records that have the usual number of fields.
    agreement: usize,
    has_open_record: bool,
}

impl Table {
    /// Returns `None` if the text does not look like a table with this delimiter.
    fn read(text: &[u8], delimiter: u8) -> Option<Self> {
        let records = Records::split(text, delimiter);
        let mut frequencies = BTreeMap::<usize, usize>::new();
        for &width in &records.widths {
            *frequencies.entry(width).or_default() += 1;
        }
        frequencies.remove(&1);
        let (&width, &frequency) = frequencies.iter().max_by_key(|(_, count)| **count)?;
        // A spreadsheet pads a title to the width of the table, so only filled fields count.
        let header = records.leading.iter().position(|fields| {
            let last = fields.iter().rposition(|field| !field.trim().is_empty());
            let is_comment = fields[0].starts_with("# ") && fields.len() != width;
            last.is_some_and(|last| (last + 1) * 2 > width) && !is_comment
        })?;
        let (names, rows) = (&records.leading[header], &records.widths[header + 1..]);
        // Some programs leave out the empty fields at the end of a row.
        let fits = |row: &&usize| **row == width || (2..=names.len()).contains(*row);
        let misfits = rows.len() - rows.iter().filter(fits).count();
        let is_regular = misfits * 5 <= rows.len() || (misfits == 1 && rows.len() > 2);
        // In prose, a space follows every comma, and lines seldom have equally many commas.
        let is_spaced = names[1..].iter().all(|name| name.starts_with(' '));
        let is_prose = is_spaced && (frequency < 3 || frequency * 10 < rows.len() * 9);
        let is_indented = records.leading[header..]
            .iter()
            .all(|row| row[0].is_empty());
        let is_plausible = is_regular && !is_prose && header <= 4 * rows.len();
        (is_plausible && !(is_indented && width == 2)).then(|| Self {
            delimiter,
            columns: names.clone(),
            rows: rows.len(),
            agreement: frequency * 100 / records.widths.len(),
            has_open_record: records.has_open_record,
        })
    }
}

/// The complete records of a sample, without those that are blank.
#[derive(Default)]
struct Records {
    /// The fields of the first records.
    leading: Vec<Vec<String>>,
    /// The number of fields in every record.
    widths: Vec<usize>,
    /// Whether the sample ends inside a record.
    has_open_record: bool,
}

impl Records {
    fn split(mut text: &[u8], delimiter: u8) -> Self {
        let mut parser = ReaderBuilder::new().delimiter(delimiter).build();
        let mut buffer = vec![0; text.len()];
        let (mut records, mut fields) = (Self::default(), Vec::new());
        while !text.is_empty() {
            let (result, read, written) = parser.read_field(text, &mut buffer);
            text = &text[read..];
            let ReadFieldResult::Field { record_end } = result else {
                records.has_open_record = written > 0;
                break;
            };
            fields.push(String::from_utf8_lossy(&buffer[..written]).into_owned());
            if !record_end {
                continue;
            }
            let record = std::mem::take(&mut fields);
            if record.iter().any(|field| !field.trim().is_empty()) {
                records.widths.push(record.len());
                if records.leading.len() < LEADING_MAX {
                    records.leading.push(record);
                }
            }
        }
        records
    }
}
