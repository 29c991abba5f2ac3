//! The background agent of a storage node. It attaches drives, sends heartbeats and pulls its work
//! from the metadata service, which never calls a node. `workers.rs` lists the workers.

mod drives;
mod fence;
mod gc;
mod heartbeat;
mod maintenance;
mod moves;
mod own_shards;
mod reach;
mod recovery;
mod repair;
mod sizes;
mod verify;
mod workers;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::heartbeat::ScrubSummary;
use enfilade_meta::api::root::RootView;
use enfilade_meta::env;
use enfilade_placement::units::ByteSize;
use enfilade_placement::{DriveId, DriveState, Generation, RequestId, Volume, VolumeId};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

use crate::api::Nodes;
use crate::client::remote::Transport;
use crate::drive::file::{FileDrive, OpenError};
use crate::drive::superblock::Superblock;
use crate::drive::{Drive, reaper};
use crate::engine::{Engine, ShardKey};
use crate::server::StorageNode;

use self::drives::discovery::Discovery;
use self::gc::read_watermark::ReadWatermark;
use self::own_shards::OwnShards;
use self::workers::WorkerGroup;

pub use self::drives::discovery::Shelf;

/// Timeout of one long poll for the root view.
const WATCH_WAIT: Duration = Duration::from_secs(10);
/// Retry delay after a failed poll.
const WATCH_PAUSE: Duration = Duration::from_millis(500);

/// The most shards of a node that a periodic pass visits per interval, on average.
const SHARDS_PER_INTERVAL: usize = 1000;

/// How long shutdown waits for in-flight requests, and its polling interval.
const SHUTDOWN_WAIT: Duration = Duration::from_secs(5);
const SHUTDOWN_PAUSE: Duration = Duration::from_millis(5);

/// An opened drive and its superblock.
type OpenResult = Result<(Arc<dyn Drive>, Superblock), OpenError>;

/// Opens a drive in its configured folder or in the given one. Tests substitute in-memory drives.
type OpenDrive = Arc<dyn Fn(Option<&Path>) -> OpenResult + Send + Sync + 'static>;

/// A drive that a node is to serve.
#[derive(Clone)]
pub struct DriveSpec {
    id: DriveId,
    slot: u32,
    capacity: Option<ByteSize>,
    folder: Option<PathBuf>,
    open: OpenDrive,
}

impl DriveSpec {
    /// The drive with this UUID, expected in `folder`. `capacity` limits its usage; `None` allows
    /// its whole file system.
    pub fn folder(id: DriveId, slot: u32, folder: PathBuf, capacity: Option<ByteSize>) -> Self {
        let expected = folder.clone();
        let open = move |elsewhere: Option<&Path>| {
            let (drive, superblock) = FileDrive::open(elsewhere.unwrap_or(&expected), id)?;
            Ok((Arc::new(drive) as Arc<dyn Drive>, superblock))
        };
        Self {
            id,
            slot,
            capacity,
            folder: Some(folder),
            open: Arc::new(open),
        }
    }

    /// An in-memory drive that already has a superblock.
    #[cfg(any(test, feature = "test-util"))]
    pub fn memory(id: DriveId, slot: u32, drive: &(impl Drive + Clone)) -> Self {
        let drive = drive.clone();
        let open = move |_: Option<&Path>| {
            let superblock =
                crate::drive::superblock::load(&drive).map_err(|source| OpenError::Superblock {
                    path: PathBuf::from("memory"),
                    source,
                })?;
            Ok((Arc::new(drive.clone()) as Arc<dyn Drive>, superblock))
        };
        Self {
            id,
            slot,
            capacity: None,
            folder: None,
            open: Arc::new(open),
        }
    }
}

/// The condition of a drive as its node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    /// The drive's state.
    pub state: DriveState,
    /// A human-readable reason, if the drive is not healthy.
    pub reason: Option<String>,
    /// Whether this is, or was, one of two drives with the same UUID (PROTOCOLS 26).
    pub twice: bool,
    /// Capacity in bytes.
    pub capacity: u64,
    /// Bytes in use.
    pub used: u64,
}

/// A running agent.
pub struct Agent {
    context: Arc<Context>,
    tried: watch::Receiver<usize>,
    drives: usize,
    discovery: Arc<Discovery>,
    workers: WorkerGroup,
}

