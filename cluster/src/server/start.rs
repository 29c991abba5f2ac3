//! Startup of the metadata service: opening its storage, starting its workers, and startup errors.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use enfilade_meta::api::level::LevelError;
use enfilade_meta::env::{self, Env};
use enfilade_meta::wire::Peers;
use enfilade_meta::workers::Supervisor;
use enfilade_placement::{ClusterId, EnclosureId, Incarnation};
use futures::future::BoxFuture;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::admission::AdmissionLimit;
use super::clocks::{self, Clocks};
use super::device::{DeviceMonitor, DeviceStatusCache};
use super::exports::Exports;
use super::qos::QosTable;
use super::replicas::rebalance::Weights;
use super::replicas::rebuild;
use super::reports::heartbeats::HeartbeatTable;
use super::reports::pending::PendingTable;
use super::reports::reachability::Probes;
use super::reports::read_watermarks::ReadWatermarks;
use super::reports::roles::RoleTracker;
use super::splits::policy::Samples;
use super::view::Views;
use super::{Inner, MetadataService, control};
use crate::backup;
use crate::device::{self, Device};
use crate::raft::database::Database;
use crate::raft::groups::{Groups, Parts, SavedEnds, SetBack};
use crate::raft::integrity::is_corruption;
use crate::raft::store::{LogStore, StateStore};
use crate::settings::{Settings, SettingsError};

/// The file that marks a metadata folder as a copy, until its first start.
pub const COPIED: &str = "copied";

/// The identity of a process among the metadata replicas.
#[derive(Debug, Clone)]
pub struct Replica {
    /// The enclosure id.
    pub id: EnclosureId,
    /// The advertised address, `host:port`; empty if there are no other replicas.
    pub address: String,
}

/// The metadata service cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The settings are invalid.
    #[error("invalid metadata service settings")]
    Settings(#[source] SettingsError),
    /// The folder belongs to another cluster, or to another incarnation of this one.
    #[error("the metadata folder {dir} belongs to cluster {cluster}, incarnation {incarnation}")]
    Foreign {
        /// The metadata folder.
        dir: String,
        /// The cluster that the folder belongs to.
        cluster: ClusterId,
        /// The incarnation that the folder belongs to.
        incarnation: Incarnation,
    },
    /// This binary is too old for the cluster: install the release that the other processes run.
    #[error(transparent)]
    Outdated(LevelError),
    /// The file system is full: make room, and start again.
    #[error(
        "cannot open the metadata store in {dir}: no space is left on its file system; free some \
         or enlarge it, then start again"
    )]
    Full {
        /// The metadata folder.
        dir: String,
    },
    /// The folder is unusable: another process has locked it, the device is failing, or its files
    /// are corrupt or newer than this binary.
    #[error("the metadata folder {dir} cannot be used")]
    Storage {
        /// The metadata folder.
        dir: String,
        /// The underlying error.
        source: io::Error,
    },
}

impl StartError {
    fn storage(dir: String, source: io::Error) -> Self {
        match device::is_out_of_space(&source) {
            true => Self::Full { dir },
            false => Self::Storage { dir, source },
        }
    }

    /// The error that a lack of space would cause in a metadata folder, to explain a failed start
    /// whose cause is not known. Blocks.
    pub fn for_lack_of_space(folder: &Path) -> Option<Self> {
        let is_full = device::is_too_full_to_open(&folder.join("db")).ok()?;
        let dir = folder.display().to_string();
        is_full.then_some(Self::Full { dir })
    }

    /// Whether the metadata store is corrupt, and no other replicas could rebuild it.
    pub fn is_corruption(&self) -> bool {
        matches!(self, Self::Storage { source, .. } if is_corruption(source))
    }

    /// Whether the store is older than its saved changes, and has no other replicas to catch up
    /// from.
    pub fn is_set_back(&self) -> bool {
        let Self::Storage { source, .. } = self else {
            return false;
        };
        source.get_ref().is_some_and(|cause| cause.is::<SetBack>())
    }
}

/// The durable storage of a metadata service.
pub struct Storage {
    /// The Raft logs.
    pub logs: Arc<dyn LogStore>,
    /// The state machine rows.
    pub rows: Arc<dyn StateStore>,
    /// RocksDB, and the device that it is on.
    rocks: Option<(Arc<Database>, Device)>,
    /// When the storage was last written before it was opened, in milliseconds of Unix time.
    last_write_ms: Option<u64>,
}

