//! Values, their conversions and their text.

use std::borrow::Cow;
use std::fmt::Arguments;
use std::io::Write;

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};

use super::error::{Error, Result, excerpt};
use super::number::{Number, parse_float};
use super::timestamp::Timestamp;

/// A value of a record or of an expression. Strings borrow from the record where they can.
///
/// Operations on lists and objects recurse, so a reader must limit the nesting of its input.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Value<'a> {
    /// The value of a field that the record does not have.
    Missing,
    /// SQL's and JSON's null.
    Null,
    /// True or false.
    Bool(bool),
    /// A 64-bit integer.
    Int(i64),
    /// A binary floating-point number.
    Float(#[serde(with = "float_bits")] f64),
    /// An exact number of up to 28 digits.
    Decimal(#[serde(with = "decimal_parts")] Decimal),
    /// Text.
    String(Cow<'a, str>),
    /// An instant with its offset from UTC.
    Timestamp(Timestamp),
    /// A JSON array or a Parquet list.
    List(Vec<Value<'a>>),
    /// Named fields, in the order of the input.
    Object(Vec<(Cow<'a, str>, Value<'a>)>),
}

impl<'a> Value<'a> {
    /// Reads a number as an integer, else as a decimal, else as a finite float. An integer that
    /// exceeds a decimal gives `None`.
    pub fn number(text: &str) -> Option<Value<'static>> {
        Number::parse(text).map(Value::from)
    }

    /// Copies the strings that the value borrows.
    pub fn into_owned(self) -> Value<'static> {
        let own = |text: Cow<'_, str>| Cow::Owned(text.into_owned());
        match self {
            Self::Missing => Value::Missing,
            Self::Null => Value::Null,
            Self::Bool(value) => Value::Bool(value),
            Self::Int(value) => Value::Int(value),
            Self::Float(value) => Value::Float(value),
            Self::Decimal(value) => Value::Decimal(value),
            Self::Timestamp(value) => Value::Timestamp(value),
            Self::String(text) => Value::String(own(text)),
            Self::List(items) => Value::List(items.into_iter().map(Self::into_owned).collect()),
            Self::Object(fields) => {
                let fields = fields.into_iter();
                Value::Object(fields.map(|(k, v)| (own(k), v.into_owned())).collect())
            }
        }
    }

    /// The same value, with its strings borrowed from this one.
    #[inline]
    pub fn borrowed(&self) -> Value<'_> {
        match self {
            Self::String(text) => Value::String(Cow::Borrowed(text)),
            Self::Int(value) => Value::Int(*value),
            Self::List(items) => Value::List(items.iter().map(Self::borrowed).collect()),
            Self::Object(fields) => {
                let fields = fields.iter();
                Value::Object(fields.map(|(k, v)| ((&**k).into(), v.borrowed())).collect())
            }
            scalar => scalar.clone(),
        }
    }

    /// Whether the value is `NULL` or `MISSING`.
    pub fn is_absent(&self) -> bool {
        matches!(self, Self::Null | Self::Missing)
    }

    /// Appends the value as a CSV field before quoting. An absent value appends nothing.
    pub fn write_text(&self, out: &mut Vec<u8>) {
        match self {
            Self::Missing | Self::Null => {}
            Self::Bool(value) => append(out, format_args!("{value}")),
            Self::Int(value) => append(out, format_args!("{value}")),
            Self::Float(value) => append(out, format_args!("{value:?}")),
            Self::Decimal(value) => append(out, format_args!("{value}")),
            Self::Timestamp(value) => append(out, format_args!("{value}")),
            Self::String(text) => out.extend_from_slice(text.as_bytes()),
            Self::List(_) | Self::Object(_) => self.write_json(out),
        }
    }

    /// Appends the value as JSON. `MISSING`, NaN and the infinities become `null`.
    pub fn write_json(&self, out: &mut Vec<u8>) {
        match self {
            Self::Missing | Self::Null => out.extend_from_slice(b"null"),
            Self::Float(value) if !value.is_finite() => out.extend_from_slice(b"null"),
            Self::Bool(_) | Self::Int(_) | Self::Float(_) | Self::Decimal(_) => {
                self.write_text(out);
            }
            Self::Timestamp(value) => append(out, format_args!("\"{value}\"")),
            Self::String(text) => append_json_string(out, text),
            Self::List(items) => {
                out.push(b'[');
                for (index, item) in items.iter().enumerate() {
                    out.extend((index > 0).then_some(b','));
                    item.write_json(out);
                }
                out.push(b']');
            }
            Self::Object(fields) => {
                out.push(b'{');
                for (index, (name, value)) in fields.iter().enumerate() {
                    out.extend((index > 0).then_some(b','));
                    append_json_string(out, name);
                    out.push(b':');
                    value.write_json(out);
                }
                out.push(b'}');
            }
        }
    }

    /// Whether the value is absent, or a string that holds no value of another type, as an empty
    /// CSV field does. The conversions below turn such a value into `None`.
    pub(super) fn is_blank(&self) -> bool {
        self.is_absent() || matches!(self, Self::String(text) if text.trim_ascii().is_empty())
    }

    #[inline]
    pub(super) fn as_number(&self) -> Option<Number> {
        match self {
            Self::Int(value) => Some(Number::Int(*value)),
            Self::Float(value) => Some(Number::Float(*value)),
            Self::Decimal(value) => Some(Number::Decimal(*value)),
            Self::String(text) => Number::parse(text.trim_ascii()),
            _ => None,
        }
    }

    pub(super) fn as_bool(&self) -> Option<bool> {
        match self {
            Self::Bool(value) => Some(*value),
            Self::String(text) if text.trim_ascii().eq_ignore_ascii_case("true") => Some(true),
            Self::String(text) if text.trim_ascii().eq_ignore_ascii_case("false") => Some(false),
            Self::String(_) => self.as_number().map(|number| number.to_float() != 0.0),
            _ => None,
        }
    }

    pub(super) fn as_timestamp(&self) -> Option<Timestamp> {
        match self {
            Self::Timestamp(value) => Some(*value),
            Self::String(text) => Timestamp::parse(text.trim_ascii()),
            _ => None,
        }
    }

    #[inline]
    pub(super) fn to_number(&self) -> Result<Option<Number>> {
        self.converted(self.as_number(), "a number")
    }

    pub(super) fn to_integer(&self) -> Result<Option<i64>> {
        self.to_number()?.map(Number::to_integer).transpose()
    }

    pub(super) fn to_bool(&self) -> Result<Option<bool>> {
        self.converted(self.as_bool(), "a boolean")
    }

    pub(super) fn to_timestamp(&self) -> Result<Option<Timestamp>> {
        self.converted(self.as_timestamp(), "a timestamp")
    }

    /// The text of the value, or `None` if it is absent.
    pub(super) fn into_text(self) -> Option<Cow<'a, str>> {
        match self {
            Self::Missing | Self::Null => None,
            Self::String(text) => Some(text),
            other => {
                let mut text = Vec::new();
                other.write_text(&mut text);
                Some(String::from_utf8_lossy(&text).into_owned().into())
            }
        }
    }

    #[inline]
    fn converted<T>(&self, result: Option<T>, target: &str) -> Result<Option<T>> {
        if result.is_some() || self.is_blank() {
            return Ok(result);
        }
        let mut message = format!("cannot convert {} to {target}", self.describe());
        if let Self::String(text) = self
            && self.as_number().is_none()
            && parse_float(text.trim_ascii()).is_some()
        {
            message += "; it has more digits than a DECIMAL, so use it as a string or a FLOAT";
        }
        Err(Error::new("CastFailed", message))
    }

    /// Names the value in a message.
    pub(super) fn describe(&self) -> String {
        let text = || self.borrowed().into_text().unwrap_or_default();
        match self {
            Self::Missing => "MISSING".into(),
            Self::Null => "NULL".into(),
            Self::Bool(value) => format!("the boolean {value}"),
            Self::Int(_) | Self::Float(_) | Self::Decimal(_) => format!("the number {}", text()),
            Self::String(text) => format!("the string {}", excerpt(text)),
            Self::Timestamp(value) => format!("the timestamp {value}"),
            Self::List(_) => "a list".into(),
            Self::Object(_) => "an object".into(),
        }
    }
}

