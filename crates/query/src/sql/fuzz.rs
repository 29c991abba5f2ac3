//! The entry point of the fuzz target `expression`.

use super::{Output, Predicate, Query, Result, Timestamp, Value};

/// Parses the input as a condition and as a statement, and runs it over a few records.
///
/// # Panics
///
/// If a result is not valid JSON, if merged aggregates differ from those of one pass, or if
/// [`Query::may_match`] excludes a record that matches.
pub fn fuzz_expression(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else {
        return;
    };
    let records = records();
    if let Ok(predicate) = Predicate::parse(text, Timestamp::EPOCH) {
        for record in &records {
            let _ = predicate.matches(record);
        }
    }
    if let Ok(query) = Query::parse(text, Timestamp::EPOCH) {
        let _ = run(&query, &records);
    }
}

fn run(query: &Query, records: &[Value<'_>]) -> Result<()> {
    let (mut whole, mut merged) = (query.aggregates(), query.aggregates());
    for record in records {
        if !query.matches(record)? {
            continue;
        }
        let bounds = |column: usize| {
            let value = record.at(&query.columns()[column].steps).ok()?.into_owned();
            Some((value.clone(), value))
        };
        assert!(query.may_match(&bounds), "a matching record is excluded");
        if query.output() == Output::Values {
            for value in query.values(record) {
                json(&value?);
            }
        }
        query.accumulate(&mut whole, record)?;
        let mut part = query.aggregates();
        query.accumulate(&mut part, record)?;
        part.merge(&merged)?;
        merged = part;
    }
    if query.output() == Output::Aggregates {
        let [whole, merged] = [whole, merged].map(|state| query.finish(&state).map(Value::List));
        assert_eq!(json(&whole?), json(&merged?), "merging changes the result");
    }
    Ok(())
}

fn json(value: &Value<'_>) -> Vec<u8> {
    let mut text = Vec::new();
    value.write_json(&mut text);
    let valid = serde_json::from_slice::<serde::de::IgnoredAny>(&text).is_ok();
    assert!(valid, "{value:?} is not written as JSON");
    text
}

/// Records with the fields `a` to `d`, which hold every type and the limits of each.
fn records() -> Vec<Value<'static>> {
    let number = |text| Value::number(text).unwrap_or(Value::Null);
    let time = |text| Timestamp::parse(text).map_or(Value::Null, Value::Timestamp);
    let list = Value::List(vec![Value::Int(1), "x".into(), Value::Null]);
    let object = Value::Object(vec![("e".into(), list.clone())]);
    let rows = [
        [Value::Int(7), "12.50".into(), time("2024-02-29"), list],
        [
            Value::Int(i64::MIN),
            " stra\u{df}e ".into(),
            time("0000T"),
            object,
        ],
        [
            number("7.0"),
            "".into(),
            time("9999-12-31T23:59-23:59"),
            true.into(),
        ],
        [
            Value::Float(1e300),
            "%_".into(),
            "2026-01-01".into(),
            Value::Null,
        ],
    ];
    let record = |row: [Value<'static>; 4]| {
        Value::Object(
            ["a", "b", "c", "d"]
                .map(Into::into)
                .into_iter()
                .zip(row)
                .collect(),
        )
    };
    rows.map(record).into()
}
