//! The metadata service in memory, whose next writes come to what a test says.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use enfilade_core::api::command::{KeyOp, KeyReply, Outcome, Refusal, WriteRequest};
use enfilade_core::api::document::{DocumentPage, DocumentQuery};
use enfilade_core::api::error::MetadataError;
use enfilade_core::api::extension::{Extensions, OwnedBy};
use enfilade_core::api::garbage::{GarbageAck, GarbageEntry, GarbageQuery};
use enfilade_core::api::heartbeat::{DriveReport, GatewayBeat, Heartbeat, HeartbeatReply};
use enfilade_core::api::key::ObjectKey;
use enfilade_core::api::memory::MemoryMetadata;
use enfilade_core::api::qos::{Allotments, DemandReport};
use enfilade_core::api::query::{
    BlobAt, Found, GroupStatus, ListPage, ListQuery, ListedUpload, PartsPage, PartsQuery,
    StoredParts, UploadsPage, UploadsQuery, Usage, VersionsPage, VersionsQuery,
};
use enfilade_core::api::record::{Blob, ObjectRecord, UploadRecord, VersionId};
use enfilade_core::api::root::{LedgerQuery, LedgerRow, RootCommand, RootOutcome, RootView};
use enfilade_core::api::search::{SearchPage, SearchQuery};
use enfilade_core::api::work::{
    ClassAndRestore, JobId, OutboxEntry, Queue, ScanPage, ScanQuery, TaskOp, WorkClient, WorkStatus,
};
use enfilade_core::api::{MetadataClient, Result};
use enfilade_placement::{
    BlobId, BucketId, PartitionId, RequestId, Stamp, UploadId, Volume, VolumeId,
};
use tokio::sync::Barrier;

/// What a write comes to.
#[derive(Debug, Clone)]
pub(crate) enum Turn {
    /// It is committed, and nobody hears of it.
    Lost,
    /// The blob of the put is condemned, and then it is proposed.
    Condemned,
    /// It fails with this, and changes nothing.
    Fail(MetadataError),
    /// The state machine refuses it.
    Refuse(Refusal),
    /// It waits at the barrier twice before it is proposed, so that the test can act in between.
    Held(Arc<Barrier>),
}

/// [`MemoryMetadata`] with a script.
pub(crate) struct Scripted {
    pub(crate) inner: MemoryMetadata,
    turns: Mutex<VecDeque<Turn>>,
    /// The requests of all writes.
    pub(crate) requests: Mutex<Vec<WriteRequest>>,
    /// How many of the next listing pages end among deleted keys that follow the key `logs/`.
    pub(crate) empty_pages: AtomicU32,
    /// The number of calls, except the gateway's heartbeats and its polls for a newer view.
    pub(crate) calls: AtomicU32,
    /// The number of lookups that fetched an object's inline data with its record.
    pub(crate) data_lookups: AtomicU32,
    /// The number of reads of a bucket's usage counters.
    pub(crate) usage_reads: AtomicU32,
    /// The number of dropped entries that the status of one partition adds to each of its queues,
    /// until a task clears them.
    pub(crate) dropped: AtomicU64,
}

impl Scripted {
    pub(crate) fn new(inner: MemoryMetadata) -> Self {
        Self {
            inner,
            turns: Mutex::default(),
            requests: Mutex::default(),
            empty_pages: AtomicU32::new(0),
            calls: AtomicU32::new(0),
            data_lookups: AtomicU32::new(0),
            usage_reads: AtomicU32::new(0),
            dropped: AtomicU64::new(0),
        }
    }

    fn counted(&self) -> &MemoryMetadata {
        self.calls.fetch_add(1, Ordering::Relaxed);
        &self.inner
    }

    /// Asks for what a node asks for when the blob of a put has reached the orphan age.
    pub(crate) async fn condemn(&self, put: &WriteRequest) -> KeyReply {
        let KeyOp::Put { object, .. } = &put.op else {
            panic!("not a put: {put:?}");
        };
        let blob = object.blob.id;
        let condemn = WriteRequest {
            request: RequestId::new(!blob.get()),
            op: KeyOp::Condemn { blob },
            ..put.clone()
        };
        self.inner.write(condemn).await.unwrap().unwrap()
    }

