//! The requests and responses of imports.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::model::jobs::Job;

/// The body of `POST buckets/{name}/import`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportRequest {
    /// The name of a registered remote bucket.
    pub from: String,
    /// Examines the source as the import would, and creates nothing.
    #[serde(default)]
    pub dry_run: bool,
    /// Finishes without the versions that cannot be read.
    #[serde(default)]
    pub skip_unreadable: bool,
    /// Finishes without the object locks and the encryption that cannot be kept.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_loss: bool,
}

/// The body of `POST imports/{name}/passes`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PassRequest {
    /// The name of a registered remote bucket.
    pub from: String,
    /// Reports what the pass would change, and changes nothing.
    #[serde(default)]
    pub dry_run: bool,
    /// Finishes without the versions that cannot be read.
    #[serde(default)]
    pub skip_unreadable: bool,
    /// Finishes without the object locks and the encryption that cannot be kept.
    #[serde(default)]
    pub accept_loss: bool,
    /// Does not compare the tags and locks of imported versions again.
    #[serde(default)]
    pub listing_only: bool,
    /// The number of versions that the pass may delete, even if they are a large share.
    #[serde(default)]
    pub allow_deletes: u64,
}

/// A pass that has started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImportPass {
    pub job: Job,
    /// The configurations of the source that the bucket does not get.
    pub not_kept: Vec<String>,
}

/// A bucket that follows a source, or has followed one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImportState {
    pub bucket: String,
    /// The name of the source, until that remote is removed.
    pub remote: Option<String>,
    /// The server of the source.
    pub endpoint: Option<String>,
    /// Whether the last pass found no difference from the source, and all data copied.
    pub settled: bool,
    /// Whether the bucket is writable, and passes are refused.
    pub cut_over: bool,
    /// The job of the pass that is running or paused.
    pub pass: Option<String>,
}

/// The body of `POST imports/{name}/cut-over`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CutOverRequest {
    /// Accepts an import that is not settled.
    pub force: bool,
}

/// The body of `POST imports/{name}/versions`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct VersionMapRequest {
    /// The `next` of the previous page.
    pub after: Option<String>,
}

/// A page of the imported versions whose ids have changed. It may be empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VersionMap {
    pub versions: Vec<MappedVersion>,
    /// `null` at the end.
    pub next: Option<String>,
}

/// The ids of a version at the source and here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MappedVersion {
    pub bucket: String,
    pub key: String,
    pub source_version_id: String,
    pub version_id: String,
    pub delete_marker: bool,
}
