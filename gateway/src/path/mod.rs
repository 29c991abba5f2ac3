//! The data path: writes bodies as blobs in volumes and reads them back. Independent of S3.
//!
//! In `write`, `put` cuts the body into stripes and runs, `run` encodes them, `window` keeps a few
//! runs in flight and switches volumes after a failure, and `append` sends one run to all members.
//!
//! In `read`, `pieces` iterates over an object's blobs, `plan` maps a range to stripes and
//! fragments, `hedge` fetches a group of stripes and decodes around missing or slow fragments,
//! `get` reads ahead at the rate that `pace` sets and verifies, and `download` exposes the result
//! as a stream. `filter` has nodes evaluate a query on the pieces instead, one `round` of calls for
//! each. `pause` takes the memory of both kinds of reads back from a consumer that stalls.
//!
//! Both see only stored bytes. For a compressed or encrypted blob, `framing` turns the body into
//! frames before `put`.

mod admission;
mod budget;
mod codecs;
pub mod compression;
pub(crate) mod compute;
pub mod digest;
pub mod metrics;
mod read;
pub(crate) mod sending;
pub mod settings;
mod shape;
#[cfg(test)]
pub(crate) mod tests;
pub mod types;
pub mod view;
pub mod volumes;
pub(crate) mod watermarks;
mod write;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::{Blob, Content};
use enfilade_meta::api::root::RootView;
use enfilade_meta::env::{Clock, Env};
use enfilade_meta::workers::Supervisor;
use enfilade_placement::BlobId;
use enfilade_placement::{DriveId, Generation, Volume, VolumeId, VolumeKind};
use enfilade_query::select::Request;
use enfilade_storage_node::api::error::ShardError;
use enfilade_storage_node::api::read::{InventoryPage, InventoryRequest};
use enfilade_storage_node::api::{Nodes, ShardAddress, ShardClient};
use tokio_util::sync::CancellationToken;

pub(crate) use self::read::filter::{FilteredRead, Span};
use self::read::latency::Latency;
use self::read::missing::Reporter;
use self::read::watermark::{ActiveReads, ReadGuard};
use self::write::marks::Marks;
use crate::path::metrics::PathMetrics;
use crate::path::settings::PathSettings;
use crate::path::view::View;
use crate::path::volumes::{ExclusionList, Volumes};
use admission::Admission;
use budget::Budget;
use codecs::Codecs;
use compute::Compute;
use sending::SendingMemory;
use types::{
    Framing, ReadContent, ReadError, ReadStream, StoredBlob, WriteBody, WriteError, Written,
};

/// The least value of [`PathSettings::slow_upload_memory`].
pub const SLOW_UPLOAD_MEMORY: u64 = 256 << 20;

/// The least value of [`PathSettings::framing_memory`].
pub const SEALING_MEMORY: u64 = 256 << 20;

/// The least number of members' responses, of up to 512 KiB each, that downloads can hand to
/// clients without a copy.
pub const SHARED_CHUNKS: usize = 64;

/// Writes and reads object data. One per process, shared by all requests.
pub struct DataPath {
    inner: Arc<Inner>,
}

/// State shared by the tasks of all requests.
struct Inner {
    settings: PathSettings,
    env: Env,
    metadata: Arc<dyn MetadataClient>,
    nodes: Arc<dyn Nodes>,
    view: Arc<View>,
    volumes: Arc<Volumes>,
    codecs: Codecs,
    /// For encoding, decoding and checksums of fragments.
    coding: Compute,
    /// For body digests, which are much slower and must not delay encoding.
    digesting: Compute,
    marks: Arc<Marks>,
    missing: Reporter,
    reads: Arc<ActiveReads>,
    /// Runs the reporters of reads, faults and commit marks until the data path is dropped.
    _workers: Supervisor,
    /// Drives with a recent read failure; tracked separately from write failures.
    sick: ExclusionList<DriveId>,
    /// Volumes that were refreshed recently.
    looked: ExclusionList<VolumeId>,
    latency: Latency,
    /// The latency of appends.
    appends: Latency,
    /// Admits runs of more than one stripe, and those of slow uploads.
    write_turns: Admission,
    /// Admits the fetches of large pieces.
    read_turns: Admission,
    write_budget: Budget,
    read_budget: Budget,
    /// The part of the configured read budget that only parity may use; see [`read::hedge`].
    parity_budget: Budget,
    /// For the incomplete stripes of slow uploads.
    slow_budget: Budget,
    /// For the batches of compressed or encrypted uploads; see [`write::framing`].
    framing_budget: Budget,
    /// Bytes of buffers that clients may hold without a copy; see [`read::download`].
    sending: SendingMemory,
    metrics: PathMetrics,
}

