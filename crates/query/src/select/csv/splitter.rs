//! Finds the end of a CSV record and checks its quotes.
//!
//! The result for a record depends only on its bytes, never on how the text was cut into pieces.
//! csv-core cannot do this part: it accepts misplaced and unclosed quotes, and it has no
//! delimiters longer than a byte.

use std::ops::Range;

use memchr::{memchr2, memchr3};

use super::dialect::{Dialect, Mark};
use crate::select::RECORD_BYTES_MAX;
use crate::select::reader::BOM;
use crate::{Error, Result};

/// The longest line, with a byte order mark and a delimiter.
const LINE_BYTES_MAX: usize = BOM.len() + RECORD_BYTES_MAX + Mark::BYTES_MAX;

/// A record, a comment or a blank line at the start of a text.
pub(super) struct Line {
    /// The bytes of the record or the comment, which are empty for a blank line.
    pub(super) record: Range<usize>,
    pub(super) comment: bool,
    /// The offset of the next line.
    pub(super) len: usize,
}

impl Dialect {
    /// Returns the first line of `text`, or `None` if `text` holds no complete line.
    ///
    /// `last` says that the input ends with `text`. `strict` refuses a quoted record delimiter.
    #[inline]
    pub(super) fn split(&self, text: &[u8], last: bool, strict: bool) -> Result<Option<Line>> {
        let cut = text.len() > LINE_BYTES_MAX;
        let last = last && !cut;
        // Objects that were concatenated from several files have a mark before each part.
        let start = if text.starts_with(BOM) { BOM.len() } else { 0 };
        let line = &text[start..text.len().min(LINE_BYTES_MAX)];
        let comment = self.comment.starts(line);
        let end = if comment || self.quote.is_empty() {
            self.record.find(line)
        } else {
            self.find_unquoted_delimiter(line, last, strict)?
        };
        let (end, len) = match end {
            Some(end) => (end, end + self.record.len()),
            None if cut => return Err(too_long()),
            None if last && !text.is_empty() => (without_final_newline(line).len(), line.len()),
            None => return Ok(None),
        };
        if end > RECORD_BYTES_MAX {
            return Err(too_long());
        }
        // A space or a tab counts as text only where it is a delimiter or a quote.
        let blank = line[..end].iter().all(|&byte| {
            matches!(byte, b' ' | b'\t')
                && !self.field.starts(&[byte])
                && !self.quote.starts(&[byte])
        });
        Ok(Some(Line {
            record: start..start + if blank { 0 } else { end },
            comment,
            len: start + len,
        }))
    }

    #[inline]
    fn find_unquoted_delimiter(
        &self,
        line: &[u8],
        last: bool,
        strict: bool,
    ) -> Result<Option<usize>> {
        let (first, second) = self.record.leads();
        let mut from = 0;
        // The quotes within unquoted fields, which are ordinary text.
        let (mut strays, mut latest_stray) = (0, 0);
        let end = loop {
            let Some(found) = memchr3(first, second, self.quote[0], &line[from..]) else {
                break None;
            };
            let at = from + found;
            if self.record.starts(&line[at..]) {
                break Some(at);
            }
            from = at + 1;
            if !self.quote.starts(&line[at..]) {
                continue;
            }
            if at > 0 && !self.field.ends(&line[..at]) {
                strays += 1;
                latest_stray = at;
                continue;
            }
            match self.check_quoted(&line[at..], last, strict)? {
                Some(len) => from = at + len,
                None => return Ok(None),
            }
        };
        if strict && strays % 2 == 1 && (last || end.is_some()) {
            let rest = &line[latest_stray + self.quote.len()..end.unwrap_or(line.len())];
            if rest.is_empty() || self.field.starts(rest) {
                return Err(Error::new(
                    "CSVParsingError",
                    "a field ends with a quote that may have been opened on an earlier line; \
                     query the object without a scan range",
                ));
            }
        }
        Ok(end)
    }

    /// Returns the length of the quoted field that starts `text`, or `None` if it needs more text.
    fn check_quoted(&self, text: &[u8], last: bool, strict: bool) -> Result<Option<usize>> {
        let Some((len, _)) = self.quoted_field(text) else {
            if last {
                return Err(Error::new(
                    "CSVParsingError",
                    "a quoted field is not closed before the end of the object; add the closing \
                     quote, or check QuoteCharacter and QuoteEscapeCharacter",
                ));
            }
            return Ok(None);
        };
        let rest = &text[len..];
        let delimited = self.field.starts(rest) || self.record.starts(rest);
        if !delimited && !last {
            let marks: [&[u8]; 5] = [&self.field, &self.record, &self.quote, b"\n", b"\r\n"];
            if marks.iter().any(|mark| mark.starts_with(rest)) {
                return Ok(None);
            }
        }
        if strict && self.record.find(&text[..len]).is_some() {
            return Err(Error::new(
                "CSVParsingError",
                "a quoted field contains the record delimiter; query the object without a scan \
                 range",
            ));
        }
        if !delimited && !without_final_newline(rest).is_empty() {
            return Err(Error::new(
                "CSVParsingError",
                "a quoted field has text after its closing quote; escape the quotes within the \
                 field, or check the delimiters and QuoteEscapeCharacter",
            ));
        }
        Ok(Some(len))
    }

    /// Returns the length, with both quotes, of the quoted field that starts `text`, and whether
    /// the field contains escapes. Returns `None` if the field is not closed.
    pub(super) fn quoted_field(&self, text: &[u8]) -> Option<(usize, bool)> {
        let mut from = self.quote.len();
        let mut escaped = false;
        loop {
            let at = from + memchr2(self.quote[0], self.escape[0], &text[from..])?;
            if let Some(pair) = self.escape_pair(&text[at..]) {
                escaped = true;
                from = at + pair.end;
            } else if self.quote.starts(&text[at..]) {
                return Some((at + self.quote.len(), escaped));
            } else {
                from = at + 1;
            }
        }
    }

    /// Returns the place of the escaped character if `text` starts with a doubled quote, or with
    /// the escape character before a quote or itself. Any other escape character is text.
    #[inline]
    pub(super) fn escape_pair(&self, text: &[u8]) -> Option<Range<usize>> {
        let (quote, escape) = (&self.quote, &self.escape);
        [(quote, quote), (escape, quote), (escape, escape)]
            .into_iter()
            .find(|(first, second)| first.starts(text) && second.starts(&text[first.len()..]))
            .map(|(first, second)| first.len()..first.len() + second.len())
    }
}

/// Editors end a file with a newline even where the record delimiter is something else.
fn without_final_newline(text: &[u8]) -> &[u8] {
    match text {
        [rest @ .., b'\r', b'\n'] | [rest @ .., b'\n'] => rest,
        _ => text,
    }
}

fn too_long() -> Error {
    Error::new(
        "OverMaxRecordSize",
        "the record is longer than the limit of 1 MiB; check RecordDelimiter, and look for a \
         quote that is not closed",
    )
}