impl Storage {
    /// Wraps storage other than RocksDB, for tests and simulation.
    pub fn new(logs: Arc<dyn LogStore>, rows: Arc<dyn StateStore>) -> Self {
        Self {
            logs,
            rows,
            rocks: None,
            last_write_ms: None,
        }
    }

    /// Opens the database in the configured folder. Also returns the settings scaled to the device.
    async fn open(mut settings: Settings) -> io::Result<(Self, Settings)> {
        let open = move || Self::open_blocking(&mut settings).map(|storage| (storage, settings));
        let opened = env::spawn_blocking(open).await;
        opened.map_err(io::Error::other).flatten()
    }

    fn open_blocking(settings: &mut Settings) -> io::Result<Self> {
        std::fs::create_dir_all(&settings.dir)?;
        let device = Device::new(&settings.dir, &settings.storage);
        let fill = device.measure(0)?;
        settings.storage = settings.storage.clone().fit(fill.capacity);
        settings.raft = settings.raft.clone().fit(fill.capacity);
        if fill.free < fill.reserve || StartError::for_lack_of_space(&settings.dir).is_some() {
            // Opening the database needs free space; the reserve exists for this.
            device.release()?;
        }
        let folder = settings.dir.join("db");
        let last_write_ms = clocks::last_write_ms(&folder);
        let database = Database::open(folder, settings.storage.clone())?;
        let database = Arc::new(database);
        Ok(Self {
            logs: Arc::clone(&database) as _,
            rows: Arc::clone(&database) as _,
            rocks: Some((database, device)),
            last_write_ms,
        })
    }
}

