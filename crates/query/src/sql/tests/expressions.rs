//! Operators and functions.

use proptest::prelude::*;

use super::*;
use crate::sql::like::Like;

#[test]
fn arithmetic_is_exact_until_a_float_takes_part() {
    check(
        "
        1 + 2 * 3 - 4 => 3
        10 - 3 - 2 => 5
        -(1 + 2) * -n => 21
        n / 2 => 3
        -n % 4 => -3
        n / 2.0 => 3.5
        0.1 + 0.2 => 0.3
        1e-1 + 0.2 => 0.30000000000000004
        1.50 * 2 => 3.00
        -(0.0) => 0
        text + 1 => 43
        +text => 42
        blank + 1 => null
        nothing + absent => null
        -9223372036854775808 => -9223372036854775808
        9223372036854775808 - 1 => 9223372036854775807
        79228162514264337593543950335 * 10 => 7.922816251426434e29
        9223372036854775807 + n => IntegerOverflow
        -9223372036854775808 / -1 => IntegerOverflow
        -9223372036854775808 % -1 => 0
        n / 0 => EvaluatorInvalidArguments
        n % 0.0 => EvaluatorInvalidArguments
        word + 1 => CastFailed
        1e999 => LexerInvalidLiteral
        ",
    );
}

#[test]
fn a_string_takes_the_type_of_the_other_operand() {
    check(
        "
        text > 5 => true
        text > '5' => false
        text = 42.0 => true
        word = 5 => false
        word <> 5 => true
        word > 5 => CastFailed
        blank > 5 => null
        blank = '' => true
        modified > '2026-01-01' => true
        modified = '2026-03-15 13:00:00+01:00' => true
        modified < 'yesterday' => CastFailed
        'TRUE' = true => true
        n = true => false
        nan > 0 => null
        9007199254740993 > 9007199254740992.0 => true
        table.columns = ['id', 'price'] => true
        table.columns = '' => false
        table.columns = nothing => null
        owners[0] = owners[0] => true
        owners < owners => CastFailed
        ",
    );
}

#[test]
fn logic_has_three_values() {
    check(
        "
        nothing = nothing => null
        nothing AND false => false
        nothing AND true => null
        nothing OR true => true
        NOT nothing => null
        true OR false AND false => true
        NOT n = 8 AND n = 7 => true
        n = 7 = true => true
        NOT nothing IS NULL => false
        n = 7 OR word > 5 => true
        n AND true => CastFailed
        absent IS NULL => true
        absent IS MISSING => true
        nothing IS MISSING => false
        blank IS NOT NULL => true
        (nothing > 1) IS NOT TRUE => true
        n BETWEEN 7 AND 8 AND true => true
        n NOT BETWEEN 1 AND 6 => true
        n BETWEEN nothing AND 6 => false
        ",
    );
}

#[test]
fn in_tests_constants_expressions_and_lists() {
    check(
        "
        n IN (9, 7, 1) => true
        text IN (100, 42, 5) => true
        n IN ('10', '7', '8') => true
        text IN ['b', '42', 'a'] => true
        word IN (1, 2) => false
        blank IN (1, 2) => null
        n NOT IN (1, NULL) => null
        n IN (1, NULL, 3 + 4) => true
        n IN (n) => true
        'price' IN table.columns => true
        'cost' NOT IN table.columns => true
        'price' IN absent => null
        'price' IN word => InvalidDataType
        ",
    );
}

#[test]
fn conditional_functions_evaluate_only_what_they_need() {
    check(
        r#"
        CASE WHEN n < 5 THEN word + 1 WHEN n < 9 THEN 'b' ELSE 'c' END => "b"
        CASE text WHEN 41 THEN 1 WHEN 42 THEN 2 END => 2
        CASE nothing WHEN NULL THEN 1 END => null
        COALESCE(absent, nothing, n, word + 1) => 7
        COALESCE(MISSING) => null
        COALESCE() => ParseUnexpectedToken
        NULLIF(1.0, 1) => null
        NULLIF(1, NULL) => 1
        NULLIF(MISSING, MISSING) => null
        NULLIF([1], [1]) => null
        NULLIF(1) => EvaluatorInvalidArguments
        "#,
    );
}

