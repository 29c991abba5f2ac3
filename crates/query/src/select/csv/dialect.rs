//! The delimiters and quotes of a CSV text.

use std::ops::{Deref, RangeInclusive};

use memchr::{memchr, memchr2};

use crate::select::request::CsvInput;
use crate::{Error, Result};

/// A delimiter, quote or comment sign of at most two characters. An empty mark never matches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mark {
    bytes: [u8; Self::BYTES_MAX],
    len: usize,
    /// Whether the mark matches either CR or LF. CRLF then ends a record and a blank line.
    any_line_end: bool,
}

impl Mark {
    pub(crate) const BYTES_MAX: usize = 8;
    pub(crate) const LINE_FEED: Self = Self {
        bytes: [b'\n', 0, 0, 0, 0, 0, 0, 0],
        len: 1,
        any_line_end: false,
    };

    /// Checks the number of characters in the value of an option.
    pub(crate) fn new(option: &str, value: &str, chars: RangeInclusive<usize>) -> Result<Self> {
        let count = value.chars().count();
        if !chars.contains(&count) {
            let expected = match chars.end() {
                1 => "one character",
                _ => "one or two characters",
            };
            return Err(invalid(format!(
                "the {option} has {count} characters; use {expected}"
            )));
        }
        let mut mark = Self {
            len: value.len(),
            ..Self::default()
        };
        mark.bytes[..value.len()].copy_from_slice(value.as_bytes());
        Ok(mark)
    }

    /// Returns the two bytes with which a match can start. They may be equal.
    pub(super) fn leads(&self) -> (u8, u8) {
        let first = self.bytes[0];
        (first, if self.any_line_end { b'\r' } else { first })
    }

    /// Tells whether `text` starts with this mark.
    #[inline]
    pub(crate) fn starts(&self, text: &[u8]) -> bool {
        match self.len {
            0 => false,
            1 => text
                .first()
                .is_some_and(|&byte| byte == self.bytes[0] || (self.any_line_end && byte == b'\r')),
            _ => text.starts_with(self),
        }
    }

    /// Tells whether `text` ends with this mark.
    #[inline]
    pub(super) fn ends(&self, text: &[u8]) -> bool {
        text.len() >= self.len && self.starts(&text[text.len() - self.len..])
    }

    /// Returns the offset of the first match in `text`.
    #[inline]
    pub(crate) fn find(&self, text: &[u8]) -> Option<usize> {
        if self.any_line_end {
            return memchr2(b'\n', b'\r', text);
        }
        let mut from = 0;
        loop {
            let at = from + memchr(self.bytes[0], &text[from..])?;
            if self.starts(&text[at..]) {
                return Some(at);
            }
            from = at + 1;
        }
    }

    /// Tells whether two matches can overlap, as those of `||` do in `|||`.
    pub(crate) fn overlaps_itself(&self) -> bool {
        (1..self.len).any(|shift| self.starts_with(&self[shift..]))
    }
}

impl Deref for Mark {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// The marks that CSV input and output have in common.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Punctuation {
    pub(crate) field: Mark,
    pub(crate) record: Mark,
    pub(crate) quote: Mark,
    pub(crate) escape: Mark,
}

impl Punctuation {
    /// Checks the options of one `side`, the input or the output.
    pub(crate) fn new(
        side: &str,
        [field, record]: [&str; 2],
        [quote, escape]: [&str; 2],
    ) -> Result<Self> {
        let escape = if escape.is_empty() { quote } else { escape };
        let mark = |option, value, chars| Mark::new(&format!("{side} {option}"), value, chars);
        let marks = Self {
            field: mark("FieldDelimiter", field, 1..=1)?,
            record: mark("RecordDelimiter", record, 1..=2)?,
            quote: mark("QuoteCharacter", quote, 0..=1)?,
            escape: mark("QuoteEscapeCharacter", escape, 0..=1)?,
        };
        let in_record = |value: &str| !value.is_empty() && record.contains(value);
        if [field, quote, escape].into_iter().any(in_record) || field == quote || field == escape {
            return Err(invalid(format!(
                "the {side} uses one character for two of FieldDelimiter, RecordDelimiter and the \
                 quote characters; use a different character for each"
            )));
        }
        Ok(marks)
    }
}

/// The syntax of CSV input.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Dialect {
    pub(crate) field: Mark,
    pub(crate) record: Mark,
    pub(super) quote: Mark,
    pub(super) escape: Mark,
    pub(super) comment: Mark,
}

impl Dialect {
    pub(crate) fn new(csv: &CsvInput) -> Result<Self> {
        let line_end = csv.record_delimiter == "\n";
        let record = if line_end {
            "\r\n"
        } else {
            &csv.record_delimiter
        };
        let Punctuation {
            field,
            mut record,
            quote,
            escape,
        } = Punctuation::new(
            "input",
            [&csv.field_delimiter, record],
            [&csv.quote, &csv.quote_escape],
        )?;
        if line_end {
            record = Mark {
                any_line_end: true,
                ..Mark::LINE_FEED
            };
        }
        // The comment sign has a default, so it gives way to the options that the user chose.
        let mut comment = Mark::new(
            "Comments option",
            csv.comments.as_deref().unwrap_or("#"),
            0..=1,
        )?;
        if comment == field || comment == quote {
            comment = Mark::default();
        }
        Ok(Self {
            field,
            record,
            quote,
            escape,
            comment,
        })
    }
}

fn invalid(message: String) -> Error {
    Error::new("InvalidRequestParameter", message)
}
