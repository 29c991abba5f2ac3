//! The reader of CSV records.

mod dialect;
mod record;
mod splitter;

pub(super) use dialect::{Dialect, Mark, Punctuation};
pub(super) use record::Schema;

use std::collections::BTreeSet;

use memchr::memchr;

use super::plan::Plan;
use super::reader::{Pass, Stop, utf8};
use super::request::{FileHeader, Input};
use crate::{Error, Result};
use record::{CsvRecord, Fields};
use splitter::Line;

/// Splits text into records and evaluates them.
#[derive(Debug)]
pub(super) struct CsvReader {
    dialect: Dialect,
    /// The meaning of the next record.
    next: FileHeader,
    /// The numbers of fields in the comments before the header, if the user chose no comment sign.
    comment_widths: Option<BTreeSet<usize>>,
    /// The columns, once they have been read from a header.
    schema: Option<Schema>,
    fields: Fields,
}

impl CsvReader {
    pub(super) fn new(plan: &Plan, dialect: Dialect, at_start: bool) -> Self {
        let (next, default_comments) = match &plan.request().input {
            Input::Csv(csv) if at_start => (csv.header, csv.comments.is_none()),
            _ => (FileHeader::None, false),
        };
        Self {
            dialect,
            next,
            comment_widths: (default_comments && next != FileHeader::None).then(BTreeSet::new),
            schema: None,
            fields: Fields::default(),
        }
    }

    pub(super) fn awaits_header(&self) -> bool {
        self.next != FileHeader::None
    }

    pub(super) fn header(&self) -> Option<&[String]> {
        self.schema.as_ref()?.header()
    }

    /// Reads records. The pass pauses after the header, where a scan range skips ahead.
    pub(super) fn read(&mut self, pass: &mut Pass<'_>) -> Result<Stop> {
        let text = pass.text;
        // One check of many records is much faster than a check of each.
        let base = pass.at;
        let checked = valid_prefix(&text[base..text.len().min(pass.pause_at).max(base)]);
        let ends_lines = matches!(&*self.dialect.record, b"\r" | b"\r\n");
        loop {
            if pass.at >= pass.end {
                return Ok(Stop::Done);
            }
            if let Some(stop) = pass.interruption() {
                return Ok(stop);
            }
            let strict = pass.strict && !self.awaits_header();
            let Some(line) = self.dialect.split(&text[pass.at..], pass.last, strict)? else {
                return Ok(Stop::Starved);
            };
            let Line {
                record,
                comment,
                len,
            } = line;
            let (start, end) = (pass.at + record.start, pass.at + record.end);
            if comment && let Some(widths) = &mut self.comment_widths {
                widths.insert(self.dialect.count_fields(&text[start..end]));
            }
            if comment || record.is_empty() {
                pass.at += len;
                continue;
            }
            let is_first = pass.starts_object && pass.at == 0;
            if ends_lines || (is_first && !self.dialect.record.starts(&text[end..])) {
                self.check_line_feeds(&text[start..end])?;
            }
            if self.awaits_header() {
                self.read_header(pass.plan, &text[start..end])?;
                pass.at += len;
                return Ok(Stop::Paused);
            }
            let record = match checked.get(start - base..end - base) {
                Some(record) => record,
                None => utf8(&text[start..end])?,
            };
            let schema = self.schema.as_ref().or(pass.plan.schema.as_ref());
            let schema = schema.ok_or_else(|| {
                Error::new(
                    "InternalError",
                    "the request lacks the names of the CSV header",
                )
            })?;
            let record = CsvRecord::new(&self.dialect, schema, &mut self.fields, record);
            pass.tally.push(pass.plan, &record, pass.out)?;
            pass.at += len;
        }
    }

    fn read_header(&mut self, plan: &Plan, record: &[u8]) -> Result<()> {
        let width = self.dialect.count_fields(record);
        if self
            .comment_widths
            .take()
            .is_some_and(|widths| width > 1 && widths.contains(&width))
        {
            return Err(Error::new(
                "CSVParsingError",
                "a line that starts with # comes first and has as many fields as the next record; \
                 set Comments to an empty value if it is the header, or to # if it is a comment",
            ));
        }
        if self.next == FileHeader::Use {
            let names = self.fields.names(&self.dialect, utf8(record)?)?;
            self.schema = Some(Schema::new(plan.query(), Some(names))?);
        }
        self.next = FileHeader::None;
        Ok(())
    }

    /// Refuses a record that is several lines joined by a wrong record delimiter.
    fn check_line_feeds(&self, record: &[u8]) -> Result<()> {
        if memchr(b'\n', record).is_some() && self.dialect.has_bare_line_feed(utf8(record)?) {
            return Err(Error::new(
                "CSVParsingError",
                "the record has a line feed outside quotes, which is not the record delimiter; \
                 set RecordDelimiter to a line feed, or quote the field",
            ));
        }
        Ok(())
    }
}

fn valid_prefix(bytes: &[u8]) -> &str {
    str::from_utf8(bytes)
        .or_else(|error| str::from_utf8(&bytes[..error.valid_up_to()]))
        .unwrap_or_default()
}
