//! The kinds of jobs and their parameters.

use std::collections::BTreeSet;

use enfilade_meta::api::document::Documents;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::root::RootView;
use enfilade_meta::api::search::Condition;
use enfilade_meta::api::work::{JobId, Queue};
use enfilade_placement::{BucketId, VolumeId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Shape;
use super::state::printable;
use crate::store::remotes;

/// The ids of submitted jobs are below this bound.
pub(super) const SUBMITTED_END: u64 = 1 << 48;

/// The definition of a job. It is stored as JSON, so names never change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobSpec {
    /// Moves the versions under a prefix to or from a tier.
    Move {
        /// The bucket.
        bucket: BucketId,
        /// The prefix of the keys.
        prefix: String,
        /// Only the current versions that meet this condition.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        condition: Option<Condition>,
        /// The direction.
        action: MoveAction,
        /// The target of a premigration or migration.
        tier: Option<RemoteId>,
        /// Whether a recall also deletes the copies on tiers.
        drop_remote: bool,
        /// Counts objects and bytes, and changes nothing.
        dry_run: bool,
    },
    /// Applies tiering rules to a bucket once.
    Rules {
        /// The bucket.
        bucket: BucketId,
        /// The prefix of the keys.
        prefix: String,
        /// Rules as JSON, for a dry run to use instead of the stored ones.
        rules: Option<String>,
        /// Counts objects and bytes, and changes nothing.
        dry_run: bool,
    },
    /// Checks the copies on a tier against their records.
    Audit {
        /// The tier.
        tier: RemoteId,
        /// Whether to read the data, or only lengths and manifests.
        deep: bool,
        /// Whether to replace damaged copies.
        repair: bool,
    },
    /// Finds objects on a tier that no record references.
    Sweep {
        /// The tier.
        tier: RemoteId,
        /// Whether to delete them.
        repair: bool,
    },
    /// Recreates buckets and records from the manifests on a tier.
    Recover {
        /// The tier.
        tier: RemoteId,
        /// Counts objects and bytes, and changes nothing.
        dry_run: bool,
    },
    /// Lists a remote bucket into a local one.
    Import {
        /// The local bucket; `None` in a dry run.
        bucket: Option<BucketId>,
        /// The remote bucket.
        source: RemoteId,
        /// Counts objects and bytes, and changes nothing.
        dry_run: bool,
    },
    /// Queues a bucket's existing versions for replication.
    Backfill {
        /// The bucket.
        bucket: BucketId,
        /// Whether to include versions that are marked as replicated.
        recheck: bool,
        /// Counts objects and bytes, and changes nothing.
        dry_run: bool,
    },
    /// Counts the data that watermarks would migrate, and changes nothing.
    SpillPreview {
        /// The high watermark, in percent.
        high: u8,
        /// The low watermark, in percent.
        low: u8,
        /// The default target.
        tier: Option<RemoteId>,
    },
    /// Moves inline objects into volumes once.
    MoveInline {
        /// The bucket; `None` for all.
        bucket: Option<BucketId>,
        /// The least age, in days since the last write or recorded read; 0 for all objects.
        days: u32,
        /// Counts objects and bytes, and changes nothing.
        dry_run: bool,
    },
    /// Moves the versions of a bucket to the storage class that the bucket was given.
    Reencode {
        /// The bucket.
        bucket: BucketId,
        /// The name of the class.
        class: String,
        /// Whether versions whose class a request or a rule chose move too.
        all: bool,
    },
    /// Extracts the fields of a bucket's versions that have none, or outdated ones.
    Extract {
        /// The bucket.
        bucket: BucketId,
    },
    /// Removes the extracted fields of a bucket's encrypted versions.
    RemoveFields {
        /// The bucket.
        bucket: BucketId,
    },
    /// Standing: moves cold inline objects into volumes.
    Inline,
    /// Standing: executes lifecycle rules.
    Lifecycle,
    /// Standing: executes tiering rules, and ends restores.
    Tiering,
    /// Standing: compares the used space with the watermarks.
    Watermarks,
    /// Standing: migrates the coldest data while the cluster is above its watermarks.
    Spill,
    /// Standing: delivers the entries of a queue.
    Queue(Queue),
    /// Standing: looks for migrated versions that their tier does not protect.
    Safeguards,
    /// Examines a remote bucket as an import with these options would, and changes nothing.
    ImportPreview {
        /// The remote bucket.
        source: RemoteId,
        /// Whether unreadable versions are left out.
        skip_unreadable: bool,
        /// Whether locks and encryption that cannot be kept are given up.
        accept_loss: bool,
    },
    /// Audits a tier by its stored checksums and a few downloads.
    Sample {
        /// The tier.
        tier: RemoteId,
        /// Whether to replace damaged copies.
        repair: bool,
    },
    /// Standing: rewrites the packs of a tier without their deleted members.
    Repack {
        /// The tier.
        tier: RemoteId,
    },
    /// Moves the remaining blobs of sparse volumes into open ones.
    Merge {
        /// The volumes.
        volumes: BTreeSet<VolumeId>,
    },
    /// Returns the keys under a prefix to their state at an earlier time.
    Rollback {
        /// The bucket.
        bucket: BucketId,
        /// The prefix of the keys.
        prefix: String,
        /// That time, in milliseconds of Unix time.
        to_ms: u64,
        /// Keys that are written after this Unix time stay as they are.
        began_ms: u64,
        /// Counts objects and bytes, and changes nothing.
        dry_run: bool,
    },
    /// Moves the versions of all buckets that follow the default class to it.
    Widen {
        /// The name of the default class when the job was submitted.
        class: String,
    },
    /// Makes the bucket of a live import follow its source once.
    CatchUp {
        /// The local bucket; `None` in the dry run of a first pass.
        bucket: Option<BucketId>,
        /// The remote bucket.
        source: RemoteId,
        /// The operator's choices.
        options: PassOptions,
    },
    /// The quick audit, with repairs, that the cluster submits once per scrub period. Requires
    /// level 5.
    Scrub {
        /// The tier.
        tier: RemoteId,
    },
    /// Replaces local data that is corrupt beyond its parity from a tier. Requires level 5.
    Repair,
}

