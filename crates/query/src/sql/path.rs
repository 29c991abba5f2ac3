//! Names, paths into a record, and the interface through which expressions read a record.

use std::fmt;

use super::error::{Error, Result, excerpt};
use super::value::Value;

/// One record, read lazily.
pub trait Row {
    /// The value at `path`, or [`Value::Missing`].
    ///
    /// `column` is the position of `path` in the `columns()` of the query or predicate, so a reader
    /// can resolve every path once and then ignore this argument.
    fn get(&self, column: usize, path: &Path) -> Result<Value<'_>>;
}

/// The name of a column or field, as a query spells it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name {
    /// The name without its quotes.
    pub text: String,
    /// Whether the name was quoted, which makes it case-sensitive.
    pub quoted: bool,
}

impl Name {
    /// Whether the name refers to a field called `candidate`.
    #[inline]
    pub fn matches(&self, candidate: &str) -> bool {
        if self.quoted {
            return self.text == candidate;
        }
        if self.text.is_ascii() {
            return self.text.eq_ignore_ascii_case(candidate);
        }
        let lower = self.text.chars().flat_map(char::to_lowercase);
        lower.eq(candidate.chars().flat_map(char::to_lowercase))
    }

    /// The zero-based position that an unquoted `_1`, `_2` and so on refers to.
    pub fn position(&self) -> Option<usize> {
        let digits = self.text.strip_prefix('_').filter(|_| !self.quoted)?;
        digits.parse::<usize>().ok()?.checked_sub(1)
    }

    /// The position of the one candidate that matches. Several matches are an error.
    pub fn find<'a>(&self, candidates: impl IntoIterator<Item = &'a str>) -> Result<Option<usize>> {
        let candidates = candidates.into_iter().enumerate();
        let mut found = candidates.filter(|(_, candidate)| self.matches(candidate));
        let Some((index, first)) = found.next() else {
            return Ok(None);
        };
        let Some((_, second)) = found.next() else {
            return Ok(Some(index));
        };
        let advice = match first == second {
            true => "the input has two fields of that name",
            false => "write the name in double quotes to match its case",
        };
        let [name, first, second] = [&self.text, first, second].map(excerpt);
        let message = format!("the name {name} matches both {first} and {second}; {advice}");
        Err(Error::new("AmbiguousFieldName", message))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.quoted {
            true => f.write_str(&excerpt(&self.text)),
            false => write!(f, "{:.64}", self.text),
        }
    }
}

/// One step into a value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Step {
    /// `.name` or `['name']`: a field of an object.
    Name(Name),
    /// `[0]`: an element of a list.
    Index(usize),
    /// `[*]`: every element of a list. Only `FROM` has wildcards.
    Elements,
    /// `.*`: every field of an object.
    Fields,
}

/// The place of a value in a record, without the table's alias.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Path {
    /// No steps mean the whole record.
    pub steps: Vec<Step>,
}

impl Path {
    /// The top-level field in which the path begins.
    pub fn first(&self) -> Option<&Name> {
        match self.steps.first() {
            Some(Step::Name(name)) => Some(name),
            _ => None,
        }
    }
}

/// Writes the path for a message: long names are cut, and control characters are escaped.
impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, step) in self.steps.iter().enumerate() {
            let dot = if position == 0 { "" } else { "." };
            match step {
                Step::Name(name) => write!(f, "{dot}{name}")?,
                Step::Index(index) => write!(f, "[{index}]")?,
                Step::Elements => f.write_str("[*]")?,
                Step::Fields => write!(f, "{dot}*")?,
            }
        }
        Ok(())
    }
}

impl Value<'_> {
    /// The value at the end of `steps`, or [`Value::Missing`]. A wildcard matches nothing.
    pub fn at(&self, steps: &[Step]) -> Result<Value<'_>> {
        let mut value = self;
        for step in steps {
            value = value.child(step)?;
        }
        Ok(value.borrowed())
    }

    fn child(&self, step: &Step) -> Result<&Self> {
        let child = match (step, self) {
            (Step::Name(name), Value::Object(fields)) => {
                let index = name.find(fields.iter().map(|(name, _)| &**name))?;
                index.map(|index| &fields[index].1)
            }
            (Step::Index(index), Value::List(items)) => items.get(*index),
            _ => None,
        };
        Ok(child.unwrap_or(const { &Value::Missing }))
    }
}

/// A JSON or Parquet record. `_1` is the record itself unless it has a field of that name.
impl Row for Value<'_> {
    fn get(&self, _column: usize, path: &Path) -> Result<Value<'_>> {
        match self.at(&path.steps)? {
            Value::Missing if path.first().and_then(Name::position) == Some(0) => {
                self.at(&path.steps[1..])
            }
            value => Ok(value),
        }
    }
}
