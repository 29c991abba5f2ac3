//! The description of a query, in the form that travels between processes.

use serde::{Deserialize, Serialize};

/// A query, with the formats of the object and the result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The `SELECT` statement. Every process parses it again.
    pub expression: String,
    /// The format of the object.
    pub input: Input,
    /// The compression of the object.
    pub compression: Compression,
    /// The format of the result.
    pub output: Output,
    /// The value of `UTCNOW()`, in milliseconds since the Unix epoch.
    pub now_millis: i64,
    /// The names in the CSV header, for a process that does not see the start of the object.
    pub header: Option<Vec<String>>,
}

impl Request {
    /// Describes a query of an uncompressed object, at the Unix epoch.
    pub fn new(expression: impl Into<String>, input: Input, output: Output) -> Self {
        Self {
            expression: expression.into(),
            input,
            compression: Compression::None,
            output,
            now_millis: 0,
            header: None,
        }
    }
}

/// The format of an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Input {
    /// Delimited text.
    Csv(CsvInput),
    /// JSON values, which may span lines.
    JsonDocument,
    /// One JSON value on each line.
    JsonLines,
    /// Apache Parquet.
    Parquet,
}

/// The compression of a whole object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compression {
    /// The object is plain text.
    #[default]
    None,
    /// One or more gzip members.
    Gzip,
    /// One or more bzip2 streams.
    Bzip2,
}

/// The format of a result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Output {
    /// Delimited text.
    Csv(CsvOutput),
    /// One JSON object for each row.
    Json(JsonOutput),
}

/// The meaning of the first record of a CSV object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileHeader {
    /// The first record is data.
    #[default]
    None,
    /// The first record is skipped.
    Ignore,
    /// The first record names the columns.
    Use,
}

/// The options of CSV input. The defaults are those of AWS.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CsvInput {
    /// The meaning of the first record.
    pub header: FileHeader,
    /// The character that starts a comment line, or empty for none. `None` stands for `#`, but
    /// refuses a comment that may be the header.
    pub comments: Option<String>,
    /// The character between fields.
    pub field_delimiter: String,
    /// The one or two characters between records. LF also stands for CRLF and CR.
    pub record_delimiter: String,
    /// The character around a quoted field, or empty if no field is quoted.
    pub quote: String,
    /// The character before a quote in a quoted field, or empty for the quote itself.
    pub quote_escape: String,
    /// Declares that quoted fields contain record delimiters, which rules out a scan range.
    pub allow_quoted_record_delimiter: bool,
}

impl Default for CsvInput {
    fn default() -> Self {
        Self {
            header: FileHeader::None,
            comments: None,
            field_delimiter: ",".into(),
            record_delimiter: "\n".into(),
            quote: "\"".into(),
            quote_escape: String::new(),
            allow_quoted_record_delimiter: false,
        }
    }
}

/// The options of CSV output. The defaults are those of AWS.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CsvOutput {
    /// Quotes every field, not only those that need it.
    pub quote_always: bool,
    /// The character between fields.
    pub field_delimiter: String,
    /// The one or two characters after each row.
    pub record_delimiter: String,
    /// The character around a quoted field, or empty to quote no field.
    pub quote: String,
    /// The character before a quote in a quoted field, or empty for the quote itself.
    pub quote_escape: String,
}

impl Default for CsvOutput {
    fn default() -> Self {
        Self {
            quote_always: false,
            field_delimiter: ",".into(),
            record_delimiter: "\n".into(),
            quote: "\"".into(),
            quote_escape: String::new(),
        }
    }
}

/// The options of JSON output. The defaults are those of AWS.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JsonOutput {
    /// The one or two characters after each row.
    pub record_delimiter: String,
}

impl Default for JsonOutput {
    fn default() -> Self {
        Self {
            record_delimiter: "\n".into(),
        }
    }
}
