//! The metadata service's interface: plain data types and one object-safe trait.
//!
//! [`MetadataClient`] has two interchangeable implementations: in-process and remote over gRPC. The
//! types here are domain data. [`encoding`] defines their versioned format in the Raft log, in rows
//! and on the wire.

pub mod class;
pub mod clocks;
pub mod command;
#[cfg(any(test, feature = "test-util"))]
pub mod conformance;
pub mod content;
pub mod damage;
pub mod device;
pub mod document;
pub mod encoding;
pub mod error;
pub mod extension;
pub mod extracted;
pub mod garbage;
pub mod heartbeat;
pub mod journal;
pub mod key;
mod ledger;
pub mod level;
pub mod loading;
#[cfg(any(test, feature = "test-util"))]
pub mod memory;
pub mod moves;
pub mod outlook;
pub mod pending;
pub mod pools;
pub mod qos;
pub mod query;
pub mod reads;
pub mod record;
pub mod replicas;
pub mod residency;
pub mod restore;
pub mod roles;
pub mod root;
pub mod search;
pub mod snapshots;
pub mod space;
pub mod split;
pub mod tuning;
pub mod watch;
pub mod work;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use enfilade_placement::{
    BlobId, BucketId, DriveId, PartitionId, RequestId, Stamp, UploadId, Volume, VolumeId,
};

use command::{Outcome, WriteRequest};
use document::{DocumentPage, DocumentQuery};
use error::MetadataError;
use extension::{Extensions, OwnedBy};
use garbage::{GarbageAck, GarbageEntry, GarbageQuery};
use heartbeat::{DriveReport, Heartbeat, HeartbeatReply};
use key::{ObjectKey, RowPrefix};
use pending::DueGarbage;
use qos::{Allotments, DemandReport};
use query::{
    BlobAt, FetchedObject, GroupStatus, ListPage, ListQuery, PartsPage, PartsQuery, StoredParts,
    UploadsPage, UploadsQuery, Usage, VersionsPage, VersionsQuery,
};
use record::{Blob, ObjectRecord, UploadRecord, VersionId};
use restore::{ExportPart, ExportQuery, FoundQuery, FoundShard};
use roles::RoleReport;
use root::{LedgerQuery, LedgerRow, RootCommand, RootOutcome, RootView};
use watch::LeaseHolder;
use work::WorkClient;

/// The result of a metadata request.
pub type Result<T> = std::result::Result<T, MetadataError>;

/// Tells whether the caller of a write has given it up.
pub type IsAbandoned = Arc<dyn Fn() -> bool + Send + Sync>;

