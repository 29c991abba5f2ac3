//! Readers of binary file formats, and the limited child process in which they run.

mod extract;
mod fields;
mod parquet;
mod sandbox;

pub use extract::{EXTRACTOR_VERSION, External, Program, ProgramRunner, extract_fields};
pub use fields::{Extracted, FieldValue};
pub use sandbox::{
    Failure, Limits, ParquetScan, Sandbox, Source, SourceError, can_hide_files, run_if_child,
};
