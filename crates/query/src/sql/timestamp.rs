//! Timestamps and calendar arithmetic.

use std::fmt;

use serde::{Deserialize, Serialize};
use time::{Date, Duration, Month, OffsetDateTime, Time, UtcOffset};

/// An instant in the years 0 to 9999, with the offset from UTC in which it was written.
/// Timestamps compare by instant, and print in the form of RFC 3339.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "Parts", try_from = "Parts")]
pub struct Timestamp(OffsetDateTime);

/// A field of a timestamp. The offset's fields are not units of time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DatePart {
    Year,
    Month,
    Day,
    Hour,
    Minute,
    Second,
    OffsetHour,
    OffsetMinute,
}

impl Timestamp {
    /// The start of 1970 in UTC.
    pub const EPOCH: Self = Self(OffsetDateTime::UNIX_EPOCH);

    /// The instant in UTC, unless it is out of range.
    pub fn from_unix_nanos(nanos: i128) -> Option<Self> {
        i64::try_from(nanos / 1_000_000_000).ok()?;
        Self::new(OffsetDateTime::from_unix_timestamp_nanos(nanos).ok()?)
    }

    /// The instant in UTC, unless it is out of range.
    pub fn from_unix_millis(millis: i64) -> Option<Self> {
        Self::from_unix_nanos(i128::from(millis) * 1_000_000)
    }

    /// Nanoseconds since [`Self::EPOCH`].
    pub fn unix_nanos(self) -> i128 {
        self.0.unix_timestamp_nanos()
    }

    /// Reads `2026T`, `2026-01T`, `2026-01-31` or a date with a time, such as
    /// `2026-01-31T12:30:05.25+01:00`. A time without an offset is in UTC.
    pub fn parse(text: &str) -> Option<Self> {
        let mut text = Cursor(text.as_bytes());
        let year = text.digits(4)?;
        let (mut month, mut day, mut has_day) = (1, 1, false);
        if text.take(b"-") {
            month = text.digits(2)?;
            has_day = text.take(b"-");
            day = if has_day { text.digits(2)? } else { 1 };
        } else if text.0 != b"T" {
            (month, day, has_day) = (text.digits(2)?, text.digits(2)?, true);
        }
        let month = Month::try_from(month as u8).ok()?;
        let date = Date::from_calendar_date(year, month, day as u8).ok()?;
        let (time, offset) = match text.take(b"Tt ") && has_day && !text.0.is_empty() {
            true => (text.time()?, text.offset()?),
            false => (Time::MIDNIGHT, UtcOffset::UTC),
        };
        let timestamp = Self(date.with_time(time).assume_offset(offset));
        text.0.is_empty().then_some(timestamp)
    }

    fn new(time: OffsetDateTime) -> Option<Self> {
        (0..=9999).contains(&time.year()).then_some(Self(time))
    }

    /// The midnight in UTC at or before it, unless that is out of range.
    pub fn start_of_day(self) -> Option<Self> {
        const DAY_NANOS: i128 = 86_400 * 1_000_000_000;
        Self::from_unix_nanos(self.unix_nanos().div_euclid(DAY_NANOS) * DAY_NANOS)
    }

    /// The date and time in the timestamp's own offset.
    pub(super) fn local(self) -> OffsetDateTime {
        self.0
    }

    pub(super) fn extract(self, part: DatePart) -> i64 {
        match part {
            DatePart::Year => self.0.year().into(),
            DatePart::Month => u8::from(self.0.month()).into(),
            DatePart::Day => self.0.day().into(),
            DatePart::Hour => self.0.hour().into(),
            DatePart::Minute => self.0.minute().into(),
            DatePart::Second => self.0.second().into(),
            DatePart::OffsetHour => self.0.offset().whole_hours().into(),
            DatePart::OffsetMinute => self.0.offset().minutes_past_hour().into(),
        }
    }

    /// Returns `None` if the result is out of range. A day that the month lacks becomes its last.
    pub(super) fn add(self, unit: DatePart, quantity: i64) -> Option<Self> {
        let amount = quantity.checked_mul(unit.length())?;
        if !unit.counts_months() {
            return Self::new(self.0.checked_add(Duration::seconds(amount))?);
        }
        let months = self.months().checked_add(amount)?;
        let year = i32::try_from(months.div_euclid(12)).ok()?;
        let month = Month::January.nth_next(months.rem_euclid(12) as u8);
        Date::from_calendar_date(year, month, 1).ok()?;
        let day = self.0.day().min(month.length(year));
        let date = Date::from_calendar_date(year, month, day).ok()?;
        Self::new(self.0.replace_date(date))
    }

