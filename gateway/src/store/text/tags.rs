//! Sets of tags, in XML and in headers.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::xml::{Element, document, leaf, parent};
use super::{Code, Parsed};

/// Tag values by key.
pub(crate) type Tags = BTreeMap<String, String>;

/// S3's limits. Lengths are in UTF-16 code units.
pub(crate) const OBJECT_TAGS_MAX: usize = 10;

const KEY_LEN_MAX: usize = 128;

const VALUE_LEN_MAX: usize = 256;

/// Adds a tag to a set of at most `max`, or describes what is wrong with it.
pub(crate) fn insert(tags: &mut Tags, key: &str, value: &str, max: usize) -> Result<(), String> {
    let len = |text: &str| text.encode_utf16().count();
    let is_illegal = |c: char| c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}');
    if !(1..=KEY_LEN_MAX).contains(&len(key)) {
        Err(format!("must have a Key of 1 to {KEY_LEN_MAX} characters"))
    } else if len(value) > VALUE_LEN_MAX {
        Err(format!(
            "has a Value of more than {VALUE_LEN_MAX} characters"
        ))
    } else if key.contains(is_illegal) || value.contains(is_illegal) {
        Err("has a control character in a Key or Value".to_owned())
    } else if key.starts_with("aws:") {
        Err("has a Key with the reserved prefix aws:".to_owned())
    } else if tags.len() == max {
        Err(format!("exceeds the limit of {max} tags"))
    } else if tags.insert(key.to_owned(), value.to_owned()).is_some() {
        Err(format!("repeats the Key {key:?}"))
    } else {
        Ok(())
    }
}

/// Parses a `Tag` element and adds it to a set of at most `max`.
///
/// # Errors
/// `MalformedXML` or `InvalidTag`.
pub(crate) fn add_element(tags: &mut Tags, tag: &Element, max: usize) -> Parsed<()> {
    let key = tag.only(&["Key", "Value"])?.required("Key")?.text()?;
    insert(tags, key, tag.required("Value")?.text()?, max)
        .map_err(|problem| tag.error(Code::InvalidTag, problem))
}

/// Encodes tags as the value of `x-amz-tagging`.
pub(crate) fn to_header(tags: &Tags) -> String {
    let mut header = form_urlencoded::Serializer::new(String::new());
    header.extend_pairs(tags).finish()
}

/// Encodes tags as a `Tagging` document.
pub(crate) fn to_document(tags: &Tags) -> Bytes {
    let tag = |(key, value)| parent("Tag", &[leaf("Key", key), leaf("Value", value)]);
    document(
        "Tagging",
        &[parent("TagSet", &Vec::from_iter(tags.iter().map(tag)))],
    )
}
