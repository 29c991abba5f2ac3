//! Parses the body of `SelectObjectContent`.
//!
//! Delimiters keep their exact text, because they are often white space. Keywords ignore case, and
//! an empty element means the default, as clients expect.

use std::ops::Range;

use enfilade_query::select::{
    Compression, CsvInput, CsvOutput, FileHeader, Input, JsonOutput, Output, Request,
};
use http::StatusCode;
use s3s::{S3Error, S3Result};

use crate::front::s3::errors;
use crate::store::text::xml::Element;

/// The names of the root element. AWS's examples use the second.
const ROOTS: [&str; 2] = ["SelectObjectContentRequest", "SelectRequest"];

const CONFLICT: &str = "ObjectSerializationConflict";
const INVALID: &str = "InvalidRequestParameter";
const MISSING: &str = "MissingRequiredParameter";

/// A parsed request.
#[derive(Debug)]
pub(super) struct Parameters {
    pub(super) request: Request,
    /// The offsets at which the selected records may start.
    pub(super) range: Option<Range<u64>>,
    pub(super) reports_progress: bool,
}

/// Parses a request for an object of `len` bytes. The expression is not examined yet.
///
/// # Errors
/// 400, with a message that names the element.
pub(super) fn parse(body: &[u8], len: u64) -> S3Result<Parameters> {
    let root = Element::parse_transient(body, &ROOTS)?;
    root.only(&[
        "Expression",
        "ExpressionType",
        "InputSerialization",
        "OutputSerialization",
        "RequestProgress",
        "ScanRange",
    ])?;
    let expression = required(&root, "Expression")?.string()?;
    let languages = [("SQL", ())];
    keyword(&root, "ExpressionType", "InvalidExpressionType", &languages)?
        .ok_or_else(|| refusal(&root, MISSING, "has no ExpressionType"))?;
    let (input, compression) = input(required(&root, "InputSerialization")?)?;
    let output = output(required(&root, "OutputSerialization")?)?;
    let mut request = Request::new(expression, input, output);
    request.compression = compression;
    let progress = |element: &Element| flag(element.only(&["Enabled"])?, "Enabled");
    Ok(Parameters {
        request,
        range: root.optional("ScanRange", |element| scan_range(element, len))?,
        reports_progress: root.optional("RequestProgress", progress)? == Some(true),
    })
}

fn input(element: &Element) -> S3Result<(Input, Compression)> {
    element.only(&["CompressionType", "CSV", "JSON", "Parquet"])?;
    let compressions = [
        ("NONE", Compression::None),
        ("GZIP", Compression::Gzip),
        ("BZIP2", Compression::Bzip2),
    ];
    let code = "InvalidCompressionFormat";
    let compression = keyword(element, "CompressionType", code, &compressions)?;
    let formats = [
        element.optional("CSV", csv_input)?,
        element.optional("JSON", json_input)?,
        element.optional("Parquet", |one| one.only(&[]).map(|_| Input::Parquet))?,
    ];
    let input = exactly_one(element, formats, "CSV, JSON and Parquet")?;
    let compression = compression.unwrap_or_default();
    if input == Input::Parquet && compression != Compression::None {
        let problem = "must not name a CompressionType for Parquet, which compresses its columns";
        return Err(refusal(element, code, problem));
    }
    Ok((input, compression))
}

fn csv_input(element: &Element) -> S3Result<Input> {
    element.only(&[
        "AllowQuotedRecordDelimiter",
        "Comments",
        "FieldDelimiter",
        "FileHeaderInfo",
        "QuoteCharacter",
        "QuoteEscapeCharacter",
        "RecordDelimiter",
    ])?;
    let headers = [
        ("NONE", FileHeader::None),
        ("IGNORE", FileHeader::Ignore),
        ("USE", FileHeader::Use),
    ];
    let header = keyword(element, "FileHeaderInfo", "InvalidFileHeaderInfo", &headers)?;
    let default = CsvInput::default();
    let exact = |name| element.optional(name, Element::string);
    Ok(Input::Csv(CsvInput {
        header: header.unwrap_or(default.header),
        // An empty value switches these two off.
        comments: exact("Comments")?,
        quote: exact("QuoteCharacter")?.unwrap_or(default.quote),
        quote_escape: text(element, "QuoteEscapeCharacter", default.quote_escape)?,
        field_delimiter: text(element, "FieldDelimiter", default.field_delimiter)?,
        record_delimiter: text(element, "RecordDelimiter", default.record_delimiter)?,
        allow_quoted_record_delimiter: flag(element, "AllowQuotedRecordDelimiter")?,
    }))
}

