//! The units of settings, and conversions to the field types that store them.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use enfilade_placement::units::ByteSize;

use crate::parse::seconds;

/// The unit of a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    /// Bytes.
    Size,
    /// Bytes per second.
    Rate,
    /// A plain number.
    Count,
    /// Percent.
    Percent,
    /// Seconds.
    Time,
}

impl Unit {
    /// Parses an amount.
    pub(super) fn parse(self, text: &str) -> Result<u64> {
        let text = text.trim();
        match self {
            Self::Size => Ok(text.parse::<ByteSize>()?.get()),
            Self::Rate => Ok(ByteSize::parse_rate(text)?.get()),
            Self::Percent => number(text.trim_end_matches(['%', ' '])),
            Self::Count => number(text),
            Self::Time => seconds(text).map_err(|wrong| anyhow!(wrong)),
        }
    }

    /// Formats an amount so that [`Unit::parse`] reads it back.
    pub(super) fn show(self, amount: u64) -> String {
        match self {
            Self::Size => whole(amount, " ", &SIZES),
            Self::Rate => format!("{}/s", whole(amount, " ", &SIZES)),
            Self::Count => amount.to_string(),
            Self::Percent => format!("{amount} %"),
            Self::Time => whole(amount, "", &TIMES),
        }
    }
}

const SIZES: [(&str, u64); 5] = [
    ("TiB", 1 << 40),
    ("GiB", 1 << 30),
    ("MiB", 1 << 20),
    ("KiB", 1 << 10),
    ("B", 1),
];

const TIMES: [(&str, u64); 4] = [("d", 86_400), ("h", 3600), ("m", 60), ("s", 1)];

/// Formats an amount in the largest unit that divides it.
fn whole(amount: u64, gap: &str, units: &[(&str, u64)]) -> String {
    let fits = |(_, each): &&(&str, u64)| amount > 0 && amount.is_multiple_of(*each);
    let (unit, each) = units.iter().find(fits).copied().unwrap_or(("", 1));
    format!("{}{gap}{unit}", amount / each)
}

fn number(text: &str) -> Result<u64> {
    let read = text.parse();
    read.with_context(|| format!("'{text}' is not a whole number"))
}

/// A field that stores an amount. Values saturate, which the bounds of each setting rule out.
pub(super) trait Amount {
    fn amount(&self) -> u64;
    fn set(&mut self, amount: u64);
}

macro_rules! numbers {
    ($($number:ty),*) => {
        $(impl Amount for $number {
            fn amount(&self) -> u64 {
                u64::try_from(*self).unwrap_or(0)
            }

            fn set(&mut self, amount: u64) {
                *self = Self::try_from(amount).unwrap_or(Self::MAX);
            }
        })*
    };
}

numbers!(u8, u16, u32, usize, i32);

impl Amount for u64 {
    fn amount(&self) -> u64 {
        *self
    }

    fn set(&mut self, amount: u64) {
        *self = amount;
    }
}

impl Amount for ByteSize {
    fn amount(&self) -> u64 {
        self.get()
    }

    fn set(&mut self, amount: u64) {
        *self = Self::bytes(amount);
    }
}

impl Amount for Duration {
    fn amount(&self) -> u64 {
        self.as_secs()
    }

    fn set(&mut self, amount: u64) {
        *self = Self::from_secs(amount);
    }
}
