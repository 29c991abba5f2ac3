//! Human-readable byte sizes: parsed from binary or decimal units, printed with binary ones.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A number of bytes.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct ByteSize(u64);

/// A size could not be read from text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "'{0}' is not a size: write a number without commas and a unit, such as 512MiB, 10G or \
     3.84TB (KB to PB are powers of 1000; K to P and KiB to PiB are powers of 1024)"
)]
pub struct ParseSizeError(String);

const UNITS: [(&str, u32); 6] = [
    ("PiB", 50),
    ("TiB", 40),
    ("GiB", 30),
    ("MiB", 20),
    ("KiB", 10),
    ("B", 0),
];

impl ByteSize {
    /// A size in bytes.
    pub const fn bytes(bytes: u64) -> Self {
        Self(bytes)
    }

    /// A size in KiB.
    pub const fn kib(kib: u64) -> Self {
        Self(kib << 10)
    }

    /// A size in MiB.
    pub const fn mib(mib: u64) -> Self {
        Self(mib << 20)
    }

    /// A size in GiB.
    pub const fn gib(gib: u64) -> Self {
        Self(gib << 30)
    }

    /// Reads bytes per second: a size, optionally followed by `/s`. The units `bit` and `bps`, as
    /// in `100Mbit/s`, count bits, which are rounded up to whole bytes.
    ///
    /// # Errors
    /// When the text is not a size.
    pub fn parse_rate(text: &str) -> Result<Self, ParseSizeError> {
        let size = match text.rsplit_once('/') {
            Some((size, time)) if time.trim().eq_ignore_ascii_case("s") => size,
            _ => text,
        };
        let (size, lower) = (size.trim_end(), size.trim_end().to_ascii_lowercase());
        let bits =
            (lower.strip_suffix("bit").or(lower.strip_suffix("bits"))).or(size.strip_suffix("bps"));
        let count = |stem: &str| parse(format!("{stem}B").trim());
        let bytes = match (bits, size.strip_suffix("Bps")) {
            (Some(stem), _) => count(stem).map(|bits| bits.div_ceil(8)),
            (None, Some(stem)) => count(stem),
            (None, None) => return size.parse(),
        };
        bytes
            .map(Self)
            .ok_or_else(|| ParseSizeError(text.to_owned()))
    }

    /// The number of bytes.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for ByteSize {
    /// Uses the largest unit that fits, with one decimal.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fits = |shift: u32| self.0 >> shift > 0;
        match UNITS.iter().find(|(_, shift)| fits(*shift)) {
            None | Some((_, 0)) => write!(f, "{} B", self.0),
            Some((unit, shift)) => {
                let whole = self.0 >> shift;
                let tenth = ((self.0 >> (shift - 10)) & 1023) * 10 / 1024;
                write!(f, "{whole}.{tenth} {unit}")
            }
        }
    }
}

impl FromStr for ByteSize {
    type Err = ParseSizeError;

    /// Reads plain bytes, or a number and a unit in any letter case: `64 KiB`, `10G`, `3.84TB`.
    /// The result is rounded down to whole bytes.
    fn from_str(text: &str) -> Result<Self, ParseSizeError> {
        let bytes = parse(text.trim());
        bytes
            .map(Self)
            .ok_or_else(|| ParseSizeError(text.to_owned()))
    }
}

fn parse(text: &str) -> Option<u64> {
    let numeric = |c: char| c.is_ascii_digit() || c == '.' || c == '_';
    let (number, unit) = text.split_at(text.find(|c| !numeric(c)).unwrap_or(text.len()));
    let factor = factor(&unit.trim().to_ascii_lowercase())?;
    let number = number.replace('_', "");
    let (whole, fraction) = number.split_once('.').unwrap_or((&number, ""));
    // "1.5" lacks its unit, and "1.000" may mean a thousand.
    if factor == 1 && !fraction.is_empty() {
        return None;
    }
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let scale = 10u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    u64::try_from(digits.checked_mul(factor)? / scale).ok()
}

/// The bytes in a unit, which is in lower case. A bare prefix is binary, as in coreutils.
fn factor(unit: &str) -> Option<u128> {
    if matches!(unit, "" | "b" | "byte" | "bytes") {
        return Some(1);
    }
    let mut prefixes = (1..).zip(['k', 'm', 'g', 't', 'p']);
    prefixes.find_map(|(power, prefix)| match unit.strip_prefix(prefix)? {
        "" | "i" | "ib" => Some(1024u128.pow(power)),
        "b" => Some(1000u128.pow(power)),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_read_back_and_print_with_their_unit() {
        assert_eq!("64KiB".parse(), Ok(ByteSize::kib(64)));
        assert_eq!("3 GiB".parse(), Ok(ByteSize::gib(3)));
        assert_eq!("512".parse(), Ok(ByteSize::bytes(512)));
        assert_eq!(ByteSize::bytes(1536).to_string(), "1.5 KiB");
        assert_eq!(ByteSize::bytes(7).to_string(), "7 B");
    }

    #[test]
    fn sizes_are_read_as_people_type_them() {
        for (text, bytes) in [
            ("10G", 10 << 30),
            ("10g", 10 << 30),
            ("10Gi", 10 << 30),
            ("10gib", 10 << 30),
            ("10gb", 10_000_000_000),
            (" 10\u{a0}GB\r", 10_000_000_000),
            ("3.84TB", 3_840_000_000_000),
            ("1.5TiB", 3 << 39),
            ("2.9 TiB", 3_188_583_720_550),
            (".5k", 512),
            ("4kB", 4000),
            ("1_000 bytes", 1000),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(text.parse(), Ok(ByteSize::bytes(bytes)), "{text}");
        }
    }

    #[test]
    fn printed_sizes_and_rates_are_read() {
        for shift in [0, 9, 19, 29, 39, 49] {
            let size = ByteSize::bytes(3 << shift);
            assert_eq!(size.to_string().parse(), Ok(size));
            assert_eq!(ByteSize::parse_rate(&format!("{size}/s")), Ok(size));
        }
        assert!(ByteSize::parse_rate("1MiB/h").is_err());
    }

    #[test]
    fn bad_sizes_are_refused() {
        for text in [
            "",
            "KiB",
            ".GB",
            "-1",
            "1.5",
            "1.000 B",
            "1,5GiB",
            "1,000 GB",
            "1.2.3G",
            "1e9",
            "10 Gbit",
            "10G/s",
            "1 parsec",
            "99999999999999999999",
            "99999999PiB",
        ] {
            assert!(text.parse::<ByteSize>().is_err(), "{text}");
        }
    }

    #[test]
    fn only_a_unit_that_spells_out_bits_counts_them() {
        for (text, bytes) in [
            ("100Mb/s", 100_000_000),
            ("100MBps", 100_000_000),
            ("100Mbps", 12_500_000),
            ("100 mbit/s", 12_500_000),
            ("8Gibits/s", 1 << 30),
            ("1bit", 1),
        ] {
            assert_eq!(
                ByteSize::parse_rate(text),
                Ok(ByteSize::bytes(bytes)),
                "{text}"
            );
        }
        for text in ["bit", "100MBPS", "100MBbit"] {
            assert!(ByteSize::parse_rate(text).is_err(), "{text}");
        }
    }
}
