//! The verdict on a restore whose cluster runs, from the sources of all processes (PROTOCOLS 9).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use enfilade_cluster::backup::verdict::{self, Evidence, Load, Report, Request, SavedState};
use enfilade_host::files::{self, Secrecy};
use enfilade_meta::api::root::RootView;
use enfilade_placement::{DriveId, DriveState, EnclosureId, Incarnation, PartitionId};
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use crate::model::recovery::{Completeness, Verdict};
use crate::{Services, explain};

/// A process that does not respond within this time counts as absent.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);

/// The states that a restore has loaded. The node on which it began keeps this in its metadata
/// folder until the restore is finished.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Restored {
    pub(crate) request: Request,
    pub(crate) root: SavedState,
    /// `None` until the nodes have reported.
    pub(crate) loads: Option<Vec<Load>>,
}

impl Restored {
    /// Whether the restore is judged against the newest state, so that blobs count as proof.
    pub(crate) fn needs_latest(&self) -> bool {
        let has_nas = (self.root.nas_buckets.as_ref()).is_some_and(|names| !names.is_empty());
        self.request == Request::Latest || has_nas
    }

    pub(crate) fn path(metadata: &Path, incarnation: Incarnation) -> PathBuf {
        metadata.join(format!("restored-{incarnation}.json"))
    }

    pub(crate) fn read(metadata: &Path, incarnation: Incarnation) -> Result<Option<Self>> {
        let path = Self::path(metadata, incarnation);
        let parsed = files::read_if_there(&path)?.map(|text| serde_json::from_str(&text));
        (parsed.transpose()).with_context(|| format!("cannot read {}", path.display()))
    }

    pub(crate) fn write(&self, metadata: &Path, incarnation: Incarnation) -> Result<()> {
        let path = Self::path(metadata, incarnation);
        files::replace(&path, &serde_json::to_vec(self)?, Secrecy::Secret)
    }
}

/// The committed blobs that no record names.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct NewerBlobs {
    /// The number of drives that had reported their shards.
    pub(crate) told: u32,
    pub(crate) counts: BTreeMap<PartitionId, u64>,
    /// The other blobs that no record names. They prove no write.
    #[serde(default)]
    pub(crate) unproven: u64,
}

/// The part of one process in the evidence.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Holdings {
    pub(crate) report: Report,
    pub(crate) restored: Option<Restored>,
    /// Counted by the node that has `restored`.
    pub(crate) newer: Option<NewerBlobs>,
    /// The reason that it cannot load a partition that it was given.
    pub(crate) failure: Option<String>,
}

/// The responses of the processes.
pub(crate) struct Answers {
    pub(crate) holdings: Vec<Holdings>,
    /// The enclosures that are still reading their sources.
    pub(crate) reading: Vec<EnclosureId>,
}

impl Answers {
    pub(crate) async fn gather(services: &Services, view: &RootView) -> Self {
        let others = view.topology.enclosures.values();
        let others = others.filter(|one| !services.enclosures.contains(&one.id.get()));
        let answers = join_all(others.map(|enclosure| async {
            let asked = tokio::time::timeout(ASK_TIMEOUT, services.peers.holdings(enclosure));
            Some((enclosure.id, asked.await.ok()?.ok()?))
        }));
        let answers = answers.await;
        let own = services.holdings.lock().clone();
        let own_id = own.as_ref().map(|own| own.report.enclosure);
        let own_id = own_id.or(services.enclosures.first().copied().map(EnclosureId::new));
        let all = BTreeMap::from_iter(
            answers
                .into_iter()
                .flatten()
                .chain(own_id.map(|id| (id, own))),
        );
        let reading = all.iter().filter(|(_, holdings)| holdings.is_none());
        Self {
            reading: reading.map(|(id, _)| *id).collect(),
            holdings: all.into_values().flatten().collect(),
        }
    }

    /// Whether the drives that the processes have found have all reported their shards.
    fn have_told(&self, view: &RootView) -> bool {
        let is_served =
            |id: &&DriveId| (view.topology.drives.get(id)).is_some_and(|one| one.state.is_served());
        let found = self.holdings.iter().flat_map(|one| &one.report.drives);
        let told = view.recovery.map_or(0, |recovery| recovery.told);
        self.reading.is_empty() && told as usize >= found.filter(is_served).count()
    }

