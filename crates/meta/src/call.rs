//! The requests and responses exchanged with a single replica, which implement
//! [`crate::api::MetadataClient`].
//!
//! Both clients use them, so their behaviour cannot diverge. The wire format is
//! [`crate::api::encoding`], which numbers variants by position: append new ones at the end.

mod work;

use std::time::Duration;

use bytes::Bytes;
use enfilade_placement::{
    BlobId, BucketId, DriveId, Epoch, PartitionId, Stamp, UploadId, Volume, VolumeId,
};
use serde::{Deserialize, Serialize};

use crate::api::clocks::ClockReading;
use crate::api::command::{GroupTime, Outcome, PartitionEnvelope};
use crate::api::document::{DocumentPage, DocumentQuery};
use crate::api::encoding::optional_bytes;
use crate::api::extension::{Extensions, OwnedBy};
use crate::api::garbage::{GarbageEntry, GarbageQuery};
use crate::api::heartbeat::{DriveReport, GatewayHeartbeat, Heartbeat, HeartbeatReply};
use crate::api::key::{ObjectKey, RowPrefix};
use crate::api::level::Level;
use crate::api::loading::{LoadedEntries, Loading};
use crate::api::pending::{DueVolumes, PendingAnswer, PendingCall};
use crate::api::qos::{Allotments, DemandReport};
use crate::api::query::{
    BlobAt, FetchedObject, GroupStatus, ListPage, ListQuery, PartsPage, PartsQuery, StoredParts,
    UploadsPage, UploadsQuery, Usage, VersionsPage, VersionsQuery,
};
use crate::api::reads::{ReadReport, Retention};
use crate::api::record::{Blob, ObjectRecord, UploadRecord, VersionId};
use crate::api::restore::{ExportPart, ExportQuery, FoundQuery, FoundShard};
use crate::api::roles::{MetaHeartbeat, RoleReport};
use crate::api::root::{LedgerQuery, LedgerRow, RootEnvelope, RootOutcome};
use crate::api::watch::{LeaseHolder, RootUpdate, VIEW_LEASE_WAIT, WatchQuery};

pub use work::{WorkAnswer, WorkCall};