/// Client interface of the metadata service.
///
/// Reads are linearizable: they observe every write acknowledged before they started, through any
/// client. Writes are idempotent by request id (PROTOCOLS 2): for one hour, a retry with the same
/// id returns the first result. When a write returns `Ok`, the command is committed and synced on a
/// quorum of the group's replicas.
///
/// Implementations retry for a bounded time when a request certainly had no effect (no leader yet,
/// stale route). When the outcome is unknown, they retry with the same request id.
#[async_trait]
pub trait MetadataClient: Send + Sync + 'static {
    /// Proposes a single-key command to the partition that owns the key.
    ///
    /// `Ok(Err(refusal))` is the state machine's decision: committed and final.
    async fn write(&self, request: WriteRequest) -> Result<Outcome>;

    /// Like [`MetadataClient::write`], but fails instead of sending or resending a command that is
    /// abandoned (PROTOCOLS 2). An attempt that has been sent is awaited.
    async fn write_unless(
        &self,
        request: WriteRequest,
        is_abandoned: IsAbandoned,
    ) -> Result<Outcome>;

    /// Returns the record of the current or the given version of an object, or `None` if it does
    /// not exist. A delete marker is returned as a record of its own kind.
    async fn object(
        &self,
        at: &ObjectKey,
        version: Option<VersionId>,
    ) -> Result<Option<FetchedObject>>;

    /// Like [`MetadataClient::object`], for a caller that does not need the inline data.
    async fn record(
        &self,
        at: &ObjectKey,
        version: Option<VersionId>,
    ) -> Result<Option<ObjectRecord>>;

    /// Returns up to `limit` blobs of a record whose content is stored in separate rows, starting
    /// with the blob that contains byte `offset`. Empty past the end of the object. Deleted
    /// versions keep these rows for one day so that in-flight reads can finish (PROTOCOLS 20).
    async fn blobs(
        &self,
        at: &ObjectKey,
        stamp: Stamp,
        offset: u64,
        limit: usize,
    ) -> Result<Vec<BlobAt>>;

    /// Returns the data of an inline blob, or `None` if it was deleted. Inline data of a multi-blob
    /// object is retained for one day after deletion, as for [`MetadataClient::blobs`].
    async fn inline(&self, at: &ObjectKey, blob: BlobId) -> Result<Option<Bytes>>;

    /// Looks up a blob in the record or part that references it. `None` if it is unreferenced:
    /// either dead, or not yet committed by its writer. The lookup has no side effects.
    async fn blob(&self, at: &ObjectKey, blob: BlobId) -> Result<Option<Blob>>;

    /// Like [`Self::blob`] for many blobs, in their order. It takes one request per
    /// bucket and partition.
    async fn references(&self, blobs: &[(ObjectKey, BlobId)]) -> Result<Vec<Option<Blob>>>;

    /// Lists one page of a bucket's keys, in byte order.
    async fn list(&self, bucket: BucketId, query: ListQuery) -> Result<ListPage>;

    /// Lists one page of a bucket's versions and delete markers.
    async fn versions(&self, bucket: BucketId, query: VersionsQuery) -> Result<VersionsPage>;

    /// Returns a bucket's usage counters. They are exact, as of one point in time per partition.
    async fn usage(&self, bucket: BucketId) -> Result<Usage>;

    /// Like [`Self::usage`] for several buckets, with one request per partition. Empty buckets may
    /// be omitted.
    async fn usage_of(&self, buckets: &BTreeSet<BucketId>) -> Result<BTreeMap<BucketId, Usage>>;

    /// Lists one page of a bucket's open multipart uploads, ordered by key, then upload id.
    async fn uploads(&self, bucket: BucketId, query: UploadsQuery) -> Result<UploadsPage>;

    /// Lists one page of an upload's parts by number. `None` if the upload does not exist.
    async fn parts(&self, at: &ObjectKey, query: PartsQuery) -> Result<Option<PartsPage>>;

    /// Like [`Self::parts`], with the compression of each part.
    async fn stored_parts(&self, at: &ObjectKey, query: PartsQuery) -> Result<Option<StoredParts>>;

    /// Returns an open upload with its extensions, or `None` if it does not exist.
    async fn upload(
        &self,
        at: &ObjectKey,
        upload: UploadId,
    ) -> Result<Option<(UploadRecord, Extensions)>>;

    /// Returns the owning account of each version or upload, in order. `None` if it has no ACL
    /// extension or no longer exists.
    async fn owners(
        &self,
        bucket: BucketId,
        entries: Vec<(String, OwnedBy)>,
    ) -> Result<Vec<Option<String>>>;

    /// Returns a page of documents. Most callers want a
    /// [`crate::client::documents::DocumentCache`].
    async fn documents(&self, query: DocumentQuery) -> Result<DocumentPage>;

    /// The interface of tasks, queues and scans.
    fn work(&self) -> &dyn WorkClient;

    /// Whether a bucket has no objects, versions or delete markers. Open uploads do not count.
    async fn is_empty(&self, bucket: BucketId) -> Result<bool>;

    /// Returns the dead blobs that a member's node has yet to drop (PROTOCOLS 20).
    async fn garbage(&self, query: GarbageQuery) -> Result<Vec<GarbageEntry>>;

    /// Returns the partitions and volumes for which [`Self::garbage`] may return entries, as of a
    /// few seconds ago. `None` if that is unknown: every partition must be asked.
    async fn due_garbage(&self) -> Result<Option<DueGarbage>>;

    /// Returns a split point that divides a partition into halves of about equal size. `None` if
    /// the partition has fewer than two keys or the point is unknown.
    async fn middle(&self, partition: PartitionId) -> Result<Option<RowPrefix>>;

    /// Acknowledges dropped blobs. A garbage entry is removed once all members have acknowledged
    /// it.
    async fn ack_garbage(&self, partition: PartitionId, acks: Vec<GarbageAck>) -> Result<()>;

    /// Proposes a command to the root group. From level 5, a change of documents or of versioning
    /// returns only when every gateway judges new requests by it (PROTOCOLS 6).
    async fn root(&self, request: RequestId, command: RootCommand) -> Result<RootOutcome>;

    /// Like [`MetadataClient::root`], but fails instead of sending or resending a command that is
    /// abandoned. A change of several steps is completed once its first has been applied.
    async fn root_unless(
        &self,
        request: RequestId,
        command: RootCommand,
        is_abandoned: IsAbandoned,
    ) -> Result<RootOutcome>;

    /// Waits until the root state is newer than revision `since` or `wait` elapses, and returns it.
    /// The view omits sealed volumes; fetch those by id.
    async fn watch(&self, since: u64, wait: Duration) -> Result<RootView>;

    /// Like [`Self::watch`], but shares the client's cached view instead of copying it. The view's
    /// time may be that of its last change. Drop the view soon, so that its memory can be reused.
    async fn watch_shared(&self, since: u64, wait: Duration) -> Result<Arc<RootView>>;

    /// Like [`Self::watch_shared`], for a gateway that will judge requests by the view, until
    /// [`watch::VIEW_LEASE`] after this call began. Changes are not acknowledged while it may be
    /// doing so by an older one.
    async fn lease_view(
        &self,
        holder: LeaseHolder,
        since: u64,
        wait: Duration,
    ) -> Result<Arc<RootView>>;

    /// Returns volumes by id, in any state, including [placeholders for retired
    /// ones](Volume::retired). Ids that never existed are omitted.
    async fn volumes(&self, ids: &[VolumeId]) -> Result<Vec<Volume>>;

    /// Lists up to `limit` non-retired volumes with ids above `after`, in id order. Unsealed
    /// volumes carry the size that nodes last reported.
    async fn all_volumes(&self, after: Option<VolumeId>, limit: usize) -> Result<Vec<Volume>>;

    /// Returns ledger rows, which record corrupt fragments and partial shards (PROTOCOLS 22).
    /// Entirely missing shards are derived from the volumes and the topology.
    async fn ledger(&self, limit: usize) -> Result<Vec<LedgerRow>>;

    /// Returns, in order, the ledger rows of the members currently on the given drives. A shard's
    /// rows are never split across pages.
    async fn ledger_of(&self, query: LedgerQuery) -> Result<Vec<LedgerRow>>;

    /// Reports a node's liveness and drive health to the root leader. The report is kept in the
    /// leader's memory and never committed.
    async fn heartbeat(&self, beat: Heartbeat) -> Result<HeartbeatReply>;

    /// Reports the levels that an enclosure's process supports, and its metadata device, to the
    /// root leader, which keeps the report in memory.
    async fn meta_beat(&self, beat: roles::MetaHeartbeat) -> Result<()>;

    /// Reports a gateway's liveness and the data that its reads need to the root leader, which
    /// keeps the report in memory.
    async fn report_reads(&self, report: reads::ReadReport) -> Result<()>;

    /// Returns the dead blobs that running reads may need.
    async fn retention(&self) -> Result<reads::Retention>;

    /// Reports the demand of a gateway's tenants to the root leader, which keeps the report in
    /// memory, and returns the gateway's rates.
    async fn report_demand(&self, report: DemandReport) -> Result<Allotments>;

    /// Returns the latest reports that the root leader has received on drives that nodes serve or
    /// are looking for. A drive may have reports from several nodes, or none since the last
    /// election.
    async fn drive_reports(&self) -> Result<Vec<DriveReport>>;

    /// Returns the root leader's latest report for each running role: its supported level and
    /// metadata device. A new leader has all reports within [`roles::SILENCE`].
    async fn roles(&self) -> Result<Vec<RoleReport>>;

    /// Returns the status of every Raft group on every replica that responds.
    async fn groups(&self) -> Result<Vec<GroupStatus>>;

    /// Reads the clocks of the given metadata services, or of all. Those that do not respond are
    /// left out.
    async fn clocks(
        &self,
        of: Option<&[enfilade_placement::EnclosureId]>,
    ) -> Result<clocks::ClockReadings>;

    /// Returns the Unix time, in milliseconds, by which data may be erased: one that a majority of
    /// the root group's clocks have reached (PROTOCOLS 3).
    async fn agreed_ms(&self) -> Result<u64>;

    /// Returns the next part of a group's rows. All parts come from one snapshot, taken after the
    /// first part was requested (PROTOCOLS 9). Fails with [`MetadataError::Invalid`] if the replica
    /// no longer has the export; restart it under a new id.
    async fn export(&self, query: ExportQuery) -> Result<ExportPart>;

    /// Returns the plan of a restore whose partitions the nodes load, if there was one.
    async fn loading(&self) -> Result<Option<loading::Loading>>;

    /// Returns the last log entry of each partition that the nodes load, until the recovery ends.
    async fn loaded_entries(&self) -> Result<loading::LoadedEntries>;

    /// Lists, in order, the shards that nodes have reported since a restore, with their drives.
    async fn found_shards(&self, query: FoundQuery) -> Result<Vec<(DriveId, FoundShard)>>;

    /// Returns one partition's dead blobs in a volume that some member has yet to drop. Beyond
    /// `limit`, the most recently deleted are omitted.
    async fn dead(
        &self,
        partition: PartitionId,
        volume: VolumeId,
        limit: usize,
    ) -> Result<Vec<BlobId>>;

    /// Returns the volumes for which [`Self::dead`] may return blobs of a partition.
    async fn dead_volumes(&self, partition: PartitionId) -> Result<pending::DueVolumes>;
}
