//! [`MetadataClient`] over any transport.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use enfilade_placement::{
    BlobId, BucketId, DriveId, EnclosureId, PartitionId, RequestId, Stamp, UploadId, Volume,
    VolumeId,
};

use super::bucket::acked;
use super::retry::{Client, Transport, unexpected};
use crate::api::clocks::ClockReadings;
use crate::api::command::{Outcome, PartitionCommand, PartitionEnvelope, Refusal, WriteRequest};
use crate::api::document::{DocumentPage, DocumentQuery};
use crate::api::error::MetadataError;
use crate::api::extension::{Extensions, OwnedBy};
use crate::api::garbage::{GarbageAck, GarbageEntry, GarbageQuery};
use crate::api::heartbeat::{DriveReport, Heartbeat, HeartbeatReply};
use crate::api::key::{ObjectKey, RowPrefix};
use crate::api::level::Level;
use crate::api::loading::{LoadedEntries, Loading};
use crate::api::pending::{DueGarbage, DueVolumes, PendingAnswer, PendingCall};
use crate::api::qos::{Allotments, DemandReport};
use crate::api::query::{
    BlobAt, FetchedObject, GroupStatus, ListPage, ListQuery, PartsPage, PartsQuery, StoredParts,
    UploadsPage, UploadsQuery, Usage, VersionsPage, VersionsQuery,
};
use crate::api::reads::{ReadReport, Retention};
use crate::api::record::{Blob, ObjectRecord, UploadRecord, VersionId};
use crate::api::restore::{ExportPart, ExportQuery, FoundQuery, FoundShard};
use crate::api::roles::{MetaHeartbeat, RoleReport};
use crate::api::root::{LedgerQuery, LedgerRow, RootCommand, RootOutcome, RootView};
use crate::api::watch::LeaseHolder;
use crate::api::work::WorkClient;
use crate::api::{IsAbandoned, MetadataClient, Result};
use crate::call::{Answer, Call};

/// Extracts the expected response variant.
macro_rules! expect {
    ($call:expr, $answer:expr, $variant:path) => {
        match $answer {
            $variant(value) => Ok(value),
            _ => Err(unexpected($call)),
        }
    };
}

impl<T: Transport> Client<T> {
    /// Sends a single-key request to the key's partition, rerouting if the route is stale.
    async fn ask<F>(&self, at: &ObjectKey, make: F) -> Result<(Call, Answer)>
    where
        F: Fn(PartitionId) -> Call + Send + Sync,
    {
        let (row, mut effort) = (at.row_prefix(), self.effort());
        loop {
            let (partition, _) = self.route(&row, &mut effort).await?;
            let call = make(partition);
            match self.perform(&call, &mut effort).await {
                Err(MetadataError::StaleRoute(why)) => self.reroute(&mut effort, why).await?,
                Err(error) => return Err(error),
                Ok(answer) => return Ok((call, answer)),
            }
        }
    }

    /// Sends a request to the root group.
    async fn ask_root(&self, call: &Call) -> Result<Answer> {
        self.perform(call, &mut self.effort()).await
    }

    /// Proposes a single-key command to the key's partition, rerouting if the route is stale.
    async fn write_key(
        &self,
        request: WriteRequest,
        is_abandoned: Option<IsAbandoned>,
    ) -> Result<Outcome> {
        let WriteRequest {
            request,
            bucket,
            revision,
            key,
            op,
        } = request;
        let row = ObjectKey::new(bucket, key.clone()).row_prefix();
        let mut effort = self.effort();
        effort.is_abandoned = is_abandoned;
        self.require(Level::FLOOR, &mut effort).await?;
        let (mut partition, epoch) = self.route(&row, &mut effort).await?;
        let deadline = self.deadline(partition, &mut effort).await?;
        let command = PartitionCommand::Key {
            bucket,
            revision,
            key,
            op,
        };
        let mut envelope = PartitionEnvelope {
            request,
            deadline,
            epoch,
            command,
        };
        loop {
            let mut call = Call::Propose {
                partition,
                envelope,
            };
            let answer = self.submit(&mut call, &mut effort).await?;
            let outcome = expect!(&call, answer, Answer::Outcome)?;
            let Err(Refusal::StaleRoute(newer)) = outcome else {
                return Ok(outcome);
            };
            self.reroute(
                &mut effort,
                format!("the epoch of partition {partition} is now {newer}"),
            )
            .await?;
            let Call::Propose { envelope: same, .. } = call else {
                return Ok(outcome);
            };
            envelope = same;
            (partition, envelope.epoch) = self.route(&row, &mut effort).await?;
        }
    }
}

