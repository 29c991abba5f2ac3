//! The workers that save the changes of a process's groups on the drives of one enclosure
//! (PROTOCOLS 9).

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use enfilade_cluster::backup::{self, BasePolicy, ChainDrive, Recorder, Round};
use enfilade_cluster::server::MetadataService;
use enfilade_host::settings::backup::BackupConfig;
use enfilade_meta::api::root::RootView;
use enfilade_meta::env::{self, Env};
use enfilade_meta::workers::Supervisor;
use enfilade_placement::{DriveState, EnclosureId, EnclosureState, PartitionId};
use enfilade_storage_node::engine::Engine;
use enfilade_storage_node::server::StorageNode;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::holders::{copies, fewest_hosts, savers};
use crate::mirror::{Mirror, Source};
use crate::{Connector, metrics, progress};

/// The pause between two rounds. A restore loses the changes of up to two.
const PERIOD: Duration = Duration::from_secs(5);

/// The pause between two looks at all bases, unless the interval is shorter.
const BASES_PERIOD: Duration = Duration::from_secs(60);

/// The pause between two uploads to a tier.
const TIER_PERIOD: Duration = Duration::from_secs(15);

/// Chains may use space that objects may not: a full cluster still accepts deletes and small
/// objects, and needs new bases after a restore, a split or the loss of a drive.
const FILL_PERCENT: u64 = 98;

/// History is cut short on a drive that is this full, or of which backups take this part.
const TIGHT: (u64, u64) = (88, 32);

/// What the workers of an enclosure share.
#[derive(Clone)]
pub(super) struct Workers {
    pub(super) env: Env,
    pub(super) connector: Connector,
    pub(super) service: MetadataService,
    pub(super) node: Arc<StorageNode>,
    pub(super) view: watch::Receiver<Arc<RootView>>,
    pub(super) config: BackupConfig,
    /// Whether the service holds the only replica, for all enclosures of the process.
    pub(super) is_shared: bool,
    pub(super) stop: CancellationToken,
}

impl Workers {
    pub(super) fn spawn(self, supervisor: &Supervisor) {
        let recorder = Arc::new(Recorder::new(self.service.clone(), self.enclosure()));
        let (one, its) = (self.clone(), Arc::clone(&recorder));
        supervisor.spawn("metadata_changes", move || {
            one.clone().save_changes(Arc::clone(&its))
        });
        let (one, its) = (self.clone(), Arc::clone(&recorder));
        supervisor.spawn("metadata_bases", move || {
            one.clone().save_bases(Arc::clone(&its))
        });
        supervisor.spawn("metadata_tier", move || {
            self.clone().upload(Arc::clone(&recorder))
        });
    }

    fn enclosure(&self) -> EnclosureId {
        self.node.identity().enclosure
    }

    /// Waits, and returns the view if this enclosure saves changes; `Err` when it is stopping.
    async fn next_round(&self, pause: Duration) -> Result<Option<Arc<RootView>>, ()> {
        let slept = self.stop.run_until_cancelled(self.env.clock.sleep(pause));
        slept.await.ok_or(())?;
        Ok(self.view_if_saving())
    }

    fn view_if_saving(&self) -> Option<Arc<RootView>> {
        let view = Arc::clone(&self.view.borrow());
        let records = self.config.interval.0.is_some()
            && !view.is_recovering()
            && (!self.is_shared || savers(&view).contains(&self.enclosure()));
        records.then_some(view)
    }

    fn round(&self, view: &RootView, is_last: bool) -> Round {
        let enclosures = match self.is_shared {
            true => savers(view).len(),
            false => fewest_hosts(view),
        };
        let copies = copies(view, enclosures);
        Round { copies, is_last }
    }

    /// The engines of the drives that work, and that are not drained unless all are. They keep the
    /// paths of their folders valid.
    fn engines(&self, view: &RootView) -> Vec<Arc<Engine>> {
        let mut engines = self.node.engines();
        engines.retain(|engine| {
            let state = view.topology.drives.get(&engine.id()).map(|one| one.state);
            engine.failure().is_none()
                && matches!(state, Some(DriveState::Healthy | DriveState::Full))
        });
        let leaving = view.moves.leaving(&view.topology);
        if engines.iter().any(|one| !leaving.contains(&one.id())) {
            engines.retain(|one| !leaving.contains(&one.id()));
        }
        engines.sort_by_key(|engine| engine.id());
        engines
    }