impl MetadataService {
    /// Opens the folder, resumes its replicas and starts the background workers. It does not create
    /// a cluster: see [`MetadataService::bootstrap`] (PROTOCOLS 10). A corrupt store is quarantined
    /// and rebuilt if a quorum of other replicas is running.
    ///
    /// # Errors
    /// When the settings are invalid or the folder is unusable.
    pub fn start(
        settings: Settings,
        replica: Replica,
        peers: Arc<Peers>,
        env: Env,
    ) -> BoxFuture<'static, std::result::Result<Self, StartError>> {
        Box::pin(async move {
            settings.validate().map_err(StartError::Settings)?;
            let dir = settings.dir.display().to_string();
            #[cfg(any(test, feature = "test-util"))]
            if env::is_simulated() {
                let (folder, id) = (settings.dir.clone(), replica.id.get());
                let found = crate::simulation::device_in(&folder);
                let (_, device) = found.map_err(|source| StartError::Storage { dir, source })?;
                let storage = Storage::new(Arc::new(device.clone()), Arc::new(device));
                let service = Self::start_on(storage, settings, replica, peers, env).await?;
                crate::simulation::register(&folder, id, &service);
                return Ok(service);
            }
            let opened = async {
                match Storage::open(settings.clone()).await {
                    Err(error) if is_corruption(&error) => {
                        let db = settings.dir.join("db");
                        rebuild::make_way(&db, error, (&peers, replica.id), &env).await?;
                        Storage::open(settings).await
                    }
                    opened => opened,
                }
            };
            let opened = opened.await;
            let (storage, settings) = opened.map_err(|source| StartError::storage(dir, source))?;
            Self::start_on(storage, settings, replica, peers, env).await
        })
    }

    /// Like [`MetadataService::start`], on storage that is already open.
    ///
    /// # Errors
    /// When the settings are invalid or the storage fails.
    pub async fn start_on(
        storage: Storage,
        settings: Settings,
        replica: Replica,
        peers: Arc<Peers>,
        env: Env,
    ) -> std::result::Result<Self, StartError> {
        settings.validate().map_err(StartError::Settings)?;
        let dir = settings.dir.display().to_string();
        let failed = |source| StartError::storage(dir.clone(), source);
        let staging = staging_in(&settings.dir).map_err(failed)?;
        peers.set_own(replica.id, &replica.address);
        let parts = Parts {
            replica: replica.id,
            logs: storage.logs,
            rows: storage.rows,
            staging,
            peers: Arc::clone(&peers),
            settings: settings.raft.clone(),
            env: env.clone(),
        };
        let copied = settings.dir.join(COPIED);
        let saved = SavedEnds {
            ends: backup::saved_ends(&settings.backups, peers.identity(), &env).await,
            are_copies: copied.exists(),
        };
        let groups = Groups::open_after(parts, &saved).await.map_err(failed)?;
        if saved.are_copies {
            std::fs::remove_file(copied).map_err(failed)?;
        }
        let rocks = storage.rocks.as_ref();
        let proposals = AdmissionLimit::new("bytes of commands", settings.raft.proposals);
        let room = AdmissionLimit::new("calls", settings.calls_max);
        let stop = CancellationToken::new();
        let workers = Supervisor::new(Arc::clone(&env.clock), stop.clone());
        let service = Self(Arc::new(Inner {
            replica: replica.id,
            address: replica.address,
            settings,
            env,
            peers,
            groups,
            beats: HeartbeatTable::default(),
            pending: PendingTable::default(),
            qos: QosTable::default(),
            probes: Probes::default(),
            reads: ReadWatermarks::default(),
            roles: RoleTracker::default(),
            clocks: Clocks::new(storage.last_write_ms),
            proposals,
            room,
            searches: super::search::Searches::default(),
            views: Views::default(),
            samples: Samples::default(),
            weights: Weights::default(),
            exports: Exports::default(),
            recovered: AtomicBool::new(false),
            rocks: rocks.map(|(database, _)| Arc::clone(database)),
            device: DeviceStatusCache::default(),
            stop,
            workers,
            tasks: TaskTracker::new(),
        }));
        if let Err(error) = service.check_stored(dir) {
            service.shutdown().await;
            return Err(error);
        }
        service.announce();
        service.spawn_workers(storage.rocks);
        Ok(service)
    }

    /// Starts the background loops. State that must survive a panic is held outside its worker.
    fn spawn_workers(&self, rocks: Option<(Arc<Database>, Device)>) {
        let state = Arc::default();
        self.supervise("meta_control", move |service| {
            control::run(service, Arc::clone(&state))
        });
        self.supervise("meta_raft_timers", Self::keep_time);
        self.supervise("meta_root_watch", Self::follow);
        self.supervise("meta_reachability", Self::watch_reachability);
        self.supervise("meta_heartbeat", Self::tell_roles);
        self.supervise_from_floor("meta_clocks", Self::compare_clocks);
        self.supervise("meta_short_results", Self::shorten_results);
        self.supervise_from_floor("meta_pending_report", Self::report_pending);
        if let Some((database, device)) = rocks {
            self.supervise("meta_other_devices", Self::follow_devices);
            let monitor = Arc::new(Mutex::new(DeviceMonitor::new(device, database)));
            self.supervise("meta_device", move |service| {
                service.keep_device(Arc::clone(&monitor))
            });
        }
    }

    fn supervise<W>(&self, name: &'static str, run: impl Fn(Self) -> W + Send + 'static)
    where
        W: Future<Output = ()> + Send + 'static,
    {
        let service = self.clone();
        self.0.workers.spawn(name, move || run(service.clone()));
    }

    fn supervise_from_floor<W>(&self, name: &'static str, run: fn(Self) -> W)
    where
        W: Future<Output = ()> + Send + 'static,
    {
        self.supervise(name, move |service| async move {
            if service.await_floor().await {
                run(service).await;
            }
        });
    }

    /// Validates the stored root state against this process, and loads the peer addresses from it.
    fn check_stored(&self, dir: String) -> std::result::Result<(), StartError> {
        let Ok(view) = self.local_view() else {
            return Ok(());
        };
        let identity = self.0.peers.identity();
        let (cluster, incarnation) = (view.cluster, view.incarnation);
        let ours = cluster == identity.cluster && incarnation == identity.incarnation;
        if view.revision > 0 && !ours {
            return Err(StartError::Foreign {
                dir,
                cluster,
                incarnation,
            });
        }
        self.0.peers.learn_topology(&view.topology);
        self.levels().check().map_err(StartError::Outdated)
    }

    fn announce(&self) {
        if !self.0.groups.all().is_empty() {
            self.0.peers.announce();
        }
    }

    /// Drives the groups' timers until the service stops. It is separate from the control loop,
    /// which blocks on commits.
    async fn keep_time(self) {
        while self.pause(self.0.settings.raft.heartbeat).await {
            self.0.groups.keep_time();
            self.announce();
        }
    }
}

/// Creates the snapshot staging folder and syncs its parent, which also makes the database's
/// directory entry durable.
fn staging_in(dir: &Path) -> io::Result<PathBuf> {
    let staging = dir.join("snapshots");
    std::fs::create_dir_all(&staging)?;
    std::fs::File::open(dir)?.sync_all()?;
    Ok(staging)
}
