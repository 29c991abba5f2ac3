//! An encoded record as the row of an expression.
//!
//! A search examines millions of records and returns few. Most fields are therefore read in place.
//! The whole record is decoded only if the evaluation reaches a field that needs its residency.

use std::cell::OnceCell;

use enfilade_query::{Name, Path, Row, Value};

use super::field::{Field, value_of};
use super::layout::{self, Attributes, Head, Map};
use super::{Filter, accessed, class, location, timestamp};
use crate::api::encoding::{self, EncodingError};
use crate::api::record::{ObjectRecord, VersionKind};

/// A version that a filter examines.
pub(super) struct Candidate<'a> {
    filter: &'a Filter,
    key: &'a str,
    encoded: &'a [u8],
    head: Head<'a>,
    attributes: Attributes<'a>,
    /// Boxed, so that a candidate that never needs it is cheap to create.
    record: OnceCell<Result<Box<ObjectRecord>, EncodingError>>,
}

impl<'a> Candidate<'a> {
    pub(super) fn new(
        filter: &'a Filter,
        key: &'a str,
        encoded: &'a [u8],
    ) -> Result<Self, EncodingError> {
        let (head, attributes) = layout::split(encoded)?;
        Ok(Self {
            filter,
            key,
            encoded,
            head,
            attributes,
            record: OnceCell::new(),
        })
    }

    /// Evaluates the filter. Fails if the part of the record that it reads is malformed.
    pub(super) fn matches(self) -> Result<bool, EncodingError> {
        let mut predicate = self.filter.predicate.iter();
        let matches = self.head.kind == VersionKind::Object
            && predicate.all(|predicate| predicate.matches(&self) == Ok(true));
        self.record.into_inner().transpose().map(|_| matches)
    }

    fn record(&self) -> Option<&ObjectRecord> {
        let decoded = self.record.get_or_init(|| encoding::decode(self.encoded));
        decoded.as_deref().ok()
    }

    /// The result of a read in place. After a failure, decoding the record reports the damage.
    fn checked<T>(&self, read: Result<Option<T>, encoding::PostcardError>) -> Option<T> {
        read.unwrap_or_else(|_| self.record().and(None))
    }

    /// The value of the first entry of a map whose name is selected.
    fn find(&self, map: Map, select: impl Fn(&[u8]) -> bool) -> Option<&'a str> {
        self.checked(self.attributes.entry(map, select))
    }

    /// A tag with exactly this name, or else one that an unquoted name matches in another case.
    fn tag(&self, name: &Name) -> Option<&'a str> {
        let similar = |other: &[u8]| str::from_utf8(other).is_ok_and(|other| name.matches(other));
        self.find(Map::Tags, |other| other == name.text.as_bytes())
            .or_else(|| self.find(Map::Tags, similar))
    }

    fn value(&self, field: &Field) -> Option<Value<'_>> {
        Some(match field {
            Field::Key => self.key.into(),
            Field::Size => self.head.len.into(),
            Field::Modified => timestamp(self.head.modified_ms)?.into(),
            Field::Etag => self.head.etag.into(),
            Field::ContentType => (self.find(Map::Headers, |name| name == b"content-type")?).into(),
            Field::Meta(name) => (self.find(Map::Metadata, |one| one == name.as_bytes())?).into(),
            Field::Tag(name) => self.tag(name)?.into(),
            Field::Accessed => accessed(self.record()?)?.into(),
            Field::Class => class(self.record()?, &self.filter.tiers)?.into(),
            Field::Location => location(self.record()?).into(),
            Field::Extracted(name, index) => {
                let stored = self.checked(self.attributes.extracted(name))?;
                match (value_of(&stored).into_owned(), index) {
                    (value, None) => value,
                    (Value::List(items), Some(index)) => items.into_iter().nth(*index)?,
                    (_, Some(_)) => return None,
                }
            }
        })
    }
}

impl Row for Candidate<'_> {
    fn get(&self, column: usize, _: &Path) -> enfilade_query::Result<Value<'_>> {
        let field = self.filter.fields.get(column);
        let value = field.and_then(|field| self.value(field));
        Ok(value.unwrap_or(Value::Missing))
    }
}
