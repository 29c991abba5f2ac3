//! Decides when and where an enclosure takes its next backup.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use enfilade_cluster::backup;
use enfilade_cluster::server::MetadataService;
use enfilade_host::settings::backup::BackupConfig;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::root::RootView;
use enfilade_meta::env::{self, Env};
use enfilade_meta::workers::Supervisor;
use enfilade_net::Backoff;
use enfilade_placement::{DriveState, EnclosureId};
use enfilade_storage_node::server::StorageNode;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;

use super::catalog::{self, Backup, Retention};
use super::writer::{NoSpace, Store};
use super::{changes, journal};
use crate::holders::{chosen, copies};
use crate::{Connector, metrics, progress, reports};

/// The delay before the first backup, so that the other enclosures have attached their drives.
const START_DELAY: Duration = Duration::from_secs(2);

/// The time between two scans of the drives, unless the interval is shorter.
const SCAN_PERIOD: Duration = Duration::from_secs(5);

/// A scan visits the saved changes of each partition, so scans are rarer beyond this many.
const PARTITIONS_PER_SCAN: usize = 50;

/// The delay after a failure doubles from [`SCAN_PERIOD`] up to this.
const RETRY_MAX: Duration = Duration::from_secs(600);

/// A shutdown waits this long for the last changes, and for a backup that is blocked on its drive.
const STOP_TIMEOUT: Duration = Duration::from_secs(4);

/// The enclosures of one process take turns: a metadata replica serves few exports at a time.
static TURN: Mutex<()> = Mutex::const_new(());

/// The metadata replicas of the process, whose changes the enclosure saves.
#[derive(Clone)]
pub struct Replicas {
    pub connector: Connector,
    pub service: MetadataService,
    /// Whether all enclosures of the cluster are in this process.
    pub is_shared: bool,
}

/// The supervised workers that keep backups and the move journal on the drives of one enclosure.
pub struct Scheduler {
    enclosure: EnclosureId,
    stop: CancellationToken,
    workers: Supervisor,
}

impl Scheduler {
    /// Starts the workers. With backups disabled, existing ones still count as used space, and the
    /// journal is kept for manual ones.
    pub fn start(
        node: &Arc<StorageNode>,
        view: &watch::Receiver<Arc<RootView>>,
        metadata: &Arc<dyn MetadataClient>,
        config: BackupConfig,
        replicas: Option<Replicas>,
    ) -> Self {
        let stop = CancellationToken::new();
        let env = Env::real();
        let workers = Supervisor::new(Arc::clone(&env.clock), stop.clone());
        let journal = journal::Worker {
            env: env.clone(),
            node: Arc::clone(node),
            metadata: Arc::clone(metadata),
            view: view.clone(),
            stop: stop.clone(),
        };
        workers.spawn("move_journal", move || journal.clone().run());
        if let Some(replicas) = replicas {
            let changes = changes::Workers {
                env: env.clone(),
                connector: replicas.connector,
                service: replicas.service,
                node: Arc::clone(node),
                view: view.clone(),
                config,
                is_shared: replicas.is_shared,
                stop: stop.clone(),
            };
            changes.spawn(&workers);
        }
        let worker = Worker {
            node: Arc::clone(node),
            metadata: Arc::clone(metadata),
            view: view.clone(),
            config,
            stop: stop.clone(),
            not_before: Duration::ZERO,
            env,
            retry: Backoff::new(SCAN_PERIOD, RETRY_MAX),
        };
        workers.spawn("metadata_backup", move || worker.clone().run());
        Self {
            enclosure: node.identity().enclosure,
            stop,
            workers,
        }
    }

    /// Saves the last changes, abandons a backup in progress, and releases the drives.
    pub async fn stop(self) {
        let stopped = tokio::time::timeout(STOP_TIMEOUT, self.workers.shutdown());
        if stopped.await.is_err() {
            tracing::warn!("timed out waiting for a metadata backup to stop");
        }
    }
}

impl Drop for Scheduler {
    fn drop(&mut self) {
        // Aborting the worker does not reach a backup on a blocking thread; the token does.
        self.stop.cancel();
        reports::withdraw(self.enclosure);
    }
}

#[derive(Clone)]
struct Worker {
    env: Env,
    node: Arc<StorageNode>,
    metadata: Arc<dyn MetadataClient>,
    view: watch::Receiver<Arc<RootView>>,
    config: BackupConfig,
    stop: CancellationToken,
    /// No backup begins before this monotonic time.
    not_before: Duration,
    retry: Backoff,
}

