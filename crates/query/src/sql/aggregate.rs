//! Aggregate functions, with states that can be sent between processes and merged in any order.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use super::compare::order;
use super::error::{Error, Result};
use super::number::parse_float;
use super::path::{Path, Row};
use super::sum::Sum;
use super::value::{Value, or_null};

/// The longest string that `MIN` or `MAX` keeps. With the parser's limit on the number of
/// aggregates, this bounds the size of a state.
const EXTREME_BYTES_MAX: usize = 16 << 10;

/// The state of a query's aggregates over some of its records.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Aggregates(pub(super) Vec<Aggregate>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Aggregate {
    Count(u64),
    Sum(Sum),
    Average(Sum),
    Min(Value<'static>, Collation),
    Max(Value<'static>, Collation),
}

/// The order of strings in `MIN` and `MAX`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Collation {
    /// A string that is a number has the place of that number.
    Numeric,
    /// Strings compare by code point.
    Text,
}

impl Aggregates {
    /// Adds the state of the same query over other records. An error leaves `self` unchanged.
    pub fn merge(&mut self, other: &Self) -> Result<()> {
        if self.0.len() != other.0.len() {
            return Err(mismatch());
        }
        let mut merged = self.0.clone();
        for (state, other) in merged.iter_mut().zip(&other.0) {
            state.merge(other)?;
        }
        self.0 = merged;
        Ok(())
    }
}

/// The select list of an aggregate query reads the results as its columns.
impl Row for Aggregates {
    fn get(&self, column: usize, _path: &Path) -> Result<Value<'_>> {
        Ok(match self.0.get(column).ok_or_else(mismatch)? {
            Aggregate::Count(count) => (*count).into(),
            Aggregate::Sum(sum) => or_null(sum.total()),
            Aggregate::Average(sum) => or_null(sum.average()),
            Aggregate::Min(value, _) | Aggregate::Max(value, _) => value.borrowed(),
        })
    }
}

impl Aggregate {
    /// The empty state of the function with this upper-case name.
    pub(super) fn named(name: &str) -> Option<Self> {
        Some(match name {
            "COUNT" => Self::Count(0),
            "SUM" => Self::Sum(Sum::default()),
            "AVG" => Self::Average(Sum::default()),
            "MIN" => Self::Min(Value::Null, Collation::Numeric),
            "MAX" => Self::Max(Value::Null, Collation::Numeric),
            _ => return None,
        })
    }

    /// Makes `MIN` or `MAX` order strings as text, even if they are numbers.
    pub(super) fn order_as_text(&mut self) {
        if let Self::Min(_, collation) | Self::Max(_, collation) = self {
            *collation = Collation::Text;
        }
    }

    #[inline]
    pub(super) fn add(&mut self, value: &Value<'_>) -> Result<()> {
        match self {
            Self::Count(count) => {
                *count = count.saturating_add(u64::from(!value.is_absent()));
                Ok(())
            }
            Self::Sum(sum) | Self::Average(sum) => {
                value.to_number()?.map_or(Ok(()), |number| sum.add(number))
            }
            Self::Min(best, by) => keep(best, value, *by, Ordering::Less),
            Self::Max(best, by) => keep(best, value, *by, Ordering::Greater),
        }
    }

    fn merge(&mut self, other: &Self) -> Result<()> {
        match (self, other) {
            (Self::Count(count), Self::Count(other)) => {
                *count = count.saturating_add(*other);
                Ok(())
            }
            (Self::Sum(sum), Self::Sum(other)) | (Self::Average(sum), Self::Average(other)) => {
                sum.merge(other)
            }
            (Self::Min(best, by), Self::Min(other, _)) => keep(best, other, *by, Ordering::Less),
            (Self::Max(best, by), Self::Max(other, _)) => keep(best, other, *by, Ordering::Greater),
            _ => Err(mismatch()),
        }
    }
}

