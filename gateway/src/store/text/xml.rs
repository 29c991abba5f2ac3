//! Small XML documents: a strict reader whose errors name the element, and a writer.

use std::fmt::Display;
use std::ops::RangeInclusive;

use bytes::Bytes;
use quick_xml::Reader;
use quick_xml::escape::{escape, resolve_xml_entity};
use quick_xml::events::{BytesRef, BytesStart, Event};

use super::{Code, Invalid, Parsed};

pub(crate) const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

/// With the two limits below, this bounds the memory of a parsed document.
const ELEMENTS_MAX: usize = 30_000;
const DEPTH_MAX: usize = 8;
const NAME_LEN_MAX: usize = 64;

/// An element with its text and children. Attributes and namespace prefixes are ignored.
#[derive(Debug)]
pub(crate) struct Element {
    name: String,
    /// For errors, such as `Tagging/TagSet/Tag[2]/Key`.
    path: String,
    text: String,
    children: Vec<Element>,
    allows_controls: bool,
}

impl Element {
    /// Parses a document whose root element has this name.
    ///
    /// # Errors
    /// `MalformedXML`, as for all other methods.
    pub(crate) fn parse(document: &[u8], root: &str) -> Parsed<Self> {
        Self::parse_with(document, &[root], false)
    }

    /// As [`Self::parse`], for a document that is never sent back to a client and may therefore
    /// contain control characters. Its root element has one of these names.
    pub(crate) fn parse_transient(document: &[u8], roots: &[&str]) -> Parsed<Self> {
        Self::parse_with(document, roots, true)
    }

    fn parse_with(document: &[u8], roots: &[&str], allows_controls: bool) -> Parsed<Self> {
        // The bottom of the stack stands for the document.
        let mut current = Self::named(String::new(), roots.join(" or "), allows_controls);
        let mut open = Vec::new();
        let document = str::from_utf8(document).map_err(|_| current.malformed("is not UTF-8"))?;
        let mut reader = Reader::from_str(document);
        reader.config_mut().expand_empty_elements = true;
        let mut elements = 0;
        loop {
            match reader.read_event().map_err(|cause| current.syntax(cause))? {
                Event::Start(start) => {
                    elements += 1;
                    if elements > ELEMENTS_MAX || open.len() == DEPTH_MAX {
                        return Err(current.malformed("has too many elements or levels"));
                    }
                    let child = current.open(&start)?;
                    open.push(std::mem::replace(&mut current, child));
                }
                Event::End(_) => {
                    let parent = open.pop().ok_or_else(|| current.syntax("stray end tag"))?;
                    let child = std::mem::replace(&mut current, parent);
                    current.children.push(child);
                }
                Event::Text(text) => current.append(&text)?,
                Event::CData(text) => current.append(&text)?,
                Event::GeneralRef(name) => current.append_reference(&name)?,
                Event::DocType(_) => return Err(current.syntax("a DOCTYPE is not allowed")),
                Event::Eof if open.is_empty() => break,
                Event::Eof => return Err(current.malformed("is not closed")),
                _ => {}
            }
        }
        let alone = current.children.len() == 1 && current.text.trim().is_empty();
        match current.children.pop() {
            Some(element) if alone && roots.contains(&element.name.as_str()) => Ok(element),
            _ => Err(current.malformed("must be the only root element")),
        }
    }

    fn named(name: String, path: String, allows_controls: bool) -> Self {
        Self {
            name,
            path,
            text: String::new(),
            children: Vec::new(),
            allows_controls,
        }
    }

    fn open(&self, start: &BytesStart<'_>) -> Parsed<Self> {
        let name = start.local_name();
        if name.as_ref().len() > NAME_LEN_MAX {
            return Err(self.malformed("has an element whose name is too long"));
        }
        let name = name.as_ref().escape_debug().to_string();
        // Repeated elements are adjacent in practice; counting only those keeps parsing linear.
        let previous = self.children.last().filter(|last| last.name == name);
        let path = match previous {
            _ if self.name.is_empty() => name.clone(),
            Some(previous) => format!("{}/{name}[{}]", self.path, previous.position() + 1),
            None => format!("{}/{name}", self.path),
        };
        Ok(Self::named(name, path, self.allows_controls))
    }

