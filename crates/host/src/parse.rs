//! The parsers that all flags and configuration files share.

use std::convert::Infallible;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use enfilade_meta::env::Env;
use enfilade_placement::units::ByteSize;
use enfilade_query::Timestamp;

/// Parses a duration such as `90s`, `1h30m` or `6 months`, in any letter case.
pub fn duration(text: &str) -> Result<Duration, String> {
    // humantime rejects a leading plus sign, which existing configurations may contain.
    let plain = text.strip_prefix('+').unwrap_or(text).to_ascii_lowercase();
    let time = humantime::parse_duration(&plain)
        .map_err(|_| format!("'{text}' is not a duration: write a number and s, m, h or d"))?;
    let mut units = text.split(|c: char| !c.is_alphabetic());
    match units.any(|unit| unit == "M") && !time.is_zero() {
        true => Err(format!(
            "'{text}' is ambiguous: write '{}' for minutes, or '{}' for months",
            text.to_ascii_lowercase(),
            text.replace('M', "months")
        )),
        false => Ok(time),
    }
}

/// Parses a [`duration`] into a positive, whole number of seconds.
pub fn seconds(text: &str) -> Result<u64, String> {
    match duration(text)? {
        time if time.as_secs() > 0 && time.subsec_nanos() == 0 => Ok(time.as_secs()),
        _ => Err(format!(
            "'{text}' is not a positive, whole number of seconds"
        )),
    }
}

/// Parses a number of days, or a [`duration`] of whole days.
pub fn days(text: &str) -> Result<u32, String> {
    let day = Duration::from_secs(86_400).as_nanos();
    let whole = || {
        let nanos = duration(text).ok()?.as_nanos();
        u32::try_from(nanos / day)
            .ok()
            .filter(|_| nanos.is_multiple_of(day))
    };
    let days = text.parse().ok().or_else(whole);
    days.ok_or_else(|| format!("'{text}' is not a whole number of days"))
}

/// Parses a date or a time as a search does, into milliseconds of Unix time.
pub fn time_ms(text: &str) -> Result<u64, String> {
    let nanos =
        Timestamp::parse(text.trim()).and_then(|time| u128::try_from(time.unix_nanos()).ok());
    let ms = nanos.and_then(|nanos| u64::try_from(nanos / 1_000_000).ok());
    ms.ok_or_else(|| {
        "write a date or a time in UTC, such as 2026-01-31 or 2026-01-31T14:05:00Z".to_owned()
    })
}

/// Like [`time_ms`], and also reads a [`duration`] as so long before now.
pub fn past_ms(text: &str) -> Result<u64, String> {
    time_ms(text).or_else(|hint| {
        let age = duration(text).map_err(|cause| format!("{cause}; or {hint}"))?;
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        Ok(Env::real().clock.wall_ms().saturating_sub(age_ms))
    })
}

/// Like [`time_ms`], for `meta restore --until`, which also accepts humantime's forms.
pub fn restore_time(text: &str) -> Result<SystemTime, String> {
    match time_ms(text) {
        Ok(ms) => Ok(UNIX_EPOCH + Duration::from_millis(ms)),
        // humantime ignores an offset that follows a fraction of a second.
        Err(hint) if text.contains('+') && !text.ends_with("+00:00") => Err(hint),
        Err(hint) => humantime::parse_rfc3339_weak(text).map_err(|_| hint),
    }
}

/// Parses bytes per second. It refuses a unit such as `Mb`, which usually stands for bits.
pub fn rate(text: &str) -> Result<ByteSize, String> {
    let rate = ByteSize::parse_rate(text).map_err(|error| error.to_string())?;
    let size = text.split('/').next().unwrap_or_default().trim();
    match size.strip_suffix('b') {
        Some(stem) => Err(format!(
            "'{text}' is ambiguous: write '{stem}B/s' for bytes, or '{stem}bit/s' for bits"
        )),
        None => Ok(rate),
    }
}

/// Whether the text is one of the words that remove a limit.
pub fn is_unlimited(text: &str) -> bool {
    let mut words = ["unlimited", "none", "off"].into_iter();
    words.any(|word| text.trim().eq_ignore_ascii_case(word))
}

