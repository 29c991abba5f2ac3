//! Tiering rules, pins, watermarks, and the copies of an object.

use serde::{Deserialize, Serialize};

use super::jobs::Job;

/// The name of the cluster's own copy in a list of copies.
pub(crate) const LOCAL: &str = "local";

/// A rule, with tiers by name.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Rule {
    pub(crate) bucket: String,
    pub(crate) prefix: String,
    /// The copies that must exist: [`LOCAL`] and tiers.
    pub(crate) copies: Vec<String>,
    /// The tier to which data migrates or spills, or the storage class to which it moves.
    pub(crate) to: Option<String>,
    pub(crate) after_seconds: Option<u64>,
    pub(crate) idle_seconds: Option<u64>,
    pub(crate) min_size: u64,
    pub(crate) spill: bool,
    pub(crate) recall_on_read: bool,
}

/// A prefix in a bucket.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Prefix {
    pub(crate) bucket: String,
    #[serde(default)]
    pub(crate) prefix: String,
}

/// The rules and pins of one or all buckets.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Rules {
    pub(crate) rules: Vec<Rule>,
    pub(crate) pins: Vec<Prefix>,
}

/// The body of `POST tiering/rules`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ChangeRules {
    pub(crate) change: Change,
    /// Stores nothing, and starts a job that counts the data that would move.
    #[serde(default)]
    pub(crate) dry_run: bool,
    /// Moves the data in a job of its own, which can be followed, instead of the standing one.
    #[serde(default)]
    pub(crate) start_job: bool,
}

/// A change to a bucket's rules or pins.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Change {
    Set(Rule),
    Remove(Prefix),
    Pin(Prefix),
    Unpin(Prefix),
}

impl Change {
    /// The bucket and the prefix.
    pub(crate) fn target(&self) -> (&str, &str) {
        match self {
            Self::Set(Rule { bucket, prefix, .. })
            | Self::Remove(Prefix { bucket, prefix })
            | Self::Pin(Prefix { bucket, prefix })
            | Self::Unpin(Prefix { bucket, prefix }) => (bucket, prefix),
        }
    }
}

/// The response to [`ChangeRules`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RulesChanged {
    /// The bucket's rules and pins with the change.
    #[serde(flatten)]
    pub(crate) bucket: Rules,
    /// Consequences that the operator may not expect.
    pub(crate) warnings: Vec<String>,
    pub(crate) job: Option<Job>,
}

/// The body of `POST tiering/watermarks` and `POST tiering/watermarks/preview`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SetWatermarks {
    pub(crate) high: u8,
    pub(crate) low: u8,
    pub(crate) to: Option<String>,
}

/// The watermarks and the state of spilling.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Watermarks {
    pub(crate) high: Option<u8>,
    pub(crate) low: Option<u8>,
    pub(crate) to: Option<String>,
    /// The used share of the drives; `None` until they have reported.
    pub(crate) fill_percent: Option<f64>,
    /// `off`, `idle`, `spilling` or `blocked`.
    pub(crate) state: String,
    pub(crate) warnings: Vec<String>,
}

/// The body of `POST objects/where`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FindObject {
    pub(crate) bucket: String,
    pub(crate) key: String,
    pub(crate) version_id: Option<String>,
}

/// A version and all its copies. Times are in RFC 3339.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ObjectCopies {
    pub(crate) bucket: String,
    pub(crate) key: String,
    pub(crate) version_id: String,
    pub(crate) size: u64,
    pub(crate) etag: String,
    pub(crate) modified: String,
    /// The last recorded read.
    pub(crate) accessed: Option<String>,
    /// `resident`, `premigrated`, `migrated`, `restoring`, `restored` or `importing`.
    pub(crate) state: String,
    pub(crate) restored_until: Option<String>,
    pub(crate) copies: Vec<ObjectCopy>,
    /// The copies that a rule or pin requires and that do not exist yet.
    pub(crate) missing: Vec<String>,
    /// The rule that applies.
    pub(crate) rule: Option<Rule>,
    /// The pinned prefix that covers the key.
    pub(crate) pin: Option<String>,
}

/// One copy of a version.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ObjectCopy {
    /// [`LOCAL`], or the name of a tier or remote bucket.
    pub(crate) place: String,
    /// `local`, `tier`, `source` or `replica`.
    pub(crate) kind: String,
    /// `stored`, `pending`, `verified`, `damaged`, `completed` or `failed`.
    pub(crate) state: String,
    pub(crate) since: Option<String>,
    /// The layout of the local copy, or the URL of a remote one.
    pub(crate) location: String,
}

/// The body of `POST tiering/allowances/{tier}`. An absent setting stays as it is.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SetAllowance {
    /// Whether versions under retention or a legal hold may migrate to the tier.
    pub(crate) locked: Option<bool>,
    /// Whether versions may migrate although the tier announces that it will expire them.
    pub(crate) expiry: Option<bool>,
}