    /// The 1-based position among adjacent elements of the same name.
    fn position(&self) -> usize {
        let index = self.path.strip_suffix(']').and_then(|p| p.rsplit_once('['));
        let index = index.and_then(|(_, digits)| digits.parse::<u16>().ok());
        index.map_or(1, usize::from)
    }

    fn append(&mut self, text: &str) -> Parsed<()> {
        // No client could read the document back.
        if !self.allows_controls && text.contains(is_forbidden) {
            return Err(self.malformed("contains a control character"));
        }
        self.text.push_str(text);
        Ok(())
    }

    fn append_reference(&mut self, name: &BytesRef<'_>) -> Parsed<()> {
        let character = name.resolve_char_ref();
        if let Some(character) = character.map_err(|cause| self.syntax(cause))? {
            return self.append(character.encode_utf8(&mut [0; 4]));
        }
        match resolve_xml_entity(name) {
            Some(text) => self.append(text),
            None => Err(self.malformed("contains an unknown entity")),
        }
    }

    /// Checks that the element has no text, and no children other than those named.
    pub(crate) fn only(&self, names: &[&str]) -> Parsed<&Self> {
        let is_unknown = |child: &&Self| !names.contains(&child.name.as_str());
        let expected = || names.join(", ");
        match self.children.iter().find(is_unknown) {
            Some(child) => Err(child.malformed(format!("is unknown; expected {}", expected()))),
            None if self.text.trim().is_empty() => Ok(self),
            None => Err(self.malformed(format!("contains text; expected {}", expected()))),
        }
    }

    /// The path from the root, for error messages.
    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    /// The number of children.
    pub(crate) fn child_count(&self) -> usize {
        self.children.len()
    }

    /// The children with this name.
    pub(crate) fn all<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Self> {
        self.children.iter().filter(move |child| child.name == name)
    }

    /// A child that may appear at most once.
    pub(crate) fn child(&self, name: &str) -> Parsed<Option<&Self>> {
        let mut found = self.all(name);
        match (found.next(), found.next()) {
            (first, None) => Ok(first),
            _ => Err(self.malformed(format!("has more than one {name}"))),
        }
    }

    /// Parses a child that may appear at most once.
    pub(crate) fn optional<'a, T, E: From<Invalid>>(
        &'a self,
        name: &str,
        parse: impl FnOnce(&'a Self) -> Result<T, E>,
    ) -> Result<Option<T>, E> {
        self.child(name)?.map(parse).transpose()
    }

    /// A child that must appear exactly once.
    pub(crate) fn required(&self, name: &str) -> Parsed<&Self> {
        self.child(name)?
            .ok_or_else(|| self.malformed(format!("has no {name}")))
    }

    /// The exact text of an element without children.
    pub(crate) fn text(&self) -> Parsed<&str> {
        match self.children.first() {
            Some(child) => Err(child.malformed("is unknown; expected text")),
            None => Ok(&self.text),
        }
    }

    /// As [`Self::text`], but owned.
    pub(crate) fn string(&self) -> Parsed<String> {
        self.text().map(str::to_owned)
    }

