//! How recently the replicas of this process have saved their changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use enfilade_cluster::backup::Revisions;
use enfilade_meta::api::root::RootView;
use enfilade_meta::env::Env;
use enfilade_placement::EnclosureId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// `status` warns about a replica that has not saved, or uploaded, its changes for this long.
const OVERDUE: Duration = Duration::from_secs(120);
const TIER_OVERDUE: Duration = Duration::from_secs(600);

/// Full backups are taken every interval up to this size, and proportionally less often beyond it.
const FULL_BYTES: u64 = 1 << 30;

/// The progress of each replica of this process.
static PROGRESS: Mutex<BTreeMap<EnclosureId, Progress>> = Mutex::new(BTreeMap::new());

/// The progress of a replica, in milliseconds of Unix time.
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    started_ms: u64,
    /// All its groups can be restored to this time.
    pub saved_ms: Option<u64>,
    /// Those of the round at that time.
    pub revisions: Revisions,
    /// The backup tier has its changes up to this time, or there is none.
    pub tier_ms: u64,
    /// How far back its history goes with the data of all its versions.
    pub undo_seconds: u64,
}

/// The progress of a replica in a [`crate::reports::Report`]. It holds ages, so that clocks
/// need not agree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// The age of the state to which all its groups can be restored.
    pub age_ms: Option<u64>,
    /// Those of the round that has saved that state.
    pub revisions: Revisions,
    /// Whether saving them keeps failing.
    pub overdue: bool,
    /// Whether the backup tier is far behind.
    pub tier_overdue: bool,
    /// How far back a restore is known to find its data.
    pub undo_seconds: u64,
}

/// Changes the progress of a replica that saves its changes.
pub fn update(replica: EnclosureId, change: impl FnOnce(&mut Progress)) {
    let now_ms = Env::real().clock.wall_ms();
    let new = Progress {
        started_ms: now_ms,
        saved_ms: None,
        revisions: Revisions::default(),
        tier_ms: now_ms,
        undo_seconds: 0,
    };
    change(PROGRESS.lock().entry(replica).or_insert(new));
}

pub fn withdraw(replica: EnclosureId) {
    PROGRESS.lock().remove(&replica);
}

pub fn local(replica: EnclosureId) -> Option<Changes> {
    let (found, now_ms) = (*PROGRESS.lock().get(&replica)?, Env::real().clock.wall_ms());
    let age = |ms: u64| Duration::from_millis(now_ms.saturating_sub(ms));
    Some(Changes {
        age_ms: found.saved_ms.and_then(|ms| now_ms.checked_sub(ms)),
        revisions: found.revisions,
        overdue: age(found.saved_ms.unwrap_or(found.started_ms)) > OVERDUE,
        tier_overdue: age(found.tier_ms) > TIER_OVERDUE,
        undo_seconds: found.undo_seconds,
    })
}

/// The replicas of each group.
pub fn groups(view: &RootView) -> impl Iterator<Item = &[EnclosureId]> {
    let partitions = view.partitions.values().map(|one| &one.replicas[..]);
    partitions.chain([&view.replicas.root[..]])
}

/// Whether every replica can save its changes, which needs drives beside it.
pub fn can_be_saved(view: &RootView) -> bool {
    let drives = view.topology.drives.values();
    let hosts = BTreeSet::from_iter(drives.map(|drive| drive.enclosure));
    groups(view).flatten().all(|host| hosts.contains(host))
}

/// The factor by which full backups of this size are taken less often, because the saved changes
/// make up for them.
pub fn stretch(view: &RootView, full_bytes: u64) -> u32 {
    let factor = u32::try_from(full_bytes.div_ceil(FULL_BYTES)).unwrap_or(u32::MAX);
    if can_be_saved(view) { factor.max(1) } else { 1 }
}