impl Worker {
    async fn run(mut self) {
        let (clock, stop) = (Arc::clone(&self.env.clock), self.stop.clone());
        self.not_before = clock.now() + START_DELAY;
        let period = self.config.interval.0.unwrap_or(SCAN_PERIOD);
        let (mut pause, mut requests) = (START_DELAY, reports::requested());
        loop {
            let round = env::spawn_blocking(move || {
                self.round();
                self
            });
            self = match round.await.map_err(JoinError::try_into_panic) {
                Ok(worker) => worker,
                // Passed on to the supervisor, which restarts the worker.
                Err(Ok(panic)) => std::panic::resume_unwind(panic),
                // The runtime is shutting down.
                Err(Err(_)) => break,
            };
            let partitions = self.view.borrow().partitions.len();
            let scans = partitions.div_ceil(PARTITIONS_PER_SCAN).clamp(1, 6) as u32;
            tokio::select! {
                () = stop.cancelled() => break,
                () = clock.sleep(pause) => pause = period.min(SCAN_PERIOD * scans),
                _ = requests.changed() => {}
            }
        }
    }

    /// Scans the drives, and takes a backup if one is due. Blocks.
    fn round(&mut self) {
        let view = Arc::clone(&self.view.borrow());
        let identity = self.node.identity();
        let engines = self.node.engines().into_iter();
        let working = engines.filter(|engine| engine.failure().is_none());
        let stores: Vec<Store> = working.filter_map(Store::open).collect();
        let backups = self.report(&stores, &view);
        let clock = Arc::clone(&self.env.clock);
        let requested_ms = *reports::requested().borrow();
        // A request is served even if the schedule is off.
        let unscheduled = (requested_ms > 0 && !view.is_recovering()).then_some(Duration::MAX);
        let Some(interval) = self.interval(&view, &backups).or(unscheduled) else {
            return;
        };
        let is_recent = |backup: &Backup| {
            let now_ms = clock.wall_ms();
            let age = now_ms.checked_sub(backup.manifest.begun_ms);
            backup.manifest.incarnation == identity.incarnation
                && (backup.manifest.begun_ms >= requested_ms || requested_ms > now_ms)
                && age.is_some_and(|age| Duration::from_millis(age) < interval)
        };
        let is_due = !backups.iter().any(is_recent);
        if clock.now() < self.not_before
            || !chosen(&view).contains(&identity.enclosure)
            || (!is_due && lacking(&stores, &backups, &view).is_empty())
        {
            return;
        }
        let _turn = env::block_on(TURN.lock());
        let began = clock.now();
        let taken = match is_due {
            true => self.take(&stores, &backups, &view),
            false => Ok(()),
        };
        let delay = match taken.and_then(|()| self.replicate(&stores, &view)) {
            // Backups that are slow for their interval run at most half of the time.
            Ok(()) => {
                self.retry.reset();
                clock.now().saturating_sub(began)
            }
            Err(error) => {
                let (enclosure, error) = (identity.enclosure.to_string(), format!("{error:#}"));
                tracing::warn!(enclosure, error, "metadata backup failed; will retry");
                metrics::FAILURES.with_label_values(&[&enclosure]).inc();
                self.retry.failed().min(interval)
            }
        };
        self.not_before = clock.now() + delay;
        stores.iter().for_each(Store::measure);
        self.report(&stores, &view);
    }

    /// The interval in force; none if backups are off, or the cluster is recovering.
    fn interval(&self, view: &RootView, backups: &[Backup]) -> Option<Duration> {
        let stretch = progress::stretch(view, backups.first().map_or(0, Backup::bytes));
        let interval = self.config.interval.0.filter(|_| !view.is_recovering());
        interval.map(|interval| interval.saturating_mul(stretch))
    }

    /// Lists the backups on the drives, and publishes the time of the newest.
    fn report(&self, stores: &[Store], view: &RootView) -> Vec<Backup> {
        let identity = self.node.identity();
        let backups = catalog::in_stores(&folders(stores), identity.cluster);
        // A round that outlasts the shutdown must not publish a withdrawn report again.
        if self.stop.is_cancelled() {
            return backups;
        }
        let interval = self.interval(view, &backups);
        reports::publish(reports::Report {
            rolls_forward: interval > self.config.interval.0,
            changes: None,
            enclosure: identity.enclosure.get(),
            interval_seconds: interval.map(|interval| interval.as_secs()),
            newest_time: backups.first().map(|one| one.manifest.begun_ms / 1000),
            newest_ms: backups.first().map(|one| one.manifest.begun_ms),
        });
        backups
    }