/// A request to one replica.
#[expect(
    clippy::large_enum_variant,
    reason = "one at a time, on its way; proposals are the rule"
)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Call {
    /// Proposes a command to a partition.
    Propose {
        /// The partition.
        partition: PartitionId,
        /// The command.
        envelope: PartitionEnvelope,
    },
    /// Proposes a command to the root group.
    Root(RootEnvelope),
    /// Reads a group's time, for computing deadlines.
    Time {
        /// The group.
        group: PartitionId,
    },
    /// Reads an object's record.
    Object {
        /// The partition.
        partition: PartitionId,
        /// The key.
        at: ObjectKey,
        /// The version, or `None` for the current one.
        version: Option<VersionId>,
    },
    /// Reads a record's blobs, starting at an offset.
    Blobs {
        /// The partition.
        partition: PartitionId,
        /// The key.
        at: ObjectKey,
        /// The version.
        stamp: Stamp,
        /// The offset in the object.
        offset: u64,
        /// Maximum number of blobs.
        limit: u32,
    },
    /// Reads the data of an inline blob.
    Inline {
        /// The partition.
        partition: PartitionId,
        /// The key.
        at: ObjectKey,
        /// The blob.
        blob: BlobId,
    },
    /// Lists a page of keys.
    List {
        /// The partition.
        partition: PartitionId,
        /// The range epoch that the caller expects.
        epoch: Epoch,
        /// The bucket.
        bucket: BucketId,
        /// The listing parameters.
        query: ListQuery,
    },
    /// Lists a page of multipart uploads.
    Uploads {
        /// The partition.
        partition: PartitionId,
        /// The range epoch that the caller expects.
        epoch: Epoch,
        /// The bucket.
        bucket: BucketId,
        /// The listing parameters.
        query: UploadsQuery,
    },
    /// Lists a page of an upload's parts.
    Parts {
        /// The partition.
        partition: PartitionId,
        /// The key.
        at: ObjectKey,
        /// The listing parameters.
        query: PartsQuery,
    },
    /// Checks whether a bucket is empty within a partition.
    IsEmpty {
        /// The partition.
        partition: PartitionId,
        /// The range epoch that the caller expects.
        epoch: Epoch,
        /// The bucket.
        bucket: BucketId,
    },
    /// Lists dead blobs that are due for collection.
    Garbage(GarbageQuery),
    /// Long-polls the root state for a newer revision.
    Watch(WatchQuery),
    /// Looks up volumes by id.
    Volumes(Vec<VolumeId>),
    /// Lists a page of the volume table.
    AllVolumes {
        /// Start after this volume.
        after: Option<VolumeId>,
        /// Maximum number of volumes.
        limit: u32,
    },
    /// Lists ledger rows.
    Ledger {
        /// Maximum number of rows.
        limit: u32,
    },
    /// A storage node's heartbeat.
    Heartbeat(Heartbeat),
    /// Reads the status of the receiver's replicas. Served by leaders and followers alike.
    Groups,
    /// Looks up a blob in the record or part that references it.
    Blob {
        /// The partition.
        partition: PartitionId,
        /// The key.
        at: ObjectKey,
        /// The blob.
        blob: BlobId,
    },
    /// Lists the ledger rows of specific drives.
    LedgerOf(LedgerQuery),
    /// Lists a page of object versions.
    Versions {
        /// The partition.
        partition: PartitionId,
        /// The range epoch that the caller expects.
        epoch: Epoch,
        /// The bucket.
        bucket: BucketId,
        /// The listing parameters.
        query: VersionsQuery,
    },
    /// Reads a partition's share of a bucket's usage.
    Usage {
        /// The partition.
        partition: PartitionId,
        /// The range epoch that the caller expects.
        epoch: Epoch,
        /// The bucket.
        bucket: BucketId,
    },
    /// Reads the latest drive reports of the storage nodes.
    DriveReports,
    /// A gateway's heartbeat, which reports its oldest running read.
    GatewayBeat(GatewayHeartbeat),
    /// Finds a partition's median split point.
    Middle {
        /// The partition.
        partition: PartitionId,
    },
    /// A metadata service's heartbeat.
    MetaBeat(MetaHeartbeat),
    /// Reads the latest report of every role.
    Roles,
    /// Reads one part of a group's export.
    Export {
        /// The group.
        group: PartitionId,
        /// The export and the part number.
        query: ExportQuery,
    },
    /// Lists the shards that were discovered after a restore.
    FoundShards(FoundQuery),
    /// Lists the dead blobs of a volume.
    Dead {
        /// The partition.
        partition: PartitionId,
        /// The volume.
        volume: VolumeId,
        /// Maximum number of blobs.
        limit: u32,
    },
    /// Reads a page of documents.
    Documents(DocumentQuery),
    /// Reads an open upload with its extensions.
    Upload {
        /// The partition.
        partition: PartitionId,
        /// The key.
        at: ObjectKey,
        /// The upload.
        upload: UploadId,
    },
    /// Reads the owners of versions and uploads.
    Owners {
        /// The partition that holds all the keys.
        partition: PartitionId,
        /// The bucket.
        bucket: BucketId,
        /// The keys, each with a version or an upload.
        entries: Vec<(String, OwnedBy)>,
    },
    /// Reads a partition's background work.
    Work {
        /// The partition.
        partition: PartitionId,
        /// The read.
        call: WorkCall,
    },
    /// Like [`Call::Object`], but leaves out the inline data.
    Record {
        /// The partition.
        partition: PartitionId,
        /// The key.
        at: ObjectKey,
        /// The version, or `None` for the current one.
        version: Option<VersionId>,
    },
    /// Reports or reads hints about the work that waits in partitions.
    Pending(PendingCall),
    /// Reads a partition's shares of the usage of several buckets.
    Usages {
        /// The partition.
        partition: PartitionId,
        /// The range epoch that the caller expects.
        epoch: Epoch,
        /// The buckets.
        buckets: Vec<BucketId>,
    },
    /// Like [`Call::Parts`], with the compression of each part.
    StoredParts {
        /// The partition.
        partition: PartitionId,
        /// The key.
        at: ObjectKey,
        /// The listing parameters.
        query: PartsQuery,
    },
    /// Reports the demand of a gateway's tenants.
    Demand(DemandReport),
    /// Like [`Call::GatewayBeat`], with the data that the gateway's reads need.
    Reads(ReadReport),
    /// Reads the data that the reads of all gateways need.
    Retention,
    /// Like [`Call::Blob`], for a page of blobs.
    References {
        /// The partition that holds all the keys.
        partition: PartitionId,
        /// The bucket.
        bucket: BucketId,
        /// The blobs, each with its key.
        entries: Vec<(String, BlobId)>,
    },
    /// Reads the plan of a restore whose partitions the nodes load.
    Loading,
    /// Reads the volumes for which [`Call::Dead`] may return blobs.
    DeadVolumes {
        /// The partition.
        partition: PartitionId,
    },
    /// Reads the states that a restore has chosen for the partitions.
    LoadedEntries,
    /// Reads the receiver's clock. Served by leaders and followers alike.
    Clock,
    /// Reads the time by which data may be erased.
    AgreedTime,
    /// Like [`Call::Watch`], for a gateway that judges requests by the response.
    Lease(WatchQuery, LeaseHolder),
    /// Waits until no gateway judges requests by a root state older than the present one.
    InForce,
}

