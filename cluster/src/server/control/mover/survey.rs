//! A plan and what else is to be known of all volumes, made apart from the leader's loop.
//!
//! The table of volumes is read page by page, as often as it is looked through, and never held as a
//! whole: a million volumes are some 300 MB, and the planner keeps them in a fifth of that. What is
//! flipped while it reads makes no harm: moves are begun by compare-and-set.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use enfilade_placement::liveness::largest_loss;
use enfilade_placement::plan::{self, Input, Plan};
use enfilade_placement::{DriveId, Volume, VolumeId, VolumeState};

use super::MoveContext;
use super::basis::PlanBasis;
use crate::api::outlook::Outlook;
use crate::metrics::metrics;

/// Volumes that are read at once.
pub(crate) const PAGE: usize = 10_000;

/// Underfilled volumes that are remembered: some minutes' worth of new ones.
const UNDERFILLED_MAX: usize = 64;

/// A page of the table of volumes, of those after a volume; an empty one is its end.
pub(crate) type Pages = Arc<dyn Fn(Option<VolumeId>) -> Result<Vec<Volume>, String> + Send + Sync>;

/// Finds the members that the ledger lists as a whole.
pub(crate) type DamageLookup =
    Arc<dyn Fn() -> Result<BTreeSet<(VolumeId, u8)>, String> + Send + Sync>;

/// What a survey starts from.
pub(super) struct SurveyInput {
    pub(super) basis: PlanBasis,
    outlook: Outlook,
    damaged: DamageLookup,
    /// Bytes of the shards of volumes that are not sealed, as last heard.
    heard: BTreeMap<VolumeId, u64>,
    seed: u64,
}

/// What came of it.
pub(super) struct Survey {
    pub(super) plan: Plan,
    /// Volumes that hold anything, and as how many they could be.
    volumes: u64,
    ideal_volumes: u64,
    /// Bytes of an enclosure that would find no room if it was lost.
    shortfall: u64,
    /// Whether a volume, in whatever state, has a member that is vacant or not there.
    pub(super) incomplete: bool,
    /// Sealed volumes that are less than half full, the emptiest first; at most
    /// [`UNDERFILLED_MAX`].
    pub(super) underfilled: Vec<Volume>,
    /// Drives that have members, or are getting some.
    pub(super) holds: BTreeSet<DriveId>,
}

impl SurveyInput {
    /// What is on its way counts as there, unless it is ended.
    pub(super) fn new(
        scene: &MoveContext<'_>,
        basis: PlanBasis,
        goes_on: impl Fn(&crate::api::moves::Intent) -> bool,
    ) -> Self {
        let view = scene.view;
        let open = view.volumes.values();
        let drives = scene.beats.values().flat_map(|(_, beat)| &beat.drives);
        Self {
            basis,
            outlook: Outlook::new(view, goes_on, drives),
            damaged: Arc::clone(&scene.damaged),
            heard: open
                .map(|one| (one.id, super::super::planner::bytes(one, scene.beats)))
                .collect(),
            seed: scene.seed,
        }
    }

    /// Makes a plan, and counts.
    ///
    /// # Errors
    /// When a page cannot be read.
    pub(super) fn survey(&self, pages: &Pages) -> Result<Survey, String> {
        let topology = self.basis.topology();
        let mut shards = BTreeMap::<DriveId, u64>::new();
        let (mut volumes, mut bytes) = (0u64, 0u64);
        let (mut incomplete, mut underfilled) = (false, BTreeMap::new());
        let mut all = Volumes::new(self, pages);
        for volume in all.by_ref() {
            if self.is_underfilled(&volume) {
                underfilled.insert((volume.bytes, volume.id), volume.clone());
                if underfilled.len() > UNDERFILLED_MAX {
                    underfilled.pop_last();
                }
            }
            if volume.state != VolumeState::Retired {
                volumes += 1;
                let there = |drive: &Option<DriveId>| drive.is_some_and(|d| topology.is_present(d));
                incomplete |= !volume.members.iter().all(there);
                bytes = bytes.saturating_add(volume.bytes);
                for (_, drive) in volume.present() {
                    *shards.entry(drive).or_default() += volume.bytes;
                }
            }
        }
        all.end()?;
        let other = self.outlook.other(&shards);
        let input = Input {
            topology,
            leaving: &self.basis.leaving,
            waiting: &self.basis.waiting,
            damaged: &(self.damaged)()?,
            other: &other,
            seed: self.seed,
        };
        let mut all = Volumes::new(self, pages);
        let plan = plan::plan(&input, all.by_ref());
        all.end()?;
        let view = &self.basis.view;
        let used = |drive: DriveId| {
            let heard = self.outlook.used(drive);
            heard.max(shards.get(&drive).copied().unwrap_or(0))
        };
        Ok(Survey {
            plan,
            volumes,
            ideal_volumes: bytes.div_ceil(view.volume_target.max(1)) + u64::from(view.open_volumes),
            shortfall: largest_loss(topology, used).map_or(0, |short| short.bytes),
            incomplete,
            underfilled: underfilled.into_values().collect(),
            holds: shards.into_keys().collect(),
        })
    }

    /// Whether a sealed volume is less than half full: with all others fuller, the table has less
    /// than twice the volumes that it needs (PROTOCOLS 14).
    fn is_underfilled(&self, volume: &Volume) -> bool {
        let view = &self.basis.view;
        volume.state == VolumeState::Sealed
            && view.profile == Some(volume.profile)
            && volume.bytes.saturating_mul(2) < view.volume_target
    }
}

impl Survey {
    /// Shows it in the metrics.
    pub(super) fn show(&self) {
        let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        metrics().table_volumes.set(signed(self.volumes));
        metrics().ideal_volumes.set(signed(self.ideal_volumes));
        metrics().shortfall.set(signed(self.shortfall));
    }
}

/// All volumes, as they will be when what is under way is done.
struct Volumes<'a> {
    ground: &'a SurveyInput,
    pages: &'a Pages,
    after: Option<VolumeId>,
    page: std::vec::IntoIter<Volume>,
    failed: Option<String>,
}

impl<'a> Volumes<'a> {
    fn new(ground: &'a SurveyInput, pages: &'a Pages) -> Self {
        Self {
            ground,
            pages,
            after: None,
            page: Vec::new().into_iter(),
            failed: None,
        }
    }

    /// Whether all were read.
    fn end(self) -> Result<(), String> {
        self.failed.map_or(Ok(()), Err)
    }

    fn settle(&self, volume: &mut Volume) {
        let heard = self.ground.heard.get(&volume.id).copied();
        volume.bytes = volume.bytes.max(heard.unwrap_or(0));
        self.ground.outlook.settle(volume);
    }
}

impl Iterator for Volumes<'_> {
    type Item = Volume;

    fn next(&mut self) -> Option<Volume> {
        loop {
            if let Some(mut volume) = self.page.next() {
                self.after = Some(volume.id);
                self.settle(&mut volume);
                return Some(volume);
            }
            if self.failed.is_some() {
                return None;
            }
            match (self.pages)(self.after) {
                Ok(page) if page.is_empty() => return None,
                Ok(page) => self.page = page.into_iter(),
                Err(error) => self.failed = Some(error),
            }
        }
    }
}