#[test]
fn casts_convert_or_fail() {
    check(
        r#"
        CAST(text AS INT) => 42
        CAST(' -3.9 ' AS INTEGER) => -3
        CAST('1e3' AS INT) => 1000
        CAST(blank AS INT) => null
        CAST(absent AS INT) => MISSING
        CAST(true AS INT) => 1
        CAST(word AS INT) => CastFailed
        CAST('1_000' AS INT) => CastFailed
        CAST('inf' AS FLOAT) => CastFailed
        CAST(1e19 AS INT) => IntegerOverflow
        CAST(nan AS INT) => IntegerOverflow
        float(text) + int('1') => 43.0
        CAST(1e-1 AS DECIMAL) => 0.1
        CAST(1e30 AS DECIMAL) => CastFailed
        CAST('2.345' AS DECIMAL(4, 2)) => 2.35
        CAST(n AS NUMERIC(4, 2)) => 7.00
        CAST(100 AS DECIMAL(4, 2)) => CastFailed
        CAST(n AS DECIMAL(2, 3)) => ParseInvalidTypeParam
        CAST(n AS BOOL) => true
        CAST('False' AS BOOL) => false
        CAST(1.50 AS STRING) => "1.50"
        CAST('2026-01-31' AS TIMESTAMP) => "2026-01-31T00:00:00Z"
        CAST(n AS BLOB) => ParseExpectedTypeName
        "#,
    );
}

#[test]
fn string_functions_count_characters() {
    check(
        r#"
        CHAR_LENGTH(word) => 5
        character_length(nothing) => null
        UPPER(word) = 'HÉLLO' AND LOWER('É') = 'é' => true
        SUBSTRING(word, 2, 2) => "él"
        SUBSTRING(word FROM 3) => "llo"
        SUBSTRING(word FROM -1 FOR 4) => "hé"
        SUBSTRING(word, -9223372036854775808) => "héllo"
        SUBSTRING(word, 9223372036854775807, 2) => ""
        SUBSTRING(UPPER(word), 5, 9) => "O"
        SUBSTRING(word, 1, nothing) => null
        SUBSTRING(word, 1, -1) => EvaluatorInvalidArguments
        TRIM('  a b ') => "a b"
        TRIM(LEADING FROM '  a ') => "a "
        TRIM(TRAILING FROM '  a ') => "  a"
        TRIM(BOTH '12' FROM '1121a21b22') => "a21b"
        TRIM('x' FROM 'xxx') => ""
        'it''s ' || n + 1 || '\' => "it's 8\\"
        word || nothing => null
        REVERSE(word) => UnsupportedFunction
        "#,
    );
    let set = "abc".repeat(30);
    assert_eq!(
        evaluate(&format!("TRIM('{set}' FROM 'caxbyb')")).unwrap(),
        "\"xby\""
    );
}

#[test]
fn like_has_two_wildcards_and_an_escape() {
    check(
        "
        word LIKE 'h_llo' => true
        word LIKE 'H%' => false
        key NOT LIKE '%.mov' => false
        '50%' LIKE '50!%' ESCAPE '!' => true
        '500' LIKE '50!%' ESCAPE '!' => false
        '_ar' LIKE '%_ar' ESCAPE '%' => true
        word LIKE SUBSTRING(word, 1, 2) || '%' => true
        n LIKE '7' => true
        nothing LIKE '%' => null
        word LIKE '%' ESCAPE NULL => null
        word LIKE 'a!' ESCAPE '!' => LikeInvalidInputs
        word LIKE 'a' ESCAPE '!!' => LikeInvalidInputs
        ",
    );
}

fn like_by_definition(pattern: &[char], text: &[char]) -> bool {
    match pattern {
        [] => text.is_empty(),
        ['%', rest @ ..] => (0..=text.len()).any(|skip| like_by_definition(rest, &text[skip..])),
        [first, rest @ ..] => {
            text.first()
                .is_some_and(|next| first == next || *first == '_')
                && like_by_definition(rest, &text[1..])
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4000))]

    #[test]
    fn like_agrees_with_its_definition(
        pattern in prop::collection::vec(prop::sample::select(vec!['a', 'é', '%', '_']), 0..7),
        text in prop::collection::vec(prop::sample::select(vec!['a', 'é']), 0..7),
    ) {
        let like = Like::new(&String::from_iter(&pattern), None).unwrap();
        let expected = like_by_definition(&pattern, &text);
        prop_assert_eq!(like.matches(&String::from_iter(&text)), expected);
    }
}

