//! Tests of the language, through its public interface.

mod aggregates;
mod expressions;
mod limits;
mod statements;

use super::*;

fn now() -> Timestamp {
    Timestamp::parse("2026-03-15T12:00:00Z").unwrap()
}

fn object(fields: Vec<(&'static str, Value<'static>)>) -> Value<'static> {
    Value::Object(fields.into_iter().map(|(k, v)| (k.into(), v)).collect())
}

fn record() -> Value<'static> {
    let owner = object(vec![("_id", 3i64.into()), ("first name", "Ada".into())]);
    object(vec![
        ("n", 7i64.into()),
        ("text", "42".into()),
        ("word", "h\u{e9}llo".into()),
        ("blank", "".into()),
        ("nothing", Value::Null),
        ("nan", f64::NAN.into()),
        ("key", "a/b.mov".into()),
        ("modified", now().into()),
        ("owners", Value::List(vec![owner])),
        (
            "table",
            object(vec![(
                "columns",
                Value::List(vec!["id".into(), "price".into()]),
            )]),
        ),
        ("Twin", 1i64.into()),
        ("twin", 2i64.into()),
    ])
}

fn json(value: &Value<'_>) -> String {
    let mut text = Vec::new();
    value.write_json(&mut text);
    String::from_utf8(text).unwrap()
}

/// The value of an expression over [`record`].
fn evaluate(expression: &str) -> Result<String> {
    let query = Query::parse(&format!("SELECT {expression} FROM S3Object s"), now())?;
    let record = record();
    let value = query.values(&record).next().unwrap()?;
    Ok(if value == Value::Missing {
        "MISSING".into()
    } else {
        json(&value)
    })
}

/// Checks lines of the form `expression => result`. The result is JSON or an error code.
#[track_caller]
fn check(cases: &str) {
    for case in cases.lines().filter(|line| !line.trim().is_empty()) {
        let (expression, expected) = case.split_once(" => ").unwrap();
        let result = evaluate(expression);
        let found = result.clone().unwrap_or_else(|error| error.code().into());
        assert_eq!(found, expected.trim(), "{expression}: {result:?}");
    }
}
