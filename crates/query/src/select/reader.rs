//! The interface between the scanner and the readers of each text format.

use super::csv::CsvReader;
use super::json::JsonReader;
use super::plan::Plan;
use super::rows::Tally;
use crate::{Error, Result};

/// The byte order mark of UTF-8.
pub(super) const BOM: &[u8] = b"\xef\xbb\xbf";

/// One pass of a reader over the text that has arrived.
pub(super) struct Pass<'a> {
    pub(super) plan: &'a Plan,
    pub(super) tally: &'a mut Tally,
    pub(super) out: &'a mut Vec<u8>,
    pub(super) text: &'a [u8],
    /// The offset in `text` of the first unread byte. After an error, the bad record starts here.
    pub(super) at: usize,
    /// Whether the input starts with `text`.
    pub(super) starts_object: bool,
    /// Whether the input ends with `text`.
    pub(super) last: bool,
    /// Whether a record delimiter within a record is an error. Readers that start in the middle
    /// of an object depend on this rule.
    pub(super) strict: bool,
    /// The offset in `text` from which records are outside the scan range.
    pub(super) end: usize,
    /// The offset in `text` at which the reader pauses.
    pub(super) pause_at: usize,
    /// The length of `out` at which the reader pauses.
    pub(super) pause_output: usize,
}

impl Pass<'_> {
    /// Returns the reason to stop before the next record, if there is one.
    pub(super) fn interruption(&self) -> Option<Stop> {
        if self.tally.rows_left() == 0 {
            Some(Stop::Done)
        } else if self.at >= self.pause_at || self.out.len() >= self.pause_output {
            Some(Stop::Paused)
        } else {
            None
        }
    }
}

/// The reason why a pass ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// The rest of the text holds no complete record.
    Starved,
    /// The rest of the text needs another pass.
    Paused,
    /// The limit or the end of the scan range was reached.
    Done,
}

/// A reader of records.
#[derive(Debug)]
pub(super) enum Reader {
    Csv(Box<CsvReader>),
    Json(JsonReader),
}

impl Reader {
    /// Creates a reader for the start of an object, or else for the start of a later record.
    pub(super) fn new(plan: &Plan, at_start: bool) -> Self {
        match plan.dialect {
            Some(dialect) => Self::Csv(Box::new(CsvReader::new(plan, dialect, at_start))),
            None => Self::Json(JsonReader::default()),
        }
    }

    pub(super) fn read(&mut self, pass: &mut Pass<'_>) -> Result<Stop> {
        match self {
            Self::Csv(reader) => reader.read(pass),
            Self::Json(reader) => reader.read(pass),
        }
    }

    /// Tells whether a CSV header is still to be read.
    pub(super) fn awaits_header(&self) -> bool {
        matches!(self, Self::Csv(reader) if reader.awaits_header())
    }

    /// Returns the names that were read from a CSV header.
    pub(super) fn header(&self) -> Option<&[String]> {
        match self {
            Self::Csv(reader) => reader.header(),
            Self::Json(_) => None,
        }
    }

    /// Tells whether the text that was read leaves the reader as it is at the start of a line.
    pub(super) fn is_between_records(&self) -> bool {
        match self {
            Self::Csv(reader) => !reader.awaits_header(),
            Self::Json(reader) => reader.is_between_lines(),
        }
    }
}

/// Checks that a record is UTF-8.
pub(super) fn utf8(record: &[u8]) -> Result<&str> {
    str::from_utf8(record).map_err(|error| {
        let at = error.valid_up_to();
        let message = format!(
            "byte {} of the record (0x{:02X}) is not valid UTF-8; convert the object to UTF-8",
            at + 1,
            record[at],
        );
        Error::new("InvalidTextEncoding", message)
    })
}