#[test]
fn timestamps_are_read_at_every_precision() {
    check(
        r#"
        `2007T` => "2007-01-01T00:00:00Z"
        `2007-02T` => "2007-02-01T00:00:00Z"
        `2007-02-23T12:14Z` => "2007-02-23T12:14:00Z"
        TO_TIMESTAMP('2007-02-23T12:14:33.079-08:00') => "2007-02-23T12:14:33.079-08:00"
        TO_TIMESTAMP('19530412T101112Z') => "1953-04-12T10:11:12Z"
        TIMESTAMP '2007-02-23 01:02:03.1234567891-0030' => "2007-02-23T01:02:03.123456789-00:30"
        UTCNOW() => "2026-03-15T12:00:00Z"
        TO_TIMESTAMP(blank) => null
        TO_TIMESTAMP('2007') => CastFailed
        TO_TIMESTAMP('2023-02-29') => CastFailed
        TO_TIMESTAMP('2007-02T12:14') => CastFailed
        TO_TIMESTAMP('2007-02-23T24:00') => CastFailed
        TO_TIMESTAMP('2007-02-23T12:14:3') => CastFailed
        TO_TIMESTAMP('2007-02-23T12:14+08:00Z') => CastFailed
        `soon` => LexerInvalidLiteral
        "#,
    );
    assert_eq!(Timestamp::from_unix_nanos(i128::MAX), None);
    assert_eq!(Timestamp::from_unix_millis(i64::MIN), None);
    let before = Timestamp::from_unix_millis(-1).unwrap();
    assert_eq!(before.to_string(), "1969-12-31T23:59:59.999Z");
}

#[test]
fn date_functions_follow_the_calendar() {
    check(
        r#"
        DATE_ADD(month, 13, `2010T`) => "2011-02-01T00:00:00Z"
        DATE_ADD(month, 1, `2024-01-31T`) => "2024-02-29T00:00:00Z"
        DATE_ADD(year, -1, `2024-02-29T`) => "2023-02-28T00:00:00Z"
        DATE_ADD(hour, -n, modified) => "2026-03-15T05:00:00Z"
        DATE_ADD(year, 8000, modified) => EvaluatorInvalidArguments
        DATE_ADD(second, 9223372036854775807, modified) => EvaluatorInvalidArguments
        DATE_ADD(month, -9223372036854775807, modified) => EvaluatorInvalidArguments
        DATE_ADD(week, 1, modified) => ParseExpectedDatePart
        DATE_DIFF(year, `2010T`, `2010-12-31T`) => 0
        DATE_DIFF(month, `2011T`, `2010T`) => -12
        DATE_DIFF(month, `2024-01-31T`, `2024-02-29T`) => 1
        DATE_DIFF(month, `2024-01-01T00:00+09:00`, `2024-01-31T20:00Z`) => 1
        DATE_DIFF(day, `2010-01-01T23:00`, `2010-01-02T01:00`) => 0
        DATE_DIFF(minute, modified, '2026-03-15T12:00+01:00') => -60
        EXTRACT(HOUR FROM `2017-01-02T03:04:05+07:08`) => 3
        EXTRACT(TIMEZONE_HOUR FROM `2017-01-02T03:04:05-07:08`) => -7
        EXTRACT(TIMEZONE_MINUTE FROM `2017-01-02T03:04:05+07:08`) => 8
        EXTRACT(YEAR FROM nothing) => null
        "#,
    );
}