/// Splits `BUCKET[/PREFIX]`, which may begin with `s3://`.
pub fn bucket_and_key(text: &str) -> Result<(&str, &str), String> {
    let path = text.strip_prefix("s3://").unwrap_or(text);
    match path.split_once('/').unwrap_or((path, "")) {
        ("", _) => Err(format!("{text:?} names no bucket; use BUCKET[/PREFIX]")),
        parts => Ok(parts),
    }
}

/// Parses the name of a bucket, which may be written as `s3://NAME/`. Any other text is left to
/// the command, which knows whether the bucket must exist.
pub fn bucket(text: &str) -> Result<String, Infallible> {
    match bucket_and_key(text) {
        Ok((bucket, "")) => Ok(bucket.to_owned()),
        _ => Ok(text.to_owned()),
    }
}

/// Parses a prefix of keys, in which `\*` is a star. A bare star is refused: it is legal in keys,
/// but was probably meant as a wildcard.
pub fn prefix(text: &str) -> Result<String, String> {
    let has_bare_star = |text: &str| text.replace(r"\*", "").contains('*');
    if !has_bare_star(text) {
        return Ok(unescape(text));
    }
    let stem = text.trim_end_matches('*');
    let advice = if stem.is_empty() {
        "omit it for all keys, or write".to_owned()
    } else if has_bare_star(stem) || stem.ends_with('\\') {
        "a prefix selects keys only by their beginning; write".to_owned()
    } else {
        format!("write '{stem}' for all keys that begin with that, or")
    };
    let literal = escape(&unescape(text));
    Err(format!(
        "* is not a wildcard in the prefix '{text}': {advice} '{literal}' for a literal star"
    ))
}

/// Checks a [`prefix`], and returns it as it was typed, which is how the admin API takes it.
pub fn typed_prefix(text: &str) -> Result<String, String> {
    prefix(text).map(|_| text.to_owned())
}

/// Reads a prefix that names an existing rule, where a bare star can only be literal.
pub fn unescape(text: &str) -> String {
    text.replace(r"\*", "*")
}

/// The spelling of a prefix that [`prefix`] reads back.
pub fn escape(prefix: &str) -> String {
    prefix.replace('*', r"\*")
}

/// Whether the text is the beginning of a UUID, with at least the eight digits that the console
/// shows.
pub fn abbreviates(text: &str, uuid: &str) -> bool {
    let digits = |text: &str| text.replace('-', "").to_ascii_lowercase();
    digits(text).len() >= 8 && digits(uuid).starts_with(&digits(text))
}

