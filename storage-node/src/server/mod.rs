//! The shard service of one node: its attached drives and request admission.
//!
//! [`StorageNode`] implements the service; [`http`] and the in-process client are thin adapters
//! over it.

mod check;
pub mod doubts;
pub(crate) mod filter;
pub mod http;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::root::RootView;
use enfilade_placement::{
    BlobId, ClusterId, DriveId, EnclosureId, Epoch, Generation, Incarnation, Volume, VolumeId,
    VolumeState,
};
use parking_lot::{Mutex, RwLock};

use self::volumes::Volumes;
use crate::api::append::{AppendAck, AppendHeader, AppendRequest};
use crate::api::error::ShardError;
use crate::api::read::{
    FragmentFault, FragmentRange, InventoryPage, InventoryRequest, ReadRequest, Verifier,
};
use crate::api::{Cause, ShardAddress};
use crate::engine::{Admission, Append, Blocks, Engine, EngineError, ShardKey, TrafficClass};
use crate::host::{Host, Lease};
use crate::wire::PortProbe;

/// The longest that a move's read waits for the source drive's rate limit. The caller has a
/// deadline.
const PACED_MAX: Duration = Duration::from_secs(5);

/// The same for fragments that a rebuild delivers.
const DELIVERY_PACED_MAX: Duration = Duration::from_secs(1);

/// The identity of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// The cluster.
    pub cluster: ClusterId,
    /// The cluster's incarnation.
    pub incarnation: Incarnation,
    /// The enclosure that the node is in.
    pub enclosure: EnclosureId,
}

/// The node of one enclosure.
pub struct StorageNode {
    host: Host,
    identity: Identity,
    drives: RwLock<BTreeMap<DriveId, ServedDrive>>,
    volumes: Volumes,
    /// The nodes whose probes have arrived since [`Self::take_probes`].
    probed_by: Mutex<BTreeSet<EnclosureId>>,
    /// The drives that the node has started without, because they take long to open.
    pub(crate) opening: Mutex<BTreeSet<DriveId>>,
    doubts: doubts::Doubts,
}

#[derive(Clone)]
struct ServedDrive {
    engine: Arc<Engine>,
    generation: Generation,
}

/// An append whose header passed validation and whose memory is leased.
pub(crate) struct AdmittedAppend {
    engine: Arc<Engine>,
    admission: Admission,
    header: AppendHeader,
    /// [`Cause::Put`], or [`Cause::Repair`] for the delivery of another member's rebuild.
    cause: Cause,
}

impl StorageNode {
    /// Creates a node without drives. It fetches unknown volumes from the root group.
    pub fn new(host: Host, identity: Identity, metadata: Arc<dyn MetadataClient>) -> Arc<Self> {
        Self::with(host, identity, Volumes::new(metadata))
    }

    /// Creates a node that trusts every address, for tests without a metadata service.
    #[cfg(any(test, feature = "test-util"))]
    pub fn trusting(host: Host, identity: Identity) -> Arc<Self> {
        Self::with(host, identity, Volumes::trusting())
    }

    fn with(host: Host, identity: Identity, volumes: Volumes) -> Arc<Self> {
        Arc::new(Self {
            host,
            identity,
            drives: RwLock::default(),
            volumes,
            probed_by: Mutex::default(),
            opening: Mutex::default(),
            doubts: doubts::Doubts::default(),
        })
    }

    /// Records a probe, unless it was meant for another node.
    pub(crate) fn note_probe(&self, probe: PortProbe) {
        if probe.to == self.identity.enclosure {
            let mut probed_by = self.probed_by.lock();
            probed_by.insert(probe.from);
        }
    }

    /// The nodes whose probes have arrived since the previous call.
    pub(crate) fn take_probes(&self) -> BTreeSet<EnclosureId> {
        let mut probed_by = self.probed_by.lock();
        std::mem::take(&mut *probed_by)
    }

    /// The resources shared with the other nodes of the process.
    pub fn host(&self) -> &Host {
        &self.host
    }

    /// The node's identity.
    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// Starts serving a drive under the generation assigned by the root group (PROTOCOLS 26).
    pub fn serve(&self, engine: Arc<Engine>, generation: Generation) {
        let mut drives = self.drives.write();
        drives.insert(engine.id(), ServedDrive { engine, generation });
    }

    /// Stops serving a drive and returns its engine.
    pub fn withdraw(&self, drive: DriveId) -> Option<Arc<Engine>> {
        let mut drives = self.drives.write();
        drives.remove(&drive).map(|served| served.engine)
    }

    /// Whether a drive is still reading its logs, or hangs while it is opened.
    pub fn is_opening(&self) -> bool {
        !self.opening.lock().is_empty()
    }

