use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::select::RECORD_BYTES_MAX;

fn ask(expression: &str, text: &str) -> String {
    answer(&to_json(expression, Input::JsonDocument), text).replace('\n', " ")
}

#[test]
fn files_as_people_save_them_give_the_same_rows() {
    for input in [Input::JsonLines, Input::JsonDocument] {
        let request = to_csv("SELECT s.a FROM S3Object[*] s", input);
        for text in [
            "{\"a\":1}\n{\"a\":2}\n",
            "\u{feff}{\"a\":1}\r\n\r\n  {\"\\u0061\":2}",
            "{\n  \"a\" : 1\n}{\"A\":2}",
            "[\n{\"a\":1},\n{\"a\":2}\n]\n",
        ] {
            assert_eq!(answer(&request, text), "1\n2\n", "{text:?}");
        }
    }
}

#[test]
fn whole_records_keep_their_order_and_digits() {
    let text =
        r#"{ "z": 1.50, "a": [ 1e400, { "q": "x \" y\\" } ], "s": "a,\u00e9", "n": null } 7"#;
    let rows = r#"{"z":1.50,"a":[1e400,{"q":"x \" y\\"}],"s":"a,\u00e9","n":null} {"_1":7} "#;
    assert_eq!(ask(ALL, text), rows);
    let rows = "1.50,\"[1e400,{\"\"q\"\":\"\"x \\\"\" y\\\\\"\"}]\",\"a,\u{e9}\",\n7\n";
    assert_eq!(answer(&to_csv(ALL, Input::JsonLines), text), rows);
}

#[test]
fn an_integer_beyond_a_decimal_keeps_its_digits() {
    let id = "123456789012345678901234567890";
    let text = format!("{{\"id\":{id}}} {{\"id\":123456789012345678901234567891}}");
    let rows = ask(
        &format!("SELECT s.id FROM S3Object s WHERE s.id = '{id}'"),
        &text,
    );
    assert_eq!(rows, format!("{{\"id\":\"{id}\"}} "));
}

