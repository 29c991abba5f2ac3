//! Translates the identities and the policies of a MinIO server.
//!
//! MinIO reads the same policy differently. What has no exact translation is narrowed and named, so
//! that nobody gains a permission. docs/operations/minio-identities.md lists the differences.

mod actions;
mod conditions;
mod export;
mod policy;
mod resources;
mod zip;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use export::read_export;
pub use policy::bucket_policy;

use crate::directory::KeyLimits;

/// The largest export, in bytes.
pub const EXPORT_LEN_MAX: usize = 8 << 20;

/// The most bytes of its files together: more than one change of identities can hold.
const CONTENT_LEN_MAX: usize = 16 << 20;

/// Why an export is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ExportError {
    /// The archive or one of its files cannot be read.
    #[error("the identity export is damaged: {0}; run `mc admin cluster iam export` again")]
    Damaged(String),
    /// The archive or its content exceeds the limit.
    #[error(
        "the identity export exceeds {} MiB, or {} MiB unpacked; check that it is the file from \
         `mc admin cluster iam export`, and remove unused service accounts",
        EXPORT_LEN_MAX >> 20,
        CONTENT_LEN_MAX >> 20
    )]
    TooLarge,
}

/// A translated export.
pub struct Export {
    /// What can be kept.
    pub identities: Identities,
    /// One line for each thing that cannot.
    pub not_kept: Vec<String>,
}

/// A translated policy.
#[derive(Debug)]
pub struct Translation {
    /// Its text, unless it has no effect.
    pub policy: Option<String>,
    /// One line for each part that cannot be kept.
    pub not_kept: Vec<String>,
}

/// The identities of another server, by their names there. They include secret keys.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Identities {
    /// The text of each policy.
    pub policies: BTreeMap<String, String>,
    /// The policies of each group.
    pub groups: BTreeMap<String, BTreeSet<String>>,
    /// The users.
    pub users: BTreeMap<String, SourceUser>,
}

/// A user of another server.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SourceUser {
    /// Whether its keys are refused.
    pub disabled: bool,
    /// The groups that it belongs to.
    pub groups: BTreeSet<String>,
    /// The attached policies.
    pub policies: BTreeSet<String>,
    /// Its own key and its service accounts, by access key id.
    pub keys: BTreeMap<String, SourceKey>,
}

/// An access key of another server.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SourceKey {
    /// The secret key.
    pub secret_key: String,
    /// Whether the key is refused.
    pub disabled: bool,
    /// Its expiry and its policy.
    pub limits: KeyLimits,
}