#[test]
fn to_string_has_every_field() {
    check(
        r#"
        TO_STRING(modified, 'y yy yyyy M MM MMM MMMM MMMMM') => "2026 26 2026 3 03 Mar March M"
        TO_STRING(`2001-02-03T00:04:05Z`, 'd dd h hh H HH a') => "3 03 12 12 0 00 AM"
        TO_STRING(`2001-02-03T20:04:05Z`, 'h:m:s mm ss a') => "8:4:5 04 05 PM"
        TO_STRING(`2001-02-03T20:04:05.06Z`, 'S SS SSS n') => "0 06 060 60000000"
        TO_STRING(modified, 'X XXX x xx xxx') => "Z Z +00 +0000 +00:00"
        TO_STRING(`2001-02-03T20:04-07:30`, 'X XX XXXXX') => "-07 -0730 -07:30"
        TO_STRING(modified, 'dd''T''H ''o''''clock''') => "15T12 o'clock"
        TO_STRING(absent, 'Q') => EvaluatorInvalidTimestampFormatPatternSymbol
        TO_STRING(modified, '''y') => EvaluatorUnterminatedTimestampFormatPatternToken
        "#,
    );
}

#[test]
fn only_quoted_names_are_case_sensitive() {
    check(
        r#"
        S.N => 7
        s."N" => MISSING
        s."Twin" => 1
        s['twin'] => 2
        twin => AmbiguousFieldName
        s.owners[0]['first name'] => "Ada"
        owners[0]._id + owners[0]._id => 6
        owners[1]._id => MISSING
        _1.n => 7
        n.deeper => MISSING
        s.from => MISSING
        owners[*] => ParseInvalidPathComponent
        owners[-1] => ParseUnexpectedToken
        s._0 => InvalidColumnIndex
        "#,
    );
}

#[test]
fn long_numbers_keep_their_digits_or_are_refused() {
    check(
        "
        123456789012345678901234567890 => LexerInvalidLiteral
        '123456789012345678901234567890' + 1 => CastFailed
        CAST('123456789012345678901234567890' AS FLOAT) => 1.2345678901234568e29
        '00000000000000000000000000000000000009223372036854775808' + 0 => 9223372036854775808
        1234567890123456789.0123456789012345678 => 1234567890123456789.0123456789
        0.000000000000000000000000000000015 => 1.5e-32
        1_000 => LexerInvalidLiteral
        5e => LexerInvalidLiteral
        5 e => 5
        ",
    );
}

#[test]
fn a_string_compares_with_a_boolean_as_it_casts() {
    check(
        "
        '1' = true AND '0' = false AND text = true => true
        word = true => false
        ",
    );
}

#[test]
fn an_error_counts_only_if_no_other_term_decides() {
    check(
        "
        word > 5 OR n = 7 => true
        word > 5 AND n = 8 => false
        word > 5 OR n = 8 => CastFailed
        word > 5 OR nothing => CastFailed
        nothing OR word > 5 => CastFailed
        ",
    );
}

#[test]
fn sizes_have_units_days_are_whole_and_ilike_ignores_case_and_composition() {
    use crate::sql::{Predicate, Query, Timestamp};

    let parse = |text| Predicate::parse(text, Timestamp::EPOCH);
    for text in [
        "1GB = 1000000000 AND 1.5 kib = 1536 AND 2 * 1 TiB = 2199023255552 AND 7B = 7",
        "'Cafe\u{301} Noir' ILIKE 'CAFÉ%' AND 'CAFÉ' ILIKE 'caf_' AND 'cafe' NOT ILIKE 'café'",
        "'50%' ILIKE '50X%' ESCAPE 'X' AND 'ΟΔΟΣΑ' ILIKE 'οδος%'",
        "DATE('2026-12-28T23:59:59.999Z') = '2026-12-28'",
        "DATE('2026-12-29T00:30+01:00') BETWEEN '2026-12-27' AND DATE '2026-12-28'",
        "DATE('1969-12-31T12:00Z') = '1969-12-31' AND DATE(NULL) IS NULL",
    ] {
        let predicate = parse(text).unwrap();
        assert_eq!(predicate.matches(&Value::Missing), Ok(true), "{text}");
    }
    assert!(parse("date > 1 AND ilike = gb").is_ok());
    assert!(parse("a > 1Gig").unwrap_err().to_string().contains("GiB"));
    let query = Query::parse("SELECT 1 kb, a ilike FROM S3Object", Timestamp::EPOCH);
    assert_eq!(query.unwrap().names(), ["kb", "ilike"]);
}
