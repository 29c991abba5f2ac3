//! The conversion of a column's stored values to values of the query language.

use std::borrow::Cow;
use std::fmt::Write as _;

use enfilade_query::{Decimal, Timestamp, Value};
use parquet::basic::{ConvertedType, LogicalType, TimeUnit};
use parquet::data_type::Int96;
use parquet::schema::types::ColumnDescriptor;

use super::Result;

const MICROSECOND: i128 = 1_000;
const MILLISECOND: i128 = 1_000_000;
const SECOND: i128 = 1_000_000_000;
const DAY: i128 = 86_400 * SECOND;

/// The Julian day of 1970-01-01, from which INT96 timestamps count.
const JULIAN_EPOCH: i128 = 2_440_588;

/// A value as it is stored.
#[derive(Debug, Clone, Copy)]
pub(super) enum Physical<'a> {
    Bool(bool),
    Int32(i32),
    Int64(i64),
    Int96(Int96),
    Float(f32),
    Double(f64),
    Bytes(&'a [u8]),
}

/// The meaning of a column's values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scalar {
    /// The physical type has no annotation that changes its meaning.
    Plain,
    Unsigned,
    /// The number of digits after the point.
    Decimal(u32),
    /// The nanoseconds in one unit since the epoch. A date is a timestamp in days.
    Timestamp(i128),
    /// The nanoseconds in one unit since midnight.
    Time(i128),
    Text,
    Uuid,
    Float16,
    Interval,
}

impl Scalar {
    pub(super) fn of(column: &ColumnDescriptor) -> Self {
        let nanoseconds = |unit: &TimeUnit| match unit {
            TimeUnit::MILLIS => MILLISECOND,
            TimeUnit::MICROS => MICROSECOND,
            TimeUnit::NANOS => 1,
        };
        match column.logical_type_ref() {
            Some(LogicalType::Timestamp(kind)) => return Self::Timestamp(nanoseconds(&kind.unit)),
            Some(LogicalType::Time(kind)) => return Self::Time(nanoseconds(&kind.unit)),
            Some(LogicalType::Uuid) => return Self::Uuid,
            Some(LogicalType::Float16) => return Self::Float16,
            // The parquet crate derives a converted type from each of the other logical types.
            _ => {}
        }
        match column.converted_type() {
            ConvertedType::UTF8 | ConvertedType::ENUM | ConvertedType::JSON => Self::Text,
            ConvertedType::DECIMAL => Self::Decimal(column.type_scale().unsigned_abs()),
            ConvertedType::DATE => Self::Timestamp(DAY),
            ConvertedType::TIMESTAMP_MILLIS => Self::Timestamp(MILLISECOND),
            ConvertedType::TIMESTAMP_MICROS => Self::Timestamp(MICROSECOND),
            ConvertedType::TIME_MILLIS => Self::Time(MILLISECOND),
            ConvertedType::TIME_MICROS => Self::Time(MICROSECOND),
            ConvertedType::UINT_8
            | ConvertedType::UINT_16
            | ConvertedType::UINT_32
            | ConvertedType::UINT_64 => Self::Unsigned,
            ConvertedType::INTERVAL => Self::Interval,
            _ => Self::Plain,
        }
    }

    pub(super) fn value(self, physical: Physical<'_>) -> Result<Value<'_>> {
        let unsigned = self == Self::Unsigned;
        match physical {
            Physical::Bool(value) => Ok(Value::Bool(value)),
            Physical::Int32(value) if unsigned => Ok(Value::Int(value.cast_unsigned().into())),
            Physical::Int64(value) if unsigned => Ok(Value::from(value.cast_unsigned())),
            Physical::Int32(value) => self.integer(value.into()),
            Physical::Int64(value) => self.integer(value),
            Physical::Int96(value) => {
                let word = |index: usize| i128::from(value.data()[index]);
                timestamp((word(2) - JULIAN_EPOCH) * DAY + ((word(1) << 32) | word(0)))
            }
            Physical::Float(value) => Ok(widen(value)),
            Physical::Double(value) => Ok(Value::Float(value)),
            Physical::Bytes(bytes) => self.bytes(bytes),
        }
    }

    fn integer(self, value: i64) -> Result<Value<'static>> {
        match self {
            Self::Decimal(scale) => Ok(decimal(value.into(), scale)),
            Self::Timestamp(unit) => timestamp(i128::from(value) * unit),
            Self::Time(unit) => time_of_day(i128::from(value) * unit),
            _ => Ok(Value::Int(value)),
        }
    }

    fn bytes(self, bytes: &[u8]) -> Result<Value<'_>> {
        match (self, bytes) {
            (Self::Text, _) => match std::str::from_utf8(bytes) {
                Ok(text) => Ok(Value::from(text)),
                Err(_) => Err("a string is not valid UTF-8".to_owned()),
            },
            (Self::Decimal(scale), _) => Ok(wide_decimal(bytes, scale)),
            (Self::Float16, &[low, high]) => {
                Ok(Value::Float(half(u16::from_le_bytes([low, high]))))
            }
            (Self::Uuid, _) => Ok(Value::from(uuid(bytes))),
            (Self::Interval, _) => {
                let counts = bytes.as_chunks().0.iter();
                let counts = counts.map(|count| Value::Int(u32::from_le_bytes(*count).into()));
                let names = ["months", "days", "milliseconds"].map(Cow::Borrowed);
                Ok(Value::Object(names.into_iter().zip(counts).collect()))
            }
            _ => Ok(Value::String(escape(bytes))),
        }
    }
}

