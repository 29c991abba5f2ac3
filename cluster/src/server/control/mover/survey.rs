//! A scan of all volumes that produces a move plan and statistics, outside the control loop.
//!
//! Each pass reads the volume table page by page and never holds all of it: a million volumes take
//! about 300 MB, and the planner's own representation a fifth of that. Member changes during the
//! scan are harmless, because moves start with a compare-and-set.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use enfilade_meta::api::outlook::MoveForecast;
use enfilade_placement::choose::Fill;
use enfilade_placement::coverage::Coverage;
use enfilade_placement::liveness::largest_loss;
use enfilade_placement::plan::pools::{self, ShardBytes};
use enfilade_placement::plan::{Input, MOVE_LIMIT_PERCENT, Plan};
use enfilade_placement::{DriveId, PoolId, Volume, VolumeId, VolumeKind, VolumeState};
use parking_lot::Mutex;

use super::MoveContext;
use super::basis::PlanBasis;
use crate::metrics::metrics;
use crate::server::control::openings;
use crate::server::reports::heartbeats::VolumeSizes;
use crate::server::reports::sizes::{Census, LiveSizes};

/// Volumes per page.
pub(crate) const PAGE: usize = 10_000;

/// Maximum number of underfilled volumes to track per kind: a few minutes' worth of new volumes.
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
    /// Last reported log lengths of unsealed volumes.
    heard: BTreeMap<VolumeId, u64>,
    sizes: Arc<Mutex<LiveSizes>>,
    /// Bytes of each drive that the plan must leave unused.
    pub(super) margins: BTreeMap<DriveId, u64>,
    seed: u64,
}

/// The result of a survey.
pub(super) struct Survey {
    pub(super) plan: Plan,
    sizes: BTreeMap<VolumeKind, TableSize>,
    /// Bytes that could not be rebuilt for lack of space after losing an enclosure.
    pub(super) shortfall: u64,
    /// Whether the size of some volume is an estimate, because no member has reported it.
    pub(super) has_estimates: bool,
    /// The bytes that each drive uses without its dead data.
    pub(super) occupied: BTreeMap<DriveId, u64>,
    /// Whether any volume that is not retired has a vacant or absent member.
    pub(super) incomplete: bool,
    /// Sealed volumes that are less than half full, the emptiest of each kind first.
    pub(super) underfilled: Vec<Volume>,
    /// Drives that hold members or are the target of a move.
    pub(super) holds: BTreeSet<DriveId>,
}

impl SurveyInput {
    /// Captures the inputs. Moves in flight count as complete if `goes_on` accepts them.
    pub(super) fn new(
        scene: &MoveContext<'_>,
        basis: PlanBasis,
        goes_on: impl Fn(&enfilade_meta::api::moves::Intent) -> bool,
    ) -> Self {
        let view = scene.view;
        let (open, sizes) = (view.volumes.values(), VolumeSizes::new(scene.beats));
        let drives = scene.beats.values().flat_map(|(_, beat)| &beat.drives);
        Self {
            basis,
            outlook: MoveForecast::new(view, goes_on, drives),
            damaged: Arc::clone(&scene.damaged),
            heard: open.map(|one| (one.id, sizes.of(one))).collect(),
            sizes: Arc::clone(scene.sizes),
            margins: BTreeMap::new(),
            seed: scene.seed,
        }
    }