    /// What the next writes come to; those after them are as ever.
    pub(crate) fn next(&self, turns: impl IntoIterator<Item = Turn>) {
        self.turns.lock().unwrap().extend(turns);
    }
}

#[async_trait]
impl WorkClient for Scripted {
    async fn status(&self) -> Result<Vec<WorkStatus>> {
        self.inner.work().status().await
    }

    async fn queues_hash(&self) -> Result<Option<u64>> {
        self.inner.work().queues_hash().await
    }

    async fn partition_status(&self, partition: PartitionId) -> Result<WorkStatus> {
        let mut status = self.inner.work().partition_status(partition).await?;
        for queue in &mut status.queues {
            queue.dropped += self.dropped.load(Ordering::Relaxed);
        }
        Ok(status)
    }

    async fn task(&self, partition: PartitionId, job: JobId, op: TaskOp) -> Result<Outcome> {
        if matches!(op, TaskOp::ClearDropped { .. }) {
            self.dropped.store(0, Ordering::Relaxed);
        }
        self.inner.work().task(partition, job, op).await
    }

    async fn outbox(
        &self,
        partition: PartitionId,
        queue: Queue,
        after: u64,
        limit: u32,
    ) -> Result<Vec<OutboxEntry>> {
        self.inner
            .work()
            .outbox(partition, queue, after, limit)
            .await
    }

    async fn scan(&self, partition: PartitionId, query: ScanQuery) -> Result<ScanPage> {
        self.inner.work().scan(partition, query).await
    }

    async fn search(&self, query: SearchQuery) -> Result<SearchPage> {
        self.inner.work().search(query).await
    }

    async fn staging(
        &self,
        partition: PartitionId,
        bucket: BucketId,
        limit: u32,
    ) -> Result<Vec<ListedUpload>> {
        self.inner.work().staging(partition, bucket, limit).await
    }

    async fn classes(
        &self,
        bucket: BucketId,
        versions: Vec<(String, OwnedBy)>,
    ) -> Result<Vec<ClassAndRestore>> {
        self.inner.work().classes(bucket, versions).await
    }
}

#[async_trait]
impl MetadataClient for Scripted {
    fn work(&self) -> &dyn WorkClient {
        self
    }

    async fn write(&self, request: WriteRequest) -> Result<Outcome> {
        self.requests.lock().unwrap().push(request.clone());
        let turn = self.turns.lock().unwrap().pop_front();
        match turn {
            None => self.counted().write(request).await,
            Some(Turn::Lost) => {
                self.counted().write(request).await?.unwrap();
                Err(MetadataError::UnknownOutcome(
                    "the leader is lost".to_owned(),
                ))
            }
            Some(Turn::Condemned) => {
                let condemned = self.condemn(&request).await;
                assert_eq!(condemned, KeyReply::Condemned);
                self.counted().write(request).await
            }
            Some(Turn::Held(barrier)) => {
                barrier.wait().await;
                barrier.wait().await;
                self.counted().write(request).await
            }
            Some(Turn::Fail(error)) => Err(error),
            Some(Turn::Refuse(refusal)) => Ok(Err(refusal)),
        }
    }

    async fn object(&self, at: &ObjectKey, version: Option<VersionId>) -> Result<Option<Found>> {
        self.data_lookups.fetch_add(1, Ordering::Relaxed);
        self.counted().object(at, version).await
    }

    async fn record(
        &self,
        at: &ObjectKey,
        version: Option<VersionId>,
    ) -> Result<Option<ObjectRecord>> {
        self.counted().record(at, version).await
    }

    async fn blobs(
        &self,
        at: &ObjectKey,
        stamp: Stamp,
        offset: u64,
        limit: usize,
    ) -> Result<Vec<BlobAt>> {
        self.counted().blobs(at, stamp, offset, limit).await
    }

    async fn inline(&self, at: &ObjectKey, blob: BlobId) -> Result<Option<Bytes>> {
        self.counted().inline(at, blob).await
    }

