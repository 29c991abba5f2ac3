//! The format patterns of `TO_STRING`.

use super::error::{Error, Result, excerpt};
use super::timestamp::Timestamp;

/// Formats a timestamp in its own offset. Letters are fields unless they are in single quotes.
pub(super) fn format(timestamp: Timestamp, pattern: &str) -> Result<String> {
    let mut out = String::new();
    let mut characters = pattern.chars().peekable();
    let mut quoted = false;
    while let Some(character) = characters.next() {
        if character == '\'' && characters.next_if_eq(&'\'').is_none() {
            quoted = !quoted;
        } else if quoted || !character.is_ascii_alphabetic() {
            out.push(character);
        } else {
            let mut count = 1;
            while characters.next_if_eq(&character).is_some() {
                count += 1;
            }
            out += &field(timestamp, character, count).ok_or_else(|| {
                let letters = excerpt(&character.to_string().repeat(count));
                let message = format!(
                    "{letters} is not a field of a TO_STRING pattern; put literal text in single \
                     quotes"
                );
                Error::new("EvaluatorInvalidTimestampFormatPatternSymbol", message)
            })?;
        }
    }
    if quoted {
        let message = format!("the pattern {} lacks a closing quote", excerpt(pattern));
        let code = "EvaluatorUnterminatedTimestampFormatPatternToken";
        return Err(Error::new(code, message));
    }
    Ok(out)
}

fn field(timestamp: Timestamp, letter: char, count: usize) -> Option<String> {
    let time = timestamp.local();
    let padded = |number: u32| format!("{number:0count$}");
    Some(match (letter, count) {
        ('y', 2) => padded(time.year().unsigned_abs() % 100),
        ('y', 1..=4) => padded(time.year().unsigned_abs()),
        ('M', 1..=2) => padded(u8::from(time.month()).into()),
        ('M', 3) => time.month().to_string()[..3].to_owned(),
        ('M', 4) => time.month().to_string(),
        ('M', 5) => time.month().to_string()[..1].to_owned(),
        ('d', 1..=2) => padded(time.day().into()),
        ('a', 1) => if time.hour() < 12 { "AM" } else { "PM" }.to_owned(),
        ('h', 1..=2) => padded((u32::from(time.hour()) + 11) % 12 + 1),
        ('H', 1..=2) => padded(time.hour().into()),
        ('m', 1..=2) => padded(time.minute().into()),
        ('s', 1..=2) => padded(time.second().into()),
        ('S', 1..=9) => padded(time.nanosecond() / 10u32.pow(9 - count as u32)),
        ('n', 1) => padded(time.nanosecond()),
        ('X', 1..=5) if time.offset().is_utc() => "Z".to_owned(),
        ('X' | 'x', 1..=5) => {
            let total = time.offset().whole_minutes();
            let sign = if total < 0 { '-' } else { '+' };
            let (hours, minutes) = (total.abs() / 60, total.abs() % 60);
            match count {
                1 => format!("{sign}{hours:02}"),
                2 | 4 => format!("{sign}{hours:02}{minutes:02}"),
                _ => format!("{sign}{hours:02}:{minutes:02}"),
            }
        }
        _ => return None,
    })
}