    /// The newest backup, if a request brought it early. The next one replaces it, so that requests
    /// do not push out the history that the schedule keeps.
    fn superseded<'a>(&self, backups: &'a [Backup]) -> Option<&'a Backup> {
        let newest = backups.first()?;
        let former = backups.iter().find(|one| one.name() != newest.name())?;
        let interval = self.config.interval.0?;
        let gap = newest
            .manifest
            .begun_ms
            .saturating_sub(former.manifest.begun_ms);
        let is_early = newest.manifest.incarnation == former.manifest.incarnation
            && Duration::from_millis(gap) < interval;
        (is_early && *reports::requested().borrow() > 0).then_some(newest)
    }

    fn retention(&self, view: &RootView) -> Retention {
        Retention {
            keep: self.config.keep.get() as usize,
            keep_before: view.keeps_unnamed().then_some(view.incarnation),
        }
    }

    /// Copies the newest backup to further drives, until m+1 of the cluster hold one.
    fn replicate(&self, stores: &[Store], view: &RootView) -> Result<()> {
        let backups = catalog::in_stores(&folders(stores), self.node.identity().cluster);
        for store in lacking(stores, &backups, view) {
            let drive = store.engine.id();
            make_space(store, backups[0].bytes(), &backups, self.retention(view))?;
            let copied = store.copy(&backups[0], &self.stop);
            copied.with_context(|| format!("cannot copy a backup to drive {drive}"))?;
        }
        Ok(())
    }

    /// Writes a backup to the drive with the most space, and then rotates the older ones.
    fn take(&self, stores: &[Store], older: &[Backup], view: &RootView) -> Result<()> {
        let store = by_merit(stores, view).into_iter().next();
        let store = store.context("the enclosure serves no healthy drive")?;
        let drive = store.engine.id();
        let retention = self.retention(view);
        let expected = older.first().map_or(0, Backup::bytes);
        make_space(store, expected, older, retention)?;
        // After many failures it is tried anyway: the metadata may have shrunk.
        if store.space() < expected && self.retry.upcoming() < RETRY_MAX {
            return Err(NoSpace).context(format!("cannot write a backup to drive {drive}"));
        }
        let folders = folders(stores);
        let metadata = self.metadata.as_ref();
        match store.write(&folders, &self.node, metadata, &self.env, &self.stop) {
            Ok(None) => Ok(()),
            Ok(Some(new)) => {
                let folder = new.folder.canonicalize().unwrap_or_default();
                tracing::debug!(%drive, folder = %folder.display(), "metadata backup completed");
                let superseded = self
                    .superseded(older)
                    .filter(|one| !retention.protects(one));
                let is_superseded =
                    |one: &&Backup| superseded.is_some_and(|it| it.name() == one.name());
                let removed = (older.iter().filter(is_superseded))
                    .try_for_each(|one| catalog::discard(&one.folder));
                if let Err(error) =
                    removed.and_then(|()| catalog::rotate(&folders, &new, retention))
                {
                    let error = format!("{error:#}");
                    tracing::warn!(error, "failed to remove an old metadata backup");
                }
                Ok(())
            }
            Err(error) => {
                if error.is::<NoSpace>() {
                    store.measure();
                    make_space(store, expected.max(store.space() + 1), older, retention)?;
                }
                Err(error.context(format!("cannot write a backup to drive {drive}")))
            }
        }
    }
}

/// The healthy drives: those that stay in the cluster first, and then by their space.
fn by_merit<'a>(stores: &'a [Store], view: &RootView) -> Vec<&'a Store> {
    let is_healthy = |store: &&Store| {
        let drive = view.topology.drives.get(&store.engine.id());
        drive.is_some_and(|drive| drive.state == DriveState::Healthy)
    };
    let leaving = view.moves.leaving(&view.topology);
    let mut healthy = Vec::from_iter(stores.iter().filter(is_healthy));
    healthy.sort_by_cached_key(|store| (!leaving.contains(&store.engine.id()), store.space()));
    healthy.reverse();
    healthy
}

/// The drives that should get a copy of the newest backup.
fn lacking<'a>(stores: &'a [Store], backups: &[Backup], view: &RootView) -> Vec<&'a Store> {
    let Some(newest) = backups.first() else {
        return Vec::new();
    };
    let held = Vec::from_iter(backups.iter().filter(|one| one.name() == newest.name()));
    let mut others = by_merit(stores, view);
    others.retain(|store| {
        held.iter()
            .all(|one| !one.folder.starts_with(&store.folder))
    });
    others.truncate(copies(view, chosen(view).len()).saturating_sub(held.len()));
    others
}

fn folders(stores: &[Store]) -> Vec<PathBuf> {
    stores.iter().map(|store| store.folder.clone()).collect()
}

/// Removes the oldest backups of a drive until it has `needed` bytes for a new one. Removes none if
/// that would not suffice, and never the newest that verifies. `backups` are sorted newest first.
fn make_space(store: &Store, needed: u64, backups: &[Backup], retention: Retention) -> Result<()> {
    if store.space() >= needed {
        return Ok(());
    }
    let older = backups.iter();
    let mut older = older.skip_while(|one| backup::verify(&one.folder).is_err());
    let kept = older.next().map(Backup::name);
    let mut spare: Vec<&Backup> = older.filter(|one| Some(one.name()) != kept).collect();
    spare.retain(|one| {
        one.folder.starts_with(&store.folder) && one.folder.exists() && !retention.protects(one)
    });
    if store.space_without(spare.iter().map(|one| one.bytes()).sum()) < needed {
        tracing::trace!(target: "guard", "the last intact backup is kept on a full drive");
        return Ok(());
    }
    while let Some(oldest) = spare.pop().filter(|_| store.space() < needed) {
        catalog::discard(&oldest.folder)?;
        store.measure();
    }
    Ok(())
}
