use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::Value;
use crate::select::{Plan, RECORD_BYTES_MAX, Rows};

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

#[test]
fn files_as_people_save_them_give_the_same_rows() {
    let request = to_json("SELECT s.b, s.a FROM S3Object s", named());
    let rows = "{\"b\":\"x y\",\"a\":\"1\"}\n{\"b\":\"\u{1f3ac}\",\"a\":\"2\"}\n";
    for text in [
        "a,b\n1,x y\n2,\u{1f3ac}\n",
        "a,b\n1,x y\n2,\u{1f3ac}",
        "a,b\r\n1,x y\r\n2,\u{1f3ac}\r\n",
        "a,b\r1,x y\r2,\u{1f3ac}\r",
        "\n\r\na,b\n  \n1,x y\r\n\t\r\n2,\u{1f3ac}\n\n",
        "\u{feff}\"a\",\"b\"\r\n\"1\",\"x y\"\r\n\u{feff}\"2\",\"\u{1f3ac}\"",
        "# it's \"open\na,b\n1,x y,extra\n#3,z\n2,\u{1f3ac},\n# end",
    ] {
        assert_eq!(answer(&request, text), rows, "{text:?}");
        let marked = format!("\u{feff}{}", text.trim_start_matches('\u{feff}'));
        assert_eq!(answer(&request, utf16(&marked, u16::to_le_bytes)), rows);
        assert_eq!(answer(&request, utf16(&marked, u16::to_be_bytes)), rows);
    }
}

#[test]
fn an_object_without_records_has_no_rows() {
    for text in ["", "\n", "\u{feff}", "a,b", "a,b\r\n"] {
        assert_eq!(answer(&to_csv(COUNT, named()), text), "0\n", "{text:?}");
    }
}

#[test]
fn blank_fields_are_not_blank_lines() {
    assert_eq!(
        answer(&to_csv(ALL, plain()), "\" \"\n , \n"),
        "\" \"\n , \n"
    );
    let tabs = csv_with(|csv| csv.field_delimiter = "\t".into());
    assert_eq!(answer(&to_csv(ALL, tabs), "\t\n \n"), ",\n");
}

#[test]
fn quoted_fields_keep_their_delimiters_and_quotes() {
    let text = "\"a,b\",\"c\r\n\r\n#d\",\"say \"\"hi\"\"\",5\" wide,\"\",\"\"\"\"\n";
    let row =
        r#"{"_1":"a,b","_2":"c\r\n\r\n#d","_3":"say \"hi\"","_4":"5\" wide","_5":"","_6":"\""}"#;
    assert_eq!(answer(&to_json(ALL, plain()), text), format!("{row}\n"));
}

#[test]
fn every_input_option_is_applied() {
    let input = csv_with(|csv| {
        csv.header = FileHeader::Ignore;
        csv.comments = Some("%".into());
        csv.field_delimiter = "\u{a7}".into();
        csv.record_delimiter = "^~".into();
        csv.quote = "\u{ab}".into();
        csv.quote_escape = "\\".into();
    });
    let text = "%x^~h^~#1\u{a7}\u{ab}a\\\u{ab}^~\\\\\\d\u{ab}\u{a7}\u{a9}^^~2^~\n";
    let rows = "#1,a\u{ab}^~\\\\d,\u{a9}^\n2\n";
    assert_eq!(answer(&to_csv(ALL, input), text), rows);

    let unquoted = csv_with(|csv| (csv.quote, csv.comments) = (String::new(), Some(String::new())));
    let request = to_json(ALL, unquoted);
    assert_eq!(
        answer(&request, "#,\"a\n"),
        "{\"_1\":\"#\",\"_2\":\"\\\"a\"}\n"
    );
    let hashes = csv_with(|csv| csv.field_delimiter = "#".into());
    assert_eq!(answer(&to_csv(ALL, hashes), "#a\n"), ",a\n");
}

#[test]
fn a_record_delimiter_other_than_the_default_is_exact() {
    let with =
        |delimiter: &str| to_csv(ALL, csv_with(|csv| csv.record_delimiter = delimiter.into()));
    assert_eq!(
        answer(&with("\r\n"), "\"a\nb\",c\r\nd\re\r\n"),
        "\"a\nb\",c\n\"d\re\"\n"
    );
    for text in ["a|b", "a|b\n", "a|\"b\"\r\n", "a|b|\n"] {
        assert_eq!(answer(&with("|"), text), "a\nb\n", "{text:?}");
    }
    assert_eq!(answer(&with("|"), "\"a\nb\"\n"), "\"a\nb\"\n");
    let error = "CSVParsingError: record 1: the record has a line feed outside quotes";
    for delimiter in ["\r\n", "\r", "|"] {
        assert_fails(&with(delimiter), "a,b\nc,d\n", error);
    }
    let error = error.replace("record 1", "record 2");
    assert_fails(&with("\r\n"), "a\r\nb\nc\r\nd\r\n", &error);
    assert_fails(&with("\r"), "a\r\nb\r\n", &error);
}

