//! S3 Select over streams of CSV and JSON text.
//!
//! A [`Request`] compiles to a [`Plan`]. A [`Scanner`] takes the bytes of an object in order and
//! writes the result. A storage node can do the scanner's work for one unit with [`filter_unit`],
//! and the scanner joins those results with [`Scanner::accept`]. [`Rows`] is the last stage alone,
//! for records that another reader decodes.

mod compression;
mod csv;
mod encoding;
mod json;
mod plan;
mod reader;
mod request;
mod rows;
mod scanner;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod unit;
mod writer;

pub use plan::Plan;
pub use request::{
    Compression, CsvInput, CsvOutput, FileHeader, Input, JsonOutput, Output, Request,
};
pub use rows::Rows;
pub use scanner::Scanner;
pub use unit::{Filtered, filter_unit};

/// The longest record of the input or the result, without its delimiter. AWS has the same limit.
pub const RECORD_BYTES_MAX: usize = 1 << 20;

/// One call of a [`Scanner`] returns after the row that takes its output to this many bytes.
pub const OUTPUT_BATCH: usize = 256 << 10;

/// The memory to reserve for one [`Scanner`]: the bzip2 tables, an unfinished record, and a batch
/// of output that ends with the longest row. The values of one record are extra, but exist only
/// during a call.
pub const MEMORY_MAX: usize = 8 << 20;
