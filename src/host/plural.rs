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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_is_singular() {
        let texts = [0_u64, 1, 11].map(|count| counted(count, "volume is", "volumes are"));
        assert_eq!(texts, ["0 volumes are", "1 volume is", "11 volumes are"]);
    }
}
