//! A process's part of a restore (PROTOCOLS 9): it reads its sources, and loads the partitions
//! that it is given. The node on which the restore began also plans them, and counts newer blobs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use enfilade_cluster::backup::verdict::{self, Evidence, Load, Medium, Report};
use enfilade_cluster::backup::{self, BackupError, Basis, Places, StateSource, Survey};
use enfilade_cluster::server::MetadataService;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::loading::Loading;
use enfilade_meta::api::root::RootView;
use enfilade_meta::env::{self, Env};
use enfilade_placement::{DriveId, EnclosureId, EnclosureState};
use enfilade_storage_node::engine::Engine;
use enfilade_storage_node::server::StorageNode;

use crate::online::{Answers, Holdings, NewerBlobs, Restored, drives_of};
use crate::{Connector, Services};

/// The pause between two steps, and after a failure.
const POLL: Duration = Duration::from_millis(500);
const RETRY: Duration = Duration::from_secs(2);

/// A restore waits this long for drives that are being opened.
const OPENING_MAX: Duration = Duration::from_secs(600);

/// The plan waits this long for absent drives if a range would fall back to a backup or be empty.
const ABSENT_MAX: Duration = Duration::from_secs(120);

/// A process waits this long for the key of a sealed folder, which may come from another.
const KEY_MAX: Duration = Duration::from_secs(60);

/// The metadata service of a process, and its folder.
pub struct Replica {
    pub service: MetadataService,
    pub folder: PathBuf,
}

/// The worker, which ends with the recovery or when this is dropped.
pub struct Loader(tokio::task::JoinHandle<()>);

impl Loader {
    /// Starts the worker of a process. `nodes` have its drives.
    pub fn start(
        connector: Connector,
        enclosure: EnclosureId,
        replica: Option<Replica>,
        nodes: Vec<Arc<StorageNode>>,
    ) -> Self {
        let worker = Worker {
            connector,
            enclosure,
            replica,
            nodes,
            env: Env::real(),
            loadable: None,
            waiting_since: None,
            locked_since: None,
        };
        Self(tokio::spawn(worker.run()))
    }
}

impl Drop for Loader {
    fn drop(&mut self) {
        self.0.abort();
    }
}

struct Worker {
    connector: Connector,
    enclosure: EnclosureId,
    replica: Option<Replica>,
    nodes: Vec<Arc<StorageNode>>,
    env: Env,
    /// The sources until they are loaded, and the engines that keep their paths valid.
    loadable: Option<(Vec<StateSource>, Vec<Arc<Engine>>)>,
    /// Since when the plan has waited for absent drives.
    waiting_since: Option<Duration>,
    /// Since when the sources have waited for a master key.
    locked_since: Option<Duration>,
}

impl Worker {
    async fn run(mut self) {
        let clock = Arc::clone(&self.env.clock);
        // Without a drive's sources, the restore could choose older states.
        let end = clock.now() + OPENING_MAX;
        while clock.now() < end && self.nodes.iter().any(|node| node.is_opening()) {
            clock.sleep(POLL).await;
        }
        let mut logged = String::new();
        loop {
            let step = match (self.connector)() {
                Some(services) => self.step(&services).await,
                None => Ok(true),
            };
            match step {
                Ok(true) => clock.sleep(POLL).await,
                Ok(false) => return,
                Err(error) => {
                    let text = format!("{error:#}");
                    // `status` reports a root group without a leader.
                    if text != logged && !error.chain().any(|one| one.is::<MetadataError>()) {
                        tracing::error!(
                            error = text,
                            "failed to load restored partitions; will retry"
                        );
                    }
                    logged = text;
                    clock.sleep(RETRY).await;
                }
            }
        }
    }

    /// Does what is due. Returns false once no recovery is under way.
    async fn step(&mut self, services: &Services) -> Result<bool> {
        let view = services.view().await?;
        if !view.is_recovering() {
            *services.holdings.lock() = None;
            if let Some(Replica { folder, .. }) = &self.replica {
                // Best effort: the file is small, and no later incarnation reads it.
                let _ = std::fs::remove_file(Restored::path(folder, view.incarnation));
            }
            return Ok(false);
        }
        let loading = services.metadata.loading().await?;
        let known = services.holdings.lock().clone();
        let is_current = |known: &Holdings| self.drives().is_subset(&known.report.drives);
        let mut holdings = match known.filter(is_current) {
            Some(known) => known,
            None => match self.survey(services, &view, loading.as_ref()).await? {
                Some(holdings) => holdings,
                None => return Ok(true),
            },
        };
        if view.partitions.is_empty() {
            if let (Some(restored), Some(loading)) = (&mut holdings.restored, &loading) {
                self.plan(services, (&view, loading), restored).await?;
                *services.holdings.lock() = Some(holdings);
            }
            return Ok(true);
        }
        if let (Some(replica), Some(loading), Some((sources, _))) =
            (&self.replica, &loading, &self.loadable)
        {
            let loaded = backup::load(&replica.service, loading, sources).await;
            let lasts = |error: &&BackupError| !matches!(error, BackupError::Service(_));
            holdings.failure = loaded.as_ref().err().filter(lasts).map(ToString::to_string);
            *services.holdings.lock() = Some(holdings.clone());
            loaded?;
        }
        self.loadable = None;
        let told = view.recovery.map_or(0, |recovery| recovery.told);
        let counts = (holdings.restored.as_ref()).is_some_and(Restored::needs_latest);
        if counts && (holdings.newer.as_ref()).is_none_or(|newer| newer.told != told) {
            holdings.newer = count_newer(services, told).await?;
            *services.holdings.lock() = Some(holdings);
        }
        Ok(true)
    }

    fn engines(&self) -> Vec<Arc<Engine>> {
        self.nodes.iter().flat_map(|node| node.engines()).collect()
    }

