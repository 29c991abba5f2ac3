//! Functions and casts that evaluate all their arguments.

use std::borrow::Cow;
use std::ops::Range;

use rust_decimal::RoundingStrategy;
use unicode_normalization::UnicodeNormalization as _;

use super::compare::Comparison;
use super::error::{Error, Result};
use super::number::{Number, Operator, parse_float, unsigned_zero};
use super::pattern;
use super::timestamp::{DatePart, Timestamp};
use super::value::{Value, or_null};

/// The longest string that an expression may build, which is the size of the largest record.
const STRING_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Copy, Debug)]
pub(super) enum Function {
    Negate,
    /// The unary `+`, which converts to a number.
    Plus,
    NullIf,
    Length,
    Lower,
    Upper,
    /// The form in which `ILIKE` compares text.
    Fold,
    /// The start of the day in UTC.
    Date,
    Substring,
    /// The arguments are the text and the characters to remove.
    Trim {
        leading: bool,
        trailing: bool,
    },
    DateAdd(DatePart),
    DateDiff(DatePart),
    Extract(DatePart),
    ToString,
}

/// The target of a `CAST`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Type {
    Bool,
    Int,
    Float,
    /// The precision and the scale, if given.
    Decimal(Option<(u32, u32)>),
    String,
    Timestamp,
}