/// The response to a [`Call`].
#[expect(
    clippy::large_enum_variant,
    reason = "one at a time, on its way; views are seldom asked for"
)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The response to [`Call::Propose`].
    Outcome(Outcome),
    /// The response to [`Call::Root`].
    Root(RootOutcome),
    /// The response to [`Call::Time`].
    Time(GroupTime),
    /// The response to [`Call::Object`].
    Object(Option<FetchedObject>),
    /// The response to [`Call::Blobs`].
    Blobs(Vec<BlobAt>),
    /// The response to [`Call::Inline`].
    Inline(#[serde(with = "optional_bytes")] Option<Bytes>),
    /// The response to [`Call::List`].
    List(ListPage),
    /// The response to [`Call::Uploads`].
    Uploads(UploadsPage),
    /// The response to [`Call::Parts`].
    Parts(Option<PartsPage>),
    /// The response to [`Call::IsEmpty`].
    IsEmpty(bool),
    /// The response to [`Call::Garbage`].
    Garbage(Vec<GarbageEntry>),
    /// The response to [`Call::Watch`] and [`Call::Lease`].
    News(RootUpdate),
    /// The response to [`Call::Volumes`] and [`Call::AllVolumes`].
    Volumes(Vec<Volume>),
    /// The response to [`Call::Ledger`] and [`Call::LedgerOf`].
    Ledger(Vec<LedgerRow>),
    /// The response to [`Call::Heartbeat`].
    Heartbeat(HeartbeatReply),
    /// The response to [`Call::Groups`].
    Groups(Vec<GroupStatus>),
    /// The response to [`Call::Blob`].
    Blob(Option<Blob>),
    /// The response to [`Call::Versions`].
    Versions(VersionsPage),
    /// The response to [`Call::Usage`].
    Usage(Usage),
    /// The response to [`Call::DriveReports`].
    DriveReports(Vec<DriveReport>),
    /// The response to [`Call::GatewayBeat`] and [`Call::Reads`].
    GatewayBeat(()),
    /// The response to [`Call::Middle`].
    Middle(Option<RowPrefix>),
    /// The response to [`Call::MetaBeat`].
    MetaBeat(()),
    /// The response to [`Call::Roles`].
    Roles(Vec<RoleReport>),
    /// The response to [`Call::Export`].
    Export(ExportPart),
    /// The response to [`Call::FoundShards`].
    FoundShards(Vec<(DriveId, FoundShard)>),
    /// The response to [`Call::Dead`].
    Dead(Vec<BlobId>),
    /// The response to [`Call::Documents`].
    Documents(DocumentPage),
    /// The response to [`Call::Upload`].
    Upload(Option<(UploadRecord, Extensions)>),
    /// The response to [`Call::Owners`].
    Owners(Vec<Option<String>>),
    /// The response to [`Call::Work`].
    Work(WorkAnswer),
    /// The response to [`Call::Record`].
    Record(Option<ObjectRecord>),
    /// The response to [`Call::Pending`].
    Pending(PendingAnswer),
    /// The response to [`Call::Usages`]: the shares that are not zero.
    Usages(Vec<(BucketId, Usage)>),
    /// The response to [`Call::StoredParts`].
    StoredParts(Option<StoredParts>),
    /// The response to [`Call::Demand`].
    Demand(Allotments),
    /// The response to [`Call::Retention`].
    Retention(Retention),
    /// The response to [`Call::References`].
    References(Vec<Option<Blob>>),
    /// The response to [`Call::Loading`].
    Loading(Option<Loading>),
    /// The response to [`Call::DeadVolumes`].
    DeadVolumes(DueVolumes),
    /// The response to [`Call::LoadedEntries`].
    LoadedEntries(LoadedEntries),
    /// The response to [`Call::Clock`].
    Clock(ClockReading),
    /// The response to [`Call::AgreedTime`], in milliseconds of Unix time.
    AgreedTime(u64),
    /// The response to [`Call::InForce`].
    InForce,
}

impl Answer {
    /// Adds the server's wall time to a response that carries one.
    pub const fn at_wall_time(mut self, wall_ms: u64) -> Self {
        if let Self::Work(WorkAnswer::Status(status)) = &mut self {
            status.wall_ms = wall_ms;
        }
        self
    }
}

