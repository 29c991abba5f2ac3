//! Clauses, paths and errors.

use super::*;

fn parse(text: &str) -> Query {
    Query::parse(text, now()).unwrap()
}

fn paths(columns: &[Path]) -> Vec<String> {
    columns.iter().map(Path::to_string).collect()
}

#[test]
fn a_statement_lists_its_columns_with_those_of_the_filter_first() {
    let query = parse(
        "select s.a, s._2 + 1, s.b.c AS \"X y\", s.\"D\" d, a[0] -- a comment
         from s3object as s where s._2 > 1 and /* another */ z = _2 limit 5 ;",
    );
    assert_eq!(
        paths(query.columns()),
        ["_2", "z", "a", "b.c", "\"D\"", "a[0]"]
    );
    assert_eq!(query.filter_columns(), 2);
    assert_eq!(query.names(), ["a", "_2", "X y", "d", "_5"]);
    assert_eq!((query.output(), query.limit()), (Output::Values, Some(5)));
    assert_eq!(query.columns()[0].first().unwrap().position(), Some(1));
    assert_eq!(parse("SELECT s.* FROM S3Object s").output(), Output::Record);
    assert_eq!(
        parse("SELECT max(a), count(*) n FROM S3Object").names(),
        ["_1", "n"]
    );
}

#[test]
fn the_path_of_from_gives_the_record_its_name() {
    for (text, source, column, spreads) in [
        ("S3Object.a FROM S3Object", "", "a", false),
        ("S3Object.a FROM S3Object[*]", "", "a", true),
        ("s[1] FROM S3Object[*] s", "", "[1]", false),
        ("a FROM S3Object[*][*]", "[*]", "a", false),
        ("id FROM S3Object[*].Rules[*].id", "Rules[*].id", "", true),
        (
            "_1.price FROM S3Object[*].books[*]",
            "books[*]",
            "price",
            true,
        ),
        ("books FROM S3Object[*].books[*]", "books[*]", "books", true),
        (
            "d.x FROM S3Object[*]['a b'][2].* d",
            "\"a b\"[2].*",
            "x",
            true,
        ),
    ] {
        let query = parse(&format!("SELECT {text}"));
        let steps = query.source().to_vec();
        assert_eq!(Path { steps }.to_string(), source, "{text}");
        assert_eq!(paths(query.columns()), [column], "{text}");
        assert_eq!(query.spreads_arrays(), spreads, "{text}");
    }
}

#[test]
fn a_bad_statement_is_refused_with_the_code_of_its_fault() {
    for (text, code) in [
        ("", "ParseUnexpectedToken"),
        ("DELETE FROM S3Object", "ParseUnexpectedToken"),
        ("SELECT 1", "ParseSelectMissingFrom"),
        ("SELECT FROM S3Object", "ParseExpectedExpression"),
        ("SELECT (1 FROM S3Object", "ParseUnexpectedToken"),
        ("SELECT * FROM other", "ParseUnexpectedToken"),
        ("SELECT * FROM S3Object.a", "ParseInvalidPathComponent"),
        (
            "SELECT *, a FROM S3Object",
            "ParseAsteriskIsNotAloneInSelectList",
        ),
        (
            "SELECT a, * FROM S3Object",
            "ParseAsteriskIsNotAloneInSelectList",
        ),
        ("SELECT DISTINCT a FROM S3Object", "UnsupportedSqlStructure"),
        (
            "SELECT a FROM S3Object ORDER BY a",
            "UnsupportedSqlStructure",
        ),
        ("SELECT a FROM S3Object s JOIN t", "UnsupportedSqlStructure"),
        ("SELECT (SELECT 1) FROM S3Object", "UnsupportedSqlStructure"),
        (
            "SELECT a, COUNT(*) FROM S3Object",
            "UnsupportedSqlStructure",
        ),
        (
            "SELECT SUM(MAX(a)) FROM S3Object",
            "UnsupportedSqlOperation",
        ),
        (
            "SELECT a FROM S3Object WHERE SUM(a) > 1",
            "UnsupportedSqlOperation",
        ),
        ("SELECT SUM(*) FROM S3Object", "ParseExpectedExpression"),
        ("SELECT a FROM S3Object LIMIT -1", "ParseUnexpectedToken"),
        ("SELECT a FROM S3Object; SELECT 1", "ParseUnexpectedToken"),
        ("SELECT 'a FROM S3Object", "LexerInvalidLiteral"),
    ] {
        assert_eq!(
            Query::parse(text, now()).unwrap_err().code(),
            code,
            "{text}"
        );
    }
}

#[test]
fn an_error_names_its_position_and_escapes_the_text() {
    let message = |text| Predicate::parse(text, now()).unwrap_err().to_string();
    assert_eq!(
        message("a[0]._x = 1 AND\r\n b[0]._y = 2 '\u{1b}[2J'"),
        "line 2, column 14: expected the end of the expression, found \"'\\u{1b}[2J'\""
    );
    assert_eq!(
        message("size >"),
        "expected an expression, but the expression ends"
    );
    let error = evaluate("word + 1").unwrap_err().in_record(3);
    assert_eq!(
        error.message(),
        "record 3: cannot convert the string \"héllo\" to a number"
    );
}

#[test]
fn a_predicate_matches_only_if_it_is_true() {
    let text = "key LIKE '%.mov' AND 'price' IN table.columns AND location IS MISSING \
                AND modified > DATE_ADD(day, -1, UTCNOW()) AND tags['a-b'] IS NULL";
    let predicate = Predicate::parse(text, now()).unwrap();
    let expected = [
        "key",
        "table.columns",
        "location",
        "modified",
        "tags.\"a-b\"",
    ];
    assert_eq!(paths(predicate.columns()), expected);
    assert!(predicate.matches(&record()).unwrap());
    let unknown = Predicate::parse("NOT video.height >= 2160", now()).unwrap();
    assert!(!unknown.matches(&record()).unwrap());
}

#[test]
fn bounds_exclude_only_rows_that_cannot_match() {
    for (condition, expected) in [
        ("n = 10", true),
        ("n = 21", false),
        ("n < 10", false),
        ("n <= 10", true),
        ("20 < n", false),
        ("n > '19.5'", true),
        ("n <> 10", true),
        ("n BETWEEN 21 AND 30", false),
        ("n IN (1, 30)", false),
        ("n IN (1.5, 15)", true),
        ("n = 1 OR other = 1", true),
        ("n = 1 AND other = 1", false),
        ("NOT n = 1", true),
        ("n IS NULL", true),
        ("text = '6'", false),
        ("text = 6", true),
    ] {
        let query = parse(&format!("SELECT * FROM S3Object WHERE {condition}"));
        let bounds = |column: usize| match query.columns()[column].to_string().as_str() {
            "n" => Some((Value::Int(10), Value::Int(20))),
            "text" => Some(("01".into(), "5".into())),
            _ => None,
        };
        assert_eq!(query.may_match(&bounds), expected, "{condition}");
    }
}

#[test]
fn the_seeds_of_the_fuzz_target_parse_and_pass_it() {
    let seeds = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/fuzz/seeds/expression"
    );
    for seed in std::fs::read_dir(seeds).unwrap() {
        let text = std::fs::read_to_string(seed.unwrap().path()).unwrap();
        let parsed = Query::parse(&text, now());
        assert!(
            parsed.is_ok() || Predicate::parse(&text, now()).is_ok(),
            "{text}: {parsed:?}"
        );
        fuzz_expression(text.as_bytes());
    }
}