#[async_trait]
impl<T: Transport> MetadataClient for Client<T> {
    async fn write(&self, request: WriteRequest) -> Result<Outcome> {
        self.write_key(request, None).await
    }

    async fn write_unless(
        &self,
        request: WriteRequest,
        is_abandoned: IsAbandoned,
    ) -> Result<Outcome> {
        self.write_key(request, Some(is_abandoned)).await
    }

    async fn object(
        &self,
        at: &ObjectKey,
        version: Option<VersionId>,
    ) -> Result<Option<FetchedObject>> {
        let make = |partition| Call::Object {
            partition,
            at: at.clone(),
            version,
        };
        let (call, answer) = self.ask(at, make).await?;
        expect!(&call, answer, Answer::Object)
    }

    async fn record(
        &self,
        at: &ObjectKey,
        version: Option<VersionId>,
    ) -> Result<Option<ObjectRecord>> {
        let make = |partition| Call::Record {
            partition,
            at: at.clone(),
            version,
        };
        let (call, answer) = self.ask(at, make).await?;
        expect!(&call, answer, Answer::Record)
    }

    async fn blobs(
        &self,
        at: &ObjectKey,
        stamp: Stamp,
        offset: u64,
        limit: usize,
    ) -> Result<Vec<BlobAt>> {
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        let make = |partition| Call::Blobs {
            partition,
            at: at.clone(),
            stamp,
            offset,
            limit,
        };
        let (call, answer) = self.ask(at, make).await?;
        expect!(&call, answer, Answer::Blobs)
    }

    async fn inline(&self, at: &ObjectKey, blob: BlobId) -> Result<Option<Bytes>> {
        let make = |partition| Call::Inline {
            partition,
            at: at.clone(),
            blob,
        };
        let (call, answer) = self.ask(at, make).await?;
        expect!(&call, answer, Answer::Inline)
    }

    async fn blob(&self, at: &ObjectKey, blob: BlobId) -> Result<Option<Blob>> {
        let make = |partition| Call::Blob {
            partition,
            at: at.clone(),
            blob,
        };
        let (call, answer) = self.ask(at, make).await?;
        expect!(&call, answer, Answer::Blob)
    }

    async fn references(&self, blobs: &[(ObjectKey, BlobId)]) -> Result<Vec<Option<Blob>>> {
        self.look_up_blobs(blobs).await
    }

    async fn list(&self, bucket: BucketId, query: ListQuery) -> Result<ListPage> {
        self.pages(bucket, query).await
    }

    async fn versions(&self, bucket: BucketId, query: VersionsQuery) -> Result<VersionsPage> {
        self.pages(bucket, query).await
    }

    async fn usage_of(&self, buckets: &BTreeSet<BucketId>) -> Result<BTreeMap<BucketId, Usage>> {
        self.sum_usages(buckets).await
    }

    async fn usage(&self, bucket: BucketId) -> Result<Usage> {
        self.usages(bucket).await
    }

    async fn uploads(&self, bucket: BucketId, query: UploadsQuery) -> Result<UploadsPage> {
        self.pages(bucket, query).await
    }

    async fn parts(&self, at: &ObjectKey, query: PartsQuery) -> Result<Option<PartsPage>> {
        let make = |partition| Call::Parts {
            partition,
            at: at.clone(),
            query: query.clone(),
        };
        let (call, answer) = self.ask(at, make).await?;
        expect!(&call, answer, Answer::Parts)
    }

    async fn stored_parts(&self, at: &ObjectKey, query: PartsQuery) -> Result<Option<StoredParts>> {
        let make = |partition| Call::StoredParts {
            partition,
            at: at.clone(),
            query: query.clone(),
        };
        let (call, answer) = self.ask(at, make).await?;
        expect!(&call, answer, Answer::StoredParts)
    }

    async fn upload(
        &self,
        at: &ObjectKey,
        upload: UploadId,
    ) -> Result<Option<(UploadRecord, Extensions)>> {
        let make = |partition| Call::Upload {
            partition,
            at: at.clone(),
            upload,
        };
        let (call, answer) = self.ask(at, make).await?;
        expect!(&call, answer, Answer::Upload)
    }

    async fn owners(
        &self,
        bucket: BucketId,
        entries: Vec<(String, OwnedBy)>,
    ) -> Result<Vec<Option<String>>> {
        let request = |partition, entries| Call::Owners {
            partition,
            bucket,
            entries,
        };
        let response = |answer| match answer {
            Answer::Owners(owners) => Some(owners),
            _ => None,
        };
        self.look_up(bucket, &entries, request, response).await
    }

