//! Expressions of extreme length and depth.

use super::*;

/// Parses, evaluates and drops a condition on a stack of the size that worker threads have.
fn on_small_stack(text: String) -> Result<bool> {
    let thread = std::thread::Builder::new().stack_size(2 << 20);
    let run = move || Predicate::parse(&text, now())?.matches(&record());
    thread.spawn(run).unwrap().join().unwrap()
}

fn nested(open: &str, close: &str, depth: usize) -> String {
    format!("{}n{} IS NULL", open.repeat(depth), close.repeat(depth))
}

#[test]
fn deep_nesting_is_refused_and_the_deepest_that_is_accepted_fits_the_stack() {
    for (open, close) in [
        ("(", ")"),
        ("- ", ""),
        ("NOT NOT ", ""),
        ("[", "]"),
        ("", " = n"),
        ("", " IS NULL"),
        ("", ".n"),
        ("(", " = n = n = n = n)"),
        ("n + (", ")"),
        ("n IN (", ")"),
        ("n LIKE (", ")"),
        ("CAST(", " AS INT)"),
        ("TRIM(", ")"),
        ("UPPER(", ")"),
        ("DATE_ADD(day, 1, ", ")"),
        ("CASE WHEN true THEN ", " END"),
        ("CASE ", " WHEN 1 THEN 1 END"),
    ] {
        let refused = |depth| {
            let result = on_small_stack(nested(open, close, depth));
            result.is_err_and(|error| error.message().contains("levels deep"))
        };
        assert!(refused(5000), "{open}n{close}");
        let deepest = Vec::from_iter(0..200).partition_point(|depth| !refused(*depth));
        assert!((25..=128).contains(&deepest), "{open}n{close}: {deepest}");
    }
}

#[test]
fn flat_chains_may_fill_the_whole_expression() {
    let filled = |start: &str, link: &str, end: &str| {
        let count = (EXPRESSION_BYTES_MAX - start.len() - end.len()) / link.len();
        on_small_stack(format!("{start}{}{end}", link.repeat(count)))
    };
    assert_eq!(filled("n", "+1", " > 100000"), Ok(true));
    assert_eq!(filled("", "n = 1 OR ", "n = 7"), Ok(true));
    assert_eq!(filled("", "owners[0]._id = 3 AND ", "n = 8"), Ok(false));
    assert_eq!(filled("n IN (", "1,", "7)"), Ok(true));
    assert_eq!(
        filled("CASE n ", "WHEN 1 THEN false ", "ELSE true END"),
        Ok(true)
    );
    let long = on_small_stack(" ".repeat(EXPRESSION_BYTES_MAX) + "n");
    assert_eq!(long.unwrap_err().code(), "ExpressionTooLong");
}

#[test]
fn like_does_not_backtrack() {
    let (text, pattern) = ("a".repeat(100_000), "%a_".repeat(10_000));
    assert_eq!(
        on_small_stack(format!("'{text}' LIKE '{pattern}%b%'")),
        Ok(false)
    );
    let costly = on_small_stack(format!("word LIKE '%{}%'", "a_".repeat(200)));
    assert_eq!(costly.unwrap_err().code(), "LikeInvalidInputs");
}

#[test]
fn an_expression_cannot_build_an_unbounded_value() {
    let row = Value::from("x".repeat(600_000));
    let parse = |list: &str| Query::parse(&format!("SELECT {list} FROM S3Object v"), now());
    let query = parse("v || v").unwrap();
    let error = query.values(&row).next().unwrap().unwrap_err();
    assert_eq!(error.code(), "OverMaxRecordSize");
    let query = parse("MAX(v)").unwrap();
    let error = query.accumulate(&mut query.aggregates(), &row).unwrap_err();
    assert_eq!(error.code(), "EvaluatorInvalidArguments");
    assert!(parse(&["SUM(v)"; 256].join(",")).is_ok());
    assert!(parse(&["SUM(v)"; 257].join(",")).is_err());
}

#[test]
fn the_work_for_one_record_is_limited() {
    let row = object(vec![("a", "1".repeat(1 << 20).into())]);
    let matches = |text: &str| Predicate::parse(text, now()).unwrap().matches(&row);
    assert_eq!(
        matches("a LIKE '%1_2%' OR a IN (1.5, 2.5) OR a = ''"),
        Ok(false)
    );
    assert_eq!(
        matches(&format!("a IN ({}0)", "1,".repeat(10_000))),
        Ok(false)
    );
    for text in [
        format!("a IN ({}0)", "1.5,".repeat(100)),
        format!("CASE a {} END", "WHEN 1 THEN true ".repeat(100)),
        format!("a LIKE '%{}2%'", "1_".repeat(100)),
        format!("{}false", "a = '' OR ".repeat(100)),
    ] {
        let error = matches(&text).unwrap_err();
        assert!(error.message().contains("64 MiB"), "{text}: {error}");
    }
}

#[test]
fn the_weight_counts_work_that_the_tokens_do_not_show() {
    let weight = |text: &str| Predicate::parse(text, now()).unwrap().weight();
    assert_eq!(weight("a LIKE '%b%'"), 3);
    assert!(weight(&format!("a LIKE '%{}%'", "b_".repeat(100))) > 200);
    assert!(weight(&format!("{}a = 'b'", "a || ".repeat(50))) > 5000);
}