#[test]
fn every_output_option_is_applied() {
    let options = CsvOutput {
        quote_always: false,
        field_delimiter: ";".into(),
        record_delimiter: "\r\n".into(),
        quote: "'".into(),
        quote_escape: "\\".into(),
    };
    let text = "a,b;c,it's \\,\"d\ne\",\n\"\"\n";
    let request = Request::new(ALL, plain(), Output::Csv(options.clone()));
    assert_eq!(
        answer(&request, text),
        "a;'b;c';'it\\'s \\\\';'d\ne';\r\n''\r\n"
    );
    let always = Output::Csv(CsvOutput {
        quote_always: true,
        ..options
    });
    assert_eq!(
        answer(&Request::new(ALL, plain(), always), "a,\n"),
        "'a';''\r\n"
    );
    let json = Output::Json(JsonOutput {
        record_delimiter: ",".into(),
    });
    let request = Request::new("SELECT _2 AS b FROM S3Object", plain(), json);
    assert_eq!(answer(&request, "1,2\n3\n"), "{\"b\":\"2\"},{},");
}

#[test]
fn options_that_cannot_work_are_refused() {
    for input in [
        csv_with(|csv| csv.field_delimiter = String::new()),
        csv_with(|csv| csv.field_delimiter = "\\t".into()),
        csv_with(|csv| csv.field_delimiter = "\r".into()),
        csv_with(|csv| csv.record_delimiter = "abc".into()),
        csv_with(|csv| csv.quote = ",".into()),
        csv_with(|csv| csv.comments = Some("//".into())),
    ] {
        assert_fails(&to_csv(ALL, input), "a\n", "InvalidRequestParameter: the ");
    }
    let request = to_csv("SELECT * FROM S3Object[*].a", plain());
    assert_fails(&request, "a\n", "UnsupportedSyntax");
}

#[test]
fn an_error_names_the_record_and_the_cause() {
    let request = to_csv(COUNT, named());
    for (text, error) in [
        (
            &b"a\n1\n\n\"2\nx"[..],
            "CSVParsingError: record 2: a quoted field is not closed",
        ),
        (
            b"a\n\"1\n\"\n\"2\"x\n",
            "CSVParsingError: record 2: a quoted field has text after",
        ),
        (
            b"a\n1\n2\ncaf\xe9\n",
            "InvalidTextEncoding: record 3: byte 4 of the record (0xE9)",
        ),
        (
            b"\"a\"b\n1\n",
            "CSVParsingError: header: a quoted field has text after",
        ),
        (
            b"\xff\xfea\0\n\x001\0\n\0\0\xd8b\0",
            "InvalidTextEncoding: record 2: the UTF-16",
        ),
        (
            b"\xff\xfea\0\n\x001",
            "InvalidTextEncoding: record 1: the UTF-16",
        ),
        (
            b"a\0\n\x001\0",
            "InvalidTextEncoding: header: the text has a zero byte",
        ),
        (
            b"\xff\xfe\0\0a\0\0\0",
            "InvalidTextEncoding: header: the text is UTF-32",
        ),
    ] {
        assert_fails(&request, text, error);
    }
    let request = to_csv("SELECT _1, CAST(_1 AS INT) FROM S3Object", plain());
    let outcome = check_paths_agree(&request, b"1\n2\nx\n4\n", 3);
    assert_eq!(outcome.output, b"1,1\n2,2\n");
    let message = outcome.error.unwrap().to_string();
    assert!(
        message.starts_with("record 3: ") && message.ends_with("(at offset 4)"),
        "{message}"
    );
}

#[test]
fn columns_are_found_by_name_or_position() {
    let text = "Name,name,Age\nA,a,1\n";
    let ask = |list: &str, input| {
        answer(
            &to_csv(&format!("SELECT {list} FROM S3Object"), input),
            text,
        )
    };
    assert_eq!(ask("age, \"name\", _1, _9", named()), "1,a,A,\n");
    assert!(ask("\"age\"", named()).starts_with("MissingHeaders: header: column \"age\""));
    assert!(ask("age", plain()).contains("set FileHeaderInfo to USE"));
    assert!(ask("NAME", named()).starts_with("AmbiguousFieldName"));
    assert!(ask("_70000", plain()).starts_with("InvalidColumnIndex"));
}