impl Call {
    /// The group whose leader serves this request; `None` if any replica serves it locally.
    pub const fn group(&self) -> Option<PartitionId> {
        match self {
            Self::Propose { partition, .. }
            | Self::Object { partition, .. }
            | Self::Blobs { partition, .. }
            | Self::Inline { partition, .. }
            | Self::List { partition, .. }
            | Self::Uploads { partition, .. }
            | Self::Parts { partition, .. }
            | Self::StoredParts { partition, .. }
            | Self::IsEmpty { partition, .. }
            | Self::Versions { partition, .. }
            | Self::Usage { partition, .. }
            | Self::Usages { partition, .. }
            | Self::Middle { partition }
            | Self::Dead { partition, .. }
            | Self::DeadVolumes { partition }
            | Self::Upload { partition, .. }
            | Self::Owners { partition, .. }
            | Self::References { partition, .. }
            | Self::Work { partition, .. }
            | Self::Record { partition, .. }
            | Self::Blob { partition, .. } => Some(*partition),
            Self::Garbage(query) => Some(query.partition),
            Self::Time { group } | Self::Export { group, .. } => Some(*group),
            Self::Groups | Self::Clock => None,
            Self::Root(_)
            | Self::Watch(_)
            | Self::Lease(..)
            | Self::InForce
            | Self::Volumes(_)
            | Self::AllVolumes { .. }
            | Self::Ledger { .. }
            | Self::LedgerOf(_)
            | Self::Heartbeat(_)
            | Self::GatewayBeat(_)
            | Self::Reads(_)
            | Self::Retention
            | Self::MetaBeat(_)
            | Self::Roles
            | Self::Pending(_)
            | Self::Demand(_)
            | Self::FoundShards(_)
            | Self::Loading
            | Self::LoadedEntries
            | Self::AgreedTime
            | Self::Documents(_)
            | Self::DriveReports => Some(PartitionId::ROOT),
        }
    }

    /// Whether this request may change state, so that a lost response leaves the outcome unknown.
    pub const fn writes(&self) -> bool {
        matches!(self, Self::Propose { .. } | Self::Root(_))
    }

    /// The minimum cluster level at which this request may be sent (PROTOCOLS 10).
    pub const fn since(&self) -> Level {
        match self {
            Self::Propose { envelope, .. } => envelope.command.since(),
            Self::Root(envelope) => envelope.command.since(),
            Self::Lease(..) | Self::InForce => Level::FIFTH,
            // Reads and reports change nothing, and an older replica refuses those that it lacks.
            _ => Level::FIRST,
        }
    }

    /// How long the server may long-poll before responding.
    pub const fn wait(&self) -> Duration {
        match self {
            Self::Watch(query) | Self::Lease(query, _) => query.wait,
            Self::InForce => VIEW_LEASE_WAIT,
            _ => Duration::ZERO,
        }
    }

    /// The same request without its long poll; `None` if it is no watch.
    pub(crate) fn without_wait(&self) -> Option<Box<Self>> {
        let at_once = |query: &WatchQuery| WatchQuery {
            wait: Duration::ZERO,
            ..*query
        };
        match self {
            Self::Watch(query) => Some(Box::new(Self::Watch(at_once(query)))),
            Self::Lease(query, holder) => Some(Box::new(Self::Lease(at_once(query), *holder))),
            _ => None,
        }
    }

    /// The name, for metrics and logs.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Propose { .. } => "propose",
            Self::Root(_) => "root",
            Self::Time { .. } => "time",
            Self::Object { .. } => "object",
            Self::Blobs { .. } => "blobs",
            Self::Inline { .. } => "inline",
            Self::List { .. } => "list",
            Self::Uploads { .. } => "uploads",
            Self::Parts { .. } | Self::StoredParts { .. } => "parts",
            Self::IsEmpty { .. } => "is_empty",
            Self::Garbage(_) => "garbage",
            Self::Watch(_) | Self::Lease(..) => "watch",
            Self::InForce => "in_force",
            Self::Volumes(_) => "volumes",
            Self::AllVolumes { .. } => "all_volumes",
            Self::Ledger { .. } => "ledger",
            Self::Heartbeat(_) => "heartbeat",
            Self::Groups => "groups",
            Self::Clock | Self::AgreedTime => "clock",
            Self::Blob { .. } | Self::References { .. } => "blob",
            Self::Loading | Self::LoadedEntries => "loading",
            Self::LedgerOf(_) => "ledger_of",
            Self::Versions { .. } => "versions",
            Self::Usage { .. } | Self::Usages { .. } => "usage",
            Self::DriveReports => "drive_reports",
            Self::GatewayBeat(_) | Self::Reads(_) => "gateway_beat",
            Self::Retention => "retention",
            Self::Middle { .. } => "middle",
            Self::MetaBeat(_) => "meta_beat",
            Self::Roles => "roles",
            Self::Export { .. } => "export",
            Self::FoundShards(_) => "found_shards",
            Self::Dead { .. } | Self::DeadVolumes { .. } => "dead",
            Self::Documents(_) => "documents",
            Self::Upload { .. } => "upload",
            Self::Owners { .. } => "owners",
            Self::Record { .. } => "record",
            Self::Work { call, .. } => call.name(),
            Self::Pending(call) => call.name(),
            Self::Demand(_) => "demand",
        }
    }
}
