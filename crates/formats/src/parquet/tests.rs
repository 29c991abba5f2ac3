//! Files with chosen schemas and levels. `tests/clients/test_select_duckdb.py` covers the files of
//! real writers.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use enfilade_query::select::{Input, JsonOutput, Output, Request};
use parquet::basic::Compression;
use parquet::column::writer::ColumnWriter;
use parquet::data_type::ByteArray;
use parquet::file::metadata::{ParquetMetaDataReader, ParquetMetaDataWriter};
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;

use super::describe;
use crate::sandbox::RangeFile;
use crate::{Failure, Limits, Sandbox};

#[derive(Clone)]
enum Data {
    Integers(Vec<i64>),
    Doubles(Vec<f64>),
    Bytes(Vec<Vec<u8>>),
}

/// The values of a leaf column, and its definition and repetition levels.
#[derive(Clone)]
struct Leaf(Data, Vec<i16>, Vec<i16>);

fn integers(values: impl IntoIterator<Item = i64>) -> Leaf {
    Leaf(Data::Integers(values.into_iter().collect()), vec![], vec![])
}

fn doubles(values: &[f64]) -> Leaf {
    Leaf(Data::Doubles(values.to_vec()), vec![], vec![])
}

fn arrays<T: AsRef<[u8]>>(values: &[T]) -> Leaf {
    let values = values.iter().map(|value| value.as_ref().to_vec());
    Leaf(Data::Bytes(values.collect()), vec![], vec![])
}

impl Leaf {
    fn levels(self, definitions: &[i16], repetitions: &[i16]) -> Self {
        Self(self.0, definitions.to_vec(), repetitions.to_vec())
    }

    fn write(&self, writer: &mut ColumnWriter<'_>) {
        let def = (!self.1.is_empty()).then_some(&*self.1);
        let rep = (!self.2.is_empty()).then_some(&*self.2);
        macro_rules! write_as {
            ($writer:ident, $values:ident, $convert:expr) => {
                $writer.write_batch(&$values.iter().map($convert).collect::<Vec<_>>(), def, rep)
            };
        }
        let array = |value: &Vec<u8>| ByteArray::from(value.clone());
        match (writer, &self.0) {
            (ColumnWriter::Int32ColumnWriter(w), Data::Integers(v)) => {
                write_as!(w, v, |v| *v as i32)
            }
            (ColumnWriter::Int64ColumnWriter(w), Data::Integers(v)) => w.write_batch(v, def, rep),
            (ColumnWriter::FloatColumnWriter(w), Data::Doubles(v)) => {
                write_as!(w, v, |v| *v as f32)
            }
            (ColumnWriter::DoubleColumnWriter(w), Data::Doubles(v)) => w.write_batch(v, def, rep),
            (ColumnWriter::ByteArrayColumnWriter(w), Data::Bytes(v)) => write_as!(w, v, array),
            (ColumnWriter::FixedLenByteArrayColumnWriter(w), Data::Bytes(v)) => {
                write_as!(w, v, |v| array(v).into())
            }
            _ => panic!("the data does not fit the schema"),
        }
        .unwrap();
    }
}

fn file(fields: &str, groups: &[Vec<Leaf>]) -> Bytes {
    let schema = Arc::new(parse_message_type(&format!("message m {{ {fields} }}")).unwrap());
    let properties = WriterProperties::builder()
        .set_compression(Compression::SNAPPY)
        .set_data_page_row_count_limit(1000);
    let writer = SerializedFileWriter::new(Vec::new(), schema, Arc::new(properties.build()));
    let mut writer = writer.unwrap();
    for leaves in groups {
        let mut group = writer.next_row_group().unwrap();
        for leaf in leaves {
            let mut column = group.next_column().unwrap().unwrap();
            leaf.write(column.untyped());
            column.close().unwrap();
        }
        group.close().unwrap();
    }
    writer.into_inner().unwrap().into()
}

/// Columns `a` and `b`, where `a` counts from 0 and `b` is `-a`.
pub(crate) fn numbers(groups: i64, rows: i64) -> Bytes {
    let group = |index| {
        let a = index * rows..(index + 1) * rows;
        vec![integers(a.clone()), integers(a.map(|a| -a))]
    };
    let groups: Vec<_> = (0..groups).map(group).collect();
    file("required int64 a; required int64 b;", &groups)
}