    /// The engines of all served drives.
    pub fn engines(&self) -> Vec<Arc<Engine>> {
        let drives = self.drives.read();
        drives
            .values()
            .map(|served| Arc::clone(&served.engine))
            .collect()
    }

    /// The engine of a drive that is served.
    pub(crate) fn engine_of(&self, drive: DriveId) -> Option<Arc<Engine>> {
        let drives = self.drives.read();
        let served = drives.get(&drive)?;
        Some(Arc::clone(&served.engine))
    }

    /// Caches a volume fetched from the root group.
    pub(crate) fn learn_volume(&self, volume: Volume) {
        self.volumes.keep(volume);
    }

    /// Applies a root view, unless a newer one is known.
    pub fn learn(&self, view: Arc<RootView>) {
        self.volumes.learn(view);
    }

    /// Appends fragments; see [`crate::api::ShardClient::append`].
    ///
    /// # Errors
    /// [`ShardError`].
    pub async fn append(&self, request: AppendRequest) -> Result<AppendAck, ShardError> {
        self.admit(request.header, None)
            .await?
            .commit(request.fragments)
            .await
    }

    /// Validates the header of an append and leases memory for its payload, without waiting. The
    /// append must still be admitted.
    pub(crate) fn hold(&self, header: &AppendHeader) -> Result<Admission, ShardError> {
        let lease = || {
            check::header(header)?;
            let leased = self.engine(&header.at)?.lease(header.payload_len() as u64);
            leased.map_err(|error| shard_error(header.at.volume, error))
        };
        lease().inspect_err(|error| self.refused(error))
    }

    /// Validates the header of an append, and leases memory for its payload unless that is `held`.
    pub(crate) async fn admit(
        &self,
        header: AppendHeader,
        held: Option<Admission>,
    ) -> Result<AdmittedAppend, ShardError> {
        let admitted = self.admit_unmeasured(header, held).await;
        admitted.inspect_err(|error| self.refused(error))
    }

    async fn admit_unmeasured(
        &self,
        header: AppendHeader,
        held: Option<Admission>,
    ) -> Result<AdmittedAppend, ShardError> {
        check::header(&header)?;
        let engine = self.engine(&header.at)?;
        let cause = self.check_open(&header.at).await?;
        let bytes = header.payload_len() as u64;
        if cause == Cause::Repair {
            let pace = TrafficClass::Repair(self.host.settings.rebuild_rate.get());
            engine.spend(bytes, pace, DELIVERY_PACED_MAX).await;
        }
        let admission = engine
            .await_admission(bytes, cause, held)
            .await
            .map_err(|error| shard_error(header.at.volume, error))?;
        Ok(AdmittedAppend {
            engine,
            admission,
            header,
            cause,
        })
    }

    fn refused(&self, error: &ShardError) {
        let reason = match error {
            ShardError::StaleEpoch { .. } => "stale_epoch",
            ShardError::NotOpen(_) => "not_open",
            ShardError::NotHere(_) => "not_here",
            ShardError::DriveFailed(_) => "drive_failed",
            ShardError::Full => "full",
            ShardError::Busy => "busy",
            ShardError::Invalid(_) => "invalid",
            ShardError::Unreachable(_) => "unreachable",
            ShardError::Forbidden(_) => "forbidden",
        };
        self.host.metrics.refused.with_label_values(&[reason]).inc();
    }

    /// The engine for an address, after checking its cluster, incarnation and generation.
    fn engine(&self, at: &ShardAddress) -> Result<Arc<Engine>, ShardError> {
        if at.cluster != self.identity.cluster {
            return Err(ShardError::Forbidden(format!(
                "wrong cluster: this node belongs to {}",
                self.identity.cluster
            )));
        }
        if at.incarnation != self.identity.incarnation {
            let ours = self.identity.incarnation;
            return Err(ShardError::Forbidden(format!(
                "wrong incarnation: the cluster's incarnation is {ours}"
            )));
        }
        let drives = self.drives.read();
        match drives.get(&at.drive) {
            Some(served) if served.generation == at.generation => Ok(Arc::clone(&served.engine)),
            Some(served) => Err(ShardError::NotHere(served.generation)),
            None => Err(ShardError::NotHere(Generation::default())),
        }
    }