/// The options of a [`JobSpec::CatchUp`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PassOptions {
    /// Counts the changes, and makes none.
    pub dry_run: bool,
    /// Whether unreadable versions are left out.
    pub skip_unreadable: bool,
    /// Whether locks and encryption that cannot be kept are given up.
    pub accept_loss: bool,
    /// Whether the tags and locks of imported versions are not compared again.
    pub listing_only: bool,
    /// The number of versions that it may delete, even if they are a large share.
    pub allow_deletes: u64,
}

/// `premigrate` adds a copy on a tier, `migrate` also frees the local data, and `recall` stores it
/// locally again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MoveAction {
    Premigrate,
    Migrate,
    Recall,
}

impl JobSpec {
    /// How the job divides into tasks; `None` if gateways do not run it.
    pub(super) const fn shape(&self) -> Option<Shape> {
        Some(match self {
            Self::Queue(Queue::Moves | Queue::Changes(_)) => return None,
            Self::Queue(queue) => Shape::Drain(*queue),
            Self::Move { .. }
            | Self::Rules { .. }
            | Self::Audit { .. }
            | Self::Sample { .. }
            | Self::Scrub { .. }
            | Self::Backfill { .. }
            | Self::MoveInline { .. }
            | Self::Reencode { .. }
            | Self::Widen { .. }
            | Self::Extract { .. }
            | Self::RemoveFields { .. }
            | Self::Rollback { .. }
            | Self::Inline
            | Self::Lifecycle
            | Self::Tiering
            | Self::Spill => Shape::Scan,
            Self::Sweep { .. }
            | Self::Recover { .. }
            | Self::Import { .. }
            | Self::ImportPreview { .. }
            | Self::CatchUp { .. }
            | Self::SpillPreview { .. }
            | Self::Watermarks
            | Self::Repack { .. }
            | Self::Merge { .. }
            | Self::Repair
            | Self::Safeguards => Shape::Single,
        })
    }

    /// Whether its scan moves so many bytes that several gateways should share a partition.
    pub(super) const fn divides(&self) -> bool {
        matches!(
            self,
            Self::Move { dry_run: false, .. }
                | Self::Rules { dry_run: false, .. }
                | Self::Audit { deep: true, .. }
                | Self::Lifecycle
                | Self::Tiering
        )
    }