    async fn on_drives<T: Send + 'static>(
        &self,
        view: &RootView,
        work: impl FnOnce(&[ChainDrive]) -> Result<T, backup::BackupError> + Send + 'static,
    ) -> Result<T> {
        let engines = self.engines(view);
        let work = move || {
            work(&Vec::from_iter(
                engines.iter().filter_map(|one| chain_drive(one)),
            ))
        };
        Ok(env::spawn_blocking(work).await??)
    }

    /// Counts a failure, and logs the first of a series.
    fn note(&self, what: &str, result: Result<()>, has_failed: &mut bool) {
        if let Err(error) = &result {
            let (enclosure, error) = (self.enclosure().to_string(), format!("{error:#}"));
            metrics::FAILURES.with_label_values(&[&enclosure]).inc();
            if !*has_failed {
                tracing::warn!(enclosure, error, "failed to {what}; will retry");
            }
        }
        *has_failed = result.is_err();
    }

    async fn save_changes(self, recorder: Arc<Recorder>) {
        let (replica, mut has_failed, mut pause) = (self.service.replica(), false, Duration::ZERO);
        while let Ok(view) = self.next_round(std::mem::replace(&mut pause, PERIOD)).await {
            let Some(view) = view else { continue };
            let (began_ms, its) = (self.env.clock.wall_ms(), Arc::clone(&recorder));
            progress::update(replica, |_| ());
            let round = self.round(&view, false);
            let saved =
                self.on_drives(&view, move |drives| match its.save_changes(drives, round) {
                    // `status` reports a root group without a leader.
                    Err(backup::BackupError::Service(_)) => Ok(false),
                    saved => saved,
                });
            let saved = saved.await;
            if matches!(saved, Ok(true)) {
                progress::update(replica, |one| {
                    (one.saved_ms, one.revisions) = (Some(began_ms), recorder.revisions());
                });
            }
            self.note("save metadata changes", saved.map(drop), &mut has_failed);
        }
        // The gateway has stopped by now, so a clean stop leaves none of its writes unsaved.
        if let Some(view) = self.view_if_saving() {
            let round = self.round(&view, true);
            let saved = self.on_drives(&view, move |drives| recorder.save_changes(drives, round));
            if let Err(error) = saved.await {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "failed to save the last metadata changes"
                );
            }
        }
    }

    async fn save_bases(self, recorder: Arc<Recorder>) {
        let Some(interval) = self.config.interval.0 else {
            return self.stop.cancelled().await;
        };
        let history = interval.saturating_mul(self.config.keep.get() - 1);
        let (policy, clock) = (BasePolicy { interval, history }, &self.env.clock);
        let (mut has_failed, mut due, mut pause) = (false, Duration::ZERO, PERIOD / 5);
        while let Ok(view) = self.next_round(pause).await {
            let (began, recorder, this) = (clock.now(), Arc::clone(&recorder), self.clone());
            pause = PERIOD;
            let Some(view) = view else { continue };
            let (all, known) = (began >= due, Arc::clone(&view));
            if all {
                due = began + interval.min(BASES_PERIOD);
            }
            let saved = self.on_drives(&view, move |drives| {
                let kept = drives.iter().map(|drive| policy.history_on(drive)).min();
                let undone = kept
                    .unwrap_or_default()
                    .min(this.service.deleted_data_kept());
                progress::update(this.service.replica(), |one| {
                    one.undo_seconds = undone.as_secs()
                });
                // The node cannot reopen a failed drive while this holds its engine.
                let goes_on =
                    || !this.stop.is_cancelled() && this.engines(&known).len() >= drives.len();
                let all = all || drives.iter().any(|drive| drive.is_tight);
                recorder.save_bases((drives, &known), (policy, all), &goes_on)
            });
            self.note("save a base of the metadata", saved.await, &mut has_failed);
            if has_failed {
                pause += clock.now().saturating_sub(began) * 10;
            }
        }
    }

    /// Whether this is the first running enclosure of those that save a group.
    fn uploads(&self, view: &RootView, group: PartitionId) -> bool {
        let runs = |id: &EnclosureId| {
            let enclosure = view.topology.enclosures.get(id);
            let mut drives = view.topology.drives.values();
            enclosure.is_some_and(|one| one.state < EnclosureState::Down)
                && drives.any(|drive| drive.enclosure == *id && drive.state.is_served())
        };
        let first = match self.is_shared {
            true => savers(view).first().copied(),
            false => view.replicas_of(group).iter().copied().find(runs),
        };
        first == Some(self.enclosure())
    }

    async fn upload(self, recorder: Arc<Recorder>) {
        let (mut mirror, mut has_failed, mut pause) = (Mirror::default(), false, TIER_PERIOD);
        while let Ok(view) = self
            .next_round(std::mem::replace(&mut pause, TIER_PERIOD))
            .await
        {
            let Some(view) = view else { continue };
            let began_ms = self.env.clock.wall_ms();
            let round = async {
                let services = (self.connector)().context("the node is starting")?;
                if !mirror.open(&services, &view).await? {
                    return Ok(true);
                }
                let interval = self.config.interval.0.unwrap_or(Duration::MAX);
                let now = self.env.clock.now();
                mirror.check(&view, now, interval).await?;
                let (this, known, recorder) =
                    (self.clone(), Arc::clone(&view), Arc::clone(&recorder));
                let _engines = self.engines(&view);
                let sources = self.on_drives(&view, move |drives| {
                    let source = |drive: &ChainDrive| Source {
                        drive: drive.id,
                        folder: drive.folder.clone(),
                        files: recorder.files(drive, &|group| this.uploads(&known, group)),
                    };
                    Ok(Vec::from_iter(drives.iter().map(source)))
                });
                let sweeps = self.uploads(&view, PartitionId::ROOT);
                mirror.upload(&view, sources.await?, (sweeps, now)).await
            };
            let Some(result) = self.stop.run_until_cancelled(round).await else {
                return;
            };
            match result {
                Ok(true) if self.is_shared && !self.uploads(&view, PartitionId::ROOT) => {}
                Ok(true) => progress::update(self.service.replica(), |one| one.tier_ms = began_ms),
                Ok(false) => pause = Duration::ZERO,
                Err(_) => mirror = Mirror::default(),
            }
            self.note(
                "copy metadata to its tier",
                result.map(drop),
                &mut has_failed,
            );
        }
    }
}

fn chain_drive(engine: &Engine) -> Option<ChainDrive> {
    let (fill, backups) = (engine.fill().ok()?, engine.backup_bytes());
    Some(ChainDrive {
        id: engine.id(),
        folder: engine.backup_folder()?,
        space: (fill.capacity / 100 * FILL_PERCENT).saturating_sub(fill.used),
        is_tight: fill.used > fill.capacity / 100 * TIGHT.0 || backups > fill.capacity / TIGHT.1,
    })
}
