//! Parsers for durations and percentages in flags and configuration files.

use anyhow::Result;

/// Parses a duration such as `90s` or `1h30m` into a positive, whole number of seconds.
pub fn seconds(text: &str) -> Result<u64, String> {
    // humantime reads `M` as months, but `30M` most likely stands for minutes.
    if text.contains('M') {
        return Err(format!(
            "'{text}' is ambiguous: write m for minutes or d for days"
        ));
    }
    // humantime rejects a leading plus sign, which existing configurations may contain.
    match humantime::parse_duration(text.strip_prefix('+').unwrap_or(text)) {
        Ok(time) if time.as_secs() > 0 && time.subsec_nanos() == 0 => Ok(time.as_secs()),
        Ok(_) => Err(format!(
            "'{text}' is not a positive, whole number of seconds"
        )),
        Err(_) => Err(format!(
            "'{text}' is not a duration: write a number and s, m, h or d"
        )),
    }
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
}
