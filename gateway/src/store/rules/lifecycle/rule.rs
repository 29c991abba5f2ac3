//! The model of a lifecycle rule. It keeps the form in which the client wrote the rule, because
//! Terraform compares what it reads with what it stored.

use crate::store::text::tags::Tags;

pub(crate) const DAY_MS: u64 = 86_400_000;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Rule {
    /// Unique within the configuration. Empty only until one is generated.
    pub(crate) id: String,
    pub(crate) enabled: bool,
    pub(crate) filter: Filter,
    pub(crate) expiration: Option<Expiration>,
    pub(crate) transitions: Vec<Transition>,
    pub(crate) noncurrent_expiration: Option<Noncurrent>,
    /// With the storage class of each.
    pub(crate) noncurrent_transitions: Vec<(Noncurrent, String)>,
    /// Days after its creation at which an incomplete multipart upload is aborted.
    pub(crate) abort_upload_days: Option<u64>,
}

/// The objects that a rule applies to: those that meet all conditions.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Filter {
    pub(crate) form: FilterForm,
    pub(crate) prefix: Option<String>,
    /// In the client's order.
    pub(crate) tags: Vec<(String, String)>,
    pub(crate) larger_than: Option<u64>,
    pub(crate) smaller_than: Option<u64>,
}

/// The element that holds the conditions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FilterForm {
    /// The deprecated `Prefix` directly in the rule.
    Rule,
    /// At most one condition in `Filter`.
    Filter,
    /// Any conditions in `Filter/And`.
    And,
}

/// When an action on a current version is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Due {
    /// Days after the version was created.
    Days(u64),
    /// A midnight UTC, in milliseconds of Unix time.
    Date(u64),
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Expiration {
    pub(crate) due: Option<Due>,
    /// Whether to remove a delete marker that is the only version of its key.
    pub(crate) expired_delete_marker: Option<bool>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Transition {
    pub(crate) due: Due,
    pub(crate) storage_class: String,
}

/// When an action on a noncurrent version is due.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Noncurrent {
    /// Days after the version became noncurrent.
    pub(crate) days: u64,
    /// The number of newest noncurrent versions that are exempt.
    pub(crate) newer_versions: Option<u64>,
}

impl Filter {
    pub(crate) fn prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or_default()
    }

    /// Whether it tests tags or the size, which delete markers and uploads lack.
    pub(crate) const fn needs_object(&self) -> bool {
        !self.tags.is_empty() || self.larger_than.is_some() || self.smaller_than.is_some()
    }

    pub(crate) fn matches(&self, key: &str, len: u64, tags: &Tags) -> bool {
        key.starts_with(self.prefix())
            && self.larger_than.is_none_or(|bound| len > bound)
            && self.smaller_than.is_none_or(|bound| len < bound)
            && (self.tags.iter()).all(|(key, value)| tags.get(key) == Some(value))
    }
}

impl Due {
    /// The time for a version created at `created_ms`. As in S3, days end at the next midnight UTC,
    /// unless a day is shortened.
    pub(crate) fn at_ms(self, created_ms: u64, day_ms: u64) -> u64 {
        match self {
            Self::Days(days) if day_ms == DAY_MS => {
                (created_ms / DAY_MS + days + 1).saturating_mul(DAY_MS)
            }
            Self::Days(days) => created_ms.saturating_add(days * day_ms),
            Self::Date(ms) => ms,
        }
    }
}
