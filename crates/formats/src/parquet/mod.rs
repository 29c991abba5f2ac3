//! Parquet files: their columns for extraction, and their rows for S3 Select.
//!
//! The parquet crate decodes pages. This module assembles rows itself, because the crate's row
//! reader copies every value and panics on several logical types.

mod chunk;
mod column;
mod footer;
mod layout;
mod pages;
mod scalar;
mod scan;
mod statistics;
#[cfg(test)]
pub(crate) mod tests;
mod thrift;

pub(crate) use footer::describe;
pub(crate) use scan::select;

/// The error is the cause, worded for the owner of the file.
type Result<T> = std::result::Result<T, String>;

fn cause(error: parquet::errors::ParquetError) -> String {
    match error {
        parquet::errors::ParquetError::General(text) => text,
        other => other.to_string(),
    }
}