fn json_input(element: &Element) -> S3Result<Input> {
    let types = [
        ("DOCUMENT", Input::JsonDocument),
        ("LINES", Input::JsonLines),
    ];
    let input = keyword(element.only(&["Type"])?, "Type", "InvalidJsonType", &types)?;
    Ok(input.unwrap_or(Input::JsonDocument))
}

fn output(element: &Element) -> S3Result<Output> {
    element.only(&["CSV", "JSON"])?;
    let formats = [
        element.optional("CSV", csv_output)?,
        element.optional("JSON", json_output)?,
    ];
    exactly_one(element, formats, "CSV and JSON")
}

fn csv_output(element: &Element) -> S3Result<Output> {
    element.only(&[
        "FieldDelimiter",
        "QuoteCharacter",
        "QuoteEscapeCharacter",
        "QuoteFields",
        "RecordDelimiter",
    ])?;
    let modes = [("ASNEEDED", false), ("ALWAYS", true)];
    let always = keyword(element, "QuoteFields", "InvalidQuoteFields", &modes)?;
    let default = CsvOutput::default();
    Ok(Output::Csv(CsvOutput {
        quote_always: always.unwrap_or(default.quote_always),
        quote: element
            .optional("QuoteCharacter", Element::string)?
            .unwrap_or(default.quote),
        quote_escape: text(element, "QuoteEscapeCharacter", default.quote_escape)?,
        field_delimiter: text(element, "FieldDelimiter", default.field_delimiter)?,
        record_delimiter: text(element, "RecordDelimiter", default.record_delimiter)?,
    }))
}

fn json_output(element: &Element) -> S3Result<Output> {
    element.only(&["RecordDelimiter"])?;
    let default = JsonOutput::default();
    Ok(Output::Json(JsonOutput {
        record_delimiter: text(element, "RecordDelimiter", default.record_delimiter)?,
    }))
}

/// `End` is inclusive. Without `Start`, it is the length of a suffix.
fn scan_range(element: &Element, len: u64) -> S3Result<Range<u64>> {
    element.only(&["Start", "End"])?;
    let offset = |one: &Element| {
        u64::try_from(one.integer()?).map_err(|_| refusal(one, INVALID, "must not be negative"))
    };
    let start = element.optional("Start", offset)?;
    match (start, element.optional("End", offset)?) {
        (Some(start), Some(end)) if start <= end => Ok(start..end + 1),
        (Some(_), Some(_)) => Err(refusal(element, INVALID, "has its Start after its End")),
        (Some(start), None) => Ok(start..len.max(start)),
        (None, Some(suffix)) => Ok(len.saturating_sub(suffix)..len),
        (None, None) => Err(refusal(element, INVALID, "needs a Start or an End")),
    }
}

fn exactly_one<T>(
    element: &Element,
    formats: impl IntoIterator<Item = Option<T>>,
    names: &str,
) -> S3Result<T> {
    let mut formats = formats.into_iter().flatten();
    let refused = |code| refusal(element, code, &format!("needs exactly one of {names}"));
    match (formats.next(), formats.next()) {
        (Some(format), None) => Ok(format),
        (Some(_), Some(_)) => Err(refused(CONFLICT)),
        (None, _) => Err(refused(MISSING)),
    }
}

fn required<'a>(parent: &'a Element, name: &str) -> S3Result<&'a Element> {
    let missing = || refusal(parent, MISSING, &format!("has no {name}"));
    parent.child(name)?.ok_or_else(missing)
}

/// The exact text of a child, or `default` if it is absent or empty.
fn text(parent: &Element, name: &str, default: String) -> S3Result<String> {
    let text = parent.optional(name, Element::string)?;
    Ok(text.filter(|text| !text.is_empty()).unwrap_or(default))
}