    /// Whether it writes copies to tiers, or deletes them there.
    pub(super) const fn writes_to_tiers(&self) -> bool {
        matches!(
            self,
            Self::Move {
                dry_run: false,
                action: MoveAction::Premigrate | MoveAction::Migrate,
                ..
            } | Self::Rules { dry_run: false, .. }
                | Self::Lifecycle
                | Self::Tiering
                | Self::Spill
                | Self::Queue(Queue::Placement | Queue::Garbage(_))
        )
    }

    /// The bucket and the prefix of a recall that is no dry run.
    pub(crate) fn recall(&self) -> Option<(BucketId, &str)> {
        match self {
            Self::Move {
                bucket,
                prefix,
                action: MoveAction::Recall,
                dry_run: false,
                ..
            } => Some((*bucket, prefix)),
            _ => None,
        }
    }

    /// Whether it may use the bandwidth of a remote.
    pub(super) fn transfers_with(&self, remote: RemoteId) -> bool {
        let transfers = self.divides()
            || matches!(
                self,
                Self::Spill
                    | Self::Repack { .. }
                    | Self::Repair
                    | Self::Queue(Queue::Placement | Queue::Recalls | Queue::Replication(_))
            );
        transfers && self.remote().is_none_or(|own| own == remote)
    }

    /// The fixed id of a standing job; `None` for a job that is submitted and ends.
    pub const fn standing_id(&self) -> Option<JobId> {
        let (kind, remote) = match self {
            Self::Lifecycle => (1, 0),
            Self::Tiering => (2, 0),
            Self::Watermarks => (3, 0),
            Self::Queue(Queue::Placement) => (4, 0),
            Self::Queue(Queue::Recalls) => (5, 0),
            Self::Queue(Queue::Manifests(remote)) => (6, remote.0),
            Self::Queue(Queue::Garbage(remote)) => (7, remote.0),
            Self::Queue(Queue::Replication(remote)) => (8, remote.0),
            Self::Queue(Queue::Notifications(remote)) => (9, remote.0),
            Self::Spill => (10, 0),
            Self::Inline => (11, 0),
            Self::Queue(Queue::Reencoding) => (12, 0),
            Self::Queue(Queue::Extraction) => (13, 0),
            Self::Queue(Queue::ExtractionRetries) => (14, 0),
            Self::Safeguards => (16, 0),
            Self::Repack { tier } => (17, tier.0),
            Self::Queue(Queue::Changes(_)) => (18, 0),
            _ => return None,
        };
        // Remote ids are random, so 56 of their bits tell them apart.
        Some(JobId(kind << 56 | remote & ((1 << 56) - 1)))
    }