    /// The number of whole units from this timestamp to `end`.
    pub(super) fn until(self, end: Self, unit: DatePart) -> i64 {
        if end < self {
            return -end.until(self, unit);
        }
        if !unit.counts_months() {
            return ((end.unix_nanos() - self.unix_nanos()) / 1_000_000_000) as i64 / unit.length();
        }
        // Different offsets can put the two calendars a month apart.
        let reached = |months: &i64| self.add(DatePart::Month, *months).is_some_and(|t| t <= end);
        let months = (0..=end.months() - self.months() + 1).rev().find(reached);
        months.unwrap_or(0) / unit.length()
    }

    fn months(self) -> i64 {
        self.extract(DatePart::Year) * 12 + self.extract(DatePart::Month) - 1
    }
}

impl DatePart {
    fn counts_months(self) -> bool {
        matches!(self, Self::Year | Self::Month)
    }

    /// The length in months or in seconds.
    fn length(self) -> i64 {
        match self {
            Self::Year => 12,
            Self::Day => 86_400,
            Self::Hour | Self::OffsetHour => 3600,
            Self::Minute | Self::OffsetMinute => 60,
            Self::Month | Self::Second => 1,
        }
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (year, month, day) = self.0.to_calendar_date();
        let (hour, minute, second, nanos) = self.0.to_hms_nano();
        write!(f, "{year:04}-{:02}-{day:02}", u8::from(month))?;
        write!(f, "T{hour:02}:{minute:02}:{second:02}")?;
        match nanos {
            0 => {}
            _ if nanos % 1_000_000 == 0 => write!(f, ".{:03}", nanos / 1_000_000)?,
            _ if nanos % 1000 == 0 => write!(f, ".{:06}", nanos / 1000)?,
            _ => write!(f, ".{nanos:09}")?,
        }
        let minutes = self.0.offset().whole_minutes();
        if minutes == 0 {
            return f.write_str("Z");
        }
        let sign = if minutes < 0 { '-' } else { '+' };
        write!(
            f,
            "{sign}{:02}:{:02}",
            minutes.abs() / 60,
            minutes.abs() % 60
        )
    }
}

/// The serialized form: the local time in nanoseconds since 1970, and the offset in minutes.
#[derive(Serialize, Deserialize)]
struct Parts(i128, i16);

impl From<Timestamp> for Parts {
    fn from(Timestamp(time): Timestamp) -> Self {
        let local = time.replace_offset(UtcOffset::UTC);
        Self(local.unix_timestamp_nanos(), time.offset().whole_minutes())
    }
}

impl TryFrom<Parts> for Timestamp {
    type Error = &'static str;

    fn try_from(Parts(nanos, minutes): Parts) -> Result<Self, Self::Error> {
        let offset = UtcOffset::from_whole_seconds(i32::from(minutes) * 60).ok();
        let parts = Self::from_unix_nanos(nanos).zip(offset);
        let (local, offset) = parts.ok_or("the timestamp is out of range")?;
        Ok(Self(local.0.replace_offset(offset)))
    }
}

/// The unread part of a timestamp's text.
struct Cursor<'a>(&'a [u8]);

impl Cursor<'_> {
    fn take(&mut self, any_of: &[u8]) -> bool {
        let found = self.0.first().is_some_and(|byte| any_of.contains(byte));
        self.0 = &self.0[usize::from(found)..];
        found
    }

    fn digits(&mut self, count: usize) -> Option<i32> {
        let (digits, rest) = self.0.split_at_checked(count)?;
        let value = digits.iter().try_fold(0, |value, digit| {
            Some(value * 10 + char::from(*digit).to_digit(10)? as i32)
        })?;
        self.0 = rest;
        Some(value)
    }

    /// Reads two digits after an optional colon. A field that is left out is `Some(0)`.
    fn optional_field(&mut self) -> Option<i32> {
        match self.take(b":") {
            true => self.digits(2),
            false => self.digits(2).or(Some(0)),
        }
    }

    fn time(&mut self) -> Option<Time> {
        let hour = self.digits(2)?;
        self.take(b":");
        let minute = self.digits(2)?;
        let before_seconds = self.0.len();
        let second = self.optional_field()?;
        let mut nanos = 0;
        if self.0.len() < before_seconds && self.take(b".") {
            let mut weight = 100_000_000;
            nanos = self.digits(1)? * weight;
            while let Some(digit) = self.digits(1) {
                weight /= 10;
                nanos += digit * weight;
            }
        }
        Time::from_hms_nano(hour as u8, minute as u8, second as u8, nanos as u32).ok()
    }

    fn offset(&mut self) -> Option<UtcOffset> {
        let sign = if self.0.starts_with(b"-") { -1 } else { 1 };
        if self.take(b"Zz") || !self.take(b"+-") {
            return Some(UtcOffset::UTC);
        }
        let hours = self.digits(2).filter(|hours| *hours < 24)?;
        let minutes = self.optional_field().filter(|minutes| *minutes < 60)?;
        UtcOffset::from_whole_seconds(sign * (hours * 3600 + minutes * 60)).ok()
    }
}