#[test]
fn a_header_that_starts_with_the_default_comment_sign_is_not_lost() {
    let text = "#,name\n1,a\n2,b\n";
    for header in [FileHeader::Use, FileHeader::Ignore] {
        let count = |comments: Option<&str>| {
            let comments = comments.map(String::from);
            let input = csv_with(|csv| (csv.header, csv.comments) = (header, comments));
            answer(&to_csv(COUNT, input), text)
        };
        assert!(count(None).contains("set Comments to an empty value"));
        assert_eq!(count(Some("")), "2\n");
        assert_eq!(count(Some("#")), "1\n");
    }
}

#[test]
fn a_json_row_repeats_no_name() {
    let row = "{\"a\":\"1\",\"_2\":\"2\",\"A\":\"3\"}\n";
    assert_eq!(answer(&to_json(ALL, named()), "a,a,A\n1,2,3"), row);
    let request = to_json("SELECT _3, _3, 7, 8 AS _3 FROM S3Object", plain());
    let row = "{\"_3\":\"c\",\"_2\":\"c\",\"_3_\":7,\"_4\":8}\n";
    assert_eq!(answer(&request, "a,b,c"), row);
}

#[test]
fn many_columns_are_found_in_a_wide_header() {
    let names: Vec<String> = (0..60_000).map(|index| format!("c{index}")).collect();
    let list = names[50_000..].join(",");
    let request = to_csv(&format!("SELECT {list} FROM S3Object"), named());
    let text = format!("{0}\n{0}\n", names.join(","));
    assert_eq!(
        run(&request, text.as_bytes()).unwrap(),
        format!("{list}\n").as_bytes()
    );
}

#[test]
fn records_and_rows_are_limited_to_one_mebibyte() {
    let longest = format!("1\n{}\n", "x".repeat(RECORD_BYTES_MAX));
    assert_eq!(answer(&to_csv(COUNT, plain()), &longest), "2\n");
    let twice = to_csv("SELECT _1, _1 FROM S3Object", plain());
    assert_fails(
        &twice,
        &longest,
        "OverMaxRecordSize: record 2: the result row",
    );
    for start in ["x", "\"many more bytes than a delimiter "] {
        let text = longest.replacen('x', &format!("{start}x"), 1);
        assert_fails(
            &to_csv(COUNT, plain()),
            text,
            "OverMaxRecordSize: record 2: the record",
        );
    }
    assert_fails(
        &to_csv(COUNT, named()),
        ",".repeat(70_000),
        "OverMaxColumn: header",
    );
}

#[test]
fn a_limit_stops_before_a_later_error() {
    let text = "1\n2\n\"x\"y\n";
    assert_eq!(
        answer(&to_csv(&format!("{ALL} LIMIT 2"), plain()), text),
        "1\n2\n"
    );
    assert_eq!(
        answer(&to_csv(&format!("{COUNT} LIMIT 0"), plain()), text),
        ""
    );
    assert_eq!(
        answer(&to_csv(&format!("{COUNT} LIMIT 1"), plain()), "1\n2\n"),
        "2\n"
    );
}

#[test]
fn decoded_records_are_filtered_and_numbered() {
    let request = to_csv("SELECT * FROM S3Object s WHERE 6 / s.n < 6", Input::Parquet);
    let mut rows = Rows::new(Arc::new(Plan::new(request).unwrap()));
    let record = |n| Value::Object(vec![("n".into(), Value::Int(n)), ("t".into(), "a,".into())]);
    let mut out = Vec::new();
    rows.push(&record(1), &mut out).unwrap();
    rows.push(&record(2), &mut out).unwrap();
    rows.skip(10);
    let error = rows.push(&record(0), &mut out).unwrap_err();
    assert_eq!(out, b"2,\"a,\"\n");
    assert!(error.message().starts_with("record 13: "), "{error}");
}

proptest! {
    #[test]
    fn rows_that_csv_core_writes_are_read_back(
        table in vec(vec("[a,\"\r\n\\\\b\u{e9}]{0,5}", 1..4), 0..8),
        piece in 1usize..40,
    ) {
        let mut writer = csv_core::Writer::new();
        let (mut text, mut len) = ([0; 1024], 0);
        let mut expected = String::new();
        for row in &table {
            let mut object = serde_json::Map::new();
            for (index, field) in row.iter().enumerate() {
                if index > 0 {
                    len += writer.delimiter(&mut text[len..]).1;
                }
                len += writer.field(field.as_bytes(), &mut text[len..]).2;
                object.insert(format!("_{}", index + 1), field.as_str().into());
            }
            len += writer.terminator(&mut text[len..]).1;
            expected += &format!("{}\n", serde_json::Value::from(object));
        }
        let read = check_paths_agree(&to_json(ALL, plain()), &text[..len], piece);
        prop_assert_eq!(String::from_utf8(read.output).unwrap(), expected);
        prop_assert_eq!(run(&to_csv(ALL, plain()), &text[..len]).unwrap(), &text[..len]);
    }
}