    fn drives(&self) -> BTreeSet<DriveId> {
        self.engines().iter().map(|engine| engine.id()).collect()
    }

    /// Reads the sources, and publishes them. `None` while it waits for a key.
    async fn survey(
        &mut self,
        services: &Services,
        view: &RootView,
        loading: Option<&Loading>,
    ) -> Result<Option<Holdings>> {
        *services.holdings.lock() = None;
        self.loadable = None;
        let engines = self.engines();
        let folder = self.replica.as_ref().map(|replica| replica.folder.clone());
        let places = Places {
            cluster: view.cluster,
            stores: folder
                .as_deref()
                .map(backup::former_stores)
                .unwrap_or_default(),
            drives: engines
                .iter()
                .filter_map(|one| one.backup_folder())
                .collect(),
            named: loading
                .and_then(|one| one.folder.as_ref())
                .map(PathBuf::from),
            until_ms: loading.map(|one| one.until_ms).filter(|ms| *ms < u64::MAX),
            keys: services.keyring.keys(),
        };
        let basis = loading.map(|one| (one.incarnation, one.revision));
        let (incarnation, buckets) = (view.incarnation, view.buckets.clone());
        let survey = env::spawn_blocking(move || Survey::open(places)).await?;
        let now = self.env.clock.now();
        if survey.locked().is_some() && now < *self.locked_since.get_or_insert(now) + KEY_MAX {
            return Ok(None);
        }
        let read = env::spawn_blocking(move || {
            let basis = basis.zip(folder.as_deref());
            let basis = basis.map(|((incarnation, revision), scratch)| Basis {
                incarnation,
                revision,
                buckets: &buckets,
                scratch,
            });
            let mut sources = survey.partitions(basis)?;
            sources.extend(survey.roots);
            let restored = folder.map(|folder| Restored::read(&folder, incarnation));
            anyhow::Ok((sources, restored.transpose()?.flatten()))
        });
        let (sources, restored) = read.await??;
        let mut states = Vec::from_iter(sources.iter().map(|source| source.state.clone()));
        for state in &mut states {
            state.is_loadable &= self.replica.is_some();
        }
        let holdings = Holdings {
            report: Report {
                enclosure: self.enclosure,
                drives: engines.iter().map(|engine| engine.id()).collect(),
                states,
            },
            restored,
            newer: None,
            failure: None,
        };
        self.loadable = Some((sources, engines));
        *services.holdings.lock() = Some(holdings.clone());
        Ok(Some(holdings))
    }

    /// Submits the plan, once every former host has reported or is out.
    async fn plan(
        &mut self,
        services: &Services,
        (view, loading): (&RootView, &Loading),
        restored: &mut Restored,
    ) -> Result<()> {
        let Replica { service, folder } = self.replica.as_ref().context("there is no replica")?;
        let answers = Answers::gather(services, view).await;
        let reports = answers.reports();
        let answered = BTreeSet::from_iter(reports.iter().map(|report| report.enclosure));
        let is_awaited = |id: &EnclosureId| {
            let enclosure = view.topology.enclosures.get(id);
            !answered.contains(id) && enclosure.is_some_and(|one| one.state != EnclosureState::Out)
        };
        // The root state then shows which enclosures are still awaited.
        let wait = async || {
            let done = BTreeSet::from_iter(loading.awaited.intersection(&answered).copied());
            if !done.is_empty() {
                backup::submit(service, (&[], 0), &done).await?;
            }
            Ok(())
        };
        let mut others = loading.awaited.iter().chain(&answers.reading);
        if restored.loads.is_none() && others.any(is_awaited) {
            return wait().await;
        }
        let planned = || verdict::plan(&restored.root, &reports, self.enclosure);
        let loads = restored.loads.clone().unwrap_or_else(planned);
        let verdict = verdict::judge(Evidence {
            request: restored.request,
            root: &restored.root,
            loads: Some(&loads),
            reports: &reports,
            drives: &drives_of(view),
            blobs: &BTreeMap::new(),
        });
        let falls_back =
            |load: &Load| (load.state.as_ref()).is_none_or(|one| one.medium == Medium::Backup);
        if restored.loads.is_none() {
            let now = self.env.clock.now();
            if loading.folder.is_none()
                && !verdict.missing.is_empty()
                && loads.iter().any(falls_back)
                && now < *self.waiting_since.get_or_insert(now) + ABSENT_MAX
            {
                return wait().await;
            }
            // Durable first: the root group must never get the offers of two plans.
            restored.loads = Some(loads.clone());
            restored.write(folder, view.incarnation)?;
            if let Some(holdings) = &mut *services.holdings.lock() {
                holdings.restored = Some(restored.clone());
            }
        }
        let mut awaited = loading.awaited.clone();
        awaited.retain(|id| view.topology.enclosures.contains_key(id));
        Ok(backup::submit(service, (&loads, verdict.holds_ms), &awaited).await?)
    }
}

/// Compares all blobs on the drives with the records. `None` if another drive reports meanwhile.
async fn count_newer(services: &Services, told: u32) -> Result<Option<NewerBlobs>> {
    let mut newer = NewerBlobs {
        told,
        ..NewerBlobs::default()
    };
    let mut after = None;
    loop {
        let inventory = services.inventory().await?;
        if (inventory.view.recovery).is_none_or(|one| one.told != told || one.kept_until.is_some())
        {
            return Ok(None);
        }
        let page = inventory.newer(after).await?;
        for blob in &page.blobs {
            match blob.committed {
                true => *newer.counts.entry(blob.partition).or_default() += 1,
                false => newer.unproven += 1,
            }
        }
        after = page.next;
        if after.is_none() {
            return Ok(Some(newer));
        }
    }
}