    pub(crate) fn reports(&self) -> Vec<Report> {
        self.holdings.iter().map(|one| one.report.clone()).collect()
    }
}

/// The drives that may hold sources.
pub(crate) fn drives_of(view: &RootView) -> BTreeSet<DriveId> {
    let drives = view.topology.drives.values();
    let drives = drives.filter(|drive| drive.state != DriveState::Replaced);
    drives.map(|drive| drive.id).collect()
}

/// Whether only absent drives have yet to report their shards.
pub async fn have_told(services: &Services, view: &RootView) -> bool {
    !view.partitions.is_empty() && Answers::gather(services, view).await.have_told(view)
}

/// The reasons that nodes cannot load their partitions.
pub async fn failures(services: &Services, view: &RootView) -> Vec<String> {
    let named = |one: Holdings| {
        Some(format!(
            "enclosure {}: {}",
            one.report.enclosure, one.failure?
        ))
    };
    let answers = Answers::gather(services, view).await;
    answers.holdings.into_iter().filter_map(named).collect()
}

/// Judges the restore of a cluster that is recovering, and has loaded its partitions.
///
/// # Errors
/// When the metadata service is unavailable.
pub async fn verdict(services: &Services) -> Result<Verdict> {
    let view = services.view().await?;
    let answers = Answers::gather(services, &view).await;
    let reading = answers.reading.iter();
    let mut pending =
        Vec::from_iter(reading.map(|id| format!("enclosure {id} is reading its backups")));
    let origin = answers
        .holdings
        .iter()
        .find_map(|one| Some((one.restored.as_ref()?, &one.newer)));
    let entries = services.metadata.loaded_entries().await?;
    // A node of an earlier release makes its own offers.
    let is_loaded = |load: &Load| {
        entries
            .get(&load.partition)
            .is_none_or(|it| *it == load.entry())
    };
    let follows_plan = |(restored, _): &(&Restored, _)| {
        (restored.loads.as_ref()).is_some_and(|loads| loads.iter().all(is_loaded))
    };
    let Some((restored, newer)) = origin.filter(follows_plan) else {
        pending.push("the node on which the restore began has not told what was loaded".to_owned());
        return Ok(Verdict {
            pending,
            ..Verdict::default()
        });
    };
    let told = view.recovery.map(|recovery| recovery.told);
    let newer = newer.as_ref().filter(|newer| Some(newer.told) == told);
    if newer.is_none() && restored.needs_latest() {
        pending.push("the blobs on the drives are being compared with the records".to_owned());
    }
    if restored.needs_latest() && !answers.have_told(&view) {
        pending.push("some drives are still reporting their shards".to_owned());
    }
    let verdict = verdict::judge(Evidence {
        request: restored.request,
        root: &restored.root,
        loads: restored.loads.as_deref(),
        reports: &answers.reports(),
        drives: &drives_of(&view),
        blobs: &newer.cloned().unwrap_or_default().counts,
    });
    let mut verdict = explain::verdict(&verdict, restored.request, &view);
    if verdict.state == Completeness::Complete && !pending.is_empty() {
        verdict.state = Completeness::Unknown;
    }
    Ok(Verdict {
        pending,
        unproven_blobs: newer.map_or(0, |newer| newer.unproven),
        ..verdict
    })
}

/// The reason that a restore cannot be finished without consent. `force` skips absent drives.
pub fn refusal(verdict: &Verdict, force: bool) -> Option<String> {
    let next = match verdict.state {
        Completeness::Complete => return None,
        Completeness::Incomplete => "To keep this state all the same, pass --allow-lost-writes",
        Completeness::Unknown if !verdict.pending.is_empty() => {
            "Retry later, or pass --allow-lost-writes to finish without knowing"
        }
        Completeness::Unknown if force => return None,
        Completeness::Unknown => {
            "Retry once their nodes run, or skip those that are gone for good with `enfilade meta \
             restore finish --force`"
        }
    };
    Some(format!("cannot finish the restore: {verdict}{next}"))
}