    /// Checks that the volume accepts appends at exactly this epoch, and that the drive is the
    /// addressed member (PROTOCOLS 11) or the target of its rebuild. Returns which of the two.
    async fn check_open(&self, at: &ShardAddress) -> Result<Cause, ShardError> {
        let Some(volume) = self.volumes.at_least(at.volume, at.epoch).await? else {
            return if self.volumes.trusts() {
                Ok(Cause::Put)
            } else {
                Err(ShardError::NotOpen(at.volume))
            };
        };
        if volume.state == VolumeState::Retired {
            return Err(ShardError::NotOpen(at.volume));
        }
        if at.epoch < volume.epoch {
            return Err(ShardError::StaleEpoch {
                volume: at.volume,
                current: volume.epoch,
            });
        }
        if at.epoch > volume.epoch {
            let reason = format!("volume {} has no epoch {} yet", at.volume, at.epoch);
            return Err(ShardError::Invalid(reason));
        }
        if self.volumes.is_returned(at.drive) {
            return Err(ShardError::NotOpen(at.volume));
        }
        if volume.state == VolumeState::Sealed && self.volumes.is_rebuilt_at(at) {
            return Ok(Cause::Repair);
        }
        // A suspended volume still accepts appends to extents already started (PROTOCOLS 14).
        if !matches!(volume.state, VolumeState::Open | VolumeState::Suspended) {
            return Err(ShardError::NotOpen(at.volume));
        }
        match volume.members.get(usize::from(at.member)) {
            Some(Some(drive)) if *drive == at.drive => Ok(Cause::Put),
            _ => Err(ShardError::NotHere(at.generation)),
        }
    }

    /// Reads the blocks that cover the requested ranges. Returns one result per range, and the
    /// lease of their memory.
    pub(crate) async fn read_blocks(
        &self,
        request: &ReadRequest,
        verifier: Verifier,
    ) -> Result<(Vec<Result<Blocks, FragmentFault>>, Lease), ShardError> {
        let bytes = check::ranges(&request.ranges)?;
        let engine = self.engine(&request.at)?;
        let moves = request.cause == Cause::Rebalance;
        if moves {
            // Throttle before leasing memory, so that the source drive's clients do not wait for
            // it.
            engine.spend(bytes, TrafficClass::Moves, PACED_MAX).await;
        }
        engine.await_read_turn().await;
        let lease = self.host.reads.lease(bytes).await;
        let _step = moves.then(|| self.host.share.begin());
        let key = shard_key(&request.at);
        let began = self.host.env.clock.now();
        let ranges = request.ranges.clone();
        let mut answers = engine.read_for(key, request.blob, ranges, verifier).await;
        if request.cause == Cause::Salvage {
            engine
                .reread_marked(key, request.blob, &request.ranges, &mut answers)
                .await;
        }
        let read = answers.iter().flatten().map(|b| b.bytes.len() as u64).sum();
        self.host.metrics.count_read(request.cause, read);
        if request.cause == Cause::Get {
            engine.observe(began, read);
        }
        if answers
            .iter()
            .any(|answer| matches!(answer, Err(FragmentFault::Missing)))
            && let Some(epoch) = self.volumes.moved(&request.at).await
        {
            for answer in &mut answers {
                if matches!(answer, Err(FragmentFault::Missing)) {
                    *answer = Err(FragmentFault::Moved(epoch));
                }
            }
        }
        Ok((answers, lease))
    }

    /// Reads ranges of fragments; see [`crate::api::ShardClient::read`].
    ///
    /// # Errors
    /// [`ShardError`].
    pub async fn read(
        &self,
        request: ReadRequest,
    ) -> Result<Vec<Result<Bytes, FragmentFault>>, ShardError> {
        let (answers, _lease) = self.read_blocks(&request, Verifier::Node).await?;
        let cut = |(answer, range): (Result<Blocks, FragmentFault>, _)| {
            answer.and_then(|blocks| blocks.cut(range).ok_or(FragmentFault::Missing))
        };
        Ok(answers.into_iter().zip(&request.ranges).map(cut).collect())
    }

    /// Fences the shard of a sealed volume before listing it, even if this node has not yet seen
    /// the seal. Rebuilds and comparisons rely on inventories, and a small blob could still reach
    /// the unfenced members (PROTOCOLS 12 and 17).
    async fn fence_sealed(
        &self,
        engine: &Arc<Engine>,
        at: &ShardAddress,
    ) -> Result<(), ShardError> {
        let key = shard_key(at);
        if engine
            .shard_stats(key)
            .map_or(Epoch::default(), |shard| shard.fence)
            >= at.epoch
        {
            return Ok(());
        }
        let volume = self.volumes.at_least(at.volume, at.epoch).await?;
        let sealed = |volume: &Volume| {
            let member = volume.members.get(usize::from(at.member));
            let takes_none = matches!(volume.state, VolumeState::Sealing | VolumeState::Sealed);
            takes_none && member == Some(&Some(at.drive))
        };
        let Some(volume) = volume.filter(sealed) else {
            return Ok(());
        };
        engine.suspect_unseen(key);
        match engine.fence(key, volume.epoch).await {
            // A drive too full for a fence accepts no appends either, and must stay drainable.
            Ok(_) | Err(EngineError::Full) => Ok(()),
            Err(error) => Err(shard_error(at.volume, error)),
        }
    }

