//! Counts and durations in messages.

use std::fmt::Display;

/// A count and the words that agree with it, such as "1 volume is" or "2 volumes are".
pub fn counted<N: Display + PartialEq + From<u8> + Copy>(
    count: N,
    singular: &str,
    plural: &str,
) -> String {
    let is_one = count == N::from(1);
    format!("{count} {}", if is_one { singular } else { plural })
}

/// Formats a duration in at most its two largest units.
pub fn duration(seconds: u64) -> String {
    let (days, hours) = (seconds / 86_400, seconds / 3_600 % 24);
    let (minutes, rest) = (seconds / 60 % 60, seconds % 60);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{rest} s"),
        (0, 0, _) => format!("{minutes} min"),
        (0, ..) => format!("{hours} h {minutes} min"),
        (..) => format!("{days} d {hours} h"),
    }
}

/// Months and years have the average lengths by which durations are parsed.
const UNITS: [(u64, &str, &str); 6] = [
    (31_557_600, "year", "years"),
    (2_630_016, "month", "months"),
    (86_400, "day", "days"),
    (3600, "hour", "hours"),
    (60, "minute", "minutes"),
    (1, "second", "seconds"),
];

/// Spells a duration out exactly, with months and years only if that takes fewer words.
pub fn in_words(seconds: u64) -> String {
    let parts = |units: &[(u64, &str, &str)]| {
        let (mut rest, mut parts) = (seconds, Vec::new());
        for &(length, singular, plural) in units {
            if rest >= length {
                parts.push(counted(rest / length, singular, plural));
                rest %= length;
            }
        }
        parts
    };
    let parts = std::cmp::min_by_key(parts(&UNITS[2..]), parts(&UNITS), Vec::len);
    match parts.is_empty() {
        true => "0 seconds".to_owned(),
        false => parts.join(" "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_is_singular() {
        let texts = [0_u64, 1, 11].map(|count| counted(count, "volume is", "volumes are"));
        assert_eq!(texts, ["0 volumes are", "1 volume is", "11 volumes are"]);
    }

    #[test]
    fn durations_are_echoed_in_words_that_read_back() {
        for (typed, words) in [
            ("0d", "0 seconds"),
            ("6m", "6 minutes"),
            ("61s", "1 minute 1 second"),
            ("36h", "1 day 12 hours"),
            ("45d", "45 days"),
            ("400d", "400 days"),
            ("6 months", "6 months"),
            ("1y 6months", "1 year 6 months"),
        ] {
            let time = crate::parse::duration(typed).unwrap();
            assert_eq!(in_words(time.as_secs()), words);
            assert_eq!(crate::parse::duration(words), Ok(time));
        }
    }
}
