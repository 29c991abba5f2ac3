//! The result of an extraction: typed fields of bounded size, and at most one error.

use std::collections::BTreeMap;
use std::fmt::Display;

use serde::{Deserialize, Serialize};

/// The most bytes that the names and values of one result occupy, apart from its error.
const FIELDS_BYTES_MAX: usize = 7 * 1024;
/// Lists stop here, which leaves room for the fields that are added after them.
const LIST_BYTES_MAX: usize = 6 * 1024;
const TEXT_BYTES_MAX: usize = 256;
const ERROR_BYTES_MAX: usize = 512;
/// Covers the length prefix and the tag of a name or a text in any of the stored encodings.
const OVERHEAD_BYTES: usize = 3;

/// The value of an extracted field.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum FieldValue {
    /// A flag from the external extractor.
    Bool(bool),
    /// A count or a size.
    Integer(i64),
    /// A finite number.
    Float(f64),
    /// Text from the file. It may hold any character except control characters.
    Text(String),
    /// Milliseconds since the Unix epoch.
    Time(i64),
    /// Texts in the order of the file.
    List(Vec<String>),
}

impl FieldValue {
    fn bytes(&self) -> usize {
        match self {
            Self::Bool(_) | Self::Integer(_) | Self::Float(_) | Self::Time(_) => 10,
            Self::Text(text) => text.len() + OVERHEAD_BYTES,
            Self::List(items) => items.iter().map(|item| item.len() + OVERHEAD_BYTES).sum(),
        }
    }

    /// Cuts the value to the limits, or returns `None` if it holds nothing to store.
    fn bounded(self) -> Option<Self> {
        match self {
            Self::Float(number) if !number.is_finite() => None,
            Self::Text(text) => {
                let text = printable(&text, TEXT_BYTES_MAX);
                (!text.is_empty()).then_some(Self::Text(text))
            }
            Self::List(items) => {
                let mut bytes = 0;
                let items = items.iter().map(|item| printable(item, TEXT_BYTES_MAX));
                let items = items.take_while(|item| {
                    bytes += item.len() + OVERHEAD_BYTES;
                    bytes <= LIST_BYTES_MAX
                });
                Some(Self::List(items.collect()))
            }
            other => Some(other),
        }
    }
}

/// The fields of one object. A damaged object has an error, and the fields that were found.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Extracted {
    /// The fields by their names in a search, such as `video.height`.
    pub fields: BTreeMap<String, FieldValue>,
    /// The value of `extraction.error`.
    pub error: Option<String>,
}

impl Extracted {
    pub(crate) const NAME_BYTES_MAX: usize = 96;

    /// Adds a field, unless it is present already or the result is full. Long values are cut.
    pub fn set(&mut self, name: &str, value: FieldValue) {
        let name = printable(name, Self::NAME_BYTES_MAX);
        let Some(value) = value.bounded() else { return };
        let bytes = |name: &str, value: &FieldValue| name.len() + OVERHEAD_BYTES + value.bytes();
        let used: usize = self.fields.iter().map(|(name, old)| bytes(name, old)).sum();
        if used + bytes(&name, &value) <= FIELDS_BYTES_MAX {
            self.fields.entry(name).or_insert(value);
        }
    }

    /// Records an error, unless one is recorded already.
    pub fn fail(&mut self, error: impl Display) {
        self.error
            .get_or_insert_with(|| printable(&error.to_string(), ERROR_BYTES_MAX));
    }

    /// Applies the limits to a result that came from another process.
    #[must_use]
    pub fn bounded(self) -> Self {
        let mut bounded = Self::default();
        for (name, value) in self.fields {
            bounded.set(&name, value);
        }
        if let Some(error) = self.error {
            bounded.fail(error);
        }
        bounded
    }

    /// The value of a text field.
    pub fn text(&self, name: &str) -> Option<&str> {
        match self.fields.get(name)? {
            FieldValue::Text(text) => Some(text),
            _ => None,
        }
    }

    pub(crate) fn set_text(&mut self, name: &str, text: &str) {
        self.set(name, FieldValue::Text(text.to_owned()));
    }

    /// Adds a size or a rate. File formats write zero for "unknown", so zero is left out.
    pub(crate) fn set_positive(&mut self, name: &str, number: impl TryInto<i64>) {
        if let Ok(number @ 1..) = number.try_into() {
            self.set(name, FieldValue::Integer(number));
        }
    }

    /// Adds a duration or a frame rate to three decimal places, unless it is zero.
    pub(crate) fn set_measure(&mut self, name: &str, number: f64) {
        if number > 0.0 {
            self.set(name, FieldValue::Float((number * 1e3).round() / 1e3));
        }
    }
}

/// Replaces control characters with spaces, trims the text and cuts it at a character boundary.
fn printable(text: &str, bytes_max: usize) -> String {
    let text = text.trim_matches(|c: char| c.is_control() || c.is_whitespace());
    text[..text.floor_char_boundary(bytes_max)].replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_stays_under_eight_kibibytes() {
        let mut found = Extracted::default();
        let long = "\u{20ac}".repeat(1000);
        found.set("table.columns", FieldValue::List(vec![long.clone(); 1000]));
        found.set("table.rows", FieldValue::Integer(7));
        for index in 0..1000 {
            found.set_text(&format!("external.{index}"), &long);
        }
        found.fail(&long);
        assert_eq!(found.fields["table.rows"], FieldValue::Integer(7));
        assert!(postcard::to_vec(&found).unwrap().len() < 8 * 1024);
    }

    #[test]
    fn control_characters_and_values_without_meaning_are_not_stored() {
        let mut found = Extracted::default();
        found.set_text("a", " x\u{1b}[2J\ny\0\0");
        found.set_text("a", "second");
        found.set_text("b", "\0 ");
        found.set("c", FieldValue::Float(f64::NAN));
        found.set_positive("d", 0);
        assert_eq!(found.text("a"), Some("x [2J y"));
        assert_eq!(found.fields.len(), 1);
    }
}
