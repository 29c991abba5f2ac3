//! Chooses the volumes to which a task moves blobs, and writes them.
//!
//! A blob is safe where it is, so it moves only to a volume with full redundancy and free space. A
//! task writes small blobs to one volume at a time, so that they share commit groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use enfilade_meta::api::document::{DocumentEdit, DocumentKey, SPACE_WANTED};
use enfilade_meta::api::record::{Blob, Place};
use enfilade_meta::api::root::{RootCommand, RootView};
use enfilade_placement::choose::{FILL_LIMIT_PERCENT, is_below_fill_limit};
use enfilade_placement::tolerance::Tolerance;
use enfilade_placement::{Volume, VolumeKind, VolumeState};
use tokio::sync::Mutex;

use crate::path::types::WriteBody;
use crate::store::Store;

/// The time for which a task keeps its volumes, or waits after an obstacle.
const CHOICE_KEPT: Duration = Duration::from_secs(5);

/// In that time, a conversion takes at most this fraction of the room below the fill limit. The old
/// blobs are freed only later, and clients must not find the drives full meanwhile.
const ROOM_DIVISOR: u64 = 4;

/// The least time between two requests of a task to free garbage early.
const WANTED_INTERVAL: Duration = Duration::from_secs(60);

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
    /// The object bytes that a conversion may write under this choice, and those that it has.
    budget: u64,
    spent: AtomicU64,
}

type Choice = Result<Arc<Eligible>, Obstacle>;

/// The targets of one task. Times are monotonic.
#[derive(Default)]
pub(crate) struct Targets {
    /// The latest choices, each with the time at which it expires.
    choices: Mutex<BTreeMap<Route, (Choice, Duration)>>,
    /// When the task last asked for garbage to be freed early.
    wanted: Mutex<Option<Duration>>,
}

impl Targets {
    /// Waits until a volume qualifies for `len` more bytes, so that a blob is not read in vain.
    pub(crate) async fn check(
        &self,
        store: &Store,
        route: Route,
        len: u64,
    ) -> Result<(), Obstacle> {
        let is_conversion = route.from.is_some_and(|from| from != route.to);
        loop {
            let eligible = self.eligible(store, route).await;
            let has_room = |it: &Eligible| it.spent.fetch_add(len, Ordering::Relaxed) <= it.budget;
            match eligible {
                Ok(eligible) if !is_conversion || has_room(&eligible) => return Ok(()),
                Ok(_) => self.want_space(store).await,
                Err(Obstacle::Full) if is_conversion => {
                    self.want_space(store).await;
                    return Err(Obstacle::Full);
                }
                Err(obstacle) => return Err(obstacle),
            }
            store.env.clock.sleep(CHOICE_KEPT).await;
        }
    }

    /// Has the blobs that the conversion has released freed early (PROTOCOLS 20). Best effort.
    async fn want_space(&self, store: &Store) {
        let (mut wanted, now) = (self.wanted.lock().await, store.env.clock.now());
        let is_recent = wanted.is_some_and(|last| now < last + WANTED_INTERVAL);
        if is_recent {
            return;
        }
        *wanted = Some(now);
        let body = store.env.clock.wall_ms().to_string().into_bytes();
        let command = RootCommand::EditDocuments {
            edits: vec![DocumentEdit::put(
                DocumentKey::cluster(SPACE_WANTED, ""),
                body,
            )],
            expected: None,
        };
        let _ = store.metadata.root(store.request(), command).await;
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
        (self.choices.lock().await).insert(route, (Err(obstacle.clone()), until));
        Err(obstacle)
    }

    async fn eligible(&self, store: &Store, route: Route) -> Choice {
        let mut latest = self.choices.lock().await;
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
    let (mut full, mut rooms) = (BTreeSet::new(), BTreeMap::new());
    for beat in reports.into_iter().map(|report| report.beat) {
        let limit = beat.capacity / 100 * FILL_LIMIT_PERCENT;
        rooms.insert(beat.drive, limit.saturating_sub(beat.used));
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
    let of_kind = |kind| super::tolerance::of_kind(&root, &catalog, kind);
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
    let members = volumes.iter().flat_map(|volume| volume.present());
    let room = members.filter_map(|(_, drive)| rooms.get(&drive)).min();
    let room = room.map_or(u64::MAX, |room| room / ROOM_DIVISOR);
    Ok(Arc::new(Eligible {
        volumes: volumes.into_iter().cloned().map(Arc::new).collect(),
        required,
        budget: room.saturating_mul(route.to.profile.k() as u64),
        spent: AtomicU64::new(0),
    }))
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