/// State shared by the agent's workers.
struct Context {
    node: Arc<StorageNode>,
    metadata: Arc<dyn MetadataClient>,
    nodes: Arc<dyn Nodes>,
    ledger: verify::faults::LedgerNotes,
    claims: moves::Claims,
    census: repair::census::Census,
    uncompared: verify::behind::Uncompared,
    /// Limits the number of drives that compact at once.
    compactions: Semaphore,
    conditions: Mutex<BTreeMap<DriveId, Condition>>,
    /// The folder where each drive was last found.
    places: Mutex<BTreeMap<DriveId, PathBuf>>,
    /// Drives found in more than one folder, each with a message that lists the folders.
    twins: Mutex<BTreeMap<DriveId, String>>,
    /// Scrub progress of the attached drives.
    scrubs: Mutex<BTreeMap<DriveId, ScrubSummary>>,
    /// Results of decoding sampled blobs.
    sampled: verify::history::SampleHistory,
    spare: Mutex<Option<ReadWatermark>>,
    /// Whether this node is about to stop.
    leaves: AtomicBool,
    /// The reason for isolation, while other nodes cannot reach this node's data port.
    isolation: Mutex<Option<String>>,
    view: watch::Sender<Arc<RootView>>,
    own_shards: Mutex<OwnShards>,
    #[cfg(test)]
    rounds: tests::rounds::Rounds,
    stop: CancellationToken,
}

impl Agent {
    /// Starts the agent of a node. It attaches every drive, retries those that fail, and reads
    /// repair data through `nodes`.
    pub fn start(
        node: Arc<StorageNode>,
        metadata: Arc<dyn MetadataClient>,
        nodes: Arc<dyn Nodes>,
        drives: Vec<DriveSpec>,
    ) -> Self {
        Self::start_with_shelf(node, metadata, nodes, drives, None)
    }

    /// Like [`Agent::start`], and also serves every drive of the cluster that is on the shelf or is
    /// added to it later.
    pub fn start_with_shelf(
        node: Arc<StorageNode>,
        metadata: Arc<dyn MetadataClient>,
        nodes: Arc<dyn Nodes>,
        drives: Vec<DriveSpec>,
        shelf: Option<Shelf>,
    ) -> Self {
        let compact_drives = node.host().settings.compact_drives as usize;
        let context = Arc::new(Context {
            node,
            metadata,
            nodes,
            ledger: verify::faults::LedgerNotes::default(),
            claims: moves::Claims::default(),
            census: repair::census::Census::default(),
            uncompared: verify::behind::Uncompared::default(),
            compactions: Semaphore::new(compact_drives),
            conditions: Mutex::default(),
            places: Mutex::default(),
            twins: Mutex::default(),
            scrubs: Mutex::default(),
            sampled: verify::history::SampleHistory::default(),
            spare: Mutex::default(),
            leaves: AtomicBool::new(false),
            isolation: Mutex::default(),
            view: watch::Sender::new(Arc::default()),
            own_shards: Mutex::default(),
            #[cfg(test)]
            rounds: tests::rounds::Rounds::default(),
            stop: CancellationToken::new(),
        });
        let (tried_sender, tried) = watch::channel(0);
        let count = drives.len();
        let discovery = Arc::new(Discovery::new(&context, shelf, drives.clone()));
        let workers = workers::start(&context, drives, Arc::clone(&discovery), &tried_sender);
        Self {
            context,
            tried,
            drives: count,
            discovery,
            workers,
        }
    }

    /// Probes the data ports of other nodes, and takes this node out of service while they cannot
    /// reach its own. Call it once for a node that serves other processes.
    pub fn monitor_data_port(&mut self, transport: Transport) {
        self.workers.spawn_port_monitor(transport);
    }

    /// Waits until every configured drive is attached or has been found unusable.
    pub async fn ready(&mut self) {
        let drives = self.drives;
        // The workers hold the senders, so this fails only once they have stopped.
        let _ = self.tried.wait_for(|tried| *tried >= drives).await;
    }

    /// The condition of each drive that has been tried.
    pub fn conditions(&self) -> BTreeMap<DriveId, Condition> {
        self.context.conditions()
    }

    /// Subscribes to the root view that the agent receives.
    pub fn view(&self) -> watch::Receiver<Arc<RootView>> {
        self.context.view.subscribe()
    }

    /// Announces that this node is about to stop, and waits briefly until no writes are directed to
    /// it (PROTOCOLS 14). Useful when the rest of the cluster keeps running.
    pub async fn leave(&self) {
        heartbeat::leave(&self.context).await;
    }

