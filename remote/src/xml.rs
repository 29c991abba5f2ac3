//! Parses the XML responses of a remote into a tree.

use quick_xml::escape::unescape;
use quick_xml::events::Event;

/// S3 responses nest four levels deep.
const DEPTH_MAX: usize = 16;
/// A page of 1,000 versions has about 15,000 elements.
const ELEMENTS_MAX: usize = 200_000;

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
                Event::GeneralRef(name) => {
                    let reference = format!("&{};", &*name);
                    let text = unescape(&reference).map_err(|_| MALFORMED)?;
                    text.into_owned().into()
                }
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
