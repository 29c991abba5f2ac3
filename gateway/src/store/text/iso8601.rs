//! Dates in XML documents and object lock headers, as milliseconds of Unix time.

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The last millisecond of the year 9999, after which no date format applies.
pub(crate) const MAX_MS: u64 = 253_402_300_799_999;

/// Parses a date with a time and a zone, from 1970 to 9999.
pub(crate) fn parse(text: &str) -> Option<u64> {
    let time = OffsetDateTime::parse(text.trim(), &Rfc3339).ok()?;
    let ms = u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok()?;
    (ms <= MAX_MS).then_some(ms)
}

/// The calendar date and time in UTC.
pub(crate) fn calendar(ms: u64) -> OffsetDateTime {
    OffsetDateTime::UNIX_EPOCH + std::time::Duration::from_millis(ms.min(MAX_MS))
}

/// Formats a date as S3 does.
pub(crate) fn format(ms: u64) -> String {
    let time = calendar(ms);
    let (hour, minute, second, milli) = time.to_hms_milli();
    let date = time.date();
    format!("{date}T{hour:02}:{minute:02}:{second:02}.{milli:03}Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_normalized_to_milliseconds_in_utc() {
        let ms = parse("2030-01-01T01:00:00.123456+01:00").unwrap();
        assert_eq!(format(ms), "2030-01-01T00:00:00.123Z");
        assert_eq!(format(u64::MAX), "9999-12-31T23:59:59.999Z");
        for text in [
            "",
            "2030-01-01",
            "1969-01-01T00:00:00Z",
            "9999-12-31T23:59:59-01:00",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
