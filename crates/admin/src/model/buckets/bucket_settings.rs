//! The settings of a bucket, and the estimate of a conversion to another storage class.

use enfilade_gateway::extraction::Change;
use enfilade_meta::api::class::{Compression, STANDARD};
use enfilade_meta::api::root::EtagKind;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The ETag algorithm of new objects: MD5 as in Amazon S3, or CRC-64/NVME and length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Etag {
    /// MD5, as in Amazon S3.
    Md5,
    /// CRC-64/NVME and length, with the suffix `-1`; needs no extra hashing.
    Fast,
}

impl From<Etag> for EtagKind {
    fn from(etag: Etag) -> Self {
        match etag {
            Etag::Md5 => Self::Md5,
            Etag::Fast => Self::Fast,
        }
    }
}

impl From<EtagKind> for Etag {
    fn from(kind: EtagKind) -> Self {
        match kind {
            EtagKind::Md5 => Self::Md5,
            EtagKind::Fast => Self::Fast,
        }
    }
}

/// The compression of a bucket's new objects. `inherit` follows each object's class.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, clap::ValueEnum, ToSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum BucketCompression {
    /// Compresses them in every class.
    Zstd,
    /// Compresses them in no class.
    Off,
    /// Follows the setting of each object's class.
    #[default]
    Inherit,
}

impl From<BucketCompression> for Option<Compression> {
    fn from(setting: BucketCompression) -> Self {
        match setting {
            BucketCompression::Zstd => Some(Compression::Zstd),
            BucketCompression::Off => Some(Compression::Off),
            BucketCompression::Inherit => None,
        }
    }
}

impl From<Option<Compression>> for BucketCompression {
    fn from(stored: Option<Compression>) -> Self {
        match stored {
            Some(Compression::Zstd) => Self::Zstd,
            Some(Compression::Off) => Self::Off,
            None => Self::Inherit,
        }
    }
}

/// The settings to change. An omitted one keeps its value.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SetBucket {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etag: Option<Etag>,
    /// The storage class. Setting it starts a conversion, and cancels the previous one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// Whether the conversion includes versions whose class a request or a rule chose.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub all: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compression: Option<BucketCompression>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compress_encrypted: Option<bool>,
    /// Whether fields are extracted. `true` starts a backfill, and `false` cancels it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub extract: Option<bool>,
    /// Whether extraction includes SSE-S3 and SSE-KMS objects.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub extract_encrypted: Option<bool>,
    /// Whether to start a backfill that includes the objects that have fields.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub extract_again: bool,
}

impl SetBucket {
    /// Whether it changes the class or the compression.
    pub(crate) const fn changes_storage(&self) -> bool {
        self.class.is_some() || self.compression.is_some() || self.compress_encrypted.is_some()
    }

    /// Its change to the extraction setting, if it has one.
    pub fn extraction(&self) -> Option<Change> {
        let change = Change {
            enabled: self.extract,
            encrypted: self.extract_encrypted,
            again: self.extract_again,
        };
        (change != Change::default()).then_some(change)
    }
}

/// The settings of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BucketSettings {
    pub name: String,
    pub etag: Etag,
    /// The storage class of writes that name none.
    #[serde(default = "standard")]
    pub class: String,
    pub compression: BucketCompression,
    /// Whether encrypted objects are compressed too.
    pub compress_encrypted: bool,
    /// The id of the job that converts the bucket, while it is running or paused.
    pub conversion: Option<String>,
    /// Whether fields are extracted from its objects.
    pub extract: bool,
    /// Whether extraction includes SSE-S3 and SSE-KMS objects.
    pub extract_encrypted: bool,
    /// The id of the backfill, while it is running or paused.
    pub extraction: Option<String>,
    /// The id of the job that removes the fields of encrypted objects, while it is running or
    /// paused.
    pub field_removal: Option<String>,
}

fn standard() -> String {
    STANDARD.to_owned()
}

/// The body of `POST /buckets/NAME/estimate`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EstimateRequest {
    pub class: String,
    /// Whether the conversion includes versions whose class a request or a rule chose.
    #[serde(default)]
    pub all: bool,
    /// The previous response, which this request continues.
    #[serde(default)]
    pub previous: Option<Estimate>,
}

/// The effect of a conversion on the versions that were examined so far.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Estimate {
    /// The versions that would be converted.
    pub objects: u64,
    /// Their size as clients see it.
    pub bytes: u64,
    /// The stored bytes that would be copied.
    pub rewrite_bytes: u64,
    /// The versions that would keep another class, because a request or a rule chose it.
    pub kept_objects: u64,
    /// The raw bytes of the data to copy, as it is stored now.
    pub raw_bytes_before: u64,
    /// The raw bytes of that data in the new class.
    pub raw_bytes_after: u64,
    /// The part of `raw_bytes_before` that is on the drives of the new class.
    pub raw_bytes_returned: u64,
    /// The raw bytes of the largest copy, which is written before its original is freed.
    pub raw_bytes_largest: u64,
    /// The free raw bytes that the conversion needs in the new class.
    pub needed_bytes: u64,
    /// The free raw bytes of the new class.
    pub available_bytes: u64,
    /// The comparison with the bucket's current class, if the new one gives less protection.
    pub warning: Option<String>,
    /// The reason that the conversion would be refused.
    pub refusal: Option<String>,
    /// The position from which the next request continues; `null` when the estimate is complete.
    pub next: Option<String>,
}

/// `POST /admin/v1/buckets/NAME/rollback`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RollbackRequest {
    /// The time in UTC, such as `2026-01-31T14:05:00Z`.
    pub to: String,
    /// The prefix of the keys. A literal star is written `\*`; a bare one is refused.
    #[serde(default)]
    pub prefix: String,
    /// Counts the keys that would change and the bytes that would be copied, and changes nothing.
    #[serde(default)]
    pub dry_run: bool,
}
