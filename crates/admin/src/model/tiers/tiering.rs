//! Tiering rules, pins, watermarks, and the copies of an object.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::model::jobs::Job;
use crate::model::states::CopyKind;
use crate::model::states::CopyStatus;
use crate::model::states::ObjectState;
use crate::model::states::SpillState;

/// The name of the cluster's own copy in a list of copies.
pub(crate) const LOCAL: &str = "local";

/// A rule, with tiers by name.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Rule {
    pub bucket: String,
    pub prefix: String,
    /// The copies that must exist: `local` and tiers.
    pub copies: Vec<String>,
    /// The tier to which data migrates or spills, or the storage class to which it moves.
    pub to: Option<String>,
    pub after_seconds: Option<u64>,
    pub idle_seconds: Option<u64>,
    pub min_size: u64,
    pub spill: bool,
    pub recall_on_read: bool,
}

/// A prefix in a bucket.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Prefix {
    pub bucket: String,
    #[serde(default)]
    pub prefix: String,
}

/// The rules and pins of one or all buckets.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Rules {
    pub rules: Vec<Rule>,
    pub pins: Vec<Prefix>,
}

/// The body of `POST tiering/rules`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeRules {
    /// A literal star in its prefix is written `\*`; a new rule or pin with a bare one is refused.
    pub change: Change,
    /// Stores nothing, and starts a job that counts the data that would move.
    #[serde(default)]
    pub dry_run: bool,
    /// Moves the data in a job of its own, which can be followed, instead of the standing one.
    #[serde(default)]
    pub start_job: bool,
}

/// A change to a bucket's rules or pins.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = RuleChange)]
pub enum Change {
    Set(Rule),
    Remove(Prefix),
    Pin(Prefix),
    Unpin(Prefix),
}

impl Change {
    /// The bucket and the prefix.
    pub fn target(&self) -> (&str, &str) {
        match self {
            Self::Set(Rule { bucket, prefix, .. })
            | Self::Remove(Prefix { bucket, prefix })
            | Self::Pin(Prefix { bucket, prefix })
            | Self::Unpin(Prefix { bucket, prefix }) => (bucket, prefix),
        }
    }
}

/// The bucket's rules and pins after a change.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RulesChanged {
    /// The bucket's rules and pins with the change.
    #[serde(flatten)]
    pub bucket: Rules,
    /// Consequences that the operator may not expect.
    pub warnings: Vec<String>,
    /// The job, if one was requested.
    pub job: Option<Job>,
}

/// The body of `POST tiering/watermarks` and `POST tiering/watermarks/preview`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetWatermarks {
    pub high: u8,
    pub low: u8,
    pub to: Option<String>,
}

/// The watermarks and the state of spilling.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Watermarks {
    pub high: Option<u8>,
    pub low: Option<u8>,
    pub to: Option<String>,
    /// The used share of the drives; `null` until they have reported.
    pub fill_percent: Option<f64>,
    pub state: SpillState,
    pub warnings: Vec<String>,
}

/// The body of `POST objects/where`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FindObject {
    pub bucket: String,
    pub key: String,
    pub version_id: Option<String>,
}

/// A version and all its copies. Times are in RFC 3339.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ObjectCopies {
    pub bucket: String,
    pub key: String,
    pub version_id: String,
    pub size: u64,
    pub etag: String,
    pub modified: String,
    /// The last recorded read.
    pub accessed: Option<String>,
    pub state: ObjectState,
    pub restored_until: Option<String>,
    /// Whether only archives hold its data, so that a read needs a restore.
    pub offline: bool,
    pub copies: Vec<ObjectCopy>,
    /// The copies that a rule or pin requires and that do not exist yet.
    pub missing: Vec<String>,
    /// The rule that applies.
    pub rule: Option<Rule>,
    /// The pinned prefix that covers the key.
    pub pin: Option<String>,
}

/// One copy of a version.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ObjectCopy {
    /// `local`, or the name of a tier or remote bucket.
    pub place: String,
    pub kind: CopyKind,
    pub state: CopyStatus,
    pub since: Option<String>,
    /// The layout of the local copy, or the URL of a remote one.
    pub location: String,
}

/// The body of `POST tiering/allowances/{tier}`. An absent setting stays as it is.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetAllowance {
    /// Whether versions under retention or a legal hold may migrate to the tier.
    pub locked: Option<bool>,
    /// Whether versions may migrate although the tier announces that it will expire them.
    pub expiry: Option<bool>,
}
