//! The fields that were extracted from the bytes of a version.
//!
//! They are derived data: they can be computed again, and no decision about the bytes uses them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The field that explains why an object could not be read in full.
pub const ERROR_FIELD: &str = "extraction.error";

/// The largest sum of [`Extracted::weight`], in bytes.
pub const EXTRACTED_MAX: usize = 8 << 10;

/// The result of one extraction.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Extracted {
    /// The version of the built-in extractors.
    pub extractor: u32,
    /// The number of times that the bucket had been told to extract again.
    pub round: u32,
    /// The fields by their full name, such as `video.height` or [`ERROR_FIELD`].
    pub fields: BTreeMap<String, FieldValue>,
}

impl Extracted {
    /// An upper bound of the encoded size of the fields, in bytes.
    pub fn weight(&self) -> usize {
        let fields = self.fields.iter();
        fields.map(|(name, value)| value.weight(name)).sum()
    }
}

/// The value of an extracted field.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum FieldValue {
    /// A truth value.
    Bool(bool),
    /// A whole number.
    Integer(i64),
    /// A finite number.
    Float(f64),
    /// A text.
    Text(String),
    /// A time, in milliseconds of Unix time.
    Time(i64),
    /// A list of texts.
    List(Vec<String>),
}

impl FieldValue {
    /// An upper bound of the encoded size of a field with this value, in bytes.
    pub fn weight(&self, name: &str) -> usize {
        let text = |text: &str| text.len() + 2;
        text(name)
            + match self {
                Self::Bool(_) | Self::Integer(_) | Self::Float(_) | Self::Time(_) => 11,
                Self::Text(value) => 1 + text(value),
                Self::List(items) => 3 + items.iter().map(|item| text(item)).sum::<usize>(),
            }
    }
}

/// Floats are compared by their bits, so that every record equals itself.
impl PartialEq for FieldValue {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Bool(a), Self::Bool(b)) => a == b,
            (Self::Integer(a), Self::Integer(b)) | (Self::Time(a), Self::Time(b)) => a == b,
            (Self::Float(a), Self::Float(b)) => a.to_bits() == b.to_bits(),
            (Self::Text(a), Self::Text(b)) => a == b,
            (Self::List(a), Self::List(b)) => a == b,
            _ => false,
        }
    }
}

impl Eq for FieldValue {}
