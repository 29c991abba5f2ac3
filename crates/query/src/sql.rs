//! The SQL dialect of S3 Select, which search shares. `docs/reference/sql.md` is its reference.
//!
//! [`Query`] is a `SELECT` statement and [`Predicate`] is a condition alone. Both read their input
//! through [`Row`], one column at a time, and both are deterministic: the current time is fixed
//! when the text is parsed.

mod aggregate;
mod clause;
mod compare;
mod error;
mod expression;
mod function;
#[cfg(any(test, feature = "test-util"))]
mod fuzz;
mod like;
mod number;
mod parser;
mod path;
mod pattern;
mod scope;
mod statement;
mod sum;
#[cfg(test)]
mod tests;
mod timestamp;
mod value;

pub use aggregate::Aggregates;
pub use clause::{Clause, Test};
pub use error::{Error, Result};
pub use function::has_other_form;
#[cfg(any(test, feature = "test-util"))]
pub use fuzz::fuzz_expression;
pub use parser::EXPRESSION_BYTES_MAX;
pub use path::{Name, Path, Row, Step};
pub use rust_decimal::Decimal;
pub use statement::{Output, Predicate, Query};
pub use timestamp::Timestamp;
pub use value::Value;
