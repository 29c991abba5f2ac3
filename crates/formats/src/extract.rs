//! The extractors: they find the type of a file and read fields from its headers and footers.
//!
//! [`extract_fields`] runs in the node. [`extract`] and the parsers below it run in the child.

mod audio;
mod boxes;
mod external;
mod image;
mod kind;
mod matroska;
mod mp4;
mod named;
mod ogg;
mod reader;
mod stream;
mod table;
#[cfg(test)]
mod tests;
mod wave;

use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};

pub use self::external::External;
use self::kind::{Format, Kind};
pub use self::named::{Program, ProgramRunner};
use self::reader::{Reader, damaged};
use crate::fields::{Extracted, FieldValue};
use crate::sandbox::RangeFile;
use crate::{Failure, Sandbox, Source};

/// Stored with each result. Raise it when an extractor starts to report different fields.
pub const EXTRACTOR_VERSION: u32 = 1;

/// Extracts the fields of one object, first with the built-in extractors and then with `external`.
///
/// Damage is part of the result. An `Err` is always transient, so the caller tries again later.
pub async fn extract_fields(
    sandbox: &Sandbox,
    source: &dyn Source,
    external: Option<&External>,
) -> Result<Extracted, Failure> {
    let mut found = Extracted::default();
    match sandbox.extract(source, &mut found).await {
        Ok(()) => {}
        Err(failure) if failure.is_transient() => return Err(failure),
        Err(failure) => report(&mut found, &failure.to_string()),
    }
    if let Some(external) = external {
        external.describe(sandbox, source, &mut found).await?;
    }
    Ok(found)
}

/// Runs the built-in extractors. `on_type` receives the file's type before its parser starts.
pub(crate) fn extract(file: &mut RangeFile, on_type: &dyn Fn(&Extracted)) -> Extracted {
    let mut found = Extracted::default();
    // A parser that panics on a damaged file must not take the fields found so far with it.
    let outcome = catch_unwind(AssertUnwindSafe(|| describe(file, on_type, &mut found)));
    match outcome {
        Ok(Ok(())) => {}
        Ok(Err(error)) if error.kind() == ErrorKind::UnexpectedEof => {
            report(&mut found, "the file is truncated");
        }
        Ok(Err(error)) => report(&mut found, &error.to_string()),
        Err(_) => report(&mut found, "its headers hold invalid values"),
    }
    found
}

fn describe(
    source: &RangeFile,
    on_type: &dyn Fn(&Extracted),
    found: &mut Extracted,
) -> io::Result<()> {
    let file = &mut Reader::new(source.clone());
    let kind = Kind::detect(file)?;
    kind.record(found);
    on_type(found);
    match kind.format {
        Format::Image(format) => image::describe(file, format, found),
        Format::Audio(format) => audio::describe(file, format, found),
        Format::Wave => wave::describe(file, found),
        Format::Ogg => ogg::describe(file, found),
        Format::Mp4 => mp4::describe(file, found),
        Format::Matroska => matroska::describe(file, found),
        Format::Text => table::describe(file, found),
        Format::Parquet => {
            let table = crate::parquet::describe(source).map_err(damaged)?;
            if let Some(rows) = table.rows.and_then(|rows| rows.try_into().ok()) {
                found.set("table.rows", FieldValue::Integer(rows));
            }
            found.set("table.columns", FieldValue::List(table.columns));
            Ok(())
        }
        Format::Opaque => Ok(()),
    }
}

fn report(found: &mut Extracted, cause: &str) {
    let kind = found.text("file.type").unwrap_or("unidentified");
    let cause = cause.trim_end().trim_end_matches('.');
    found.fail(format!(
        "cannot extract the fields of this {kind} object: {cause}. \
         Check the file, and upload it again if it is damaged"
    ));
}
