//! Parses the XML of S3, whose keys may hold characters that XML 1.0 forbids.

use quick_xml::escape::resolve_xml_entity;
use quick_xml::events::Event;

/// S3 responses nest four levels deep.
const DEPTH_MAX: usize = 16;
/// A page of 1,000 versions has about 15,000 elements.
const ELEMENTS_MAX: usize = 200_000;

/// The character that a reference such as `amp` or `#x1` stands for. Unlike quick-xml, it accepts
/// NUL, U+FFFE and U+FFFF.
pub fn character(reference: &str) -> Option<char> {
    let Some(number) = reference.strip_prefix('#') else {
        return resolve_xml_entity(reference)?.chars().next();
    };
    let (digits, radix) = match number.strip_prefix('x') {
        Some(digits) => (digits, 16),
        None => (number, 10),
    };
    if digits.starts_with('+') {
        return None;
    }
    char::from_u32(u32::from_str_radix(digits, radix).ok()?)
}

/// An element, without its namespace and attributes. Its text keeps all white space.
#[derive(Debug, Default)]
pub(crate) struct Element {
    pub(crate) name: String,
    pub(crate) text: String,
    pub(crate) children: Vec<Element>,
}

impl Element {
    /// Returns the root of a complete document.
    pub(crate) fn parse(document: &[u8]) -> Result<Self, &'static str> {
        const MALFORMED: &str = "the response is not well-formed XML";
        let document = std::str::from_utf8(document).map_err(|_| MALFORMED)?;
        let mut reader = quick_xml::Reader::from_str(document);
        reader.config_mut().expand_empty_elements = true;
        let (mut open, mut count) = (Vec::<Self>::new(), 0);
        loop {
            let more = match reader.read_event().map_err(|_| MALFORMED)? {
                Event::Start(start) => {
                    count += 1;
                    if open.len() == DEPTH_MAX || count > ELEMENTS_MAX {
                        return Err("the response has too many XML elements");
                    }
                    open.push(Self {
                        name: start.local_name().as_ref().to_owned(),
                        ..Self::default()
                    });
                    continue;
                }
                Event::End(_) => {
                    let closed = open.pop().ok_or(MALFORMED)?;
                    match open.last_mut() {
                        Some(parent) => parent.children.push(closed),
                        None => return Ok(closed),
                    }
                    continue;
                }
                Event::Text(text) => text.into_inner(),
                Event::CData(text) => text.into_inner(),
                Event::GeneralRef(name) => String::from(character(&name).ok_or(MALFORMED)?).into(),
                Event::Eof => return Err(MALFORMED),
                _ => continue,
            };
            if let Some(element) = open.last_mut() {
                element.text.push_str(&more);
            }
        }
    }

    /// The children with this name.
    pub(crate) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Self> {
        self.children.iter().filter(move |child| child.name == name)
    }

    /// The text of the first child with this name.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        let child = self.children.iter().find(|child| child.name == name)?;
        Some(&child.text)
    }

    /// The code and the first line of the message of an `Error` element.
    pub(crate) fn error_summary(&self) -> String {
        let code = self.get("Code").unwrap_or("error");
        match self.get("Message").and_then(|text| text.lines().next()) {
            Some(message) => format!("{code} ({})", message.trim_end_matches('.')),
            None => code.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_may_name_any_character() {
        let root = Element::parse(b"<K>&#x0;&#1;&#xFFFE;&#xffff;&#x1F600;&amp;</K>").unwrap();
        assert_eq!(root.text, "\0\u{1}\u{fffe}\u{ffff}\u{1F600}&");
        for reference in ["", "#", "#x", "#+1", "#x-1", "#xD800", "#x110000", "nbsp"] {
            assert_eq!(character(reference), None, "{reference}");
        }
    }
}
