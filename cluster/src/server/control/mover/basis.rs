//! The basis of a move plan, and the decision to treat absent drives as lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::class::ClassCatalog;
use enfilade_meta::api::root::RootView;
use enfilade_placement::liveness::avalanche_limit;
use enfilade_placement::plan::Wait;
use enfilade_placement::{
    ChainId, Drive, DriveId, DriveState, EnclosureId, EnclosureState, Topology,
};

use super::MoveContext;
use crate::metrics::metrics;

/// The inputs of a plan other than the volumes.
#[derive(Debug, Clone)]
pub(super) struct PlanBasis {
    /// The root view, for its topology.
    pub(super) view: Arc<RootView>,
    pub(super) catalog: Arc<ClassCatalog>,
    /// Drives being drained.
    pub(super) leaving: BTreeSet<DriveId>,
    /// Absent drives that are not treated as lost.
    pub(super) waiting: BTreeMap<DriveId, Wait>,
    /// Each enclosure's chain, and whether that chain is a ring.
    links: Vec<(EnclosureId, ChainId, bool)>,
    /// Each drive's enclosure, capacity and disposition.
    fates: Vec<(DriveId, EnclosureId, u64, DriveDisposition)>,
    /// Drives that accept shards now, sorted.
    takes: Vec<DriveId>,
    /// Drives that are readable now, sorted.
    there: Vec<DriveId>,
}

/// How a plan treats a drive. Brief outages do not change it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DriveDisposition {
    /// Its shards are rebuilt elsewhere.
    Lost,
    /// It is drained.
    Leaves,
    /// It keeps its shards, even if temporarily offline.
    Stays,
}

impl PlanBasis {
    fn new(
        scene: &MoveContext<'_>,
        leaving: BTreeSet<DriveId>,
        waiting: BTreeMap<DriveId, Wait>,
    ) -> Self {
        let topology = &scene.view.topology;
        let links = topology.enclosures.values().map(|one| {
            let chain = topology.chains.get(&one.chain);
            (one.id, one.chain, chain.is_some_and(|chain| chain.closed))
        });
        let fates = topology.drives.values().map(|drive| {
            let fate = fate(topology, drive, &leaving, &waiting);
            (drive.id, drive.enclosure, drive.capacity, fate)
        });
        let drives = || topology.drives.keys().copied();
        Self {
            links: links.collect(),
            fates: fates.collect(),
            takes: drives()
                .filter(|id| topology.takes_volumes(*id) && !leaving.contains(id))
                .collect(),
            there: drives().filter(|id| topology.is_present(*id)).collect(),
            view: Arc::clone(scene.view),
            catalog: Arc::clone(scene.catalog),
            leaving,
            waiting,
        }
    }

    pub(super) fn topology(&self) -> &Topology {
        &self.view.topology
    }

    /// Whether a plan for `other` is valid for this basis too. Temporary outages are ignored, or a
    /// flapping drive would keep any plan from completing (PROTOCOLS 23). Moves that are infeasible
    /// meanwhile are dropped from the plan.
    pub(super) fn is_as(&self, other: &Self) -> bool {
        let same_pools = Arc::ptr_eq(&self.catalog, &other.catalog)
            || self.catalog.pools().eq(other.catalog.pools());
        same_pools && self.links == other.links && self.fates == other.fates
    }

    /// Like [`Self::is_as`], but also requires the same drive availability and wait states.
    pub(super) fn is_just_as(&self, other: &Self) -> bool {
        self.is_as(other)
            && self.takes == other.takes
            && self.there == other.there
            && self.waiting == other.waiting
    }

    /// Whether a drive accepts shards now.
    pub(super) fn takes(&self, drive: DriveId) -> bool {
        self.takes.binary_search(&drive).is_ok()
    }

    /// Whether a drive is readable now.
    pub(super) fn is_there(&self, drive: DriveId) -> bool {
        self.there.binary_search(&drive).is_ok()
    }
}

fn fate(
    topology: &Topology,
    drive: &Drive,
    leaving: &BTreeSet<DriveId>,
    waiting: &BTreeMap<DriveId, Wait>,
) -> DriveDisposition {
    let enclosure = topology.enclosures.get(&drive.enclosure);
    let out = enclosure.is_none_or(|one| one.state == EnclosureState::Out);
    let works = drive.state.is_served() || waiting.contains_key(&drive.id);
    match () {
        () if out || !works => DriveDisposition::Lost,
        () if leaving.contains(&drive.id) || drive.state == DriveState::Returned => {
            DriveDisposition::Leaves
        }
        () => DriveDisposition::Stays,
    }
}