    /// Computes the plan and the statistics.
    ///
    /// # Errors
    /// When a page cannot be read.
    pub(super) fn survey(&self, pages: &Pages) -> Result<Survey, String> {
        let (topology, failure) = (self.basis.topology(), OnceCell::new());
        let has_estimates = self.calibrate(pages)?;
        let (mut bytes, mut incomplete) = (ShardBytes::default(), false);
        let mut kinds = BTreeMap::<VolumeKind, KindTally>::new();
        let mut largest = 0;
        let all = Volumes::new(self, pages, None, &failure);
        for volume in all.filter(|volume| volume.state != VolumeState::Retired) {
            let there = |drive: &Option<DriveId>| drive.is_some_and(|d| topology.is_present(d));
            let planned = self.planned(volume.clone());
            incomplete |= !planned.members.iter().all(there);
            bytes.count(&planned);
            largest = planned.bytes.max(largest);
            let tally = kinds.entry(volume.kind()).or_default();
            tally.count(volume, self.basis.view.volume_target);
        }
        let shards = bytes.totals();
        let other = self.unavailable(&shards, largest);
        let input = Input {
            topology,
            leaving: &self.basis.leaving,
            waiting: &self.basis.waiting,
            damaged: &(self.damaged)()?,
            other: &other,
            seed: self.seed,
        };
        let of_pool = |pool: PoolId| {
            let after = (pool != PoolId::ANY).then_some(VolumeId::before_pool(pool));
            let rest = Volumes::new(self, pages, after, &failure);
            let volumes = rest.take_while(move |volume| volume.id.pool() == pool);
            volumes.map(|volume| self.planned(volume))
        };
        let labels = self.basis.catalog.labels();
        let plan = pools::plan_repair_first(&input, &labels, bytes, of_pool);
        if let Some(error) = failure.into_inner() {
            return Err(error);
        }
        let used = |drive: DriveId| {
            let own = shards.get(&drive).copied().unwrap_or(0);
            self.outlook.occupied(drive, own)
        };
        let underfilled = kinds.values().flat_map(|tally| tally.underfilled.values());
        Ok(Survey {
            plan,
            underfilled: underfilled.cloned().collect(),
            sizes: self.sizes(kinds),
            shortfall: largest_loss(topology, used).map_or(0, |short| short.bytes),
            occupied: topology.drives.keys().map(|id| (*id, used(*id))).collect(),
            has_estimates,
            incomplete,
            holds: shards.into_keys().collect(),
        })
    }

    /// The bytes of each drive that a plan cannot use, beside its `shards`.
    ///
    /// The forecast rounds them down where a shard of the usual size fits. They are exact where the
    /// `largest` would not, or every plan could repeat a move that never starts.
    fn unavailable(&self, shards: &BTreeMap<DriveId, u64>, largest: u64) -> BTreeMap<DriveId, u64> {
        let mut other = self.outlook.other(shards);
        for drive in self.basis.topology().drives.values() {
            let used = self.outlook.used(drive.id);
            if used.saturating_add(largest) > drive.capacity / 100 * MOVE_LIMIT_PERCENT {
                let own = shards.get(&drive.id).copied().unwrap_or(0);
                other.insert(drive.id, used.saturating_sub(own));
            }
        }
        for (drive, margin) in &self.margins {
            *other.entry(*drive).or_default() += margin;
        }
        other
    }

    /// Fits the estimates for unreported volumes to the drives' usage. Returns whether there are
    /// any.
    fn calibrate(&self, pages: &Pages) -> Result<bool, String> {
        let (mut census, failure) = (Census::default(), OnceCell::new());
        for volume in Volumes::new(self, pages, None, &failure) {
            census.count(&self.sizes.lock(), &volume);
        }
        if let Some(error) = failure.into_inner() {
            return Err(error);
        }
        let logs = |drive| self.outlook.logs(drive);
        let mut sizes = self.sizes.lock();
        sizes.calibrate(&census, self.basis.topology(), logs);
        Ok(census.has_estimates())
    }

    /// A volume with its live size, as it will be once the moves in flight complete.
    fn planned(&self, mut volume: Volume) -> Volume {
        volume.bytes = self.sizes.lock().mean(&volume);
        self.outlook.settle(&mut volume);
        volume
    }

