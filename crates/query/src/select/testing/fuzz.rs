//! The fuzz target of the record splitters.

use super::{check_paths_agree, check_ranges_agree};
use crate::select::{CsvInput, CsvOutput, FileHeader, Input, JsonOutput, Output, Request};

/// Statements without an aggregate or a `LIMIT` come first.
const QUERIES: [&str; 8] = [
    "SELECT * FROM S3Object",
    "SELECT s._2, s._1 FROM S3Object s WHERE s._3 IS NOT MISSING",
    "SELECT s.a, s.b[1].c FROM S3Object s",
    "SELECT * FROM S3Object[*].b[*]",
    "SELECT s FROM S3Object[*][*].* s",
    "SELECT * FROM S3Object[*].b[1].c",
    "SELECT COUNT(*), MAX(CAST(s._1 AS STRING)) FROM S3Object s",
    "SELECT s FROM S3Object s LIMIT 5",
];
const PLAIN_QUERIES: usize = 6;

/// Queries an object whole, in pieces, in filtered units and in scan ranges, and panics if the
/// results differ. Returns whether the query succeeded.
///
/// The input is eight digits, which choose the options, and then the object.
pub fn fuzz_records(input: &[u8]) -> bool {
    let Some((digits, object)) = input.split_first_chunk::<8>() else {
        return false;
    };
    let [format, query, field, record, quote, output, piece, cut] =
        digits.map(|digit| usize::from(digit.wrapping_sub(b'0')));
    let csv = |header| {
        Input::Csv(CsvInput {
            header,
            field_delimiter: [",", "\t", "\u{a7}", "\0"][field % 4].into(),
            record_delimiter: ["\n", ";", "^~", "||", "\u{b6}", "\r\n"][record % 6].into(),
            quote: ["\"", "\u{ab}", ""][quote % 3].into(),
            quote_escape: ["", "\\", "\u{ac}"][quote / 3 % 3].into(),
            ..CsvInput::default()
        })
    };
    let input = match format % 5 {
        0 => csv(FileHeader::None),
        1 => csv(FileHeader::Ignore),
        2 => csv(FileHeader::Use),
        3 => Input::JsonLines,
        _ => Input::JsonDocument,
    };
    let output = match output % 2 {
        0 => Output::Csv(CsvOutput::default()),
        _ => Output::Json(JsonOutput::default()),
    };
    let query = query % QUERIES.len();
    let request = Request::new(QUERIES[query], input, output);
    // A record is scanned again with each piece, so tiny pieces of a long one would be slow.
    let piece = 1 + piece + object.len() / 64;
    if query < PLAIN_QUERIES {
        check_ranges_agree(&request, object, piece, (cut % (object.len() + 1)) as u64);
    }
    check_paths_agree(&request, object, piece).error.is_none()
}