    /// Stops all workers, flushes the indexes and releases the drives. Does not wait long for a
    /// drive that hangs.
    pub async fn shutdown(self) {
        let node = &self.context.node;
        let (clock, slow) = (&node.host().env.clock, node.host().settings.slow_latency);
        let engines: Vec<_> = node.engines().iter().map(Arc::downgrade).collect();
        let give_up = async {
            for (pause, is_final) in [(slow, false), (2 * SHUTDOWN_WAIT, true)] {
                clock.sleep(pause).await;
                for engine in engines.iter().filter_map(Weak::upgrade) {
                    let is_hung = is_final || engine.stuck_for() >= slow;
                    if is_hung {
                        reaper::set_hung(engine.id(), engine.device());
                        engine.abandon("the drive did not respond during the shutdown".to_owned());
                    }
                }
            }
            clock.sleep(SHUTDOWN_WAIT).await;
        };
        let stop = async {
            self.workers.shutdown().await;
            join_all(
                node.engines()
                    .into_iter()
                    .map(|engine| release(node, engine)),
            )
            .await;
        };
        tokio::select! {
            biased;
            () = stop => {}
            () = give_up => {}
        }
    }

    /// Also serves this drive from now on, unless it is served already.
    pub fn add_drive(&self, spec: DriveSpec) {
        self.discovery.add(spec);
    }
}

/// Stops serving a drive, flushes its index and unlocks it.
async fn release(node: &StorageNode, engine: Arc<Engine>) {
    let (clock, drive, device) = (&node.host().env.clock, engine.id(), engine.device());
    node.withdraw(drive);
    if let Err(error) = engine.close().await {
        tracing::warn!(%drive, %error, "failed to close drive cleanly");
    }
    // In-flight requests keep the drive locked until they finish.
    let deadline = clock.now() + SHUTDOWN_WAIT;
    while Arc::strong_count(&engine) > 1 && clock.now() < deadline {
        clock.sleep(SHUTDOWN_PAUSE).await;
    }
    let is_held = Arc::strong_count(&engine) > 1;
    let _ = env::spawn_blocking(move || drop(engine)).await;
    reaper::set_hung(drive, device.filter(|_| is_held));
}

impl Context {
    fn conditions(&self) -> BTreeMap<DriveId, Condition> {
        self.conditions.lock().clone()
    }

    fn set_condition(&self, drive: DriveId, condition: Condition) {
        self.conditions.lock().insert(drive, condition);
    }

    /// Records that a drive left service, keeping its last known capacity and usage.
    fn set_lost(&self, drive: DriveId, state: DriveState, reason: String, twice: bool) {
        let old = self.conditions().remove(&drive);
        let (capacity, used) = old.map_or((0, 0), |old| (old.capacity, old.used));
        let reason = Some(reason);
        let condition = Condition {
            state,
            reason,
            twice,
            capacity,
            used,
        };
        self.set_condition(drive, condition);
    }

    fn forget_condition(&self, drive: DriveId) {
        self.conditions.lock().remove(&drive);
        self.hide(drive);
    }

    /// Records the folder where a drive was found.
    fn found(&self, drive: DriveId, folder: PathBuf) {
        self.places.lock().insert(drive, folder);
    }

    /// The folder where a drive was last found.
    fn place(&self, drive: DriveId) -> Option<PathBuf> {
        self.places.lock().get(&drive).cloned()
    }

    fn twins(&self) -> BTreeMap<DriveId, String> {
        self.twins.lock().clone()
    }

    fn set_twins(&self, twins: BTreeMap<DriveId, String>) {
        *self.twins.lock() = twins;
    }

    fn scrubs(&self) -> BTreeMap<DriveId, ScrubSummary> {
        self.scrubs.lock().clone()
    }

    fn set_scrubs(&self, scrubs: BTreeMap<DriveId, ScrubSummary>) {
        *self.scrubs.lock() = scrubs;
    }

    /// Describes the newer attachment, if a drive was attached again after `generation`.
    fn attached_since(&self, drive: DriveId, generation: Generation) -> Option<String> {
        let view = self.view();
        let known = view.topology.drives.get(&drive)?;
        (known.generation > generation).then(|| {
            format!(
                "the drive was attached again, with generation {}, by enclosure {}",
                known.generation, known.enclosure
            )
        })
    }