impl DataPath {
    /// Creates the data path and starts its workers. Must be called within a tokio runtime.
    pub fn new(
        settings: PathSettings,
        env: Env,
        metadata: Arc<dyn MetadataClient>,
        nodes: Arc<dyn Nodes>,
        view: Arc<View>,
    ) -> Self {
        let shared = (env.clone(), Arc::clone(&metadata), Arc::clone(&view));
        let volumes = Volumes::new(shared.0, shared.1, shared.2, settings.shun_time);
        let metrics = PathMetrics::new();
        let reads = Arc::default();
        let shared = (env.clone(), Arc::clone(&metadata), Arc::clone(&view));
        let workers = Supervisor::new(Arc::clone(&env.clock), CancellationToken::new());
        read::watermark::report(&workers, &reads, shared, settings.reads_told);
        let parity = settings.read_budget / 8;
        let inner = Inner {
            volumes: Arc::new(volumes),
            codecs: Codecs::default(),
            coding: Compute::new(),
            digesting: Compute::new(),
            marks: Marks::start(
                &workers,
                (env.clone(), Arc::clone(&nodes), Arc::clone(&view)),
            ),
            missing: Reporter::start(&workers, env.clone(), Arc::clone(&metadata)),
            reads,
            _workers: workers,
            sick: ExclusionList::new(settings.shun_time),
            looked: ExclusionList::new(settings.shun_time),
            latency: Latency::default(),
            appends: Latency::default(),
            write_turns: Admission::new(),
            read_turns: Admission::new(),
            write_budget: Budget::new(settings.write_budget, metrics.write_budget.clone()),
            read_budget: Budget::new(settings.read_budget - parity, metrics.read_budget.clone()),
            parity_budget: Budget::new(parity, metrics.read_budget.clone()),
            slow_budget: Budget::new(settings.slow_upload_memory(), metrics.write_budget.clone()),
            framing_budget: Budget::new(settings.framing_memory(), metrics.write_budget.clone()),
            sending: SendingMemory::new(settings.sending_memory()),
            metrics,
            settings,
            env,
            metadata,
            nodes,
            view,
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    /// Writes a body as one blob.
    ///
    /// `Ok` means that the blob is durable (PROTOCOLS 11). It is an orphan until the caller commits
    /// a record that references it. Dropping the future leaves at most an orphan.
    ///
    /// # Errors
    /// See [`WriteError`]. A failure never affects a record.
    pub async fn write(&self, body: WriteBody) -> Result<Written, WriteError> {
        self.write_as(None, body).await
    }

    /// Like [`Self::write`], to the volumes of a storage class. `None` is the standard class.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub async fn write_as(
        &self,
        kind: Option<VolumeKind>,
        body: WriteBody,
    ) -> Result<Written, WriteError> {
        write::put::write(Arc::clone(&self.inner), kind, body, true).await
    }

    /// Like [`Self::write`], but stores even a small body in `volume`, or in another volume of its
    /// kind if that one fails. It does not wait for space.
    pub(crate) async fn write_to(
        &self,
        volume: Arc<Volume>,
        body: WriteBody,
    ) -> Result<Written, WriteError> {
        let (inner, kind) = (Arc::clone(&self.inner), volume.kind());
        let written = write::put::write_blob(inner, kind, body, Some(volume), false).await?;
        let raw = shape::Shape::of(&written.blob).map(|shape| shape.raw_len(written.blob.len));
        self.inner.metrics.relocated_bytes.inc_by(raw.unwrap_or(0));
        Ok(written)
    }

    /// Like [`Self::write_as`], but compresses or encrypts the body. The lengths and digests of
    /// `body` refer to the client's bytes.
    pub(crate) async fn write_framed(
        &self,
        kind: Option<VolumeKind>,
        body: WriteBody,
        framing: Framing,
    ) -> Result<StoredBlob, WriteError> {
        write::framing::write(Arc::clone(&self.inner), kind, body, framing).await
    }

    /// Opens the byte range `range` of an object, truncated to the object's length.
    ///
    /// The first bytes are fetched and verified before this returns, so an unreadable object fails
    /// here. Later errors end the stream; a stream that ends without an error is complete.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn read(
        &self,
        at: ObjectKey,
        content: ReadContent,
        range: Range<u64>,
    ) -> Result<ReadStream, ReadError> {
        read::download::open(Arc::clone(&self.inner), at, content, range).await
    }

    /// Whether every member that stores a fragment of a stripe serves it now.
    pub(crate) async fn is_complete(
        &self,
        at: &ObjectKey,
        volume: Arc<Volume>,
        stripe: (shape::Shape, u32),
    ) -> bool {
        read::probe::is_complete(&self.inner, at, volume, stripe).await
    }

    /// See [`PathSettings::scrub_period`].
    pub(crate) fn scrub_period(&self) -> std::time::Duration {
        self.inner.settings.scrub_period
    }

