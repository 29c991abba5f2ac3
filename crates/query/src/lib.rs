//! The SQL dialect of S3 Select and search, and the readers of CSV and JSON records.

pub mod select;
mod sql;

#[cfg(any(test, feature = "test-util"))]
pub use sql::fuzz_expression;
pub use sql::{
    Aggregates, Clause, Decimal, EXPRESSION_BYTES_MAX, Error, Name, Output, Path, Predicate, Query,
    Result, Row, Step, Test, Timestamp, Value, has_other_form,
};
