//! Finds the parts of a valid expression that cannot mean what was typed.

use enfilade_query::{Clause, Predicate, Test, Timestamp, Value};

use super::field::{Field, shown};
use crate::api::residency::RemoteId;

const WARNINGS_MAX: usize = 8;

const LOCATIONS: [&str; 3] = ["local", "premigrated", "migrated"];

/// Other spellings of the values of `file.extension`.
const EXTENSIONS: [(&str, &str); 4] = [
    ("jpeg", "jpg"),
    ("jpe", "jpg"),
    ("tiff", "tif"),
    ("aif", "aiff"),
];

pub(super) fn of(
    predicate: &Predicate,
    fields: &[Field],
    tiers: &[(RemoteId, String)],
) -> Vec<String> {
    let mut warnings = Vec::new();
    if predicate.truncates(&|column| matches!(fields[column].sample(), Value::Int(_))) {
        let text = "a division of integers drops the remainder, so 16/9 is 1; for a fraction, \
                    write 16.0/9, or 1.0 * a / b";
        warnings.push(text.to_owned());
    }
    for clause in predicate.clauses() {
        let name = shown(&predicate.columns()[clause.column]);
        let found = of_clause(clause, &fields[clause.column], &name, tiers);
        if warnings.len() < WARNINGS_MAX {
            warnings.extend(found.filter(|found| !warnings.contains(found)));
        }
    }
    warnings
}

fn of_clause(
    clause: &Clause,
    field: &Field,
    name: &str,
    tiers: &[(RemoteId, String)],
) -> Option<String> {
    let test = clause.test;
    match (&clause.value, field.sample()) {
        (Value::Null | Value::Missing, _) => Some(format!(
            "a comparison with NULL is never true; write {name} IS NULL, or IS NOT NULL"
        )),
        (Value::String(text), _) if matches!(test, Test::Like | Test::LikeIgnoringCase) => {
            of_pattern(name, text, test)
        }
        (value, _) if clause.is_day => of_day(name, test, value),
        (value, Value::Timestamp(_)) => of_time(name, test, value),
        (Value::String(text), Value::Missing) if test == Test::Equal => {
            of_constant(field, name, text, tiers)
        }
        (Value::String(text), Value::Missing) => {
            let is_text = matches!(field, Field::Tag(_) | Field::Meta(_));
            let (_, text) = (Value::number(text).filter(|_| is_text)?, shown(text));
            Some(format!(
                "{name} is ordered as text, in which '9' follows '10'; write {text} without quotes"
            ))
        }
        (Value::String(text), _) if Value::number(text.trim()).is_none() => Some(format!(
            "{name} is a number, and never equals '{}'; write a number without quotes, such as \
             2160 or 1 GB",
            shown(text)
        )),
        _ => None,
    }
}

fn of_day(name: &str, test: Test, value: &Value<'_>) -> Option<String> {
    let time = match value {
        Value::String(text) if text.trim().len() >= "2026-01-31".len() => {
            Timestamp::parse(text.trim())
        }
        Value::String(text) if test != Test::Equal => Timestamp::parse(text.trim()),
        Value::Timestamp(time) => Some(*time),
        _ => None,
    };
    let is_sound = time.is_some_and(|it| test != Test::Equal || it.start_of_day() == Some(it));
    (!is_sound).then(|| {
        format!(
            "DATE({name}) is one day, and that value is not; write DATE({name}) = '2026-01-31', \
             with the quotes, or DATE({name}) BETWEEN '2026-01-01' AND '2026-01-31'"
        )
    })
}

fn of_time(name: &str, test: Test, value: &Value<'_>) -> Option<String> {
    let time = match value {
        // A longer text has a time of day.
        Value::String(text) => match Timestamp::parse(text.trim()) {
            Some(_) if text.trim().len() > "2026-01-31".len() => return None,
            time => time,
        },
        Value::Timestamp(time) if time.start_of_day() == Some(*time) => Some(*time),
        Value::Timestamp(_) => return None,
        _ => None,
    };
    let Some(time) = time else {
        return Some(format!(
            "{name} is a time, and never equals that value; write DATE({name}) = '2026-01-31', or \
             DATE({name}) = DATE(UTCNOW()) for today"
        ));
    };
    let operator = if test == Test::Equal { "=" } else { "<=" };
    let day = time.to_string();
    (test != Test::From).then(|| {
        format!(
            "'{day:.10}' is the midnight that begins that day in UTC; for the whole day, compare \
             DATE({name}), as in DATE({name}) {operator} '{day:.10}'"
        )
    })
}

