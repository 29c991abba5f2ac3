//! Comparisons in SQL's logic of three values, where `None` is unknown.

use std::cmp::Ordering;

use super::error::{Error, Result};
use super::value::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Comparison {
    /// Values that have no common type are unequal, and to order them is an error.
    #[inline]
    pub(super) fn test(self, left: &Value<'_>, right: &Value<'_>) -> Result<Option<bool>> {
        match order(left, right) {
            Some(ordering) => Ok(Some(self.accepts(ordering))),
            None => self.test_unordered(left, right),
        }
    }

    fn test_unordered(self, left: &Value<'_>, right: &Value<'_>) -> Result<Option<bool>> {
        let unknown = |v: &Value<'_>| v.is_blank() || matches!(v, Value::Float(f) if f.is_nan());
        // `x = ''` tests for an empty field, so it is false and not unknown for a list.
        let nested = |value: &Value<'_>| matches!(value, Value::List(_) | Value::Object(_));
        let decided = (nested(left) || nested(right)) && !left.is_absent() && !right.is_absent();
        if !decided && (unknown(left) || unknown(right)) {
            return Ok(None);
        }
        match self {
            Self::Equal => Ok(Some(same(left, right))),
            Self::NotEqual => Ok(Some(!same(left, right))),
            _ => {
                let (left, right) = (left.describe(), right.describe());
                let message = format!("cannot compare {left} with {right}");
                Err(Error::new("CastFailed", message))
            }
        }
    }

    pub(super) fn accepts(self, ordering: Ordering) -> bool {
        match self {
            Self::Equal => ordering.is_eq(),
            Self::NotEqual => ordering.is_ne(),
            Self::Less => ordering.is_lt(),
            Self::LessOrEqual => ordering.is_le(),
            Self::Greater => ordering.is_gt(),
            Self::GreaterOrEqual => ordering.is_ge(),
        }
    }

    /// The comparison that holds when the operands change places.
    pub(super) fn mirrored(self) -> Self {
        match self {
            Self::Less => Self::Greater,
            Self::LessOrEqual => Self::GreaterOrEqual,
            Self::Greater => Self::Less,
            Self::GreaterOrEqual => Self::LessOrEqual,
            Self::Equal | Self::NotEqual => self,
        }
    }
}

/// Orders two scalars of the same type. A string takes the type of the other operand.
#[inline]
pub(super) fn order(left: &Value<'_>, right: &Value<'_>) -> Option<Ordering> {
    match (left, right) {
        (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
        (Value::Int(left), Value::Int(right)) => Some(left.cmp(right)),
        (Value::Bool(_), _) | (_, Value::Bool(_)) => Some(left.as_bool()?.cmp(&right.as_bool()?)),
        (Value::Timestamp(_), _) | (_, Value::Timestamp(_)) => {
            Some(left.as_timestamp()?.cmp(&right.as_timestamp()?))
        }
        _ => left.as_number()?.compare(right.as_number()?),
    }
}

/// Equality inside lists and objects, where nulls are equal and the order of fields is ignored.
fn same(left: &Value<'_>, right: &Value<'_>) -> bool {
    match (left, right) {
        (Value::List(left), Value::List(right)) => {
            left.len() == right.len() && left.iter().zip(right).all(|(l, r)| same(l, r))
        }
        (Value::Object(left), Value::Object(right)) if left.len() == right.len() => {
            let (mut left, mut right) = (Vec::from_iter(left), Vec::from_iter(right));
            left.sort_by_key(|field| &field.0);
            right.sort_by_key(|field| &field.0);
            let mut pairs = left.iter().zip(right);
            pairs.all(|(left, right)| left.0 == right.0 && same(&left.1, &right.1))
        }
        _ if left.is_absent() => right.is_absent(),
        _ => order(left, right) == Some(Ordering::Equal),
    }
}

/// `OR` if `decisive` is true, else `AND`. The first decisive term ends the evaluation.
///
/// The error of a term counts only if no term is decisive, so the order of the terms does not
/// matter. An exhausted limit ends the evaluation at once.
#[inline]
pub(super) fn connect(
    decisive: bool,
    terms: impl Iterator<Item = Result<Option<bool>>>,
) -> Result<Option<bool>> {
    let mut result = Ok(Some(!decisive));
    for term in terms {
        match term {
            Ok(Some(value)) if value == decisive => return Ok(Some(decisive)),
            Ok(Some(_)) => {}
            Err(error) if error.is_limit() => return Err(error),
            undecided => result = result.and(undecided),
        }
    }
    result
}