    /// The actual and the ideal number of volumes of each kind.
    fn sizes(&self, tallies: BTreeMap<VolumeKind, KindTally>) -> BTreeMap<VolumeKind, TableSize> {
        let (view, catalog) = (&self.basis.view, &self.basis.catalog);
        let size = |(kind, tally): (VolumeKind, KindTally)| {
            let ideal = tally.bytes.div_ceil(view.volume_target.max(1));
            let volumes = tally.volumes;
            (kind, TableSize { volumes, ideal })
        };
        let mut sizes: BTreeMap<_, _> = tallies.into_iter().map(size).collect();
        for kind in catalog.kinds() {
            let topology = catalog.topology_of(&view.topology, kind.pool);
            let open = openings::target(view, kind, &Coverage::new(&topology, &Fill::default()));
            sizes.entry(kind).or_default().ideal += u64::from(open);
        }
        sizes
    }
}

/// The volumes of one kind, by the bytes written to them: deletes do not make a full volume take
/// appends again.
#[derive(Default)]
struct KindTally {
    volumes: u64,
    /// The sum of one shard of each.
    bytes: u64,
    /// The emptiest sealed volumes that are less than half full. If all others are fuller, the kind
    /// has fewer than twice the volumes it needs (PROTOCOLS 14).
    underfilled: BTreeMap<(u64, VolumeId), Volume>,
}

impl KindTally {
    /// Counts a volume, which is full at `target` bytes per shard.
    fn count(&mut self, volume: Volume, target: u64) {
        self.volumes += 1;
        self.bytes = self.bytes.saturating_add(volume.bytes);
        if volume.state == VolumeState::Sealed && volume.bytes.saturating_mul(2) < target {
            self.underfilled.insert((volume.bytes, volume.id), volume);
            if self.underfilled.len() > UNDERFILLED_MAX {
                self.underfilled.pop_last();
            }
        }
    }
}

/// The number of volumes that are not retired, and the number needed if all were full.
#[derive(Default)]
struct TableSize {
    volumes: u64,
    ideal: u64,
}

impl Survey {
    /// The kinds that have reached twice their ideal number of volumes (PROTOCOLS 14).
    pub(super) fn large_kinds(&self) -> Vec<VolumeKind> {
        let sizes = self.sizes.iter();
        let large = sizes.filter(|(_, size)| size.volumes / 2 >= size.ideal);
        large.map(|(kind, _)| *kind).collect()
    }

    /// Publishes the statistics as metrics.
    pub(super) fn show(&self) {
        let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let sum = |of: fn(&TableSize) -> u64| signed(self.sizes.values().map(of).sum());
        metrics().table_volumes.set(sum(|size| size.volumes));
        metrics().ideal_volumes.set(sum(|size| size.ideal));
        metrics().shortfall.set(signed(self.shortfall));
    }
}

/// Iterates over the volumes after an id, each with the bytes written to its fullest shard.
struct Volumes<'a> {
    ground: &'a SurveyInput,
    pages: &'a Pages,
    after: Option<VolumeId>,
    page: std::vec::IntoIter<Volume>,
    /// Receives the first read error, which ends the iteration.
    failure: &'a OnceCell<String>,
}

impl<'a> Volumes<'a> {
    fn new(
        ground: &'a SurveyInput,
        pages: &'a Pages,
        after: Option<VolumeId>,
        failure: &'a OnceCell<String>,
    ) -> Self {
        Self {
            ground,
            pages,
            after,
            page: Vec::new().into_iter(),
            failure,
        }
    }
}

impl Iterator for Volumes<'_> {
    type Item = Volume;

    fn next(&mut self) -> Option<Volume> {
        loop {
            if let Some(mut volume) = self.page.next() {
                self.after = Some(volume.id);
                let heard = self.ground.heard.get(&volume.id).copied();
                volume.bytes = volume.bytes.max(heard.unwrap_or(0));
                return Some(volume);
            }
            if self.failure.get().is_some() {
                return None;
            }
            match (self.pages)(self.after) {
                Ok(page) if page.is_empty() => return None,
                Ok(page) => self.page = page.into_iter(),
                Err(error) => _ = self.failure.set(error),
            }
        }
    }
}