/// The double with the same shortest decimal form, so that a stored 0.1 equals the literal `0.1`.
fn widen(value: f32) -> Value<'static> {
    Value::Float(value.to_string().parse().unwrap_or(f64::from(value)))
}

/// An IEEE 754 number of 16 bits.
fn half(bits: u16) -> f64 {
    let fraction = f64::from(bits & 0x3ff);
    let magnitude = match (bits >> 10) & 0x1f {
        0 => fraction * 2f64.powi(-24),
        0x1f if fraction == 0.0 => f64::INFINITY,
        0x1f => f64::NAN,
        exponent => (1024.0 + fraction) * 2f64.powi(i32::from(exponent) - 25),
    };
    if bits >> 15 == 0 {
        magnitude
    } else {
        -magnitude
    }
}

/// The nearest decimal of the language, which has 28 digits and at most 28 after the point, unless
/// that keeps fewer digits than a double.
fn decimal(unscaled: i128, scale: u32) -> Value<'static> {
    for dropped in 0..=scale {
        let Some(unit) = 10i128.checked_pow(dropped) else {
            break;
        };
        let rest = unscaled % unit;
        let carry = i128::from(rest.abs() >= unit - rest.abs()) * rest.signum();
        let rounded = unscaled / unit + carry;
        match Decimal::try_from_i128_with_scale(rounded, scale - dropped) {
            Ok(near) if rest == 0 || rounded.abs() >= 10i128.pow(17) => {
                return Value::Decimal(near);
            }
            Ok(_) => break,
            Err(_) => {}
        }
    }
    from_digits(unscaled < 0, &unscaled.unsigned_abs().to_string(), scale)
}

/// Reads a number as the language reads its text. A number whose integer part exceeds a decimal
/// stays text: it may be an identifier, and rounding would make it equal to its neighbours.
fn from_digits(is_negative: bool, digits: &str, scale: u32) -> Value<'static> {
    let scale = scale as usize;
    let padded = "0".repeat((scale + 1).saturating_sub(digits.len())) + digits;
    let (whole, fraction) = padded.split_at(padded.len() - scale);
    let sign = if is_negative { "-" } else { "" };
    let point = if scale == 0 { "" } else { "." };
    let text = format!("{sign}{whole}{point}{fraction}");
    let keeps_integer = |number: &Value<'_>| whole == "0" || !matches!(number, Value::Float(_));
    let number = Value::number(&text).filter(keeps_integer);
    number.unwrap_or_else(|| Value::from(text))
}

/// A decimal whose unscaled value is big-endian two's complement of any length.
fn wide_decimal(bytes: &[u8], scale: u32) -> Value<'static> {
    let sign = -i8::from(bytes.first().is_some_and(|first| *first >= 0x80));
    let unscaled = bytes.iter().try_fold(i128::from(sign), |sum, byte| {
        Some(sum.checked_mul(256)? + i128::from(*byte))
    });
    if let Some(unscaled) = unscaled {
        return decimal(unscaled, scale);
    }
    // The digits of the magnitude, lowest first. A negative number is inverted, and 1 is added.
    let mut digits: Vec<u8> = Vec::new();
    for (index, byte) in bytes.iter().enumerate() {
        let adds_one = sign < 0 && index + 1 == bytes.len();
        let mut carry = u32::from(byte ^ sign.cast_unsigned()) + u32::from(adds_one);
        for digit in &mut digits {
            carry += u32::from(*digit) * 256;
            (*digit, carry) = ((carry % 10) as u8, carry / 10);
        }
        while carry > 0 {
            digits.push((carry % 10) as u8);
            carry /= 10;
        }
    }
    let digits = digits.iter().rev().map(|digit| char::from(b'0' + digit));
    from_digits(sign < 0, &digits.collect::<String>(), scale)
}

fn timestamp(nanoseconds: i128) -> Result<Value<'static>> {
    let timestamp = Timestamp::from_unix_nanos(nanoseconds).map(Value::Timestamp);
    timestamp.ok_or_else(|| "a date is outside the years 0 to 9999".to_owned())
}

/// `HH:MM:SS`, with a fraction if there is one. The language has no type for a time of day.
fn time_of_day(nanoseconds: i128) -> Result<Value<'static>> {
    if !(0..=DAY).contains(&nanoseconds) {
        return Err("a time of day is outside 00:00 to 24:00".to_owned());
    }
    let (seconds, fraction) = (nanoseconds / SECOND, nanoseconds % SECOND);
    let (hour, minute, second) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
    let mut text = format!("{hour:02}:{minute:02}:{second:02}");
    if fraction != 0 {
        text.push_str(format!(".{fraction:09}").trim_end_matches('0'));
    }
    Ok(Value::from(text))
}

fn uuid(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(36);
    for (index, byte) in bytes.iter().enumerate() {
        let hyphen = if [4, 6, 8, 10].contains(&index) {
            "-"
        } else {
            ""
        };
        let _ = write!(text, "{hyphen}{byte:02x}");
    }
    text
}

/// Binary data as text, with `\xNN` for each byte that is not UTF-8. Some writers store their
/// strings without an annotation.
fn escape(bytes: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = std::str::from_utf8(bytes) {
        return Cow::Borrowed(text);
    }
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        for byte in chunk.invalid() {
            let _ = write!(text, "\\x{byte:02X}");
        }
    }
    Cow::Owned(text)
}