pub(crate) fn request(expression: &str) -> Request {
    let output = Output::Json(JsonOutput::default());
    Request::new(expression, Input::Parquet, output)
}

/// The output, and the bytes read.
async fn run(
    file: &Bytes,
    expression: &str,
    range: Option<Range<u64>>,
) -> Result<(String, u64), Failure> {
    let sandbox = Sandbox::in_process(Limits::select(0));
    let source = Arc::new(file.clone());
    let mut scan = sandbox.select(request(expression), range, source).await?;
    let mut output = Vec::new();
    while let Some(part) = scan.next().await? {
        output.extend_from_slice(&part);
    }
    Ok((String::from_utf8(output).unwrap(), scan.scanned()))
}

async fn check(file: &Bytes, expression: &str, rows: &[&str]) -> u64 {
    let (output, scanned) = run(file, expression, None).await.unwrap();
    assert_eq!(output.lines().collect::<Vec<_>>(), rows, "{expression}");
    scanned
}

#[tokio::test]
async fn only_the_needed_columns_and_row_groups_are_read() {
    let file = numbers(10, 3000);
    let size = file.len() as u64;
    let both = "SELECT SUM(a + b) AS n FROM S3Object";
    assert!(check(&file, both, &[r#"{"n":0}"#]).await <= size);
    let one = "SELECT MAX(a) AS n FROM S3Object";
    assert!(check(&file, one, &[r#"{"n":29999}"#]).await < size * 6 / 10);
    let group = "SELECT * FROM S3Object WHERE a = 7000";
    assert!(check(&file, group, &[r#"{"a":7000,"b":-7000}"#]).await < size / 8);
    let first = "SELECT a FROM S3Object LIMIT 1";
    assert!(check(&file, first, &[r#"{"a":0}"#]).await < size / 15);
    let count = "SELECT COUNT(*) AS n FROM S3Object";
    assert!(check(&file, count, &[r#"{"n":30000}"#]).await < size / 50);
}

#[tokio::test]
async fn scan_ranges_that_cover_the_file_return_each_row_once() {
    let file = numbers(7, 20);
    let (whole, _) = run(&file, "SELECT a FROM S3Object", None).await.unwrap();
    let mut parts = Vec::new();
    for start in (0..file.len() as u64).step_by(500) {
        let part = run(&file, "SELECT a FROM S3Object", Some(start..start + 500));
        parts.push(part.await.unwrap().0);
    }
    assert_eq!(parts.concat(), whole);
    assert!(parts.iter().all(|part| part.len() < whole.len()));
}

#[tokio::test]
async fn statistics_never_hide_a_matching_row() {
    let fields = "required int32 u (UINT_32); required int64 w (UINT_64); required double f; \
                  optional int32 n; required fixed_len_byte_array(2) d (DECIMAL(4,2)); \
                  required binary s (UTF8);";
    let leaves = vec![
        integers([1, -1]),
        integers([1, -1]),
        doubles(&[5.0, f64::NAN]),
        integers([3]).levels(&[1, 0], &[]),
        arrays(&[100i16.to_be_bytes(), (-250i16).to_be_bytes()]),
        arrays(&["10", "9"]),
    ];
    let file = file(fields, &[leaves]);
    for condition in [
        "u = 4294967295",
        "w > 9223372036854775807",
        "n IS NULL",
        "n IS NULL OR n > 3",
        "d < -2",
        "d = 1",
        "s = 9",
        "s > 9.5",
    ] {
        let expression = format!("SELECT COUNT(*) AS n FROM S3Object WHERE {condition}");
        check(&file, &expression, &[r#"{"n":1}"#]).await;
    }
    for condition in ["f <> 5", "NOT f <= 5", "f > 5", "f NOT BETWEEN 4 AND 6"] {
        let pruned = format!("SELECT u FROM S3Object WHERE {condition}");
        let unpruned = format!("{pruned} OR u + 1 = 0");
        let expected = run(&file, &unpruned, None).await.unwrap().0;
        assert_eq!(run(&file, &pruned, None).await.unwrap().0, expected);
    }
}

#[tokio::test]
async fn logical_types_become_values_of_the_language() {
    let wide = |unscaled: i128| arrays(&[unscaled.to_be_bytes()]);
    let cases = [
        ("float v", doubles(&[0.1]), "0.1"),
        ("int64 v (UINT_64)", integers([-1]), "18446744073709551615"),
        ("int32 v (DECIMAL(5,2))", integers([-12345]), "-123.45"),
        (
            "fixed_len_byte_array(16) v (DECIMAL(38,30))",
            wide(-15 * 10i128.pow(29)),
            "-1.5000000000000000000000000000",
        ),
        (
            "int32 v (TIME_MILLIS)",
            integers([3_723_500]),
            r#""01:02:03.5""#,
        ),
        (
            "fixed_len_byte_array(16) v (DECIMAL(38,18))",
            wide(-123_456_789_012_123_456_789_012_345_678),
            "-123456789012.12345678901234568",
        ),
        ("binary v", arrays(&[b"a\xffb"]), r#""a\\xFFb""#),
        (
            "fixed_len_byte_array(2) v (FLOAT16)",
            arrays(&[[0x00, 0xbe]]),
            "-1.5",
        ),
        (
            "fixed_len_byte_array(16) v (UUID)",
            wide(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff),
            r#""00112233-4455-6677-8899-aabbccddeeff""#,
        ),
    ];
    for (field, leaf, expected) in cases {
        let file = file(&format!("required {field};"), &[vec![leaf]]);
        let row = format!(r#"{{"v":{expected}}}"#);
        check(&file, "SELECT * FROM S3Object", &[&row]).await;
    }
}

#[tokio::test]
async fn long_decimals_keep_their_integer_digits() {
    let id = 10i128.pow(30);
    // 2.5 with 38 digits after the point exceeds an `i128`.
    let wide = 25 * 10u128.pow(37);
    let wide = [(0u8, wide), (0xff, wide.wrapping_neg())];
    let wide = wide.map(|(sign, low)| [&[sign][..], &low.to_be_bytes()[..]].concat());
    let fields = "required fixed_len_byte_array(16) id (DECIMAL(38,0)); \
                  required fixed_len_byte_array(16) cost (DECIMAL(38,2)); \
                  required fixed_len_byte_array(17) ratio (DECIMAL(40,38)); \
                  required fixed_len_byte_array(17) total (DECIMAL(40,0));";
    let leaves = vec![
        arrays(&[id + 1, id + 2].map(i128::to_be_bytes)),
        arrays(&[-100 * id - 5, 5].map(i128::to_be_bytes)),
        arrays(&wide),
        arrays(&wide),
    ];
    let file = file(fields, &[leaves]);
    for (list, condition, value) in [
        ("id", "cost < 0".to_owned(), format!(r#""{}""#, id + 1)),
        ("cost", "ratio = 2.5".to_owned(), format!(r#""-{id}.05""#)),
        ("cost", format!("id = '{}'", id + 2), "0.05".to_owned()),
        (
            "total",
            "ratio = -2.5".to_owned(),
            format!(r#""-25{}""#, "0".repeat(37)),
        ),
    ] {
        let expression = format!("SELECT {list} AS v FROM S3Object WHERE {condition}");
        check(&file, &expression, &[&format!(r#"{{"v":{value}}}"#)]).await;
    }
}

#[tokio::test]
async fn every_layout_of_a_list_is_assembled() {
    let cases = [
        (
            "repeated int32 v;",
            integers([1, 2]).levels(&[1, 1, 0], &[0, 1, 0]),
            ["[1,2]", "[]"],
        ),
        (
            "optional group v (LIST) { repeated int32 element; }",
            integers([1, 2]).levels(&[2, 2, 0], &[0, 1, 0]),
            ["[1,2]", "null"],
        ),
        (
            "required group v (LIST) { repeated group array { required int32 x; } }",
            integers([1]).levels(&[1, 0], &[0, 0]),
            [r#"[{"x":1}]"#, "[]"],
        ),
        (
            "required group v (LIST) { repeated group array (LIST) { repeated int32 array; } }",
            integers([1, 2, 3]).levels(&[2, 2, 2, 1], &[0, 2, 1, 0]),
            ["[[1,2],[3]]", "[[]]"],
        ),
        (
            "optional group v (LIST) { repeated group list { optional int32 element; } }",
            integers([1]).levels(&[3, 2, 1], &[0, 1, 0]),
            ["[1,null]", "[]"],
        ),
        (
            "required group v (MAP) { repeated group key_value { required int32 key; } }",
            integers([1, 2]).levels(&[1, 1, 0], &[0, 1, 0]),
            ["[1,2]", "[]"],
        ),
    ];
    for (field, leaf, values) in cases {
        let [first, second] = values.map(|value| format!(r#"{{"v":{value}}}"#));
        let file = file(field, &[vec![leaf]]);
        check(&file, "SELECT * FROM S3Object", &[&first, &second]).await;
    }
}

#[tokio::test]
async fn columns_that_disagree_about_a_list_are_a_fault() {
    let leaves = vec![
        integers([1, 2, 3]).levels(&[1, 1, 1], &[0, 0, 1]),
        integers([1, 2, 3]).levels(&[1, 1, 1], &[0, 1, 0]),
    ];
    let fields = "repeated group v { required int32 x; required int32 y; }";
    let result = run(&file(fields, &[leaves]), "SELECT * FROM S3Object", None).await;
    assert!(matches!(result, Err(Failure::Fault(_))), "{result:?}");
}

#[tokio::test]
async fn an_unknown_column_is_refused() {
    let file = numbers(1, 1);
    check(&file, "SELECT A AS n FROM S3Object", &[r#"{"n":0}"#]).await;
    for rest in [
        "c FROM S3Object",
        "a FROM S3Object WHERE \"A\" = 0",
        "_2 FROM S3Object",
    ] {
        let result = run(&file, &format!("SELECT {rest}"), None).await;
        let is_refused = matches!(&result, Err(Failure::Query(e)) if e.code() == "MissingHeaders");
        assert!(is_refused, "{result:?}");
    }
}

#[tokio::test]
async fn a_dictionary_offset_of_zero_is_ignored() {
    let sound = numbers(1, 3);
    let metadata = ParquetMetaDataReader::new().parse_and_finish(&sound);
    let mut builder = metadata.unwrap().into_builder();
    let mut groups = builder.take_row_groups();
    let chunk = &mut groups[0].columns_mut()[0];
    let changed = chunk.clone().into_builder().set_data_page_offset(4);
    *chunk = changed.set_dictionary_page_offset(Some(0)).build().unwrap();
    let metadata = builder.set_row_groups(groups).build();
    let mut file = sound.to_vec();
    let writer = ParquetMetaDataWriter::new(&mut file, &metadata);
    writer.finish().unwrap();
    let expression = "SELECT SUM(a) AS n FROM S3Object";
    check(&file.into(), expression, &[r#"{"n":3}"#]).await;
}

#[tokio::test]
async fn an_error_names_the_row_of_the_file_after_skipped_row_groups() {
    let expression = "SELECT 1 / (a - 25) FROM S3Object WHERE a > 22";
    let failure = run(&numbers(3, 10), expression, None).await.unwrap_err();
    assert!(matches!(failure, Failure::Query(_)), "{failure:?}");
    assert!(failure.to_string().contains("record 26"), "{failure}");
}

#[tokio::test]
async fn a_damaged_or_truncated_file_is_never_a_transient_failure() {
    let sound = numbers(2, 10);
    for index in 0..sound.len() {
        let mut damaged = sound.to_vec();
        damaged[index] ^= 0x15;
        let result = run(&damaged.into(), "SELECT * FROM S3Object", None).await;
        assert!(!result.is_err_and(|failure| failure.is_transient()));
    }
    for len in [0, 4, 11, sound.len() / 2, sound.len() - 1] {
        let result = run(&sound.slice(..len), "SELECT * FROM S3Object", None).await;
        assert!(matches!(result, Err(Failure::Fault(_))), "{result:?}");
    }
}

#[test]
fn a_description_has_the_columns_and_unless_the_footer_is_huge_the_rows() {
    for (groups, rows) in [(3, Some(3)), (7000, None)] {
        let table = describe(&RangeFile::from_bytes(numbers(groups, 1))).unwrap();
        assert_eq!(table.columns, ["a", "b"]);
        assert_eq!(table.rows, rows);
    }
}