fn flag(parent: &Element, name: &str) -> S3Result<bool> {
    let values = [("true", true), ("false", false)];
    Ok(keyword(parent, name, INVALID, &values)? == Some(true))
}

/// The meaning of the keyword in a child; `None` if the child is absent or empty.
fn keyword<T: Clone>(
    parent: &Element,
    name: &str,
    code: &str,
    keywords: &[(&str, T)],
) -> S3Result<Option<T>> {
    let Some(child) = parent.child(name)? else {
        return Ok(None);
    };
    let text = child.text()?.trim();
    match keywords.iter().find(|one| one.0.eq_ignore_ascii_case(text)) {
        Some((_, meaning)) => Ok(Some(meaning.clone())),
        None if text.is_empty() => Ok(None),
        None => {
            let names: Vec<&str> = keywords.iter().map(|one| one.0).collect();
            let problem = format!("must be {}", names.join(" or "));
            Err(refusal(child, code, &problem))
        }
    }
}

fn refusal(element: &Element, code: &str, problem: &str) -> S3Error {
    let text = format!("{} {problem}", element.path());
    errors::custom(code, StatusCode::BAD_REQUEST, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(input: &str, rest: &str) -> S3Result<Parameters> {
        let body = format!(
            "<SelectRequest><Expression>e</Expression><ExpressionType>sql</ExpressionType>\
             <InputSerialization>{input}</InputSerialization>\
             <OutputSerialization><JSON/></OutputSerialization>{rest}</SelectRequest>"
        );
        parse(body.as_bytes(), 100)
    }

    #[test]
    fn delimiters_keep_their_exact_text() {
        for (xml, expected) in [
            ("\t", "\t"),
            (" ", " "),
            ("\r\n", "\r\n"),
            ("&#13;&#10;", "\r\n"),
            ("\u{1}", "\u{1}"),
            ("", "\n"),
        ] {
            let csv = format!("<CSV><RecordDelimiter>{xml}</RecordDelimiter></CSV>");
            let expected = CsvInput {
                record_delimiter: expected.to_owned(),
                ..CsvInput::default()
            };
            assert_eq!(check(&csv, "").unwrap().request.input, Input::Csv(expected));
        }
    }

    #[test]
    fn a_scan_range_has_an_inclusive_end_or_is_a_suffix() {
        for (xml, expected) in [
            ("<Start>5</Start><End>9</End>", 5..10),
            ("<Start>5</Start>", 5..100),
            ("<Start>500</Start>", 500..500),
            ("<End>30</End>", 70..100),
            ("<End>300</End>", 0..100),
        ] {
            let parsed = check("<CSV/>", &format!("<ScanRange>{xml}</ScanRange>"));
            assert_eq!(parsed.unwrap().range, Some(expected));
        }
    }

    #[test]
    fn refusals_have_the_code_of_aws_and_name_the_element() {
        let backwards = "<ScanRange><Start>2</Start><End>1</End></ScanRange>";
        let negative = "<ScanRange><Start>-1</Start></ScanRange>";
        let zip = "<CSV/><CompressionType>ZIP</CompressionType>";
        for (input, rest, code, element) in [
            ("", "", MISSING, "InputSerialization"),
            ("<CSV/><JSON/>", "", CONFLICT, "InputSerialization"),
            (zip, "", "InvalidCompressionFormat", "CompressionType"),
            ("<JSON><Type>x</Type></JSON>", "", "InvalidJsonType", "Type"),
            ("<CSV><Tab/></CSV>", "", "MalformedXML", "CSV/Tab"),
            ("<CSV/>", backwards, INVALID, "ScanRange"),
            ("<CSV/>", negative, INVALID, "ScanRange/Start"),
            ("<CSV/>", "<ScanRange/>", INVALID, "ScanRange"),
        ] {
            let error = check(input, rest).unwrap_err();
            assert_eq!(error.code().as_str(), code, "{error}");
            assert!(error.message().unwrap().contains(element), "{error}");
        }
    }
}
