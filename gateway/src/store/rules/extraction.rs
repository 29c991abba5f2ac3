//! The extraction setting of a bucket.

use enfilade_formats::EXTRACTOR_VERSION;
use enfilade_meta::api::document::Unreadable;
use enfilade_meta::api::document::from_json;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, Documents};
use enfilade_meta::api::extension::{Extensions, KeySource};
use enfilade_meta::api::extracted::Extracted;
use enfilade_meta::api::record::{ObjectRecord, VersionKind};
use enfilade_meta::typed_document;
use enfilade_placement::BucketId;
use serde::{Deserialize, Serialize};

/// The kind of the bucket document that holds a [`Setting`] as JSON.
pub(crate) const KIND: &str = "extraction";

/// The objects of a bucket whose fields are extracted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Setting {
    /// Whether extraction is on.
    pub enabled: bool,
    /// Whether it includes SSE-S3 and SSE-KMS objects, whose fields are stored unencrypted.
    pub encrypted: bool,
    /// Fields from an earlier round are extracted again.
    pub(crate) round: u32,
}

typed_document!(Setting, KIND, from_json);

/// The step that makes a version agree with a [`Setting`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Extract,
    /// Removes the fields of an encrypted version.
    Remove,
}

impl Setting {
    /// The setting of a bucket.
    pub fn of(documents: &Documents, bucket: BucketId) -> Result<Self, Unreadable> {
        Ok(documents.read_of(bucket)?.unwrap_or_default())
    }

    /// Whether a version with these extensions may have fields.
    pub(crate) fn permits(self, extensions: &Extensions) -> bool {
        let encryption = extensions.encryption();
        encryption.is_none_or(|one| self.encrypted && one.source != KeySource::Customer)
    }

    /// The step that a version needs, if any.
    pub(crate) fn step(self, record: &ObjectRecord) -> Option<Step> {
        let extracted = record.extensions().extracted();
        if !self.permits(record.extensions()) {
            return extracted.map(|_| Step::Remove);
        }
        let is_current = |stored: &Extracted| {
            stored.round >= self.round && stored.extractor >= EXTRACTOR_VERSION
        };
        let is_due = record.kind == VersionKind::Object && !extracted.is_some_and(is_current);
        (self.enabled && is_due).then_some(Step::Extract)
    }

    pub(crate) fn put(self, bucket: BucketId) -> DocumentEdit {
        let body = serde_json::to_vec(&self).expect("a setting has only flags and numbers");
        DocumentEdit::put(DocumentKey::bucket(bucket, KIND), body)
    }
}
