//! Tests of the readers, the writers and the scanner, through whole queries.

mod compression;
mod csv;
mod json;
mod units;

use super::testing::{check_paths_agree, run};
use super::{CsvInput, CsvOutput, FileHeader, Input, JsonOutput, Output, Request};

const ALL: &str = "SELECT * FROM S3Object";
const COUNT: &str = "SELECT COUNT(*) FROM S3Object";

fn to_json(expression: &str, input: Input) -> Request {
    Request::new(expression, input, Output::Json(JsonOutput::default()))
}

fn to_csv(expression: &str, input: Input) -> Request {
    Request::new(expression, input, Output::Csv(CsvOutput::default()))
}

fn csv_with(change: impl FnOnce(&mut CsvInput)) -> Input {
    let mut csv = CsvInput::default();
    change(&mut csv);
    Input::Csv(csv)
}

fn plain() -> Input {
    csv_with(|_| {})
}

fn named() -> Input {
    csv_with(|csv| csv.header = FileHeader::Use)
}

/// Returns the result or the error of a query, after checking that every path gives the same.
fn answer(request: &Request, object: impl AsRef<[u8]>) -> String {
    let object = object.as_ref();
    let pieces: &[usize] = if object.len() < 1000 {
        &[1, 2, 3, 7, 16]
    } else {
        &[300_000]
    };
    for &piece in pieces {
        check_paths_agree(request, object, piece);
    }
    match run(request, object) {
        Ok(output) => String::from_utf8(output).unwrap(),
        Err(error) => format!("{}: {error}", error.code()),
    }
}

#[track_caller]
fn assert_fails(request: &Request, object: impl AsRef<[u8]>, start: &str) {
    let answer = answer(request, object);
    assert!(answer.starts_with(start), "{answer:.300}");
}