    /// The keyword that the element contains.
    pub(crate) fn one_of(&self, keywords: &[&'static str]) -> Parsed<&'static str> {
        let text = self.text()?.trim();
        let found = keywords.iter().copied().find(|keyword| *keyword == text);
        found.ok_or_else(|| self.malformed(format!("must be {}", keywords.join(" or "))))
    }

    /// The integer that the element contains.
    pub(crate) fn integer(&self) -> Parsed<i64> {
        let integer = self.text()?.trim().parse();
        integer.map_err(|_| self.malformed("must be an integer"))
    }

    /// As [`Self::integer`], with `InvalidArgument` for a value outside `range`.
    pub(crate) fn integer_in(&self, range: RangeInclusive<u64>) -> Parsed<u64> {
        let value = u64::try_from(self.integer()?).ok();
        value.filter(|value| range.contains(value)).ok_or_else(|| {
            let problem = format!("must be from {} to {}", range.start(), range.end());
            self.error(Code::InvalidArgument, problem)
        })
    }

    /// The date that the element contains, in milliseconds of Unix time.
    pub(crate) fn date(&self) -> Parsed<u64> {
        super::iso8601::parse(self.text()?)
            .ok_or_else(|| self.malformed("must be a date such as 2030-01-01T00:00:00Z"))
    }

    /// An error whose message is the element's path followed by `problem`.
    pub(crate) fn error(&self, code: Code, problem: impl Display) -> Invalid {
        let message = format!("{} {problem}", self.path);
        Invalid { code, message }
    }

    /// As [`Self::error`], with the code `MalformedXML`.
    pub(crate) fn malformed(&self, problem: impl Display) -> Invalid {
        self.error(Code::MalformedXML, problem)
    }

    fn syntax(&self, cause: impl Display) -> Invalid {
        let cause = cause.to_string().replace(char::is_control, " ");
        self.malformed(format!("is not well-formed XML: {cause:.200}"))
    }
}

/// Whether XML 1.0 has no way to represent a character. A key may hold it nevertheless.
pub(crate) const fn is_forbidden(character: char) -> bool {
    matches!(character, '\0'..='\u{1f}' | '\u{fffe}' | '\u{ffff}')
        && !matches!(character, '\t' | '\n' | '\r')
}

/// Writes an element that holds text.
pub(crate) fn leaf(name: &str, text: impl Display) -> String {
    parent(name, &[escape(text.to_string()).into_owned()])
}

/// Writes an element around children that are written already.
pub(crate) fn parent(name: &str, children: &[String]) -> String {
    format!("<{name}>{}</{name}>", children.concat())
}

/// As [`parent`], for the root element of a document.
pub(crate) fn document(root: &str, children: &[String]) -> Bytes {
    let (declaration, children) = (
        r#"<?xml version="1.0" encoding="UTF-8"?>"#,
        children.concat(),
    );
    format!("{declaration}<{root} xmlns=\"{NAMESPACE}\">{children}</{root}>").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(document: &str) -> Parsed<Vec<String>> {
        let root = Element::parse(document.as_bytes(), "A")?;
        let items = root.only(&["B"])?.all("B");
        items.map(|item| item.required("C")?.string()).collect()
    }

    #[test]
    fn a_document_is_read_as_an_editor_saves_it() {
        let document = "\u{feff}<?xml version=\"1.0\"?>\r\n<!-- c -->\r\n<A xmlns=\"n\">\r\n\
                        <B><C> a&amp;&#x3c;<![CDATA[&]]></C></B><B><C/></B></A>\r\n";
        assert_eq!(values(document).unwrap(), [" a&<&", ""]);
    }

    #[test]
    fn errors_name_the_element() {
        let deep = "<A>".repeat(DEPTH_MAX + 1);
        let wide = format!("<A>{}</A>", "<B/>".repeat(ELEMENTS_MAX));
        for (document, expected) in [
            ("", "A must be the only root element"),
            ("<Z/>", "A must be the only root element"),
            ("<A/><A/>", "A must be the only root element"),
            ("<A><B>", "A/B is not closed"),
            ("<A><B></C></A>", "A/B is not well-formed"),
            ("<!DOCTYPE A><A/>", "DOCTYPE"),
            ("<A><X/></A>", "A/X is unknown; expected B"),
            ("<A>x</A>", "A contains text"),
            ("<A><B><C/></B><B><C/></B><B/></A>", "A/B[3] has no C"),
            ("<A><B><C/><C/></B></A>", "A/B has more than one C"),
            ("<A><B><C><D/></C></B></A>", "A/B/C/D is unknown"),
            ("<A><B><C>&#1;</C></B></A>", "A/B/C contains a control"),
            (
                "<A><B><C>&x;</C></B></A>",
                "A/B/C contains an unknown entity",
            ),
            (&deep, "too many elements or levels"),
            (&wide, "too many elements or levels"),
        ] {
            let error = values(document).unwrap_err();
            assert_eq!(error.code, Code::MalformedXML);
            assert!(error.message.contains(expected), "{error}");
        }
    }
}