    fn work(&self) -> &dyn WorkClient {
        self
    }

    async fn documents(&self, query: DocumentQuery) -> Result<DocumentPage> {
        let call = Call::Documents(query);
        expect!(&call, self.ask_root(&call).await?, Answer::Documents)
    }

    async fn is_empty(&self, bucket: BucketId) -> Result<bool> {
        let first = RowPrefix::of_bucket(bucket);
        let mut effort = self.effort();
        'routes: loop {
            let view = self.view(&mut effort).await?;
            let end = first.after();
            for partition in view.covering(first.as_bytes(), end.as_deref()) {
                let call = Call::IsEmpty {
                    partition: partition.id,
                    epoch: partition.epoch,
                    bucket,
                };
                match self.perform(&call, &mut effort).await {
                    Ok(Answer::IsEmpty(true)) => {}
                    Ok(Answer::IsEmpty(false)) => return Ok(false),
                    Ok(_) => return Err(unexpected(&call)),
                    Err(MetadataError::StaleRoute(why)) => {
                        self.reroute(&mut effort, why).await?;
                        continue 'routes;
                    }
                    Err(error) => return Err(error),
                }
            }
            return Ok(true);
        }
    }

    async fn garbage(&self, query: GarbageQuery) -> Result<Vec<GarbageEntry>> {
        let call = Call::Garbage(query);
        expect!(
            &call,
            self.perform(&call, &mut self.effort()).await?,
            Answer::Garbage
        )
    }

    async fn due_garbage(&self) -> Result<Option<DueGarbage>> {
        Ok(match self.pending(PendingCall::Garbage).await? {
            PendingAnswer::Garbage(due) => Some(due),
            _ => None,
        })
    }

    async fn middle(&self, partition: PartitionId) -> Result<Option<RowPrefix>> {
        let call = Call::Middle { partition };
        let answer = self.perform(&call, &mut self.effort()).await?;
        expect!(&call, answer, Answer::Middle)
    }

    async fn ack_garbage(&self, partition: PartitionId, acks: Vec<GarbageAck>) -> Result<()> {
        if acks.is_empty() {
            return Ok(());
        }
        let command = PartitionCommand::AckGarbage(acks);
        let outcome = self.propose(partition, command, &mut self.effort()).await?;
        if matches!(outcome, Err(Refusal::StaleRoute(_))) {
            self.refresh(&mut self.effort()).await?;
        }
        acked(outcome)
    }

    async fn root(&self, request: RequestId, command: RootCommand) -> Result<RootOutcome> {
        self.change_root(request, command, None).await
    }

    async fn root_unless(
        &self,
        request: RequestId,
        command: RootCommand,
        is_abandoned: IsAbandoned,
    ) -> Result<RootOutcome> {
        self.change_root(request, command, Some(is_abandoned)).await
    }

    async fn watch(&self, since: u64, wait: Duration) -> Result<RootView> {
        let (view, time) = self.long_poll(since, wait, None).await?;
        let view = Arc::unwrap_or_clone(view);
        Ok(RootView { time, ..view })
    }

    async fn watch_shared(&self, since: u64, wait: Duration) -> Result<Arc<RootView>> {
        Ok(self.long_poll(since, wait, None).await?.0)
    }

    async fn lease_view(
        &self,
        holder: LeaseHolder,
        since: u64,
        wait: Duration,
    ) -> Result<Arc<RootView>> {
        Ok(self.long_poll(since, wait, Some(holder)).await?.0)
    }

    async fn volumes(&self, ids: &[VolumeId]) -> Result<Vec<Volume>> {
        let call = Call::Volumes(ids.to_vec());
        expect!(&call, self.ask_root(&call).await?, Answer::Volumes)
    }

    async fn all_volumes(&self, after: Option<VolumeId>, limit: usize) -> Result<Vec<Volume>> {
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        let call = Call::AllVolumes { after, limit };
        expect!(&call, self.ask_root(&call).await?, Answer::Volumes)
    }

    async fn ledger(&self, limit: usize) -> Result<Vec<LedgerRow>> {
        let call = Call::Ledger {
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
        };
        expect!(&call, self.ask_root(&call).await?, Answer::Ledger)
    }

    async fn ledger_of(&self, query: LedgerQuery) -> Result<Vec<LedgerRow>> {
        let call = Call::LedgerOf(query);
        expect!(&call, self.ask_root(&call).await?, Answer::Ledger)
    }

    async fn heartbeat(&self, beat: Heartbeat) -> Result<HeartbeatReply> {
        let call = Call::Heartbeat(beat);
        expect!(&call, self.ask_root(&call).await?, Answer::Heartbeat)
    }

    async fn meta_beat(&self, beat: MetaHeartbeat) -> Result<()> {
        let call = Call::MetaBeat(beat);
        expect!(&call, self.ask_root(&call).await?, Answer::MetaBeat)
    }

    async fn report_reads(&self, report: ReadReport) -> Result<()> {
        let call = Call::Reads(report);
        expect!(&call, self.ask_root(&call).await?, Answer::GatewayBeat)
    }

    async fn retention(&self) -> Result<Retention> {
        let call = Call::Retention;
        expect!(&call, self.ask_root(&call).await?, Answer::Retention)
    }

    async fn report_demand(&self, report: DemandReport) -> Result<Allotments> {
        let call = Call::Demand(report);
        expect!(&call, self.ask_root(&call).await?, Answer::Demand)
    }

    async fn drive_reports(&self) -> Result<Vec<DriveReport>> {
        let call = Call::DriveReports;
        expect!(&call, self.ask_root(&call).await?, Answer::DriveReports)
    }

    async fn roles(&self) -> Result<Vec<RoleReport>> {
        let call = Call::Roles;
        expect!(&call, self.ask_root(&call).await?, Answer::Roles)
    }

    async fn groups(&self) -> Result<Vec<GroupStatus>> {
        let ask = |replica| {
            self.transport
                .call(replica, &Call::Groups, self.settings.attempt)
        };
        let answers = futures::future::join_all(self.transport.replicas().into_iter().map(ask));
        let mut statuses = Vec::new();
        for answer in answers.await {
            if let Ok(Answer::Groups(groups)) = answer {
                statuses.extend(groups);
            }
        }
        Ok(statuses)
    }

    async fn clocks(&self, of: Option<&[EnclosureId]>) -> Result<ClockReadings> {
        let clock = &self.env.clock;
        let ask = |replica| async move {
            let limit = self.settings.attempt;
            match self.transport.call(replica, &Call::Clock, limit).await {
                Ok(Answer::Clock(reading)) => Some((replica, reading, clock.now())),
                _ => None,
            }
        };
        let replicas = of.map_or_else(|| self.transport.replicas(), <[_]>::to_vec);
        let answers = futures::future::join_all(replicas.into_iter().map(ask)).await;
        let now = clock.now();
        let mut readings = ClockReadings::new();
        for (replica, reading, at) in answers.into_iter().flatten() {
            readings.insert(replica, reading.after(now.saturating_sub(at)));
        }
        Ok(readings)
    }

    async fn agreed_ms(&self) -> Result<u64> {
        let call = Call::AgreedTime;
        expect!(&call, self.ask_root(&call).await?, Answer::AgreedTime)
    }

    async fn export(&self, query: ExportQuery) -> Result<ExportPart> {
        let mut effort = self.effort();
        loop {
            let group = match &query.at {
                Some(row) => self.route(row, &mut effort).await?.0,
                None => PartitionId::ROOT,
            };
            let query = query.clone();
            let call = Call::Export { group, query };
            match self.perform(&call, &mut effort).await {
                Err(MetadataError::StaleRoute(why)) => self.reroute(&mut effort, why).await?,
                Err(error) => return Err(error),
                Ok(answer) => return expect!(&call, answer, Answer::Export),
            }
        }
    }

    async fn loading(&self) -> Result<Option<Loading>> {
        let call = Call::Loading;
        expect!(&call, self.ask_root(&call).await?, Answer::Loading)
    }

    async fn loaded_entries(&self) -> Result<LoadedEntries> {
        let call = Call::LoadedEntries;
        expect!(&call, self.ask_root(&call).await?, Answer::LoadedEntries)
    }

    async fn found_shards(&self, query: FoundQuery) -> Result<Vec<(DriveId, FoundShard)>> {
        let call = Call::FoundShards(query);
        expect!(&call, self.ask_root(&call).await?, Answer::FoundShards)
    }

    async fn dead(
        &self,
        partition: PartitionId,
        volume: VolumeId,
        limit: usize,
    ) -> Result<Vec<BlobId>> {
        let call = Call::Dead {
            partition,
            volume,
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
        };
        let answer = self.perform(&call, &mut self.effort()).await?;
        expect!(&call, answer, Answer::Dead)
    }

    async fn dead_volumes(&self, partition: PartitionId) -> Result<DueVolumes> {
        let (call, mut effort) = (Call::DeadVolumes { partition }, self.effort());
        let answer = self.perform(&call, &mut effort).await?;
        expect!(&call, answer, Answer::DeadVolumes)
    }
}
