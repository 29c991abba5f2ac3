//! The three kinds of number and their arithmetic.

use std::cmp::Ordering;

use rust_decimal::Decimal;

use super::error::{Error, Result};

/// An operation on two kinds of number has the later kind of the two.
#[derive(Clone, Copy, Debug)]
pub(super) enum Number {
    Int(i64),
    Decimal(Decimal),
    Float(f64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operator {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

impl Number {
    #[inline]
    pub(super) fn parse(text: &str) -> Option<Self> {
        match text.parse() {
            Ok(value) => Some(Self::Int(value)),
            Err(_) => (parse_decimal(text).map(Self::Decimal)).or_else(|| Self::approximate(text)),
        }
    }

    /// Reads a number that has no exact form. An integer is refused: it may be an identifier, and
    /// rounding would make it equal to its neighbours.
    fn approximate(text: &str) -> Option<Self> {
        let nearest = parse_float(text)?;
        if text.contains(['e', 'E']) {
            return Some(Self::Float(nearest));
        }
        if !text.contains('.') {
            // Only leading zeros can have made a smaller integer too long.
            let exact = Decimal::try_from_i128_with_scale(text.parse().ok()?, 0);
            return exact.ok().map(Self::Decimal);
        }
        // Close to zero, a float keeps more digits than a decimal.
        let rounded = (nearest.abs() >= 1e-11)
            .then(|| text.parse().ok())
            .flatten();
        Some(rounded.map_or(Self::Float(nearest), Self::Decimal))
    }

    /// The nearest float.
    pub(super) fn to_float(self) -> f64 {
        match self {
            Self::Int(value) => value as f64,
            Self::Decimal(value) => scaled_to_float(value.mantissa(), value.scale()),
            Self::Float(value) => value,
        }
    }

    /// The exact value, unless the number is a float.
    pub(super) fn exact(self) -> Option<Decimal> {
        match self {
            Self::Int(value) => Some(value.into()),
            Self::Decimal(value) => Some(value),
            Self::Float(_) => None,
        }
    }

    /// Drops the fraction.
    #[inline]
    pub(super) fn to_integer(self) -> Result<i64> {
        let whole = match self {
            Self::Int(value) => return Ok(value),
            Self::Decimal(value) => value.mantissa() / 10i128.pow(value.scale()),
            Self::Float(value) if value.is_nan() => i128::MAX,
            Self::Float(value) => value as i128,
        };
        i64::try_from(whole).map_err(|_| overflow())
    }

    /// A float becomes the shortest decimal that reads back as the same float.
    pub(super) fn to_decimal(self) -> Result<Decimal> {
        let shortest = || self.to_float().to_string().parse().ok();
        self.exact().or_else(shortest).ok_or_else(|| {
            let message = format!("{:?} does not fit in a DECIMAL; use FLOAT", self.to_float());
            Error::new("CastFailed", message)
        })
    }

    /// Returns `None` if either number is NaN.
    #[inline]
    pub(super) fn compare(self, other: Self) -> Option<Ordering> {
        if let (Self::Int(left), Self::Int(right)) = (self, other) {
            return Some(left.cmp(&right));
        }
        match (self.exact(), other.exact()) {
            (Some(left), Some(right)) => Some(left.cmp(&right)),
            _ => self.to_float().partial_cmp(&other.to_float()),
        }
    }

    pub(super) fn apply(self, operator: Operator, other: Self) -> Result<Self> {
        if matches!(operator, Operator::Divide | Operator::Remainder) && other.to_float() == 0.0 {
            let message = "division by zero; NULLIF(divisor, 0) makes the result NULL instead";
            return Err(Error::new("EvaluatorInvalidArguments", message));
        }
        if let (Self::Int(left), Self::Int(right)) = (self, other) {
            let result = match operator {
                Operator::Add => left.checked_add(right),
                Operator::Subtract => left.checked_sub(right),
                Operator::Multiply => left.checked_mul(right),
                Operator::Divide => left.checked_div(right),
                Operator::Remainder => Some(left.wrapping_rem(right)),
            };
            return result.map(Self::Int).ok_or_else(overflow);
        }
        let exact = self.exact().zip(other.exact());
        let exact = exact.and_then(|(left, right)| match operator {
            Operator::Add => left.checked_add(right),
            Operator::Subtract => left.checked_sub(right),
            Operator::Multiply => left.checked_mul(right),
            Operator::Divide => left.checked_div(right).map(|result| result.normalize()),
            Operator::Remainder => left.checked_rem(right),
        });
        if let Some(result) = exact {
            return Ok(Self::Decimal(unsigned_zero(result)));
        }
        let (left, right) = (self.to_float(), other.to_float());
        Ok(Self::Float(match operator {
            Operator::Add => left + right,
            Operator::Subtract => left - right,
            Operator::Multiply => left * right,
            Operator::Divide => left / right,
            Operator::Remainder => left % right,
        }))
    }
}

/// Removes the sign of a negative zero, which would be printed but not serialized.
pub(super) fn unsigned_zero(value: Decimal) -> Decimal {
    if value.is_zero() { value.abs() } else { value }
}

/// The float nearest to `mantissa / 10^scale`.
pub(super) fn scaled_to_float(mantissa: i128, scale: u32) -> f64 {
    // Both operands are exact here, so the division rounds once.
    if mantissa.unsigned_abs() < 1 << 53 && scale < 19 {
        return mantissa as i64 as f64 / 10i64.pow(scale) as f64;
    }
    let text = format!("{mantissa}e-{scale}");
    text.parse().expect("the text is a number")
}

/// Reads the finite float that is nearest to a number of any length.
pub(super) fn parse_float(text: &str) -> Option<f64> {
    text.parse().ok().filter(|value: &f64| value.is_finite())
}

/// Reads digits with an optional sign and point, if a decimal holds them exactly.
fn parse_decimal(text: &str) -> Option<Decimal> {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    if digits.len() > 36 || matches!(digits, "" | ".") {
        return None;
    }
    let (mut mantissa, mut scale) = (0i128, None);
    for (index, byte) in digits.bytes().enumerate() {
        match byte {
            // 36 digits cannot wrap.
            b'0'..=b'9' => mantissa = mantissa.wrapping_mul(10) + i128::from(byte - b'0'),
            b'.' if scale.is_none() => scale = Some((digits.len() - index - 1) as u32),
            _ => return None,
        }
    }
    if text.starts_with('-') {
        mantissa = -mantissa;
    }
    Decimal::try_from_i128_with_scale(mantissa, scale.unwrap_or(0)).ok()
}

fn overflow() -> Error {
    let message = "the result does not fit in a 64-bit integer; cast to DECIMAL or FLOAT";
    Error::new("IntegerOverflow", message)
}
