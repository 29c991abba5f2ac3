//! Recovery after a metadata restore, in the admin API (PROTOCOLS 9).

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The progress of recovery after a metadata restore.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Recovery {
    pub state: RecoveryState,
    /// The start time of the backup, in seconds of Unix time; 0 if unknown.
    pub backup_time: u64,
    /// The number of drives, excluding replaced ones.
    pub drives: usize,
    /// The number of drives that have reported all their shards.
    pub drives_told: usize,
    /// The remaining retention time of unreferenced data; `null` unless the state is `kept`.
    pub kept_seconds: Option<u64>,
    /// Whether the nodes have yet to load some partitions.
    pub loading: bool,
    /// The enclosures that must start, or be marked out, before partitions are loaded.
    pub awaited: Vec<u32>,
    /// The reasons that nodes cannot load their partitions.
    pub load_failures: Vec<String>,
    /// Whether lifecycle rules are paused, as after any restore but that of the latest state.
    pub expiry_paused: bool,
    /// `null` unless the cluster is recovering, and has loaded its partitions.
    pub verdict: Option<Verdict>,
}

/// Whether a restore has every write up to the requested point that any source proves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Completeness {
    Complete,
    Incomplete,
    #[default]
    Unknown,
}

/// The judgement of a restore.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = RestoreVerdict)]
pub struct Verdict {
    pub state: Completeness,
    /// The Unix time up to which the loaded states have every write, in seconds.
    pub time: Option<u64>,
    pub losses: Vec<Loss>,
    /// The drives whose sources were not read.
    pub missing_drives: Vec<String>,
    /// The checks that have not ended.
    pub pending: Vec<String>,
    /// The buckets that hold the files of NAS volumes.
    pub nas_buckets: Vec<String>,
    /// The blobs that no record names and no commit mark proves: failed uploads, or writes that
    /// were acknowledged in the last seconds.
    pub unproven_blobs: u64,
    /// A way to lose less.
    pub advice: Option<String>,
}

/// Writes that a restore lacks, or may lack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = RestoreLoss)]
pub struct Loss {
    /// The partition, or 0 for buckets and settings.
    pub group: u32,
    /// The first key of its range, as `BUCKET/KEY`; empty at the beginning.
    pub first_key: String,
    /// The first key after the range; `null` at the end.
    pub end_key: Option<String>,
    /// The writes were made after this Unix time, in seconds.
    pub from_time: Option<u64>,
    /// They were made up to this time.
    pub to_time: Option<u64>,
    /// The number of log entries that are missing, of which some are no writes; 0 if unknown.
    pub log_entries: u64,
    /// The number of objects and parts on the drives that no record names.
    pub blobs: u64,
    pub cause: String,
}

/// `POST /admin/v1/restore/finish`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FinishRequest {
    /// Finishes without waiting for absent drives.
    #[serde(default)]
    pub force: bool,
    /// Also ends the retention of unreferenced data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub discard_newer: bool,
    /// Finishes although the verdict is not `complete`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_lost_writes: bool,
}

/// `POST /admin/v1/restore/newer`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewerRequest {
    /// The `next` cursor of the previous page.
    #[serde(default)]
    pub after: Option<NewerCursor>,
}

/// A position in the listing of blobs on drives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewerCursor {
    pub volume: u64,
    /// The last blob examined in the volume; `null` starts at its beginning.
    pub blob: Option<String>,
}

/// A page of blobs on drives that no record references.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct NewerPage {
    /// May be empty even if more pages follow.
    pub blobs: Vec<NewerBlob>,
    /// The number of shards skipped because their drives did not respond.
    pub silent: usize,
    /// The cursor of the next page; `null` on the last page.
    pub next: Option<NewerCursor>,
}

/// An unreferenced blob: it was written after the backup, or never acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NewerBlob {
    /// The bucket's name, or its id if the backup does not contain the bucket.
    pub bucket: String,
    pub key: String,
    /// Whether the blob is a part of a multipart upload.
    pub part: bool,
    /// The blob id: 32 hexadecimal digits.
    pub blob: String,
    pub volume: u64,
    /// The size on drives, including parity.
    pub stored: u64,
    /// Whether the drives know that its write was committed.
    pub committed: bool,
    #[serde(skip)]
    pub(crate) partition: enfilade_placement::PartitionId,
}

/// A page of a bucket's lost data.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct GonePage {
    /// May be empty even if more pages follow.
    pub blobs: Vec<GoneBlob>,
    /// The versions whose remote copies are gone, and that have no readable local data.
    pub versions: Vec<GoneVersion>,
    /// The number of versions that may be lost, but whose remote did not respond.
    pub unchecked: u64,
    /// The cursor of the next page; `null` on the last page.
    #[schema(value_type = Option<Object>)]
    pub next: Option<crate::model::extents::Cursor>,
}

/// A version whose remote copies are gone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GoneVersion {
    pub bucket: String,
    pub key: String,
    pub version_id: String,
}

/// A referenced blob that cannot be read in full.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GoneBlob {
    pub bucket: String,
    /// The key of the object, version or upload that owns the blob.
    pub key: String,
    /// The id of that version; `null` for a part of an upload.
    pub version_id: Option<String>,
    /// The blob id: 32 hexadecimal digits.
    pub blob: String,
    /// The length of the blob.
    pub bytes: u64,
    /// The number of stripes.
    pub stripes: usize,
    /// The number of stripes with too few fragments to decode.
    pub gone: usize,
    /// The number of members that are vacant or did not respond, and may hold fragments.
    pub silent: usize,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum RecoveryState {
    #[default]
    None,
    /// The cluster is read-only, and erases nothing.
    Recovering,
    /// It accepts writes, and retains unreferenced data.
    Kept,
}
