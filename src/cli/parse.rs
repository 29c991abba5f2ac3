//! Parsers for durations and percentages in flags and configuration files.

use anyhow::Result;

/// A time with its unit, in seconds.
pub(crate) fn seconds(text: &str) -> Result<u64, String> {
    let wrong = || format!("'{text}' is no time: write a number and s, m, h or d");
    let unit = text.chars().next_back().ok_or_else(wrong)?;
    let each = match unit {
        's' => 1,
        'm' => 60,
        'h' => 3600,
        'd' => 86_400,
        _ => return Err(wrong()),
    };
    let number: u64 = text[..text.len() - 1].parse().map_err(|_| wrong())?;
    let seconds = number.checked_mul(each).filter(|seconds| *seconds > 0);
    seconds.ok_or_else(wrong)
}

/// Percent, in millionths.
pub(super) fn millionths(text: &str) -> Result<u32, String> {
    let percent: f64 = text
        .trim_end_matches(['%', ' '])
        .parse()
        .map_err(|_| format!("'{text}' is no number of percent"))?;
    if !(0.0..=1000.0).contains(&percent) {
        return Err(format!("'{text}' is not between 0 and 1000 percent"));
    }
    // Bounded above: fits.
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
        for wrong in ["", "m", "30", "0m", "-1s", "3x"] {
            assert!(seconds(wrong).is_err(), "{wrong}");
        }
        assert_eq!(millionths("1.5"), Ok(15_000));
        assert_eq!(millionths("0.1%"), Ok(1000));
        assert!(millionths("-1").is_err() && millionths("x").is_err());
    }
}
