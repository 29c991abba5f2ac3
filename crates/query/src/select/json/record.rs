//! The fields of a JSON record, which are decoded only when the query reads them.
//!
//! Every text in this file is a value that has passed the grammar.

use std::borrow::Cow;
use std::cell::Cell;

use super::syntax::{Child, Cursor, is_space};
use crate::select::rows::Record;
use crate::select::writer::{Label, RowWriter};
use crate::{Error, Name, Path, Result, Row, Step, Value};

/// The most text that the reads of one record scan. Each step of a path scans its container, so
/// the limits on a record and on an expression alone would allow hours of work.
const SCANNED_BYTES_MAX: usize = 256 << 20;

/// A record with the places of its members.
pub(super) struct JsonRecord<'a> {
    text: &'a str,
    /// The members, or `None` if the record is not an object or has too many to keep.
    members: Option<&'a [Child]>,
    scanned: Cell<usize>,
}

impl<'a> JsonRecord<'a> {
    pub(super) fn new(text: &'a str, members: Option<&'a [Child]>) -> Self {
        Self {
            text,
            members,
            scanned: Cell::new(0),
        }
    }

    fn charge(&self, bytes: usize) -> Result<()> {
        self.scanned.set(self.scanned.get() + bytes);
        if self.scanned.get() > SCANNED_BYTES_MAX {
            return Err(Error::new(
                "OverMaxRecordSize",
                "the paths of the query scan more than 256 MiB in this record; use fewer paths, \
                 or move their common start into the FROM clause",
            ));
        }
        Ok(())
    }

    /// Visits the children of `text`, which is the record or a part of it.
    #[inline]
    fn each_child(&self, text: &str, mut each: impl FnMut(&Child) -> Result<()>) -> Result<()> {
        if let Some(members) = self.members.filter(|_| text.len() == self.text.len()) {
            self.charge(members.iter().map(|member| member.name.len()).sum())?;
            return members.iter().try_for_each(each);
        }
        self.charge(text.len())?;
        let mut result = Ok(());
        let passed = Cursor::new(text.as_bytes(), true).value(0, |child| {
            if result.is_ok() {
                result = each(&child);
            }
        });
        debug_assert_eq!(passed, Ok(()));
        result
    }

    /// Returns the member or element of `text` that `step` selects.
    fn child(&self, text: &'a str, step: &Step) -> Result<Option<&'a str>> {
        let mut found = None;
        match step {
            Step::Name(name) if text.starts_with('{') => self.each_child(text, |member| {
                if name.matches(&string(&text[member.name.clone()])?)
                    && found.replace(&text[member.value.clone()]).is_some()
                {
                    return Err(ambiguous(name));
                }
                Ok(())
            })?,
            Step::Index(wanted) if text.starts_with('[') => {
                let mut index = 0;
                self.each_child(text, |element| {
                    if index == *wanted {
                        found = Some(&text[element.value.clone()]);
                    }
                    index += 1;
                    Ok(())
                })?;
            }
            _ => {}
        }
        Ok(found)
    }

    fn value(&self, text: &'a str) -> Result<Value<'a>> {
        Ok(match text.as_bytes().first() {
            Some(b'"') => Value::String(string(text)?),
            Some(b't') => Value::Bool(true),
            Some(b'f') => Value::Bool(false),
            Some(b'n') => Value::Null,
            Some(b'[') => {
                let mut elements = Vec::new();
                self.each_child(text, |element| {
                    elements.push(self.value(&text[element.value.clone()])?);
                    Ok(())
                })?;
                elements.shrink_to_fit();
                Value::List(elements)
            }
            Some(b'{') => {
                let mut members = Vec::new();
                self.each_child(text, |member| {
                    let name = string(&text[member.name.clone()])?;
                    members.push((name, self.value(&text[member.value.clone()])?));
                    Ok(())
                })?;
                members.shrink_to_fit();
                Value::Object(members)
            }
            _ => {
                self.charge(text.len())?;
                // An integer that exceeds a decimal keeps its digits as a string.
                let digits = || (!text.contains(['.', 'e', 'E'])).then(|| text.into());
                Value::number(text).or_else(digits).ok_or_else(|| {
                    Error::new(
                        "JSONParsingError",
                        "a number is beyond the range of a 64-bit float; store it as a string",
                    )
                })?
            }
        })
    }
}

impl Row for JsonRecord<'_> {
    fn get(&self, _: usize, path: &Path) -> Result<Value<'_>> {
        let mut text = self.text;
        for (index, step) in path.steps.iter().enumerate() {
            match (self.child(text, step)?, step) {
                (Some(child), _) => text = child,
                // `_1` names the record itself, unless a member has that name.
                (None, Step::Name(name)) if index == 0 && name.position() == Some(0) => {}
                (None, _) => return Ok(Value::Missing),
            }
        }
        self.value(text)
    }
}

impl Record for JsonRecord<'_> {
    fn write(&self, row: &mut RowWriter<'_>) -> Result<()> {
        if !self.text.starts_with('{') {
            return row.json(Label::Position(0), self.text);
        }
        self.each_child(self.text, |member| {
            let name = string(&self.text[member.name.clone()])?;
            row.json(Label::Name(&name), &self.text[member.value.clone()])
        })
    }
}

/// Decodes a string that still has its quotes.
#[inline]
pub(crate) fn string(text: &str) -> Result<Cow<'_, str>> {
    if !text.contains('\\') {
        return Ok(Cow::Borrowed(&text[1..text.len() - 1]));
    }
    // The grammar has checked everything but the pairing of surrogates.
    serde_json::from_str(text).map(Cow::Owned).map_err(|_| {
        let message = "a string has half of a surrogate pair; correct its \\u escape sequence";
        Error::new("JSONParsingError", message)
    })
}

/// Copies a value without the white space between its tokens.
pub(crate) fn write_compact(text: &str, out: &mut Vec<u8>) {
    if !text.starts_with(['{', '[']) {
        return out.extend_from_slice(text.as_bytes());
    }
    let (mut in_string, mut escaped) = (false, false);
    for byte in text.bytes() {
        if in_string || !is_space(byte) {
            out.push(byte);
        }
        in_string ^= byte == b'"' && !escaped;
        escaped = byte == b'\\' && !escaped;
    }
}

pub(super) fn ambiguous(name: &Name) -> Error {
    let shown: String = name.text.chars().take(64).collect();
    let message = format!(
        "the name {shown:?} matches more than one member of an object; put the name in double \
         quotes to match its case, or remove the duplicate"
    );
    Error::new("AmbiguousFieldName", message)
}
