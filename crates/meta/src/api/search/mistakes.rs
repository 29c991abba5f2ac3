//! Finds the parts of a valid expression that cannot mean what was typed.

use enfilade_query::{Clause, Test, Timestamp, Value};

use super::Filter;
use super::field::{Field, shown};
use crate::api::residency::RemoteId;

const REMARKS_MAX: usize = 8;

/// Stand in for `\*` and `\?` while mistakes are sought.
const STAR_MASK: &str = "\u{2217}";
const QUESTION_MASK: &str = "\u{2047}";

const LOCATIONS: [&str; 3] = ["local", "premigrated", "migrated"];

/// Other spellings of the values of `file.extension`.
const EXTENSIONS: [(&str, &str); 4] = [
    ("jpeg", "jpg"),
    ("jpe", "jpg"),
    ("tiff", "tif"),
    ("aif", "aiff"),
];

/// Replaces the escapes of a typed expression by their meaning.
pub(super) fn unescape(typed: &str) -> String {
    typed.replace(r"\*", "*").replace(r"\?", "?")
}

/// Replaces them by characters that do not look like wildcards.
pub(super) fn mask(typed: &str) -> String {
    let masked = typed.replace(r"\*", STAR_MASK);
    masked.replace(r"\?", QUESTION_MASK)
}

fn unmask(masked: &str) -> String {
    let typed = masked.replace(STAR_MASK, r"\*");
    typed.replace(QUESTION_MASK, r"\?")
}

/// Describes the mistakes of an expression, each with the spellings of its possible meanings.
pub(super) fn of(filter: &Filter) -> Vec<String> {
    let mut mistakes = remarks(filter, |clause, field, name| {
        of_clause(clause, field, name, &filter.tiers).map(|mistake| unmask(&mistake))
    });
    let is_integer = |column: usize| matches!(filter.fields[column].sample(), Value::Int(_));
    if (filter.predicate.as_ref()).is_some_and(|it| it.truncates(&is_integer)) {
        let text = "a division of integers drops the remainder, so 16/9 is 1; write 16.0/9 or \
                    1.0 * a / b for a fraction, and INT(1.0 * a / b) to drop it";
        mistakes.push(text.to_owned());
    }
    mistakes
}

/// An accent can be part of its letter, or follow it as a character of its own. An exact test is
/// often what is meant, so this is no mistake.
pub(super) fn accents(filter: &Filter) -> Vec<String> {
    remarks(filter, |clause, _, name| match &clause.value {
        Value::String(text)
            if matches!(clause.test, Test::Equal | Test::Like)
                && enfilade_query::has_other_form(text) =>
        {
            Some(format!(
                "'{0}' misses text that stores its accents in another form, as macOS can; write \
                 {name} ILIKE '{0}'",
                shown(text)
            ))
        }
        _ => None,
    })
}

/// The distinct remarks on the clauses, each of which comes with its field and the field's name.
fn remarks(
    filter: &Filter,
    remark: impl Fn(&Clause, &Field, &str) -> Option<String>,
) -> Vec<String> {
    let mut all = Vec::new();
    let Some(predicate) = &filter.predicate else {
        return all;
    };
    for clause in predicate.clauses() {
        let name = shown(&predicate.columns()[clause.column]);
        let found = remark(clause, &filter.fields[clause.column], &name);
        if all.len() < REMARKS_MAX {
            all.extend(found.filter(|found| !all.contains(found)));
        }
    }
    all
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
            of_pattern(text)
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
                "{name} is ordered as text, in which '9' follows '10'; write {text} without \
                 quotes, or CAST({name} AS STRING) to order it as text"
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
    let day = time.to_string();
    let whole = match test {
        Test::Equal => format!("DATE({name}) = '{day:.10}'"),
        _ => format!("DATE({name}) <= '{day:.10}' (or >)"),
    };
    (test != Test::From).then(|| {
        format!(
            "'{day:.10}' is the midnight that begins that day in UTC; write {whole} for the \
             whole day, and '{day:.10}T00:00Z' for that moment"
        )
    })
}

fn of_pattern(pattern: &str) -> Option<String> {
    let is_glob = pattern.contains('*') || pattern.contains('?') && !pattern.contains('%');
    is_glob.then(|| {
        format!(
            "the wildcards of LIKE are % and _; write '{}', or \\* and \\? for those characters \
             themselves",
            like(pattern)
        )
    })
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
            return Some(format!(
                "= has no wildcards; write {name} LIKE '{right}', or CAST({name} AS STRING) to \
                 compare exactly this text"
            ));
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
        _ => return None,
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

    fn typed(expression: &str) -> Condition {
        Condition {
            expression: expression.to_owned(),
            ..Condition::default()
        }
    }

    #[test]
    fn a_likely_mistake_is_refused_with_the_right_form_which_is_accepted() {
        let table = r"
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
            key LIKE '*\*.jpg' => '%\*.jpg'
            key LIKE '%\*' OR key ILIKE 'why\?' OR tags.rating = '\*\*' =>
            key LIKE '\*\%' ESCAPE '\' OR CAST(tags.sign AS STRING) = '%' =>
            modified = '2026-12-28T00:00Z' AND CAST(tags.take AS STRING) > '9' =>
            INT(1.0 * size / 1000) = 3 AND key LIKE '%Café%' =>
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
            let refusal = Filter::of_typed(&typed(expression)).err();
            let refusal = refusal.map(|it| it.to_string());
            assert_eq!(
                refusal.is_some(),
                !expected.is_empty(),
                "{line}: {refusal:?}"
            );
            let refusal = refusal.unwrap_or_default();
            assert!(refusal.contains(expected.trim()), "{line}: {refusal}");
            // A job that was stored with it still runs.
            assert!(expected.is_empty() || Filter::new(&typed(expression)).is_ok());
        }
    }

    #[test]
    fn an_escaped_character_is_stored_as_itself() {
        let (_, stored) = Filter::of_typed(&typed(r"key IN ('a\*', 'b\?', 'c\\*\d')")).unwrap();
        assert_eq!(stored.expression, r"key IN ('a*', 'b?', 'c\*\d')");
    }

    #[test]
    fn an_exact_test_of_an_accent_runs_with_a_warning() {
        let warnings = |expression| Filter::of_typed(&typed(expression)).unwrap().0.warnings();
        assert!(warnings("key LIKE '%Café%'")[0].contains("key ILIKE '%Café%'"));
        assert!(warnings("key ILIKE '%café%' AND key LIKE '%東京%'").is_empty());
    }
}