    /// Whether a drive is attached to another enclosure.
    fn is_elsewhere(&self, drive: DriveId) -> bool {
        let view = self.view();
        let known = view.topology.drives.get(&drive);
        known.is_some_and(|known| known.enclosure != self.node.identity().enclosure)
    }

    /// Whether a drive was marked as replaced.
    fn is_replaced(&self, drive: DriveId) -> bool {
        let view = self.view();
        let known = view.topology.drives.get(&drive);
        known.is_some_and(|known| known.state == DriveState::Replaced)
    }

    fn now(&self) -> Duration {
        self.node.host().env.clock.now()
    }

    fn view(&self) -> Arc<RootView> {
        Arc::clone(&self.view.borrow())
    }

    fn request(&self) -> RequestId {
        RequestId::new(self.node.host().env.random.next_u128())
    }

    /// Sleeps. Returns `false` if the agent is stopping.
    async fn pause(&self, time: Duration) -> bool {
        #[cfg(test)]
        self.rounds.note();
        tokio::select! {
            () = self.stop.cancelled() => false,
            () = self.node.host().env.clock.sleep(time) => true,
        }
    }

    /// The factor by which a periodic pass over all shards is made rarer, so that its cost per
    /// second does not grow with the data. It is about 10 on a full node.
    fn stretch(&self) -> u32 {
        let shards: usize = (self.node.engines().iter())
            .map(|engine| engine.shard_count())
            .sum();
        u32::try_from(shards.div_ceil(SHARDS_PER_INTERVAL)).map_or(u32::MAX, |times| times.max(1))
    }

    /// Like [`Self::pause`], between two passes over all shards.
    async fn pause_pass(&self, interval: Duration) -> bool {
        self.pause(interval.saturating_mul(self.stretch())).await
    }

    /// Runs `act`, cancelling it if the agent stops.
    async fn unless_stopped(&self, act: impl Future<Output = ()>) {
        tokio::select! {
            () = self.stop.cancelled() => {}
            () = act => {}
        }
    }

    /// Runs a long operation on an engine. Cancels it and returns `None` if the engine fails or
    /// leaves service.
    async fn while_served<T>(&self, engine: &Engine, act: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = engine.ended() => None,
            done = act => Some(done),
        }
    }

    /// The local shards of the volumes in the root view, with their volume and drive.
    fn shards_in_view(&self) -> Arc<[(ShardKey, Volume, DriveId)]> {
        let (view, drives) = (self.view(), self.drives());
        self.own_shards.lock().of(&view, drives)
    }

    /// The engine of a drive, unless it has failed.
    fn engine(&self, drive: DriveId) -> Option<Arc<Engine>> {
        let engine = self.node.engine_of(drive)?;
        engine.failure().is_none().then_some(engine)
    }

    /// The drives whose engines have not failed.
    fn drives(&self) -> Vec<DriveId> {
        self.engines().into_keys().collect()
    }

    /// The engines that have not failed. Hold them only briefly: a reference keeps the drive
    /// locked, which prevents reopening it after a failure.
    fn engines(&self) -> BTreeMap<DriveId, Arc<Engine>> {
        let engines = self.node.engines().into_iter();
        engines
            .filter(|engine| engine.failure().is_none())
            .map(|e| (e.id(), e))
            .collect()
    }

    /// Fetches the current state of volumes from the root group.
    async fn volumes(&self, ids: &BTreeSet<VolumeId>) -> Option<BTreeMap<VolumeId, Volume>> {
        let ids: Vec<VolumeId> = ids.iter().copied().collect();
        let mut volumes = BTreeMap::new();
        for ids in ids.chunks(256) {
            match self.metadata.volumes(ids).await {
                Ok(found) => volumes.extend(found.into_iter().map(|volume| (volume.id, volume))),
                Err(error) => {
                    tracing::debug!(%error, "failed to fetch volumes from the root group");
                    return None;
                }
            }
        }
        Some(volumes)
    }
}

/// Watches the root view and publishes each new revision.
async fn watch_root(context: Arc<Context>) {
    loop {
        let since = context.view().revision;
        let watched = tokio::select! {
            () = context.stop.cancelled() => return,
            watched = context.metadata.watch_shared(since, WATCH_WAIT) => watched,
        };
        match watched {
            Ok(view) if view.revision > since => {
                context.node.learn(Arc::clone(&view));
                context.claims.note_sources(&view);
                context.view.send_replace(view);
            }
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(%error, "failed to watch the root group; retrying");
                if !context.pause(WATCH_PAUSE).await {
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