fn append(out: &mut Vec<u8>, text: Arguments<'_>) {
    out.write_fmt(text).expect("a vector accepts every write");
}

fn append_json_string(out: &mut Vec<u8>, text: &str) {
    serde_json::to_writer(out, text).expect("a vector accepts every write");
}

/// Converts an optional result, with `None` as `NULL`.
pub(super) fn or_null<'a>(value: Option<impl Into<Value<'a>>>) -> Value<'a> {
    value.map_or(Value::Null, Into::into)
}

macro_rules! value_from {
    ($($source:ty => $variant:ident),*) => {$(
        impl<'a> From<$source> for Value<'a> {
            fn from(value: $source) -> Self {
                Self::$variant(value.into())
            }
        }
    )*};
}

value_from!(
    bool => Bool, i64 => Int, f64 => Float, Decimal => Decimal, Timestamp => Timestamp,
    &'a str => String, String => String, Cow<'a, str> => String
);

impl From<u64> for Value<'_> {
    fn from(value: u64) -> Self {
        i64::try_from(value).map_or_else(|_| Self::Decimal(value.into()), Self::Int)
    }
}

impl From<Number> for Value<'_> {
    fn from(number: Number) -> Self {
        match number {
            Number::Int(value) => Self::Int(value),
            Number::Decimal(value) => Self::Decimal(value),
            Number::Float(value) => Self::Float(value),
        }
    }
}

/// Serializes a float as its bits, which every format carries exactly.
pub(super) mod float_bits {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(in crate::sql) fn serialize<S: Serializer>(value: &f64, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_u64(value.to_bits())
    }

    pub(in crate::sql) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<f64, D::Error> {
        u64::deserialize(from).map(f64::from_bits)
    }
}

/// Serializes a decimal as its mantissa and scale.
mod decimal_parts {
    use rust_decimal::Decimal;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(value: &Decimal, to: S) -> Result<S::Ok, S::Error> {
        (value.mantissa(), value.scale()).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Decimal, D::Error> {
        let (mantissa, scale) = Deserialize::deserialize(from)?;
        Decimal::try_from_i128_with_scale(mantissa, scale).map_err(D::Error::custom)
    }
}