    /// The kind of the job, as a metric label and in listings.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Move { action, .. } => match action {
                MoveAction::Premigrate => "premigrate",
                MoveAction::Migrate => "migrate",
                MoveAction::Recall => "recall",
            },
            Self::Rules { .. } => "rules",
            Self::Audit { .. } | Self::Sample { .. } => "audit",
            Self::Scrub { .. } => "scrub",
            Self::Repair => "repair",
            Self::Repack { .. } => "repack",
            Self::Merge { .. } => "merge",
            Self::Rollback { .. } => "rollback",
            Self::Sweep { .. } => "sweep",
            Self::Recover { .. } => "recover",
            Self::Import { .. } | Self::ImportPreview { .. } | Self::CatchUp { .. } => "import",
            Self::Safeguards => "safeguards",
            Self::Backfill { .. } => "backfill",
            Self::Inline | Self::MoveInline { .. } => "inline",
            Self::Reencode { .. } | Self::Widen { .. } | Self::Queue(Queue::Reencoding) => {
                "reencode"
            }
            Self::Extract { .. } | Self::RemoveFields { .. } | Self::Queue(Queue::Extraction) => {
                "extraction"
            }
            Self::Queue(Queue::ExtractionRetries) => "extraction-retry",
            Self::Lifecycle => "lifecycle",
            Self::Tiering => "tiering",
            Self::Watermarks => "watermarks",
            Self::Spill | Self::SpillPreview { .. } => "spill",
            Self::Queue(Queue::Placement) => "placement",
            Self::Queue(Queue::Recalls) => "recalls",
            Self::Queue(Queue::Moves) => "journal",
            Self::Queue(Queue::Changes(_)) => "changes",
            Self::Queue(Queue::Manifests(_)) => "manifests",
            Self::Queue(Queue::Garbage(_)) => "garbage",
            Self::Queue(Queue::Replication(_)) => "replication",
            Self::Queue(Queue::Notifications(_)) => "notifications",
        }
    }

    /// Whether the job belongs to extraction, which runs on nodes instead of gateways.
    pub const fn is_extraction(&self) -> bool {
        matches!(
            self,
            Self::Extract { .. }
                | Self::RemoveFields { .. }
                | Self::Queue(Queue::Extraction | Queue::ExtractionRetries)
        )
    }

    /// Whether the job only reports what it would do.
    pub const fn is_dry_run(&self) -> bool {
        matches!(
            self,
            Self::Move { dry_run: true, .. }
                | Self::Rules { dry_run: true, .. }
                | Self::Recover { dry_run: true, .. }
                | Self::Import { dry_run: true, .. }
                | Self::ImportPreview { .. }
                | Self::CatchUp {
                    options: PassOptions { dry_run: true, .. },
                    ..
                }
                | Self::Backfill { dry_run: true, .. }
                | Self::MoveInline { dry_run: true, .. }
                | Self::Rollback { dry_run: true, .. }
                | Self::SpillPreview { .. }
        )
    }

    /// The bucket to which the job is limited.
    pub const fn bucket(&self) -> Option<BucketId> {
        match self {
            Self::Move { bucket, .. }
            | Self::Rules { bucket, .. }
            | Self::Reencode { bucket, .. }
            | Self::Extract { bucket }
            | Self::RemoveFields { bucket }
            | Self::Rollback { bucket, .. }
            | Self::Backfill { bucket, .. } => Some(*bucket),
            Self::Import { bucket, .. }
            | Self::CatchUp { bucket, .. }
            | Self::MoveInline { bucket, .. } => *bucket,
            _ => None,
        }
    }

    /// The remote that the job names.
    pub const fn remote(&self) -> Option<RemoteId> {
        match self {
            Self::Move { tier, .. } | Self::SpillPreview { tier, .. } => *tier,
            Self::Audit { tier: remote, .. }
            | Self::Sample { tier: remote, .. }
            | Self::Scrub { tier: remote }
            | Self::Repack { tier: remote }
            | Self::Sweep { tier: remote, .. }
            | Self::Recover { tier: remote, .. }
            | Self::Import { source: remote, .. }
            | Self::ImportPreview { source: remote, .. }
            | Self::CatchUp { source: remote, .. }
            | Self::Queue(
                Queue::Manifests(remote)
                | Queue::Garbage(remote)
                | Queue::Replication(remote)
                | Queue::Notifications(remote),
            ) => Some(*remote),
            _ => None,
        }
    }

    /// The bucket, prefix and remote of the job, by name, and its condition.
    pub(super) fn subject(&self, root: &RootView, documents: &Documents) -> String {
        let local = self.bucket().map(|id| {
            let bucket = root.buckets.values().find(|bucket| bucket.id == id);
            let name = bucket.map_or("(deleted bucket)", |bucket| &bucket.name);
            match self {
                Self::Move { prefix, .. }
                | Self::Rules { prefix, .. }
                | Self::Rollback { prefix, .. }
                    if !prefix.is_empty() =>
                {
                    format!("{name}/{prefix}")
                }
                Self::Reencode { class, .. } => format!("{name} to {class}"),
                Self::RemoveFields { .. } => format!("{name}: remove fields of encrypted objects"),
                _ => name.to_owned(),
            }
        });
        let remote = self.remote().map(|id| {
            remotes::by_id(documents, id).map_or_else(|| id.to_string(), |remote| remote.name)
        });
        let subject = match (local, remote) {
            (Some(local), Some(remote)) if matches!(self.kind(), "import" | "recall") => {
                format!("{local} from {remote}")
            }
            (Some(local), Some(remote)) => format!("{local} to {remote}"),
            (local, remote) => local.or(remote).unwrap_or_default(),
        };
        match self {
            Self::Move {
                condition: Some(condition),
                ..
            } => format!("{subject} where {}", printable(&condition.expression)),
            Self::Widen { class } => format!("the buckets of the default class to {class}"),
            Self::Merge { volumes } => format!("{} sparse volumes", volumes.len()),
            _ => subject,
        }
    }
}
