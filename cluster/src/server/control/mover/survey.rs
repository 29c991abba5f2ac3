//! A scan of all volumes that produces a move plan and statistics, outside the control loop.
//!
//! Each pass reads the volume table page by page and never holds all of it: a million volumes take
//! about 300 MB, and the planner's own representation a fifth of that. Member changes during the
//! scan are harmless, because moves start with a compare-and-set.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use enfilade_placement::choose::Fill;
use enfilade_placement::coverage::Coverage;
use enfilade_placement::liveness::largest_loss;
use enfilade_placement::plan::{self, Input, Plan};
use enfilade_placement::{DriveId, Volume, VolumeId, VolumeState};

use super::MoveContext;
use super::basis::PlanBasis;
use crate::api::outlook::MoveForecast;
use crate::metrics::metrics;
use crate::server::control::openings;
use crate::server::control::planner::VolumeSizes;

/// Volumes per page.
pub(crate) const PAGE: usize = 10_000;

/// Maximum number of underfilled volumes to track: a few minutes' worth of new volumes.
const UNDERFILLED_MAX: usize = 64;

/// Reads the page of the volume table after the given volume. An empty page ends the table.
pub(crate) type Pages = Arc<dyn Fn(Option<VolumeId>) -> Result<Vec<Volume>, String> + Send + Sync>;

/// Looks up the members that the ledger lists as entirely damaged.
pub(crate) type DamageLookup =
    Arc<dyn Fn() -> Result<BTreeSet<(VolumeId, u8)>, String> + Send + Sync>;

/// The inputs of a survey.
pub(super) struct SurveyInput {
    pub(super) basis: PlanBasis,
    outlook: MoveForecast,
    damaged: DamageLookup,
    /// Last reported shard sizes of unsealed volumes.
    heard: BTreeMap<VolumeId, u64>,
    seed: u64,
}

/// The result of a survey.
pub(super) struct Survey {
    pub(super) plan: Plan,
    /// The number of volumes that are not retired, and the number needed if all were full.
    volumes: u64,
    ideal_volumes: u64,
    /// Bytes that could not be rebuilt for lack of space after losing an enclosure.
    shortfall: u64,
    /// Whether any volume that is not retired has a vacant or absent member.
    pub(super) incomplete: bool,
    /// Sealed volumes that are less than half full, emptiest first; at most [`UNDERFILLED_MAX`].
    pub(super) underfilled: Vec<Volume>,
    /// Drives that hold members or are the target of a move.
    pub(super) holds: BTreeSet<DriveId>,
}

impl SurveyInput {
    /// Captures the inputs. Moves in flight count as complete if `goes_on` accepts them.
    pub(super) fn new(
        scene: &MoveContext<'_>,
        basis: PlanBasis,
        goes_on: impl Fn(&crate::api::moves::Intent) -> bool,
    ) -> Self {
        let view = scene.view;
        let (open, sizes) = (view.volumes.values(), VolumeSizes::new(scene.beats));
        let drives = scene.beats.values().flat_map(|(_, beat)| &beat.drives);
        Self {
            basis,
            outlook: MoveForecast::new(view, goes_on, drives),
            damaged: Arc::clone(&scene.damaged),
            heard: open.map(|one| (one.id, sizes.of(one))).collect(),
            seed: scene.seed,
        }
    }

    /// Computes the plan and the statistics.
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
        let open = openings::target(view, &Coverage::new(topology, &Fill::default()));
        Ok(Survey {
            plan,
            volumes,
            ideal_volumes: bytes.div_ceil(view.volume_target.max(1)) + u64::from(open),
            shortfall: largest_loss(topology, used).map_or(0, |short| short.bytes),
            incomplete,
            underfilled: underfilled.into_values().collect(),
            holds: shards.into_keys().collect(),
        })
    }

    /// Whether a sealed volume is less than half full. If all others are fuller, the table has
    /// fewer than twice the volumes it needs (PROTOCOLS 14).
    fn is_underfilled(&self, volume: &Volume) -> bool {
        let view = &self.basis.view;
        volume.state == VolumeState::Sealed
            && view.profile == Some(volume.profile)
            && volume.bytes.saturating_mul(2) < view.volume_target
    }
}

impl Survey {
    /// Whether the table has reached twice its ideal size (PROTOCOLS 14).
    pub(super) const fn table_is_large(&self) -> bool {
        self.volumes / 2 >= self.ideal_volumes
    }

    /// Publishes the statistics as metrics.
    pub(super) fn show(&self) {
        let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        metrics().table_volumes.set(signed(self.volumes));
        metrics().ideal_volumes.set(signed(self.ideal_volumes));
        metrics().shortfall.set(signed(self.shortfall));
    }
}

/// Iterates over all volumes as they will be once the moves in flight complete.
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

    /// Returns the read error that ended the iteration, if any.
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
