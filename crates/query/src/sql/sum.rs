//! Sums that do not round until the end, and so do not depend on the order of their terms.

use std::collections::BTreeMap;

use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};

use super::error::{Error, Result};
use super::number::{Number, scaled_to_float};
use super::value::float_bits;

/// A float is an integer times 2^-1074. Floats are added as digits of this many bits of that
/// integer, each in an `i128` that postpones the carries.
const DIGIT_BITS: u32 = 16;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Sum {
    count: u64,
    /// The sum of the mantissas of integers and decimals, by scale.
    exact: BTreeMap<u8, i128>,
    /// The sum of the finite floats, by digit.
    binary: BTreeMap<u8, i128>,
    /// Zero, or the sum of the infinities and NaNs.
    #[serde(with = "float_bits")]
    infinite: f64,
}

impl Sum {
    pub(super) fn add(&mut self, number: Number) -> Result<()> {
        self.count = self.count.saturating_add(1);
        match number {
            Number::Int(value) => add(&mut self.exact, 0, value.into()),
            Number::Decimal(value) => add(&mut self.exact, value.scale() as u8, value.mantissa()),
            Number::Float(value) if value.is_finite() => {
                let exponent = (value.to_bits() >> 52) as u32 & 0x7ff;
                let fraction = value.to_bits() & ((1 << 52) - 1);
                let mantissa = i128::from(fraction | u64::from(exponent > 0) << 52);
                let shift = exponent.saturating_sub(1);
                let term = (mantissa << (shift % DIGIT_BITS)) * value.signum() as i128;
                add(&mut self.binary, (shift / DIGIT_BITS) as u8, term)
            }
            Number::Float(value) => {
                self.infinite += value;
                Ok(())
            }
        }
    }

    pub(super) fn merge(&mut self, other: &Self) -> Result<()> {
        self.count = self.count.saturating_add(other.count);
        self.infinite += other.infinite;
        for (scale, term) in &other.exact {
            add(&mut self.exact, *scale, *term)?;
        }
        (other.binary.iter()).try_for_each(|(digit, term)| add(&mut self.binary, *digit, *term))
    }

    /// The sum is exact if no term is a float and a decimal can hold it.
    pub(super) fn total(&self) -> Option<Number> {
        if self.count == 0 {
            return None;
        }
        let exact = self.exact_total();
        if let Some((mantissa, scale)) = exact
            && self.binary.is_empty()
            && self.infinite == 0.0
        {
            if let (Ok(value), 0) = (i64::try_from(mantissa), scale) {
                return Some(Number::Int(value));
            }
            if let Ok(value) = Decimal::try_from_i128_with_scale(mantissa, scale) {
                return Some(Number::Decimal(value));
            }
        }
        let exact = match exact {
            Some((mantissa, scale)) => scaled_to_float(mantissa, scale),
            None => (self.exact.iter())
                .map(|(scale, mantissa)| scaled_to_float(*mantissa, (*scale).into()))
                .sum(),
        };
        Some(Number::Float(exact + self.binary_total() + self.infinite))
    }

    pub(super) fn average(&self) -> Option<f64> {
        Some(self.total()?.to_float() / self.count as f64)
    }

    /// The mantissa and the scale of the sum of the integers and decimals.
    fn exact_total(&self) -> Option<(i128, u32)> {
        let scale = self.exact.keys().next_back().copied().unwrap_or(0);
        let mantissa = self.exact.iter().try_fold(0i128, |total, (own, term)| {
            total.checked_add(term.checked_mul(10i128.checked_pow((scale - own).into())?)?)
        })?;
        Some((mantissa, scale.into()))
    }

    /// The float nearest to the sum of the finite floats.
    fn binary_total(&self) -> f64 {
        let (sign, digits) = match self.carried(1) {
            Some(digits) => (1.0, digits),
            None => (-1.0, self.carried(-1).unwrap_or_default()),
        };
        let Some(top) = digits.iter().rposition(|digit| *digit != 0) else {
            return 0.0;
        };
        // Six digits hold more bits than a float. The lowest bit stands for all that follow.
        let (low, high) = digits[..=top].split_at(top.saturating_sub(5));
        let leading = (high.iter()).rfold(0, |sum, digit| sum << DIGIT_BITS | u128::from(*digit));
        let leading = leading | u128::from(low.iter().any(|digit| *digit != 0));
        let exponent = low.len() as i32 * DIGIT_BITS as i32 - 1074;
        // Each half of the exponent gives a normal power of two, or infinity.
        let power = |exponent: i32| f64::from_bits(((exponent + 1023).min(2047) as u64) << 52);
        sign * leading as f64 * power(exponent / 2) * power(exponent - exponent / 2)
    }

    /// The digits of `sign` times the sum, lowest first, or `None` if that is negative.
    fn carried(&self, sign: i128) -> Option<Vec<u16>> {
        let top = self.binary.keys().next_back().copied().unwrap_or(0);
        let (mut digits, mut carry) = (Vec::new(), 0);
        for position in 0..=top {
            carry += self.binary.get(&position).map_or(0, |term| term * sign);
            digits.push(carry as u16);
            carry >>= DIGIT_BITS;
        }
        while carry > 0 {
            digits.push(carry as u16);
            carry >>= DIGIT_BITS;
        }
        (carry == 0).then_some(digits)
    }
}

/// The limit leaves room for carries. It takes a billion of the largest decimals to reach it.
fn add(sums: &mut BTreeMap<u8, i128>, key: u8, term: i128) -> Result<()> {
    let sum = sums.entry(key).or_default();
    let total = sum.checked_add(term);
    let total = total.filter(|total| total.unsigned_abs() < 1 << 126);
    let message = "the sum is too large; cast its terms to FLOAT";
    *sum = total.ok_or_else(|| Error::new("IntegerOverflow", message))?;
    Ok(())
}