/// Replaces `best` if `value` lies further in the direction `wanted`.
fn keep(
    best: &mut Value<'static>,
    value: &Value<'_>,
    collation: Collation,
    wanted: Ordering,
) -> Result<()> {
    let value = match value {
        _ if value.is_blank() => return Ok(()),
        Value::List(_) | Value::Object(_) => {
            let message = format!("MIN and MAX cannot order {}", value.describe());
            return Err(Error::new("IncorrectSqlFunctionArgumentType", message));
        }
        Value::String(text) if text.len() > EXTREME_BYTES_MAX => {
            let message = "MIN and MAX take strings of at most 16 KiB; shorten them with SUBSTRING";
            return Err(Error::new("EvaluatorInvalidArguments", message));
        }
        Value::Float(value) if value.is_nan() => Value::Float(f64::NAN),
        _ => value.borrowed(),
    };
    if collation == Collation::Numeric {
        check_numbers(&value, best)?;
    }
    if best.is_absent() || collation.order(&value, best) == wanted {
        *best = value.into_owned();
    }
    Ok(())
}

/// The number that a string spells. An integer that exceeds a decimal becomes the nearest float.
fn spelled(value: &Value<'_>) -> Option<Value<'static>> {
    let Value::String(text) = value else {
        return None;
    };
    let nearest = || parse_float(text.trim_ascii()).map(Value::Float);
    value.as_number().map(Value::from).or_else(nearest)
}

/// Refuses to rank a number as text. All earlier values were of the kind of `best`, so the outcome
/// does not depend on their order.
fn check_numbers(value: &Value<'_>, best: &Value<'_>) -> Result<()> {
    let is_number = |value: &Value<'_>| match value {
        Value::Int(_) | Value::Float(_) | Value::Decimal(_) => true,
        _ => spelled(value).is_some(),
    };
    let other = match (is_number(value), value) {
        (false, Value::String(text)) if is_formatted_number(text) => value,
        (own, _) if best.is_absent() || own == is_number(best) => return Ok(()),
        (true, _) => best,
        (false, _) => value,
    };
    let message = format!(
        "MIN and MAX cannot order {} as a number; leave it out with WHERE, or order text with \
         CAST(x AS STRING)",
        other.describe()
    );
    Err(Error::new("CastFailed", message))
}

/// Whether a text is a number as a spreadsheet shows it, such as `$9,500`, `(1.234,50)` or `12 %`.
fn is_formatted_number(text: &str) -> bool {
    let digits = text.trim_matches(|c: char| c.is_whitespace() || "+-()%$€£¥₹".contains(c));
    let is_separator = |c| ",.' \u{a0}\u{202f}".contains(c);
    let groups = || digits.split(is_separator);
    // The groups of an address or a version have other lengths.
    let mut inner = groups().skip(1).take(groups().count().saturating_sub(2));
    groups().all(|group| !group.is_empty() && group.bytes().all(|byte| byte.is_ascii_digit()))
        && (digits.contains(',') || inner.all(|group| group.len() == 3))
}

impl Collation {
    fn order(self, left: &Value<'_>, right: &Value<'_>) -> Ordering {
        let number = |value| (self == Self::Numeric).then(|| spelled(value)).flatten();
        let (a, b) = (number(left), number(right));
        total_order(a.as_ref().unwrap_or(left), b.as_ref().unwrap_or(right))
            .then_with(|| total_order(left, right))
    }
}

/// Orders all scalars, and leaves no tie between values that print differently, such as 1 and 1.0.
/// A tie would make the result depend on the order of the records.
fn total_order(left: &Value<'_>, right: &Value<'_>) -> Ordering {
    if let (Value::Int(left), Value::Int(right)) = (left, right) {
        return left.cmp(right);
    }
    let coarse = |value: &Value<'_>| match value {
        Value::Bool(_) => (0, 0.0, false),
        Value::Timestamp(_) => (2, 0.0, false),
        Value::String(_) => (3, 0.0, false),
        _ => {
            let nearest = value.as_number().map_or(0.0, |number| number.to_float());
            (1, nearest, matches!(value, Value::Float(_)))
        }
    };
    let spelling = |value: &Value<'_>| match value {
        Value::Decimal(value) => value.scale() as i32 + 1,
        Value::Timestamp(value) => value.local().offset().whole_seconds(),
        _ => 0,
    };
    let (a, b) = (coarse(left), coarse(right));
    (a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)).then(a.2.cmp(&b.2)))
        .then_with(|| order(left, right).unwrap_or(Ordering::Equal))
        .then_with(|| spelling(left).cmp(&spelling(right)))
}

fn mismatch() -> Error {
    Error::new("InternalError", "the aggregates belong to another query")
}
