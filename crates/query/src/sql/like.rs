//! The patterns of `LIKE`, matched without backtracking.

use super::error::{Error, Result, excerpt};

/// A part between two `%` that holds `_` is tried at every position, so its length is limited.
pub(super) const SEARCHED_BYTES_MAX: usize = 256;

/// A pattern, cut at each `%`.
#[derive(Debug)]
pub(super) struct Like {
    first: Segment,
    middle: Vec<Segment>,
    /// `None` if the pattern has no `%`.
    last: Option<Segment>,
    extra_passes: usize,
}

/// Literal text, cut at each `_`.
#[derive(Debug, Default)]
struct Segment {
    head: String,
    /// Each of these follows one arbitrary character.
    rest: Vec<String>,
}

impl Like {
    pub(super) fn new(pattern: &str, escape: Option<&str>) -> Result<Self> {
        let invalid = |cause: &str| {
            let message = format!("the LIKE pattern {} {cause}", excerpt(pattern));
            Error::new("LikeInvalidInputs", message)
        };
        if escape.is_some_and(|escape| escape.chars().count() != 1) {
            return Err(invalid("needs an ESCAPE of exactly one character"));
        }
        let escape = escape.and_then(|escape| escape.chars().next());
        let (mut segments, mut segment) = (Vec::new(), Segment::default());
        let mut characters = pattern.chars();
        while let Some(character) = characters.next() {
            match character {
                _ if Some(character) == escape => {
                    let next = characters.next();
                    let next = next.filter(|next| ['%', '_', character].contains(next));
                    let cause = "may escape only %, _ and the escape character";
                    segment.push(next.ok_or_else(|| invalid(cause))?);
                }
                '%' if segment.len() == 0 && !segments.is_empty() => {}
                '%' => segments.push(std::mem::take(&mut segment)),
                '_' => segment.rest.push(String::new()),
                _ => segment.push(character),
            }
        }
        let (first, last) = match segments.is_empty() {
            true => (segment, None),
            false => (segments.remove(0), Some(segment)),
        };
        let searched = segments.iter().filter(|part| !part.rest.is_empty());
        let extra_passes = searched.map(Segment::len).max().unwrap_or(0);
        if extra_passes > SEARCHED_BYTES_MAX {
            return Err(invalid(&format!(
                "has more than {SEARCHED_BYTES_MAX} bytes with _ between two %; shorten that part"
            )));
        }
        Ok(Self {
            first,
            middle: segments,
            last,
            extra_passes,
        })
    }

    /// The most times that a match reads a byte of the text again.
    pub(super) fn extra_passes(&self) -> usize {
        self.extra_passes
    }

    pub(super) fn matches(&self, text: &str) -> bool {
        let Some(text) = self.first.strip_prefix(text) else {
            return false;
        };
        let Some(last) = &self.last else {
            return text.is_empty();
        };
        // The earliest match of each part leaves the most text for the others.
        let after = |text| self.middle.iter().try_fold(text, |text, s| s.skip(text));
        last.strip_suffix(text).and_then(after).is_some()
    }
}

impl Segment {
    fn push(&mut self, character: char) {
        let literal = self.rest.last_mut().unwrap_or(&mut self.head);
        literal.push(character);
    }

    fn len(&self) -> usize {
        self.head.len() + self.rest.iter().map(|text| text.len() + 1).sum::<usize>()
    }

    fn strip_prefix<'a>(&self, text: &'a str) -> Option<&'a str> {
        let text = text.strip_prefix(&self.head)?;
        self.rest.iter().try_fold(text, |text, literal| {
            text.strip_prefix(|_| true)?.strip_prefix(literal)
        })
    }

    fn strip_suffix<'a>(&self, text: &'a str) -> Option<&'a str> {
        let text = self.rest.iter().try_rfold(text, |text, literal| {
            text.strip_suffix(literal)?.strip_suffix(|_| true)
        })?;
        text.strip_suffix(&self.head)
    }

    /// The text after the first match.
    fn skip<'a>(&self, text: &'a str) -> Option<&'a str> {
        if self.rest.is_empty() {
            return text.split_once(&self.head).map(|(_, after)| after);
        }
        let mut starts = text.char_indices();
        starts.find_map(|(start, _)| self.strip_prefix(&text[start..]))
    }
}