/// Parses a percentage into parts per million.
pub fn millionths(text: &str) -> Result<u32, String> {
    let percent: f64 = text
        .trim_end_matches(['%', ' '])
        .parse()
        .map_err(|_| format!("'{text}' is not a percentage"))?;
    if !(0.0..=1000.0).contains(&percent) {
        return Err(format!("'{text}' is not between 0 and 1000 percent"));
    }
    // The range check guarantees that the value fits.
    Ok((percent * 10_000.0).round() as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_shares_are_read_with_their_units() {
        assert_eq!(seconds("30m"), Ok(1800));
        assert_eq!(seconds("90s"), Ok(90));
        assert_eq!(seconds("1d"), Ok(86_400));
        assert_eq!(seconds("+02h"), Ok(7200));
        assert_eq!(seconds("1h30m"), Ok(5400));
        assert_eq!(seconds(&format!("{}s", u64::MAX)), Ok(u64::MAX));
        for wrong in [
            "", "m", "30", "0m", "-1s", "3x", "500ms", "1.5s", "30M", "1h30M",
        ] {
            assert!(seconds(wrong).is_err(), "{wrong}");
        }
        assert_eq!(millionths("1.5"), Ok(15_000));
        assert_eq!(millionths("0.1%"), Ok(1000));
        assert!(millionths("-1").is_err() && millionths("x").is_err());
    }

    #[test]
    fn durations_ignore_case_unless_that_is_ambiguous() {
        for text in ["30d", "2w", "1h 30min", "90 seconds", "6 months", "1y"] {
            let time = humantime::parse_duration(text).unwrap();
            for text in [text.to_owned(), text.to_uppercase()] {
                assert_eq!(duration(&text), Ok(time), "{text}");
            }
        }
        let refusal = "'6M' is ambiguous: write '6m' for minutes, or '6months' for months";
        assert_eq!(duration("6M"), Err(refusal.to_owned()));
        assert!(duration("1H30M").is_err());
        assert_eq!(duration("0M"), Ok(Duration::ZERO));
        assert_eq!(["14", "14D", "2w"].map(days), [Ok(14), Ok(14), Ok(14)]);
        assert!(days("36h").is_err() && days("-1").is_err());
    }

    #[test]
    fn dates_and_times_are_read_in_utc_or_at_their_offset() {
        let new_year_ms = 1_767_225_600_000;
        let new_year = UNIX_EPOCH + Duration::from_millis(new_year_ms);
        for text in [
            "2026-01-01",
            "2026-01-01 00:00",
            "2026-01-01T00:00:00.000Z",
            "2026-01-01T02:00:00+02:00",
            "2026-01-01T02:00:00.0+02:00",
            "2025-12-31T18:30:00.000000-05:30",
            "20260101T000000Z",
        ] {
            assert_eq!(time_ms(text), Ok(new_year_ms), "{text}");
            assert_eq!(past_ms(text), Ok(new_year_ms), "{text}");
            assert_eq!(restore_time(text), Ok(new_year), "{text}");
        }
        assert!(restore_time("2026-01-01T00:00:00.0+99:99").is_err());
        assert!(past_ms("2H").unwrap() < past_ms("1h").unwrap());
        assert_eq!(past_ms(&format!("{}s", u64::MAX)), Ok(0));
        for wrong in ["", "yesterday", "2026-02-30", "01/02/2026", "1969-12-31"] {
            assert!(past_ms(wrong).unwrap_err().contains("UTC"), "{wrong}");
        }
    }

    #[test]
    fn a_rate_that_may_count_bits_is_refused_with_both_spellings() {
        for stem in ["100M", "100m", "1 Gi", "800"] {
            for time in ["", "/s", " / S"] {
                let refusal = rate(&format!("{stem}b{time}")).unwrap_err();
                for right in [format!("{stem}B/s"), format!("{stem}bit/s")] {
                    assert!(
                        refusal.contains(&right) && rate(&right).is_ok(),
                        "{refusal}"
                    );
                }
            }
        }
        assert_eq!(rate("8Mbps"), Ok(ByteSize::bytes(1_000_000)));
    }

    #[test]
    fn a_star_in_a_prefix_is_refused_unless_it_is_escaped() {
        for (typed, advice) in [
            (
                "raw/*",
                r"write 'raw/' for all keys that begin with that, or 'raw/\*'",
            ),
            ("raw/**", "write 'raw/' for"),
            ("*", "omit it for all keys"),
            ("*.mov", r"write '\*.mov' for a literal star"),
            (r"a\*/*/b", r"write 'a\*/\*/b' for a literal star"),
        ] {
            let refusal = prefix(typed).unwrap_err();
            assert!(refusal.contains(advice), "{refusal}");
        }
        for literal in ["", "raw/", "*", "a*b**", r"a\b\", r"a\*", r"\\*\", "é?"] {
            assert_eq!(prefix(&escape(literal)).as_deref(), Ok(literal));
        }
    }

    #[test]
    fn a_bucket_may_be_written_as_a_url() {
        for text in ["media", "media/", "s3://media", "s3://media/"] {
            assert_eq!(bucket(text), Ok("media".to_owned()));
        }
        assert_eq!(bucket("media/raw"), Ok("media/raw".to_owned()));
        assert_eq!(bucket_and_key("s3://media/a/*"), Ok(("media", "a/*")));
        assert!(bucket_and_key("s3:///a").is_err() && bucket_and_key("").is_err());
    }
}