impl Function {
    /// The parser has checked the number of arguments. Unused ones are `MISSING`.
    pub(super) fn apply(self, [first, second, third]: [Value<'_>; 3]) -> Result<Value<'_>> {
        Ok(match self {
            Self::Negate => {
                let negate = |number: Number| number.apply(Operator::Multiply, Number::Int(-1));
                or_null(first.to_number()?.map(negate).transpose()?)
            }
            Self::Plus => or_null(first.to_number()?),
            Self::NullIf => {
                let equal = Comparison::Equal.test(&first, &second)? == Some(true);
                or_null((!equal && !first.is_absent()).then_some(first))
            }
            Self::Length => or_null(first.into_text().map(|text| text.chars().count() as u64)),
            Self::Lower => or_null(first.into_text().map(|text| text.to_lowercase())),
            Self::Upper => or_null(first.into_text().map(|text| text.to_uppercase())),
            Self::Fold => or_null(first.into_text().map(|text| fold(&text))),
            Self::Date => or_null(first.to_timestamp()?.and_then(Timestamp::start_of_day)),
            Self::Substring => match (first.into_text(), second.to_integer()?, third.to_integer()?)
            {
                (Some(text), Some(start), Some(length)) => substring(text, start, length)?.into(),
                _ => Value::Null,
            },
            Self::Trim { leading, trailing } => {
                let texts = first.into_text().zip(second.into_text());
                or_null(texts.map(|(text, remove)| trim(text, &remove, leading, trailing)))
            }
            Self::DateAdd(unit) => match (first.to_integer()?, second.to_timestamp()?) {
                (Some(quantity), Some(time)) => {
                    let message = "the result of DATE_ADD is outside the years 0 to 9999";
                    let out_of_range = || Error::new("EvaluatorInvalidArguments", message);
                    time.add(unit, quantity).ok_or_else(out_of_range)?.into()
                }
                _ => Value::Null,
            },
            Self::DateDiff(unit) => {
                let times = first.to_timestamp()?.zip(second.to_timestamp()?);
                or_null(times.map(|(start, end)| start.until(end, unit)))
            }
            Self::Extract(part) => or_null(first.to_timestamp()?.map(|time| time.extract(part))),
            Self::ToString => match (first.to_timestamp()?, second.into_text()) {
                (Some(time), Some(pattern)) => {
                    let text = pattern::format(time, &pattern)?;
                    check_length(text.len())?;
                    text.into()
                }
                _ => Value::Null,
            },
        })
    }
}

impl Type {
    #[inline]
    pub(super) fn cast(self, value: Value<'_>) -> Result<Value<'_>> {
        Ok(match (self, value) {
            (_, Value::Missing) => Value::Missing,
            (Self::Int | Self::Float | Self::Decimal(_), Value::Bool(value)) => {
                return self.cast(Value::Int(value.into()));
            }
            (Self::Int, value) => or_null(value.to_integer()?),
            (Self::Float, Value::String(text))
                if let Some(value) = parse_float(text.trim_ascii()) =>
            {
                // Adding zero removes the sign of `-0`.
                Value::Float(value + 0.0)
            }
            (Self::Float, value) => or_null(value.to_number()?.map(Number::to_float)),
            (Self::Decimal(size), value) => match value.to_number()? {
                Some(number) => decimal(number, size)?,
                None => Value::Null,
            },
            (Self::Bool, value) => match value.as_number() {
                Some(number) => Value::Bool(number.to_float() != 0.0),
                None => or_null(value.to_bool()?),
            },
            (Self::String, value) => or_null(value.into_text()),
            (Self::Timestamp, value) => or_null(value.to_timestamp()?),
        })
    }
}

pub(super) fn check_length(bytes: usize) -> Result<()> {
    if bytes > STRING_BYTES_MAX {
        let message = "the expression builds a string of more than 1 MiB";
        return Err(Error::new("OverMaxRecordSize", message));
    }
    Ok(())
}

/// Whether Unicode has another spelling of the same text, which only `ILIKE` would match.
pub fn has_other_form(text: &str) -> bool {
    text.nfc().ne(text.nfd())
}

/// Lower case, with composed accents. A final sigma becomes a plain one, as in a longer word.
fn fold(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let lower = text.chars().flat_map(char::to_lowercase);
    lower
        .map(|c| if c == 'ς' { 'σ' } else { c })
        .nfc()
        .collect()
}

fn decimal(number: Number, size: Option<(u32, u32)>) -> Result<Value<'static>> {
    let mut value = number.to_decimal()?;
    if let Some((precision, scale)) = size {
        value = value.round_dp_with_strategy(scale, RoundingStrategy::MidpointAwayFromZero);
        let whole = value.mantissa().abs() / 10i128.pow(value.scale());
        if whole >= 10i128.pow(precision - scale) {
            let message = format!("{value} does not fit in a DECIMAL({precision}, {scale})");
            return Err(Error::new("CastFailed", message));
        }
        value.rescale(scale);
    }
    Ok(unsigned_zero(value).into())
}

/// Positions count characters from 1. Positions before the first count towards the length.
fn substring(text: Cow<'_, str>, start: i64, length: i64) -> Result<Cow<'_, str>> {
    if length < 0 {
        let message = format!("the length of a SUBSTRING cannot be negative, but is {length}");
        return Err(Error::new("EvaluatorInvalidArguments", message));
    }
    let offset = |position: i64| {
        let skipped = usize::try_from(position.max(1) - 1).unwrap_or(usize::MAX);
        let found = text.char_indices().nth(skipped);
        found.map_or(text.len(), |(offset, _)| offset)
    };
    let end = match length {
        i64::MAX => text.len(),
        _ => offset(start.saturating_add(length)),
    };
    let range = offset(start)..end;
    Ok(slice(text, range))
}

fn trim<'a>(text: Cow<'a, str>, remove: &str, leading: bool, trailing: bool) -> Cow<'a, str> {
    // A long set is sorted, so that the time is not the product of the two lengths.
    let mut sorted = Vec::new();
    if remove.len() > 64 {
        sorted.extend(remove.chars());
        sorted.sort_unstable();
    }
    let removed = |character: char| match sorted.is_empty() {
        true => remove.contains(character),
        false => sorted.binary_search(&character).is_ok(),
    };
    let rest = text.trim_start_matches(|character| leading && removed(character));
    let start = text.len() - rest.len();
    let kept = rest.trim_end_matches(|character| trailing && removed(character));
    let range = start..start + kept.len();
    slice(text, range)
}

fn slice(text: Cow<'_, str>, range: Range<usize>) -> Cow<'_, str> {
    match text {
        Cow::Borrowed(text) => Cow::Borrowed(&text[range]),
        Cow::Owned(text) => Cow::Owned(text[range].to_owned()),
    }
}
