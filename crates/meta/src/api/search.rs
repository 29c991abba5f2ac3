//! The search of current versions by an expression, which partitions evaluate.

mod candidate;
mod field;
mod layout;
mod mistakes;
#[cfg(test)]
mod tests;

use enfilade_placement::BucketId;
use enfilade_query::{Predicate, Timestamp};
use serde::{Deserialize, Serialize};

use self::candidate::Candidate;
use self::field::Field;
use super::encoding::{self, EncodingError};
use super::key::RowPrefix;
use super::record::ObjectRecord;
use super::residency::{CopyState, RemoteId};

pub use self::field::value_of;

/// A condition on objects, in the form in which it is sent. The receiver compiles it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Condition {
    /// The expression. A blank one matches every object.
    pub expression: String,
    /// The value of `UTCNOW()`, in milliseconds of Unix time.
    pub now_ms: u64,
    /// The names of the tiers, which are the classes of migrated objects.
    pub tiers: Vec<(RemoteId, String)>,
}

/// The reason why an expression cannot be used for a search.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid search expression: {0}")]
pub struct InvalidExpression(String);

/// A compiled [`Condition`].
#[derive(Debug)]
pub struct Filter {
    predicate: Option<Predicate>,
    /// The field of each column of the predicate.
    fields: Vec<Field>,
    tiers: Vec<(RemoteId, String)>,
}

impl Filter {
    /// Parses the expression, and resolves its names.
    ///
    /// # Errors
    /// When the expression does not parse, names an unknown field, or confuses types.
    pub fn new(condition: &Condition) -> Result<Self, InvalidExpression> {
        let text = &condition.expression;
        let now = timestamp(condition.now_ms).unwrap_or(Timestamp::EPOCH);
        let predicate = (!text.trim().is_empty()).then(|| Predicate::parse(text, now));
        let predicate = predicate.transpose();
        let predicate = predicate.map_err(|error| InvalidExpression(error.to_string()))?;
        let columns = predicate.iter().flat_map(Predicate::columns);
        let fields: Vec<_> = columns.map(Field::of).collect::<Result<_, _>>()?;
        if let Some(predicate) = &predicate {
            field::check_types(predicate, &fields)?;
        }
        Ok(Self {
            fields,
            predicate,
            tiers: condition.tiers.clone(),
        })
    }

    /// Like [`Self::new`], for a new request, in which `\*` and `\?` stand for `*` and `?`. Also
    /// returns the condition to store or send.
    ///
    /// # Errors
    /// Also when a part of the expression is valid, but unlikely to mean what was typed.
    pub fn of_typed(typed: &Condition) -> Result<(Self, Condition), InvalidExpression> {
        let with = |expression| Condition {
            expression,
            ..typed.clone()
        };
        let condition = with(mistakes::unescape(&typed.expression));
        let filter = Self::new(&condition)?;
        let found = match condition == *typed {
            true => mistakes::of(&filter),
            false => mistakes::of(&Self::new(&with(mistakes::mask(&typed.expression)))?),
        };
        match found.is_empty() {
            true => Ok((filter, condition)),
            false => Err(InvalidExpression(found.join(". Also, "))),
        }
    }

    /// Describes the texts that miss keys or values whose accents are stored in another form.
    pub fn warnings(&self) -> Vec<String> {
        mistakes::accents(self)
    }

    /// Whether the expression reads a tag.
    pub fn reads_tags(&self) -> bool {
        self.fields.iter().any(|one| matches!(one, Field::Tag(_)))
    }

    /// Whether the expression reads the content type or user metadata.
    pub fn reads_headers(&self) -> bool {
        let mut fields = self.fields.iter();
        fields.any(|one| matches!(one, Field::ContentType | Field::Meta(_)))
    }

    /// Whether a version matches. Delete markers do not, nor do versions on which the evaluation
    /// fails.
    pub fn matches(&self, key: &str, record: &ObjectRecord) -> bool {
        self.matches_encoded(key, &encoding::encode(record)) == Ok(true)
    }

    /// Like [`Self::matches`], and decodes only as much of the record as the expression reads.
    pub(crate) fn matches_encoded(&self, key: &str, record: &[u8]) -> Result<bool, EncodingError> {
        Candidate::new(self, key, record)?.matches()
    }
}

/// The value of the field `location`.
pub fn location(record: &ObjectRecord) -> &'static str {
    let mut verified = record.residency().in_state(CopyState::Verified);
    match (record.is_local(), verified.next()) {
        (false, _) => "migrated",
        (true, Some(_)) => "premigrated",
        (true, None) => "local",
    }
}

/// The value of the field `class`: the tier that a version was migrated to, or else the class of
/// its local data. `None` for a tier that is not among `tiers`.
pub fn class<'a>(record: &'a ObjectRecord, tiers: &'a [(RemoteId, String)]) -> Option<&'a str> {
    let Some(tier) = record.residency().class else {
        return Some(record.extensions().class_name());
    };
    let named = tiers.iter().find(|(id, _)| *id == tier);
    named.map(|(_, name)| name.as_str())
}

/// The value of a field that holds a time. `None` after the year 9999.
pub fn timestamp(unix_ms: u64) -> Option<Timestamp> {
    Timestamp::from_unix_millis(i64::try_from(unix_ms).ok()?)
}

/// The value of the field `accessed`. `None` if no read was recorded.
pub fn accessed(record: &ObjectRecord) -> Option<Timestamp> {
    let unix_ms = record.residency().accessed_ms;
    timestamp(unix_ms).filter(|_| unix_ms > 0)
}

/// Selects a page of a search.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SearchQuery {
    /// The bucket.
    pub bucket: BucketId,
    /// Only keys that begin with this.
    pub prefix: String,
    /// Only rows from this one on. The default precedes all keys.
    pub from: RowPrefix,
    /// The condition that objects must meet.
    pub condition: Condition,
    /// Maximum number of matches per partition; clamped to between 1 and
    /// [`super::query::PAGE_MAX`].
    pub limit: u32,
    /// A partition ends its page once it has examined this many bytes of rows.
    pub scanned_max: u64,
}

impl SearchQuery {
    /// The first row to examine, and the first row after the prefix.
    pub(crate) fn span(&self) -> (RowPrefix, Option<Vec<u8>>) {
        let first = RowPrefix::of_keys_from(self.bucket, &self.prefix);
        let end = first.after();
        (first.max(self.from.clone()), end)
    }
}

/// One page of a search. It is bounded in time and in bytes, so an empty page can have a successor.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SearchPage {
    /// The keys and records of the current versions that match, in key order.
    pub matches: Vec<(String, ObjectRecord)>,
    /// The bytes of the rows that were examined.
    pub scanned: u64,
    /// The next page's [`SearchQuery::from`]; `None` at the end of the bucket or prefix.
    pub next: Option<RowPrefix>,
}
