//! What the admin API says after a restore (PROTOCOLS 9).

use serde::{Deserialize, Serialize};

/// `GET /admin/v1/restore`; also in the status.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Recovery {
    /// `none`; `recovering`: the cluster is only read, and nothing is erased; `kept`: it takes
    /// writes, and what no record names is kept.
    pub(crate) state: String,
    /// When the backup was begun, in seconds of Unix time.
    pub(crate) backup_time: u64,
    /// Drives that there are.
    pub(crate) drives: usize,
    /// Those that have told all shards that they hold.
    pub(crate) drives_told: usize,
    /// For how many more seconds what no record names is kept; none unless `kept`.
    pub(crate) kept_seconds: Option<u64>,
}

/// `POST /admin/v1/restore/finish`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FinishRequest {
    /// Does without drives that are not there.
    #[serde(default)]
    pub(crate) force: bool,
}

/// `POST /admin/v1/restore/newer`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewerRequest {
    /// Where the page begins: what the page before said.
    #[serde(default)]
    pub(crate) after: Option<NewerCursor>,
}

/// A place among the blobs on drives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewerCursor {
    /// The volume.
    pub(crate) volume: u64,
    /// The last blob that was looked at in it; none: the volume begins.
    pub(crate) blob: Option<String>,
}

/// Some of the blobs on drives that no record names.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct NewerPage {
    /// The blobs; there may be none although there are more.
    pub(crate) blobs: Vec<NewerBlob>,
    /// Shards that were not looked at: their drives do not answer.
    pub(crate) silent: usize,
    /// Where the next page begins; none at the end.
    pub(crate) next: Option<NewerCursor>,
}

/// A blob that no record names: it was written after the backup, or never acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NewerBlob {
    /// The bucket that it was written for: its name, or its id when the backup does not have it.
    pub(crate) bucket: String,
    /// The key that it was written for.
    pub(crate) key: String,
    /// Whether it is a part of an upload.
    pub(crate) part: bool,
    /// Its id: 32 hexadecimal digits.
    pub(crate) blob: String,
    /// The volume.
    pub(crate) volume: u64,
    /// Bytes that it takes on drives, parity included.
    pub(crate) stored: u64,
}

/// Some of the blobs of a bucket of which fragments are gone.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct GonePage {
    /// The blobs; there may be none although there are more.
    pub(crate) blobs: Vec<GoneBlob>,
    /// Where the next page begins; none at the end.
    pub(crate) next: Option<super::extents::Cursor>,
}

/// A blob that is named by a record and cannot be read whole.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GoneBlob {
    /// The bucket.
    pub(crate) bucket: String,
    /// The key whose object, version or upload it belongs to.
    pub(crate) key: String,
    /// Its id: 32 hexadecimal digits.
    pub(crate) blob: String,
    /// Its length.
    pub(crate) bytes: u64,
    /// Its stripes.
    pub(crate) stripes: usize,
    /// Those of which too few fragments are there.
    pub(crate) gone: usize,
    /// Members that may have some, and do not answer or are vacant.
    pub(crate) silent: usize,
}
