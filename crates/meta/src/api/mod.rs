//! The metadata service's interface: plain data types and one object-safe trait.
//!
//! [`MetadataClient`] has two interchangeable implementations: in-process and remote over gRPC. The
//! types here are domain data. [`encoding`] defines their versioned format in the Raft log, in rows
//! and on the wire.

pub mod class;
#[doc(hidden)]
pub mod clocks;
pub mod command;
#[cfg(any(test, feature = "test-util"))]
pub mod conformance;
#[doc(hidden)]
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

/// The former name of [`watch`].
pub use self::watch as news;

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
use heartbeat::{DriveReport, GatewayHeartbeat, Heartbeat, HeartbeatReply};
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
use work::{NoWork, WorkClient};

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
    ) -> Result<Option<ObjectRecord>> {
        Ok(self.object(at, version).await?.map(|found| found.record))
    }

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

    /// Like [`Self::blob`] for many blobs, in their order. From level 3 it takes one request per
    /// bucket and partition.
    async fn references(&self, blobs: &[(ObjectKey, BlobId)]) -> Result<Vec<Option<Blob>>> {
        each_reference(self, blobs).await
    }

    /// Lists one page of a bucket's keys, in byte order.
    async fn list(&self, bucket: BucketId, query: ListQuery) -> Result<ListPage>;

    /// Lists one page of a bucket's versions and delete markers.
    async fn versions(&self, bucket: BucketId, query: VersionsQuery) -> Result<VersionsPage>;

    /// Returns a bucket's usage counters. They are exact, as of one point in time per partition.
    async fn usage(&self, bucket: BucketId) -> Result<Usage>;

    /// Like [`Self::usage`] for several buckets, with one request per partition. Empty buckets may
    /// be omitted. Requires level 2.
    async fn usage_of(&self, buckets: &BTreeSet<BucketId>) -> Result<BTreeMap<BucketId, Usage>> {
        let mut usages = BTreeMap::new();
        for bucket in buckets {
            usages.insert(*bucket, self.usage(*bucket).await?);
        }
        Ok(usages)
    }

    /// Lists one page of a bucket's open multipart uploads, ordered by key, then upload id.
    async fn uploads(&self, bucket: BucketId, query: UploadsQuery) -> Result<UploadsPage>;

    /// Lists one page of an upload's parts by number. `None` if the upload does not exist.
    async fn parts(&self, at: &ObjectKey, query: PartsQuery) -> Result<Option<PartsPage>>;

    /// Like [`Self::parts`], with the compression of each part. At level 1 there is none.
    async fn stored_parts(&self, at: &ObjectKey, query: PartsQuery) -> Result<Option<StoredParts>> {
        Ok(self.parts(at, query).await?.map(StoredParts::from))
    }

    /// Returns an open upload with its extensions, or `None` if it does not exist. At level 1 there
    /// are no extensions, and `created_ms` is 0.
    async fn upload(
        &self,
        at: &ObjectKey,
        upload: UploadId,
    ) -> Result<Option<(UploadRecord, Extensions)>> {
        upload_from_parts(self, at, upload).await
    }

    /// Returns the owning account of each version or upload, in order. `None` if it has no ACL
    /// extension or no longer exists.
    async fn owners(
        &self,
        _bucket: BucketId,
        entries: Vec<(String, OwnedBy)>,
    ) -> Result<Vec<Option<String>>> {
        Ok(vec![None; entries.len()])
    }

    /// Returns a page of documents; an empty one at level 1. Most callers want a
    /// [`crate::client::documents::DocumentCache`].
    async fn documents(&self, _query: DocumentQuery) -> Result<DocumentPage> {
        Ok(DocumentPage::default())
    }

    /// The interface of tasks, queues and scans. A client that wraps another must forward it.
    fn work(&self) -> &dyn WorkClient {
        &NoWork
    }

    /// Whether a bucket has no objects, versions or delete markers. Open uploads do not count.
    async fn is_empty(&self, bucket: BucketId) -> Result<bool>;

    /// Returns the dead blobs that a member's node has yet to drop (PROTOCOLS 20).
    async fn garbage(&self, query: GarbageQuery) -> Result<Vec<GarbageEntry>>;

    /// Returns the partitions and volumes for which [`Self::garbage`] may return entries, as of a
    /// few seconds ago. `None` if that is unknown, as at level 1: every partition must be asked.
    async fn due_garbage(&self) -> Result<Option<DueGarbage>> {
        Ok(None)
    }

    /// Returns a split point that divides a partition into halves of about equal size. `None` if
    /// the partition has fewer than two keys or the point is unknown.
    async fn middle(&self, _partition: PartitionId) -> Result<Option<RowPrefix>> {
        Ok(None)
    }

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
    async fn watch_shared(&self, since: u64, wait: Duration) -> Result<Arc<RootView>> {
        self.watch(since, wait).await.map(Arc::new)
    }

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

    /// Reports a gateway's liveness and its oldest in-flight read to the root leader, which keeps
    /// the report in memory.
    async fn gateway_beat(&self, beat: GatewayHeartbeat) -> Result<()>;

    /// Like [`Self::gateway_beat`], with the data that the reads need. Requires level 3.
    async fn report_reads(&self, report: reads::ReadReport) -> Result<()> {
        self.gateway_beat(report.beat).await
    }

    /// Returns the dead blobs that running reads may need. `None` if that is unknown, as below
    /// level 3: only [`HeartbeatReply::spare`] then tells what must be kept.
    async fn retention(&self) -> Result<Option<reads::Retention>> {
        Ok(None)
    }

    /// Reports the demand of a gateway's tenants to the root leader, which keeps the report in
    /// memory, and returns the gateway's rates. Requires level 2.
    async fn report_demand(&self, _report: DemandReport) -> Result<Allotments> {
        Err(MetadataError::Invalid("QoS is not supported".to_owned()))
    }

    /// Returns the latest reports that the root leader has received on drives that nodes serve or
    /// are looking for. A drive may have reports from several nodes, or none since the last
    /// election.
    async fn drive_reports(&self) -> Result<Vec<DriveReport>>;

    /// Returns the root leader's latest report for each running role: its supported level and
    /// metadata device. A new leader has all reports within [`roles::SILENCE`].
    async fn roles(&self) -> Result<Vec<RoleReport>> {
        Ok(Vec::new())
    }

    /// Returns the status of every Raft group on every replica that responds.
    async fn groups(&self) -> Result<Vec<GroupStatus>>;

    /// Reads the clocks of the given metadata services, or of all. Those that do not respond are
    /// left out, and below level 4 all are.
    #[doc(hidden)]
    async fn clocks(
        &self,
        _of: Option<&[enfilade_placement::EnclosureId]>,
    ) -> Result<clocks::ClockReadings> {
        Ok(clocks::ClockReadings::new())
    }

    /// Returns the Unix time, in milliseconds, by which data may be erased: one that a majority of
    /// the root group's clocks have reached (PROTOCOLS 3). `None` below level 4.
    async fn agreed_ms(&self) -> Result<Option<u64>> {
        Ok(None)
    }

    /// Returns the next part of a group's rows. All parts come from one snapshot, taken after the
    /// first part was requested (PROTOCOLS 9). Fails with [`MetadataError::Invalid`] if the replica
    /// no longer has the export; restart it under a new id.
    async fn export(&self, _query: ExportQuery) -> Result<ExportPart> {
        Err(MetadataError::Invalid("export is not supported".to_owned()))
    }

    /// Returns the plan of a restore whose partitions the nodes load, if there was one.
    async fn loading(&self) -> Result<Option<loading::Loading>> {
        Ok(None)
    }

    /// Returns the last log entry of each partition that the nodes load, until the recovery ends.
    async fn loaded_entries(&self) -> Result<loading::LoadedEntries> {
        Ok(loading::LoadedEntries::new())
    }

    /// Lists, in order, the shards that nodes have reported since a restore, with their drives.
    async fn found_shards(&self, _query: FoundQuery) -> Result<Vec<(DriveId, FoundShard)>> {
        Ok(Vec::new())
    }

    /// Returns one partition's dead blobs in a volume that some member has yet to drop. Beyond
    /// `limit`, the most recently deleted are omitted.
    async fn dead(
        &self,
        _partition: PartitionId,
        _volume: VolumeId,
        _limit: usize,
    ) -> Result<Vec<BlobId>> {
        Ok(Vec::new())
    }

    /// Returns the volumes for which [`Self::dead`] may return blobs of a partition.
    async fn dead_volumes(&self, _partition: PartitionId) -> Result<pending::DueVolumes> {
        Ok(pending::DueVolumes::Any)
    }
}

/// Implements [`MetadataClient::upload`] with the requests of level 1.
pub(crate) async fn upload_from_parts(
    client: &(impl MetadataClient + ?Sized),
    at: &ObjectKey,
    upload: UploadId,
) -> Result<Option<(UploadRecord, Extensions)>> {
    let query = PartsQuery {
        upload,
        after: 0,
        limit: 0,
    };
    Ok(client.parts(at, query).await?.map(|page| {
        let record = UploadRecord {
            id: upload,
            created_ms: 0,
            attributes: page.attributes,
            checksum: page.checksum,
        };
        (record, Extensions::default())
    }))
}

/// Implements [`MetadataClient::references`] with a request for each blob.
pub(crate) async fn each_reference(
    client: &(impl MetadataClient + ?Sized),
    blobs: &[(ObjectKey, BlobId)],
) -> Result<Vec<Option<Blob>>> {
    const AT_ONCE: usize = 32;
    let mut found = Vec::with_capacity(blobs.len());
    for some in blobs.chunks(AT_ONCE) {
        let lookups = Vec::from_iter(some.iter().map(|(at, blob)| client.blob(at, *blob)));
        found.extend(futures::future::try_join_all(lookups).await?);
    }
    Ok(found)
}