#[test]
fn paths_select_within_a_record() {
    let text = r#"{"a":{"b":[10,{"c":"x"}]},"d":null}"#;
    let list = "s.a.b[0] AS p, s.a.b[1].c, s.a.b[2] AS q, s.a.b.c AS r, s.d, s.a.b";
    let row = r#"{"p":10,"c":"x","d":null,"b":[10,{"c":"x"}]} "#;
    assert_eq!(ask(&format!("SELECT {list} FROM S3Object s"), text), row);
    assert!(ask("SELECT s.a FROM S3Object s", r#"{"a":1,"A":2}"#).starts_with("AmbiguousField"));
    assert_eq!(
        ask("SELECT s.\"A\" FROM S3Object s", r#"{"a":1,"A":2}"#),
        "{\"A\":2} "
    );
}

#[test]
fn the_from_path_yields_one_record_for_each_match_or_miss() {
    let text = r#"{"x":[[1]],"r":[{"id":1},{"e":2},{"id":3}]} {"r":[]} {"r":{"id":4}} {"c":5}"#;
    for (path, rows) in [
        (".r[*]", r#"{"id":1} {"e":2} {"id":3} {} {} {} "#),
        (".r[*].id", r#"{"_1":1} {} {"_1":3} {} {} {} "#),
        (".r[2]", r#"{"id":3} {} {} {} "#),
        (".r.*", r#"{} {} {"_1":4} {} "#),
        ("['x'][*][*]", r#"{"_1":1} {} {} {} "#),
    ] {
        assert_eq!(ask(&format!("{ALL}[*]{path}"), text), rows, "{path}");
    }
    assert_eq!(
        ask(&format!("{ALL}[*][*]"), "[1,[2]]"),
        r#"{"_1":1} {"_1":[2]} "#
    );
    assert_eq!(
        ask(&format!("{ALL}[*].a"), r#"[{"a":1},{"a":2}]"#),
        r#"{"_1":1} {"_1":2} "#
    );
    assert_eq!(ask(&format!("{ALL}[*]"), "[]"), "");
    let error = ask("SELECT s.a FROM S3Object s", r#"[ {"a":1}]"#);
    assert!(
        error.starts_with("InvalidKeyPath: record 1: the record is an array"),
        "{error}"
    );
    assert_eq!(ask(ALL, "[1, 2]"), r#"{"_1":[1,2]} "#);
}

#[test]
fn a_document_may_be_larger_than_a_record() {
    let element = format!(r#"{{"n":1,"pad":"{}"}}"#, "x".repeat(1000));
    let array = format!("[{}]", vec![element; 1100].join(","));
    let nested = format!(r#"{{"before":{array},"items":{array}}}"#);
    let sum = |path: &str, text: &str| ask(&format!("SELECT SUM(s.n) FROM S3Object{path} s"), text);
    assert_eq!(sum("[*][*]", &array), "{\"_1\":1100} ");
    assert_eq!(sum("[*].items[*]", &nested), "{\"_1\":1100} ");
    assert!(sum("", &nested).starts_with("OverMaxRecordSize: record 1: "));
    let longest = format!("\"{}\"", "x".repeat(RECORD_BYTES_MAX - 2));
    assert_eq!(ask(COUNT, &longest), "{\"_1\":1} ");
    assert!(ask(COUNT, &longest.replacen('x', "xx", 1)).starts_with("OverMaxRecordSize"));
}

#[test]
fn a_record_with_very_many_members_is_searched_to_its_end() {
    let members: String = (0..5000)
        .map(|index| format!("\"m{index}\":{index},"))
        .collect();
    let text = format!("{{{members}\"z\":true}}");
    assert_eq!(
        ask("SELECT s.m4999, s.z FROM S3Object s", &text),
        "{\"m4999\":4999,\"z\":true} "
    );
}

#[test]
fn the_work_on_one_record_is_bounded() {
    let text = format!(r#"{{"a":{{"b":1,"pad":"{}"}}}}"#, "x".repeat(1_000_000));
    let condition: String = (0..300)
        .map(|index| format!(" OR s.a.m{index} = 1"))
        .collect();
    let request = to_csv(
        &format!("{COUNT} s WHERE false{condition}"),
        Input::JsonLines,
    );
    let error = run(&request, text.as_bytes()).unwrap_err();
    assert!(
        error.message().contains("scan more than 256 MiB"),
        "{error}"
    );
}

#[test]
fn an_error_names_the_record_and_the_cause() {
    let request = to_csv("SELECT s.a FROM S3Object s", Input::JsonLines);
    for (line, cause) in [
        (
            "{\"a\":1\n{}",
            "expected ',' or '}' but found '{' at byte 8",
        ),
        (
            "{\"a\":\"x\n{}",
            "expected a closing quote or an escape sequence but found '\\n'",
        ),
        ("{'a':1}", "expected a name in double quotes"),
        ("{\"a\":NaN}", "expected a value but found 'N'"),
        (",{}", "expected a value but found ','"),
        ("2024-01-02", "expected the end of the line"),
        ("{\"a\":[1,", "the object ends within a JSON value"),
        ("[", "the object ends within a JSON value"),
        (
            "{\"a\":\"\\ud800\"}",
            "a string has half of a surrogate pair",
        ),
        (
            &"[".repeat(100_000),
            "arrays and objects are nested more than 100 deep",
        ),
    ] {
        let error = format!("JSONParsingError: record 2: {cause}");
        assert_fails(&request, format!("{{}}\n{line}"), &error);
    }
    assert_fails(
        &request,
        b"{}\n{\"b\":\"\xe9\"}\n",
        "InvalidTextEncoding: record 2: byte 7",
    );
    let skipped = format!("{{\"x\":{}", "[".repeat(200));
    assert!(ask(&format!("{ALL}[*].a"), &skipped).contains("nested more than 100 deep"));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn the_grammar_is_that_of_serde_json(tokens in vec(prop::sample::select(&[
        "{", "}", "[", "]", ",", ":", "\"a\":", "\"", "\"long enough \u{e9}\"", "\\", "\\n",
        "\\u12", "0", "12", "-", ".", "e", "true", "null", " ", "\n",
    ][..]), 0..7)) {
        let text = format!("{{\"v\":[{}],\"end\":0}}", tokens.concat());
        let valid = serde_json::from_str::<serde::de::IgnoredAny>(&text).is_ok();
        // The first reads the array as a record, and the second token by token.
        for path in ["", "[*].end"] {
            let request = to_csv(&format!("{COUNT}{path}"), Input::JsonDocument);
            let result = run(&request, text.as_bytes());
            prop_assert_eq!(result.is_ok_and(|count| count == b"1\n"), valid, "{}", text);
        }
    }
}
