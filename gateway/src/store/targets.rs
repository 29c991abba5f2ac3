//! Chooses the volumes to which a task moves blobs, and writes them.
//!
//! A blob is safe where it is, so it moves only to a volume with full redundancy and free space. A
//! task writes small blobs to one volume at a time, so that they share commit groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use enfilade_core::api::record::{Blob, Place};
use enfilade_core::api::root::RootView;
use enfilade_placement::choose::is_below_fill_limit;
use enfilade_placement::{Volume, VolumeKind, VolumeState};
use tokio::sync::Mutex;

use super::tolerance::Tolerance;
use crate::path::types::WriteBody;
use crate::store::Store;

/// The time for which a task keeps its volumes, or waits after an obstacle.
const CHOICE_KEPT: Duration = Duration::from_secs(5);

/// The kinds of volumes between which a blob moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Route {
    /// `None` for an inline blob.
    pub(crate) from: Option<VolumeKind>,
    pub(crate) to: VolumeKind,
}

/// The reason that blobs cannot move at present.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("waiting for an open volume with all its members; see `enfilade status`")]
    Incomplete,
    #[error(
        "waiting for an open volume that is spread over enough enclosures; see `enfilade status`"
    )]
    PoorSpread,
    #[error("waiting for drives that are at most 90 % full; free space or add drives")]
    Full,
    #[error("waiting until a volume can be written: {0}")]
    Unavailable(String),
}

/// The volumes that qualify for a route.
struct Eligible {
    /// In random order, and never empty.
    volumes: Vec<Arc<Volume>>,
    /// The lower tolerance of the two kinds.
    required: Tolerance,
}

type Choice = Result<Arc<Eligible>, Obstacle>;

/// The latest choices of a task, each with the monotonic time at which it expires.
#[derive(Default)]
pub(crate) struct Targets(Mutex<BTreeMap<Route, (Choice, Duration)>>);

impl Targets {
    /// Checks that a volume qualifies, so that a blob is not read in vain.
    pub(crate) async fn check(&self, store: &Store, route: Route) -> Result<(), Obstacle> {
        self.eligible(store, route).await.map(drop)
    }

    /// Writes a body as a blob with all its fragments. An error leaves at most an orphan.
    pub(crate) async fn write(
        &self,
        store: &Store,
        route: Route,
        body: WriteBody,
    ) -> Result<Blob, Obstacle> {
        let eligible = self.eligible(store, route).await?;
        let index = match body.len_max > route.to.profile.stripe_len() {
            true => store.env.random.next_u64() % eligible.volumes.len() as u64,
            false => 0,
        };
        let volume = Arc::clone(&eligible.volumes[index as usize]);
        let obstacle = match store.path.write_to(volume, body).await {
            Ok(written) => match verify(store, &written.blob, eligible.required).await {
                Ok(()) => return Ok(written.blob),
                Err(obstacle) => obstacle,
            },
            Err(error) => Obstacle::Unavailable(error.to_string()),
        };
        let until = store.env.clock.now() + CHOICE_KEPT;
        (self.0.lock().await).insert(route, (Err(obstacle.clone()), until));
        Err(obstacle)
    }

    async fn eligible(&self, store: &Store, route: Route) -> Choice {
        let mut latest = self.0.lock().await;
        let root = store.view.root();
        let is_valid = |eligible: &Arc<Eligible>| {
            (eligible.volumes.iter()).all(|volume| is_current(&root, volume))
        };
        if let Some((choice, until)) = latest.get(&route)
            && store.env.clock.now() < *until
            && choice.as_ref().ok().is_none_or(is_valid)
        {
            return choice.clone();
        }
        let choice = choose(store, route).await;
        let until = store.env.clock.now() + CHOICE_KEPT;
        latest.insert(route, (choice.clone(), until));
        choice
    }
}

/// Finds the writable volumes whose drives are all below the fill limit (PROTOCOLS 15).
async fn choose(store: &Store, route: Route) -> Choice {
    let reports = store.metadata.drive_reports().await;
    let reports = reports.map_err(|error| Obstacle::Unavailable(error.to_string()))?;
    let root = store.view.root();
    let catalog = store.view.catalog().ok_or(Obstacle::Incomplete)?;
    let mut full = BTreeSet::new();
    for beat in reports.into_iter().map(|report| report.beat) {
        if !is_below_fill_limit(beat.used, beat.capacity)
            && catalog.admits(route.to.pool, beat.drive)
        {
            full.insert(beat.drive);
        }
    }
    let mut volumes: Vec<&Volume> = root.volumes.values().collect();
    volumes.retain(|volume| volume.kind() == route.to && is_writable(&root, volume));
    volumes.retain(|volume| volume.present().all(|(_, drive)| !full.contains(&drive)));
    let any_writable = !volumes.is_empty();
    let of_kind = |kind| Tolerance::of_kind(&root, &catalog, kind);
    let target = of_kind(route.to).unwrap_or_default();
    // The volumes of a pool that has lost its labels keep their spread, so it lowers nothing.
    let source = route.from.and_then(of_kind);
    let required = source.map_or(target, |source| source.common(target));
    volumes.retain(|volume| tolerance(&root, volume).covers(required));
    if volumes.is_empty() {
        return Err(match (full.is_empty(), any_writable) {
            (false, _) => Obstacle::Full,
            (true, true) => Obstacle::PoorSpread,
            (true, false) => Obstacle::Incomplete,
        });
    }
    volumes.sort_by_cached_key(|_| store.env.random.next_u64());
    let volumes = volumes.into_iter().cloned().map(Arc::new).collect();
    Ok(Arc::new(Eligible { volumes, required }))
}

fn tolerance(root: &RootView, volume: &Volume) -> Tolerance {
    Tolerance::of(&root.topology, volume.profile, &volume.members)
}

/// Whether a volume is open, and has a present drive for every member.
fn is_writable(root: &RootView, volume: &Volume) -> bool {
    volume.state == VolumeState::Open
        && volume.vacant() == 0
        && (volume.present()).all(|(_, drive)| root.topology.is_present(drive))
}

/// Whether a chosen volume is still writable under the same epoch.
fn is_current(root: &RootView, chosen: &Volume) -> bool {
    let latest = root.volumes.get(&chosen.id);
    latest.is_some_and(|latest| latest.epoch == chosen.epoch && is_writable(root, latest))
}

/// Checks all volumes of a new blob. A write continues in any volume of its kind when the first
/// one fills up or fails.
async fn verify(store: &Store, blob: &Blob, required: Tolerance) -> Result<(), Obstacle> {
    let Place::Striped { extents, .. } = &blob.place else {
        return Err(Obstacle::Incomplete);
    };
    for extent in extents {
        let volume = store.view.volume(extent.volume).await;
        let volume = volume.map_err(|error| Obstacle::Unavailable(error.to_string()))?;
        let complete = volume.filter(|volume| volume.vacant() == 0);
        let volume = complete.ok_or(Obstacle::Incomplete)?;
        if !tolerance(&store.view.root(), &volume).covers(required) {
            return Err(Obstacle::PoorSpread);
        }
    }
    Ok(())
}