fn of_pattern(name: &str, pattern: &str, test: Test) -> Option<String> {
    if pattern.contains('*') || pattern.contains('?') && !pattern.contains('%') {
        let right = like(pattern);
        return Some(format!(
            "* and ? are ordinary characters in LIKE, whose wildcards are % and _; write '{right}'"
        ));
    }
    of_accents(name, pattern).filter(|_| test == Test::Like)
}

fn of_constant(
    field: &Field,
    name: &str,
    text: &str,
    tiers: &[(RemoteId, String)],
) -> Option<String> {
    let lower = text.to_lowercase();
    let right = match field {
        _ if text.contains('*') || text.starts_with('%') || text.ends_with("/%") => {
            let right = like(text);
            return Some(format!("= has no wildcards; write {name} LIKE '{right}'"));
        }
        Field::Location if !LOCATIONS.contains(&lower.as_str()) => LOCATIONS.join("', or '"),
        Field::Location => lower,
        Field::Class => {
            let known = || tiers.iter().map(|it| it.1.as_str()).chain(["STANDARD"]);
            let same = known().find(|it| it.eq_ignore_ascii_case(text));
            same?.to_owned()
        }
        Field::Etag => text.trim_matches('"').to_owned(),
        Field::Extracted(field, _) if field == "file.extension" => {
            let plain = lower.trim_start_matches('.');
            let usual = EXTENSIONS.iter().find(|(other, _)| *other == plain);
            usual.map_or(plain, |(_, usual)| usual).to_owned()
        }
        Field::Extracted(field, _) if field == "file.type" => lower.replace("/jpg", "/jpeg"),
        _ => return of_accents(name, text),
    };
    let describe = || {
        format!(
            "{name} is never '{}'; write '{}'",
            shown(&text),
            shown(&right)
        )
    };
    (right != text).then(describe)
}

/// An accent can be part of its letter, or follow it as a character of its own.
fn of_accents(name: &str, text: &str) -> Option<String> {
    enfilade_query::has_other_form(text).then(|| {
        format!(
            "'{0}' misses text that stores its accents in another form, as macOS can; write \
             {name} ILIKE '{0}'",
            shown(&text)
        )
    })
}

/// A pattern of the shell as one of `LIKE`.
fn like(pattern: &str) -> String {
    shown(
        &pattern
            .replace('*', "%")
            .replace('?', "_")
            .replace('\'', "''"),
    )
}

#[cfg(test)]
mod tests {
    use crate::api::search::{Condition, Filter};

    #[test]
    fn a_likely_mistake_gets_the_right_form_and_a_plain_expression_gets_none() {
        let table = "
            modified = '2026-12-28' => DATE(modified) = '2026-12-28'
            modified <= DATE '2026-12-28' => DATE(modified) <= '2026-12-28'
            '2026-12-28' >= modified => DATE(modified) <=
            exif.taken BETWEEN '2026-12-01' AND '2026-12-28' => DATE(exif.taken) <= '2026-12-28'
            modified = 'today' => DATE(UTCNOW())
            DATE(modified) = 2026-12-28 => with the quotes
            DATE(modified) = '2026-12' => BETWEEN
            DATE(modified) = '2026-12-28T12:00Z' => is one day
            DATE(modified) >= '2026-12-28T12:00Z' OR DATE(modified) = DATE(UTCNOW()) =>
            key NOT LIKE '*.jpg' => '%.jpg'
            key ILIKE 'a?.jpg' => 'a_.jpg'
            key = '*.jpg' => key LIKE '%.jpg'
            key LIKE '%Café%' => key ILIKE '%Café%'
            location IN ('Local') => 'local'
            location = 'cloud' => 'migrated'
            class <> 'standard' => 'STANDARD'
            file.extension = '.JPEG' => 'jpg'
            exif.exposure_time < 1/100 => 16.0/9
            image.width / image.height > 1.5 => 1.0 * a / b
            size = '1 GB' => without quotes
            video.height = '4K' => without quotes
            tags.take > '9' => 9 without quotes
            tags.show = NULL => IS NULL
            modified >= '2026-12-28' AND modified < '2026-12-29' =>
            modified <= '2026-12-28T12:00Z' AND DATE(modified) = '2026-12-28' =>
            key ILIKE '%café%' AND key LIKE '%東京%' AND location = 'local' =>
            size = '1000' AND size > 10/2 AND video.duration / 60 > 1.0 * size / 3 =>";
        for line in table.trim().lines() {
            let (expression, expected) = line.split_once(" =>").unwrap();
            let condition = Condition {
                expression: expression.to_owned(),
                ..Condition::default()
            };
            let found = Filter::new(&condition).unwrap().warnings();
            let is_right = found.iter().all(|one| one.contains(expected.trim()));
            let count = usize::from(!expected.is_empty());
            assert!(is_right && found.len() == count, "{line}: {found:?}");
        }
    }
}