/// Tracks unreachable and failed drives.
#[derive(Debug, Default)]
pub(super) struct AbsentDrives {
    /// When each drive was first seen absent.
    since: BTreeMap<DriveId, Duration>,
    /// Absent drives that held no shards at this leader's first survey; they were rebuilt earlier.
    bare: Option<BTreeSet<DriveId>>,
}

/// Drives that fail within this window count as one mass failure (PROTOCOLS 23).
const WINDOW: Duration = Duration::from_secs(3600);

impl AbsentDrives {
    /// Computes the current basis. A failed drive is waited for unless an operator has written it
    /// off, or its timeout has expired outside a mass failure (PROTOCOLS 23).
    pub(super) fn basis(&mut self, scene: &MoveContext<'_>) -> PlanBasis {
        let (view, topology) = (scene.view, &scene.view.topology);
        let works = |id: &DriveId| {
            let drive = topology.drives.get(id);
            drive.is_some_and(|drive| drive.state.is_served())
        };
        self.since
            .retain(|id, _| topology.drives.contains_key(id) && !works(id));
        for id in topology.drives.keys().filter(|id| !works(id)) {
            self.since.entry(*id).or_insert(scene.now);
        }
        if let Some(bare) = &mut self.bare {
            bare.retain(|id| self.since.contains_key(id));
        }
        let leaving = view.moves.leaving(topology);
        let mut waiting = self.waiting(scene, &leaving);
        for drive in topology.drives.values() {
            let held = view.maintenance.contains_key(&drive.enclosure);
            // Nothing is rebuilt from a drive while it is waited for.
            if held && drive.state != DriveState::Replaced && !topology.is_present(drive.id) {
                waiting.insert(drive.id, Wait::Held);
            } else if scene.braked.contains(&drive.enclosure) {
                waiting.entry(drive.id).or_insert(Wait::Over);
            }
        }
        let count = waiting.len();
        metrics()
            .waiting_drives
            .set(i64::try_from(count).unwrap_or(i64::MAX));
        PlanBasis::new(scene, leaving, waiting)
    }

    /// Records which absent drives hold no shards, from this leader's first survey.
    pub(super) fn see(&mut self, holds: &BTreeSet<DriveId>) {
        if self.bare.is_none() {
            let bare = self.since.keys().filter(|id| !holds.contains(id));
            self.bare = Some(bare.copied().collect());
        }
    }

    /// Returns the failed drives not yet treated as lost, because their timeout has not expired or
    /// the mass-failure limit is reached. Old failures do not count against that limit.
    fn waiting(
        &self,
        scene: &MoveContext<'_>,
        leaving: &BTreeSet<DriveId>,
    ) -> BTreeMap<DriveId, Wait> {
        let topology = &scene.view.topology;
        let waited =
            |since: &Duration| scene.now.saturating_sub(*since) >= scene.settings.drive_out;
        let limit = avalanche_limit(topology);
        let bare = |id: &DriveId| self.bare.as_ref().is_some_and(|bare| bare.contains(id));
        let mut absent: Vec<(Duration, DriveId)> = Vec::new();
        absent.extend(self.since.iter().map(|(id, since)| (*since, *id)));
        // Process in order of failure, so that later failures cannot displace earlier ones.
        absent.sort_unstable();
        let (mut waiting, mut given_up) = (BTreeMap::new(), Vec::<(Duration, u64)>::new());
        for (since, id) in absent {
            let Some(drive) = topology.drives.get(&id) else {
                continue;
            };
            let decided = leaving.contains(&id) || drive.state == DriveState::Replaced;
            if decided || bare(&id) {
                continue;
            }
            let with_it = given_up.iter().filter(|(other, _)| *other + WINDOW > since);
            let taken: u64 = with_it.map(|(_, capacity)| capacity).sum();
            if !waited(&since) {
                waiting.insert(id, Wait::Usual);
            } else if taken.saturating_add(drive.capacity) <= limit {
                given_up.push((since, drive.capacity));
            } else {
                waiting.insert(id, Wait::Over);
            }
        }
        waiting
    }
}
