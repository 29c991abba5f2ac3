use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::select::testing::{Delivery, case, check_ranges_agree, fuzz_records};
use crate::select::{Compression, Plan, filter_unit};

fn within(request: &Request, object: impl AsRef<[u8]>, start: u64, end: u64) -> String {
    let outcome = Delivery::pieces(1)
        .within(start..end)
        .run(request, object.as_ref());
    match outcome.error {
        None => String::from_utf8(outcome.output).unwrap(),
        Some(error) => format!("{}: {error}", error.code()),
    }
}

#[test]
fn a_unit_returns_its_edges_and_the_rows_between_them() {
    let plan = |expression| Plan::new(to_csv(expression, plain())).unwrap();
    let odd = plan("SELECT _2 FROM S3Object WHERE _1 <> '2'");
    let unit = b"x,y\n1,a\n2,b\n3,c\n4,";
    let filtered = filter_unit(&odd, unit, 100, &|| false).unwrap();
    assert_eq!(
        (&filtered.head[..], &filtered.tail[..]),
        (&b"x,y\n"[..], &b"4,"[..])
    );
    assert_eq!(
        (&filtered.output[..], filtered.records, filtered.rows),
        (&b"a\nc\n"[..], 3, 2)
    );

    assert_eq!(filter_unit(&odd, unit, 3, &|| false), None);
    assert_eq!(filter_unit(&odd, unit, 100, &|| true), None);
    assert_eq!(filter_unit(&odd, b"no delimiter", 100, &|| false), None);
    assert_eq!(filter_unit(&odd, b"\n\"a\"b\n", 100, &|| false), None);
    assert_eq!(
        filter_unit(&plan("SELECT * FROM S3Object LIMIT 2"), unit, 100, &|| {
            false
        }),
        None
    );
}

#[test]
fn a_unit_within_a_quoted_field_is_not_taken_for_records() {
    let text = format!("1,\"{}\"\n2,x\n", "9,9\n".repeat(100));
    let outcome = check_paths_agree(&to_csv(COUNT, plain()), text.as_bytes(), 32);
    assert_eq!((&outcome.output[..], outcome.accepted), (&b"2\n"[..], 0));
}

#[test]
fn generated_cases_agree_on_every_path() {
    let (mut accepted, mut failed, mut ranged) = (0, 0, 0);
    for seed in 0..200 {
        let (request, object) = case(seed, 8000);
        let piece = 100 + seed as usize * 3;
        let outcome = check_paths_agree(&request, &object, piece);
        accepted += outcome.accepted * piece;
        failed += usize::from(outcome.error.is_some());
        if request.expression.starts_with("SELECT *") {
            ranged += usize::from(check_ranges_agree(&request, &object, piece, seed * 37));
        }
    }
    assert!(
        accepted > 200 * 8000 / 2,
        "only {accepted} bytes were filtered"
    );
    assert!((5..40).contains(&failed), "{failed} cases failed");
    assert!(ranged > 15, "only {ranged} cases were read in ranges");
}

#[test]
fn a_scan_range_has_the_records_that_start_in_it() {
    let request = to_csv("SELECT s.a FROM S3Object s", named());
    let text = "a,b\n1,x\n2,y\r\n3,z";
    for (start, end, rows) in [
        (0, 4, ""),
        (0, 5, "1\n"),
        (4, 8, "1\n"),
        (5, 8, ""),
        (5, 9, "2\n"),
        (9, 13, ""),
        (12, 14, "3\n"),
        (13, 99, "3\n"),
        (14, 99, ""),
        (50, 99, ""),
    ] {
        assert_eq!(within(&request, text, start, end), rows, "{start}..{end}");
    }
    for cut in 0..30 {
        assert!(check_ranges_agree(
            &request,
            format!("\u{feff}{text}").as_bytes(),
            4,
            cut
        ));
        let lines = b"{\"a\":1} {\"a\":2}\r\n\n  [3,4]\n5";
        assert!(check_ranges_agree(
            &to_csv(ALL, Input::JsonLines),
            lines,
            4,
            cut
        ));
    }
}

#[test]
fn a_scan_range_refuses_records_that_span_lines() {
    let text = "1,a\n2,\"b\nc\",d\n";
    let request = to_csv(ALL, plain());
    assert!(within(&request, text, 0, 5).contains("record 2: a quoted field contains the record"));
    assert!(within(&request, text, 5, 99).contains("record 1: a field ends with a quote"));
    for text in ["1\n{\n}", "1\n[\n]"] {
        let error = within(&to_csv(ALL, Input::JsonLines), text, 0, 3);
        assert!(
            error.contains("record 2: a JSON value continues"),
            "{error}"
        );
    }
}

#[test]
fn a_scan_range_is_refused_where_records_cannot_be_found() {
    let gzip = Request {
        compression: Compression::Gzip,
        ..to_csv(ALL, plain())
    };
    for request in [
        gzip,
        to_csv(ALL, Input::JsonDocument),
        to_csv(
            ALL,
            csv_with(|csv| csv.allow_quoted_record_delimiter = true),
        ),
        to_csv(ALL, csv_with(|csv| csv.record_delimiter = "||".into())),
    ] {
        assert!(within(&request, "1\n", 0, 9).starts_with("UnsupportedScanRangeInput"));
    }
    let error = within(&to_csv(ALL, plain()), b"\xff\xfe1\0\n\x002\0", 4, 9);
    assert!(error.contains("cannot be used with UTF-16"), "{error}");
}

#[test]
fn the_fuzz_seeds_are_valid() {
    let folder = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/fuzz/seeds/records"
    );
    let seeds: Vec<_> = std::fs::read_dir(folder).unwrap().collect();
    assert!(!seeds.is_empty());
    for seed in seeds {
        let path = seed.unwrap().path();
        assert!(
            fuzz_records(&std::fs::read(&path).unwrap()),
            "{}",
            path.display()
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn arbitrary_text_agrees_on_every_path(
        options in "[0-4][0-7][02][0-5][0-8][01][0-9][0-z]",
        tokens in vec(prop::sample::select(&[
            "a", "1", "b,c", ",", "\n", "\n", "\r\n", ";", "^~", "^", "|", "\"", "\"x\"", "\\", "#",
            "\u{a7}", "\u{ab}", "\u{b6}", "\u{feff}", "{\"a\":1}\n", "{\"b\":[", "]}", " ",
        ][..]), 0..40),
    ) {
        fuzz_records((options + &tokens.concat()).as_bytes());
    }
}
