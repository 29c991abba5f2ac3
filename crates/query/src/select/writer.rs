//! The serialization of result rows as CSV or JSON.

use super::RECORD_BYTES_MAX;
use super::csv::{Mark, Punctuation};
use super::json;
use super::request::Output;
use crate::{Error, Result, Value};

/// The checked options of the result.
#[derive(Debug)]
pub(super) enum Format {
    Csv(Box<Quoting>),
    Json { record: Mark },
}

impl Format {
    pub(super) fn new(output: &Output) -> Result<Self> {
        match output {
            Output::Json(json) => Ok(Self::Json {
                record: Mark::new("output RecordDelimiter", &json.record_delimiter, 1..=2)?,
            }),
            Output::Csv(csv) => {
                let marks = Punctuation::new(
                    "output",
                    [&csv.field_delimiter, &csv.record_delimiter],
                    [&csv.quote, &csv.quote_escape],
                )?;
                let mut special = vec!['\r', '\n'];
                for option in [&csv.field_delimiter, &csv.record_delimiter, &csv.quote] {
                    special.extend(option.chars());
                }
                let mut leads = [false; 256];
                for character in &special {
                    let lead = character.encode_utf8(&mut [0; 4]).as_bytes()[0];
                    leads[usize::from(lead)] = true;
                }
                Ok(Self::Csv(Box::new(Quoting {
                    marks,
                    always: csv.quote_always,
                    special,
                    leads,
                })))
            }
        }
    }
}

/// The rules for the fields of a CSV result.
#[derive(Debug)]
pub(super) struct Quoting {
    marks: Punctuation,
    always: bool,
    /// The characters that make a field need quotes.
    special: Vec<char>,
    /// The first bytes of those characters.
    leads: [bool; 256],
}

impl Quoting {
    /// Quotes the field that was written at `out[start..]`, if it needs quotes.
    fn finish_field(&self, out: &mut Vec<u8>, start: usize) {
        let field = &out[start..];
        let needed = self.always
            || (field.iter().any(|&byte| self.leads[usize::from(byte)])
                && String::from_utf8_lossy(field).contains(&self.special[..]));
        let Punctuation { quote, escape, .. } = &self.marks;
        if !needed || quote.is_empty() {
            return;
        }
        let field = out.split_off(start);
        out.extend_from_slice(quote);
        for (index, &byte) in field.iter().enumerate() {
            if quote.starts(&field[index..]) || escape.starts(&field[index..]) {
                out.extend_from_slice(escape);
            }
            out.push(byte);
        }
        out.extend_from_slice(quote);
    }
}

/// The name of a field in a JSON result.
#[derive(Clone, Copy)]
pub(super) enum Label<'a> {
    Name(&'a str),
    /// A position from zero, written as `_1`, `_2` and so on.
    Position(usize),
}

/// One row of the result while it is written.
pub(super) struct RowWriter<'a> {
    format: &'a Format,
    out: &'a mut Vec<u8>,
    start: usize,
    fields: usize,
    /// Whether the last field was a string.
    string: bool,
}

impl RowWriter<'_> {
    /// Appends the row that `fields` writes to `out`, or nothing if that fails.
    pub(super) fn write(
        format: &Format,
        out: &mut Vec<u8>,
        fields: impl FnOnce(&mut RowWriter<'_>) -> Result<()>,
    ) -> Result<()> {
        let start = out.len();
        if let Format::Json { .. } = format {
            out.push(b'{');
        }
        let mut row = RowWriter {
            format,
            out,
            start,
            fields: 0,
            string: false,
        };
        if let Err(error) = fields(&mut row) {
            out.truncate(start);
            return Err(error);
        }
        row.finish();
        Ok(())
    }

    /// Writes a field. A JSON row omits a missing value.
    pub(super) fn value(&mut self, label: Label<'_>, value: &Value<'_>) -> Result<()> {
        self.string = matches!(value, Value::String(_));
        match (self.format, value) {
            (Format::Json { .. }, Value::Missing) => Ok(()),
            (Format::Json { .. }, _) => self.field(label, |out| value.write_json(out)),
            (Format::Csv(_), _) => self.field(label, |out| value.write_text(out)),
        }
    }

    /// Writes a field from valid JSON text, and keeps the digits of its numbers as they are.
    pub(super) fn json(&mut self, label: Label<'_>, text: &str) -> Result<()> {
        match (self.format, text.as_bytes().first()) {
            (Format::Csv(_), Some(b'"')) => self.value(label, &Value::String(json::string(text)?)),
            (Format::Csv(_), Some(b'n')) => self.value(label, &Value::Null),
            _ => self.field(label, |out| json::write_compact(text, out)),
        }
    }

    fn field(&mut self, label: Label<'_>, write: impl FnOnce(&mut Vec<u8>)) -> Result<()> {
        let out = &mut *self.out;
        match self.format {
            Format::Csv(quoting) => {
                if self.fields > 0 {
                    out.extend_from_slice(&quoting.marks.field);
                }
                let start = out.len();
                write(out);
                quoting.finish_field(out, start);
            }
            Format::Json { .. } => {
                if self.fields > 0 {
                    out.push(b',');
                }
                match label {
                    Label::Name(name) => Value::from(name).write_json(out),
                    Label::Position(index) => {
                        out.extend_from_slice(b"\"_");
                        Value::from(index as u64 + 1).write_text(out);
                        out.push(b'"');
                    }
                }
                out.push(b':');
                write(out);
            }
        }
        self.fields += 1;
        if out.len() - self.start > RECORD_BYTES_MAX {
            return Err(Error::new(
                "OverMaxRecordSize",
                "the result row is longer than the limit of 1 MiB; select fewer or shorter fields",
            ));
        }
        Ok(())
    }

    fn finish(self) {
        match self.format {
            Format::Csv(quoting) => {
                // Without quotes, a row of one blank string would read as a blank line.
                let mut row = self.out[self.start..].iter();
                if self.string && self.fields == 1 && row.all(|byte| matches!(byte, b' ' | b'\t')) {
                    let quote = &*quoting.marks.quote;
                    self.out
                        .splice(self.start..self.start, quote.iter().copied());
                    self.out.extend_from_slice(quote);
                }
                self.out.extend_from_slice(&quoting.marks.record);
            }
            Format::Json { record } => {
                self.out.push(b'}');
                self.out.extend_from_slice(record);
            }
        }
    }
}
