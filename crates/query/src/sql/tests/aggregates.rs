//! Aggregates and their merging.

use proptest::prelude::*;

use super::*;

/// Aggregates each group alone, serializes its state and merges the states.
fn aggregate(list: &str, groups: &[&[Value<'static>]]) -> Result<String> {
    let query = Query::parse(&format!("SELECT {list} FROM S3Object v"), now())?;
    let mut total = query.aggregates();
    for group in groups {
        let mut state = query.aggregates();
        for value in *group {
            query.accumulate(&mut state, value)?;
        }
        let sent = serde_json::to_string(&state).unwrap();
        total.merge(&serde_json::from_str(&sent).unwrap())?;
    }
    Ok(json(&Value::List(query.finish(&total)?)))
}

const ALL: &str = "COUNT(*), COUNT(v), SUM(v), AVG(v), MIN(v), MAX(v)";

#[test]
fn aggregates_skip_absent_values_and_read_strings_as_numbers() {
    assert_eq!(aggregate(ALL, &[]).unwrap(), "[0,0,null,null,null,null]");
    let values = [
        "9".into(),
        "10".into(),
        "".into(),
        Value::Null,
        Value::Missing,
        "0.50".into(),
    ];
    assert_eq!(
        aggregate(ALL, &[&values]).unwrap(),
        r#"[6,4,19.50,6.5,"0.50","10"]"#
    );
    assert_eq!(
        aggregate("MAX(v) - MIN(v) + 1", &[&values]).unwrap(),
        "[10.50]"
    );
    let words = ["pear".into(), "apple".into()];
    assert_eq!(
        aggregate("MIN(v), MAX(v)", &[&words]).unwrap(),
        r#"["apple","pear"]"#
    );
    assert_eq!(
        aggregate("SUM(v)", &[&words]).unwrap_err().code(),
        "CastFailed"
    );
}

#[test]
fn an_extreme_is_one_of_the_values_as_it_was_written() {
    let codes = ["02134".into(), "2134".into(), "01002".into(), "900".into()];
    let list = "MIN(v), MAX(v), MIN(CAST(v AS STRING)), MAX(CAST(v AS STRING))";
    let extremes = r#"["900","2134","01002","900"]"#;
    assert_eq!(aggregate(list, &[&codes]).unwrap(), extremes);
    assert_eq!(
        aggregate(list, &[&codes[1..], &codes[..1]]).unwrap(),
        extremes
    );
    assert_eq!(aggregate("MIN(v)", &[&codes[..3]]).unwrap(), r#"["01002"]"#);
}

#[test]
fn numbers_are_never_ranked_as_text_unless_that_is_asked_for() {
    let column = |texts: &'static str| Vec::from_iter(texts.split('|').map(Value::from));
    for texts in [
        "9,500|900|12,000",
        "9,500|12,000",
        "5|NA|12",
        "NA|5",
        "$9|$10",
        "9 %|10 %",
        "9.000.000|10.000.000",
        "(9,5)|(10,5)",
    ] {
        let values = column(texts);
        let parts = Vec::from_iter(values.chunks(1));
        for (list, parts) in [("MIN(v)", &[&values[..]][..]), ("MAX(v)", &parts)] {
            let error = aggregate(list, parts).unwrap_err();
            assert_eq!(error.code(), "CastFailed", "{texts}");
        }
        aggregate("MAX(CAST(v AS STRING))", &parts).unwrap();
    }
    for texts in ["2026-01-02|2026-01-10", "1.2.3|1.3.0", "09:30|10:00"] {
        let found = aggregate("MAX(v)", &[&column(texts)]).unwrap();
        assert!(found.contains(texts.split_once('|').unwrap().1), "{found}");
    }
}

#[test]
fn integers_beyond_a_decimal_are_ordered_as_numbers() {
    let zeros = "0".repeat(30);
    let [least, middle, most] = ["-1", "9", "10"].map(|start| format!("{start}{zeros}"));
    let values = [least.as_str(), "5", most.as_str(), middle.as_str()];
    let values = values.map(|text| Value::from(text.to_owned()));
    assert_eq!(
        aggregate("MIN(v), MAX(v)", &[&values]).unwrap(),
        format!(r#"["{least}","{most}"]"#)
    );
}

#[test]
fn sums_neither_overflow_nor_lose_small_terms() {
    let sum = |values: &[Value<'static>]| aggregate("SUM(v)", &[values]).unwrap();
    assert_eq!(
        sum(&[i64::MAX.into(), i64::MAX.into()]),
        "[18446744073709551614]"
    );
    let floats = |values: &[f64]| sum(&Vec::from_iter(values.iter().map(|v| Value::Float(*v))));
    assert_eq!(floats(&[1e100, 1.0, -1e100]), "[1.0]");
    assert_eq!(floats(&[0.1; 10]), "[1.0]");
    assert_eq!(
        floats(&[f64::MAX, f64::MAX, f64::MIN]),
        format!("[{:?}]", f64::MAX)
    );
    assert_eq!(floats(&[5e-324, 5e-324]), "[1e-323]");
    assert_eq!(floats(&[f64::INFINITY, 1.0]), "[null]");
}

#[test]
fn the_state_of_another_query_is_refused_and_changes_nothing() {
    let state = |list| {
        let query = Query::parse(&format!("SELECT {list} FROM S3Object"), now()).unwrap();
        let mut state = query.aggregates();
        query.accumulate(&mut state, &record()).unwrap();
        state
    };
    let mut total = state("COUNT(*), SUM(n)");
    assert!(total.merge(&state("COUNT(*), MIN(n)")).is_err());
    assert!(total.merge(&state("COUNT(*)")).is_err());
    assert_eq!(total, state("COUNT(*), SUM(n)"));
}

fn number() -> impl Strategy<Value = Value<'static>> {
    let ties = vec![
        "1",
        "1.0",
        "1.00",
        "1e0",
        "-0e0",
        "0",
        "0.0",
        "9007199254740993",
    ];
    prop_oneof![
        prop::sample::select(ties).prop_map(Value::from),
        any::<i64>().prop_map(Value::Int),
        any::<u64>().prop_map(|bits| Value::Float(f64::from_bits(bits))),
        (any::<i64>(), 0..=28u32).prop_map(|(digits, scale)| Decimal::new(digits, scale).into()),
    ]
}

fn scalar() -> impl Strategy<Value = Value<'static>> {
    let time = |text| Value::Timestamp(Timestamp::parse(text).unwrap());
    let others = vec![
        time("2026-01-01T00:00Z"),
        time("2026-01-01T01:00+01:00"),
        time("0000-01-01T00:00+09:00"),
        true.into(),
        f64::NAN.into(),
        "word".into(),
        "1".into(),
        "01".into(),
        "1.0".into(),
    ];
    prop_oneof![number(), prop::sample::select(others)]
}

proptest! {
    #[test]
    fn order_and_grouping_do_not_change_a_result(
        numbers in prop::collection::vec(number(), 0..12),
        scalars in prop::collection::vec(scalar(), 0..6),
        size in 1..5usize,
    ) {
        for (list, mut values) in [(ALL, numbers), ("MIN(v), MAX(v)", scalars)] {
            let expected = aggregate(list, &[&values]).map_err(|error| error.code().to_owned());
            prop_assert!(expected.is_ok() || list != ALL);
            values.reverse();
            let groups = Vec::from_iter(values.chunks(size));
            let found = aggregate(list, &groups).map_err(|error| error.code().to_owned());
            prop_assert_eq!(found, expected);
        }
    }

    #[test]
    fn the_sum_of_two_floats_is_rounded_as_the_processor_rounds(
        bits: u64,
        distance in 0..1u64 << 58,
        negative: bool,
    ) {
        let first = f64::from_bits(bits);
        let second = f64::from_bits(bits.wrapping_sub(distance) ^ u64::from(negative) << 63);
        let expected = json(&Value::List(vec![(first + second + 0.0).into()]));
        let sum = aggregate("SUM(v)", &[&[first.into(), second.into()]]).unwrap();
        prop_assert_eq!(sum, expected);
    }
}