    async fn blob(&self, at: &ObjectKey, blob: BlobId) -> Result<Option<Blob>> {
        self.counted().blob(at, blob).await
    }

    async fn list(&self, bucket: BucketId, query: ListQuery) -> Result<ListPage> {
        let left = self.empty_pages.load(Ordering::Relaxed);
        if left == 0 {
            return self.counted().list(bucket, query).await;
        }
        self.empty_pages.store(left - 1, Ordering::Relaxed);
        let mut page = self.counted().list(bucket, query.clone()).await?;
        page.entries.truncate(usize::from(query.after.is_none()));
        page.next = Some(format!("logs/{:010}", u32::MAX - left));
        Ok(page)
    }

    async fn versions(&self, bucket: BucketId, query: VersionsQuery) -> Result<VersionsPage> {
        self.counted().versions(bucket, query).await
    }

    async fn usage(&self, bucket: BucketId) -> Result<Usage> {
        self.usage_reads.fetch_add(1, Ordering::Relaxed);
        self.counted().usage(bucket).await
    }

    async fn uploads(&self, bucket: BucketId, query: UploadsQuery) -> Result<UploadsPage> {
        self.counted().uploads(bucket, query).await
    }

    async fn parts(&self, at: &ObjectKey, query: PartsQuery) -> Result<Option<PartsPage>> {
        self.counted().parts(at, query).await
    }

    async fn stored_parts(&self, at: &ObjectKey, query: PartsQuery) -> Result<Option<StoredParts>> {
        self.counted().stored_parts(at, query).await
    }

    async fn upload(
        &self,
        at: &ObjectKey,
        upload: UploadId,
    ) -> Result<Option<(UploadRecord, Extensions)>> {
        self.counted().upload(at, upload).await
    }

    async fn owners(
        &self,
        bucket: BucketId,
        entries: Vec<(String, OwnedBy)>,
    ) -> Result<Vec<Option<String>>> {
        self.counted().owners(bucket, entries).await
    }

    async fn documents(&self, query: DocumentQuery) -> Result<DocumentPage> {
        self.counted().documents(query).await
    }

    async fn is_empty(&self, bucket: BucketId) -> Result<bool> {
        self.counted().is_empty(bucket).await
    }

    async fn garbage(&self, query: GarbageQuery) -> Result<Vec<GarbageEntry>> {
        self.counted().garbage(query).await
    }

    async fn ack_garbage(&self, partition: PartitionId, acks: Vec<GarbageAck>) -> Result<()> {
        self.counted().ack_garbage(partition, acks).await
    }

    async fn root(&self, request: RequestId, command: RootCommand) -> Result<RootOutcome> {
        self.counted().root(request, command).await
    }

    async fn watch(&self, since: u64, wait: Duration) -> Result<RootView> {
        match since {
            0 => self.counted().watch(since, wait).await,
            _ => self.inner.watch(since, wait).await,
        }
    }

    async fn volumes(&self, ids: &[VolumeId]) -> Result<Vec<Volume>> {
        self.counted().volumes(ids).await
    }

    async fn all_volumes(&self, after: Option<VolumeId>, limit: usize) -> Result<Vec<Volume>> {
        self.counted().all_volumes(after, limit).await
    }

    async fn ledger(&self, limit: usize) -> Result<Vec<LedgerRow>> {
        self.counted().ledger(limit).await
    }

    async fn ledger_of(&self, query: LedgerQuery) -> Result<Vec<LedgerRow>> {
        self.counted().ledger_of(query).await
    }

    async fn heartbeat(&self, beat: Heartbeat) -> Result<HeartbeatReply> {
        self.counted().heartbeat(beat).await
    }

    async fn gateway_beat(&self, beat: GatewayBeat) -> Result<()> {
        self.inner.gateway_beat(beat).await
    }

    async fn report_demand(&self, report: DemandReport) -> Result<Allotments> {
        self.inner.report_demand(report).await
    }

    async fn drive_reports(&self) -> Result<Vec<DriveReport>> {
        self.counted().drive_reports().await
    }

    async fn groups(&self) -> Result<Vec<GroupStatus>> {
        self.counted().groups().await
    }
}