    /// Lists one page of an inventory; see [`crate::api::ShardClient::inventory`].
    ///
    /// # Errors
    /// [`ShardError`].
    pub async fn inventory(&self, request: InventoryRequest) -> Result<InventoryPage, ShardError> {
        let limit = check::page(request.limit)?;
        let engine = self.engine(&request.at)?;
        let key = shard_key(&request.at);
        self.fence_sealed(&engine, &request.at).await?;
        let page = engine.inventory(key, request.after, limit).await;
        let (blobs, more) = page.map_err(|error| shard_error(request.at.volume, error))?;
        // Checked last, because the shard may be dropped at any time.
        let knows = match engine.shard_stats(key) {
            Some(shard) => engine.knows(&shard),
            None => {
                self.volumes.check_member(&request.at).await?;
                engine.knows_without_log(key)
            }
        };
        Ok(InventoryPage { blobs, more, knows })
    }
}

impl AdmittedAppend {
    /// The validated header.
    pub(crate) fn header(&self) -> &AppendHeader {
        &self.header
    }

    /// Appends the fragments; they are synced when this returns `Ok`.
    pub(crate) async fn commit(self, fragments: Vec<Bytes>) -> Result<AppendAck, ShardError> {
        let Self {
            engine,
            admission,
            header,
            cause,
        } = self;
        let (key, volume) = (shard_key(&header.at), header.at.volume);
        if header.fragments.is_empty() {
            let marked = engine.mark(key, header.committed).await;
            marked.map_err(|error| shard_error(volume, error))?;
            return Ok(AppendAck {
                epoch: header.at.epoch,
                shard_bytes: 0,
            });
        }
        let bytes = header.payload_len() as u64;
        let delivered = (cause == Cause::Repair).then(|| fragments.clone());
        let append = Append {
            epoch: header.at.epoch,
            blob: header.blob,
            first_stripe: header.first_stripe,
            fragments: header.fragments,
            owner: header.owner,
            marks: header.committed,
            payload: fragments,
        };
        let began = engine.host().env.clock.now();
        let ack = engine.append(key, append, admission).await;
        let ack = ack.map_err(|error| shard_error(volume, error))?;
        engine.host().metrics.count_write(cause, bytes);
        match delivered {
            None => engine.observe(began, bytes),
            Some(fragments) => {
                read_back(&engine, key, (header.blob, header.first_stripe), &fragments).await?;
            }
        }
        Ok(ack)
    }
}

/// Verifies delivered fragments, as a rebuild does its own (P10).
async fn read_back(
    engine: &Arc<Engine>,
    key: ShardKey,
    (blob, first_stripe): (BlobId, u32),
    fragments: &[Bytes],
) -> Result<(), ShardError> {
    let range = |(stripe, bytes): (u32, &Bytes)| FragmentRange {
        stripe,
        offset: 0,
        len: u32::try_from(bytes.len()).unwrap_or(u32::MAX),
    };
    let ranges = Vec::from_iter((first_stripe..=u32::MAX).zip(fragments).map(range));
    let answers = engine.read(key, blob, ranges.clone()).await;
    let metrics = &engine.host().metrics;
    for ((answer, range), sent) in answers.into_iter().zip(&ranges).zip(fragments) {
        if answer.ok().and_then(|blocks| blocks.cut(range)).as_ref() != Some(sent) {
            let stripe = range.stripe;
            // Otherwise the move would take the unverified fragments for intact. A failed delete
            // fails the drive, and with it the move.
            let last = ranges.last().map_or(stripe, |last| last.stripe);
            let _ = engine.delete(key, blob, vec![(stripe, last)]).await;
            let text = format!("stripe {stripe} of blob {blob} failed read-back verification");
            return Err(ShardError::DriveFailed(text));
        }
        metrics.count_read(Cause::Repair, sent.len() as u64);
        metrics.repair.rebuilt.inc();
    }
    Ok(())
}

fn shard_key(at: &ShardAddress) -> ShardKey {
    ShardKey {
        volume: at.volume,
        member: at.member,
    }
}

fn shard_error(volume: VolumeId, error: EngineError) -> ShardError {
    match error {
        EngineError::Stale(current) => ShardError::StaleEpoch { volume, current },
        EngineError::Invalid(reason) => ShardError::Invalid(reason),
        EngineError::Full => ShardError::Full,
        EngineError::Busy => ShardError::Busy,
        EngineError::Failed(reason) => ShardError::DriveFailed(reason),
    }
}

#[cfg(test)]
mod tests;