    /// Lists the blobs of one member of a volume.
    pub(crate) async fn inventory(
        &self,
        volume: &Volume,
        member: usize,
        after: Option<BlobId>,
        limit: u32,
    ) -> Result<InventoryPage, ShardError> {
        let (client, at) = self.inner.shard(volume, member)?;
        client
            .inventory(InventoryRequest { at, after, limit })
            .await
    }

    /// Has the nodes evaluate `query` on the byte range `range`, which must be within the object.
    /// Returns `None` if the query is too large to send to nodes.
    pub(crate) fn filter(
        &self,
        at: ObjectKey,
        content: ReadContent,
        query: Request,
        range: Range<u64>,
    ) -> Option<FilteredRead> {
        FilteredRead::open(Arc::clone(&self.inner), at, content, query, range)
    }

    /// Counts as a read in flight until the result is dropped, for a caller that opens several
    /// reads of one version (PROTOCOLS 20).
    pub(crate) fn begin_read(&self, at: &ObjectKey, content: &Content) -> ReadGuard {
        let now = self.inner.env.clock.now();
        self.inner.reads.begin(now, (at, content), &(0..u64::MAX))
    }

    /// Records that the blob is now referenced. Its nodes learn of that with the next append, or
    /// within seconds (PROTOCOLS 19). Best effort.
    pub fn committed(&self, blob: &Blob) {
        self.inner.marks.add(blob, &self.inner.view.root());
    }

    /// How a blob is coded; `None` when it is inline.
    #[cfg(test)]
    fn shape_of(&self, blob: &Blob) -> Option<shape::Shape> {
        shape::Shape::of(blob)
    }

    /// The memory of buffers that responses hand to their connections.
    pub(crate) fn sending(&self) -> &SendingMemory {
        &self.inner.sending
    }

    /// The data path's metrics, for registration.
    pub fn metrics(&self) -> &PathMetrics {
        &self.inner.metrics
    }
}

impl Inner {
    /// Whether a member is expected to serve a read: it is not vacant, the root state lists its
    /// drive as present, and no recent read from it failed.
    fn expects(&self, volume: &Volume, member: usize) -> bool {
        let now = self.env.clock.now();
        let there = |drive: DriveId| {
            self.view.root().topology.is_present(drive) && !self.sick.contains(&drive, now)
        };
        volume
            .members
            .get(member)
            .copied()
            .flatten()
            .is_some_and(there)
    }

    /// Refreshes a volume that has absent members, because a shard may have been rebuilt elsewhere.
    /// Rate-limited per volume.
    async fn look_again(&self, volume: Arc<Volume>) -> Arc<Volume> {
        let (now, root) = (self.env.clock.now(), self.view.root());
        let gone =
            |drive: &Option<DriveId>| drive.is_none_or(|drive| !root.topology.is_present(drive));
        let ask = volume.members.iter().any(gone)
            && !root.volumes.contains_key(&volume.id)
            && !self.looked.contains(&volume.id, now);
        if !ask {
            return volume;
        }
        self.looked.add(volume.id, now);
        match self.view.volume_after(volume.id, volume.epoch).await {
            Ok(Some(newer)) => newer,
            Ok(None) | Err(_) => volume,
        }
    }

    /// Records a failed read from a member.
    fn read_failed(&self, volume: &Volume, member: usize, error: &ShardError) {
        let drive = volume.members.get(member).copied().flatten();
        let sick = matches!(
            error,
            ShardError::DriveFailed(_) | ShardError::Unreachable(_)
        );
        if let Some(drive) = drive.filter(|_| sick) {
            self.sick.add(drive, self.env.clock.now());
        }
    }

    /// The client for a member's node, and the last known address of its shard.
    fn shard(
        &self,
        volume: &Volume,
        member: usize,
    ) -> Result<(Arc<dyn ShardClient>, ShardAddress), ShardError> {
        shard(&*self.nodes, &self.view.root(), volume, member)
    }
}

fn shard(
    nodes: &dyn Nodes,
    root: &RootView,
    volume: &Volume,
    member: usize,
) -> Result<(Arc<dyn ShardClient>, ShardAddress), ShardError> {
    let drive = volume.members.get(member).copied().flatten();
    let drive = drive.and_then(|drive| root.topology.drives.get(&drive));
    let drive = drive.ok_or(ShardError::NotHere(Generation::default()))?;
    let unknown = || ShardError::Unreachable(format!("enclosure {}", drive.enclosure));
    let client = nodes.node(drive.enclosure).ok_or_else(unknown)?;
    let at = ShardAddress {
        cluster: root.cluster,
        incarnation: root.incarnation,
        drive: drive.id,
        generation: drive.generation,
        volume: volume.id,
        epoch: volume.epoch,
        member: u8::try_from(member).expect("a profile has at most 116 members"),
    };
    Ok((client, at))
}

/// The output of `future`, or `None` if it times out after `time`.
async fn within<T>(
    clock: &dyn Clock,
    time: Duration,
    future: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        output = future => Some(output),
        () = clock.sleep(time) => None,
    }
}
