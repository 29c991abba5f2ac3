//! Selects an open volume for each write, and handles volumes that fail.
//!
//! Selection compares the next volume in turn with a random one, and takes the one whose members
//! are less loaded (power of two choices). This balances almost as well as choosing the best and
//! needs no coordination between gateways.
//!
//! A failed volume or member is avoided for a while, and the volume is reported so that the root
//! group suspends it for all gateways (PROTOCOLS 14). Reports are rate-limited: the fault may be in
//! this gateway's own network, and the other gateways need volumes.

mod table;

use std::collections::BTreeMap;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use enfilade_meta::api::root::{RootCommand, RootView};
use enfilade_meta::api::{MetadataClient, space};
use enfilade_meta::env::Env;
use enfilade_placement::{
    DriveId, DriveState, Generation, Profile, RequestId, Volume, VolumeId, VolumeKind, VolumeState,
};
use parking_lot::Mutex;
use tokio::task::JoinSet;

pub use self::table::Load;
use self::table::{Basis, Table};
use crate::path::view::View;
use crate::path::watermarks::{expects_space, spill_revision};

/// The cache lifetime and the timeout of the check for a full cluster.
const FULL_CACHE: Duration = Duration::from_secs(1);

/// How long a write waits for spilling to free space. The first space is free after about 40 s,
/// and most clients time out after 60 s.
const SPACE_WAIT: Duration = Duration::from_secs(50);

/// The classification of a failed append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The volume accepts no appends at that epoch; the member is healthy.
    Closed,
    /// The member is healthy but overloaded.
    Overloaded,
    /// The member timed out, is unreachable or has failed.
    Member,
}

/// Chooses volumes for one process.
pub struct Volumes {
    env: Env,
    metadata: Arc<dyn MetadataClient>,
    view: Arc<View>,
    volumes: ExclusionList<VolumeId>,
    /// Keyed by generation, so that a reattached drive is no longer avoided.
    drives: ExclusionList<(DriveId, Generation)>,
    /// The drives that had no room for an append. A small one may do so before it is `full`.
    without_room: ExclusionList<DriveId>,
    /// The number of failures recorded in the exclusion lists.
    failures: AtomicU64,
    table: ArcSwap<Table>,
    /// Held while the table is rebuilt.
    building: Mutex<()>,
    /// The position of the next volume in turn.
    turn: AtomicU64,
    /// The minimum interval between two reports.
    report_interval: Duration,
    reports: Mutex<Reports>,
    /// Whether each kind is full, and when that cached result expires.
    full: tokio::sync::Mutex<BTreeMap<VolumeKind, (bool, Duration)>>,
}

/// Reports of failed volumes.
#[derive(Default)]
struct Reports {
    in_flight: JoinSet<()>,
    /// The earliest time for the next report.
    next: Duration,
}

impl Volumes {
    /// Creates a selector that avoids failed volumes and drives for `shun_time`.
    pub fn new(
        env: Env,
        metadata: Arc<dyn MetadataClient>,
        view: Arc<View>,
        shun_time: Duration,
    ) -> Self {
        Self {
            volumes: ExclusionList::new(shun_time),
            drives: ExclusionList::new(shun_time),
            without_room: ExclusionList::new(shun_time),
            failures: AtomicU64::new(0),
            table: ArcSwap::default(),
            building: Mutex::default(),
            // Gateways that start together must not all begin with the same volume.
            turn: AtomicU64::new(env.random.next_u64()),
            // Shorter than the pause before the next attempt, whose failure must be reported.
            report_interval: shun_time / 2,
            reports: Mutex::default(),
            full: tokio::sync::Mutex::default(),
            env,
            metadata,
            view,
        }
    }

    /// [`Self::choose_of`] for the volumes of a profile that may use any drive.
    pub async fn choose(&self, profile: Profile, wait: Duration) -> Option<Arc<Volume>> {
        self.choose_of(VolumeKind::anywhere(profile), wait).await
    }

    /// Selects an open volume of a kind whose members all appear healthy, waiting up to `wait`.
    /// Returns `None` on timeout, and when the kind is full and no space is about to be freed.
    pub async fn choose_of(&self, kind: VolumeKind, wait: Duration) -> Option<Arc<Volume>> {
        let mut changes = self.view.changes();
        let mut until = self.env.clock.now() + wait;
        let mut was_full = false;
        loop {
            let root = Arc::clone(&changes.borrow_and_update());
            if let Some(volume) = self.pick(&root, kind) {
                return Some(volume);
            }
            if self.env.clock.now() >= until {
                return None;
            }
            if self.is_full(kind).await {
                if was_full || self.stays_full(kind).await {
                    return None;
                }
                (was_full, until) = (true, self.env.clock.now() + wait);
            }
            // All volumes may be excluded, so retry when the first exclusion ends. Drives also fill
            // up without a change of the view.
            let retry = self.next_end().unwrap_or(until).min(until);
            let retry = retry.saturating_sub(self.env.clock.now()).min(FULL_CACHE);
            tokio::select! {
                changed = changes.changed() => changed.ok()?,
                () = self.env.clock.sleep(retry.max(Duration::from_millis(1))) => {}
            }
        }
    }

    /// Whether a kind is full (PROTOCOLS 15). Asks the root leader only when none of its volumes
    /// accepts appends; without an answer, only drives in the state `full` count.
    pub(crate) async fn is_full(&self, kind: VolumeKind) -> bool {
        if !space::lacks_volumes_of(&self.root_with_refusals(kind), kind) {
            return false;
        }
        let Some(catalog) = self.view.catalog() else {
            return false;
        };
        let mut kinds = self.full.lock().await;
        let cached = kinds.entry(kind).or_default();
        if self.env.clock.now() >= cached.1 {
            let reports = tokio::select! {
                reports = self.metadata.drive_reports() => reports.unwrap_or_default(),
                () = self.env.clock.sleep(FULL_CACHE) => Vec::new(),
            };
            let full = space::is_full_for(&self.root_with_refusals(kind), &catalog, kind, &reports);
            *cached = (full, self.env.clock.now() + FULL_CACHE);
        }
        cached.0
    }

    /// The root state, in which the drives without room are `full` if `kind` has no usable volume.
    fn root_with_refusals(&self, kind: VolumeKind) -> Arc<RootView> {
        let mut root = self.view.root();
        let now = self.env.clock.now();
        if self.without_room.next_end(now).is_some() && self.pick(&root, kind).is_none() {
            for drive in Arc::make_mut(&mut root).topology.drives.values_mut() {
                if drive.state.is_served() && self.without_room.contains(&drive.id, now) {
                    drive.state = DriveState::Full;
                }
            }
        }
        root
    }

    /// Like [`Self::is_full`], but first waits for space if spilling is going to free some.
    pub(crate) async fn stays_full(&self, kind: VolumeKind) -> bool {
        let until = self.env.clock.now() + SPACE_WAIT;
        while self.is_full(kind).await {
            if self.env.clock.now() >= until || !self.expects_space(kind) {
                return true;
            }
            self.env.clock.sleep(FULL_CACHE / 4).await;
        }
        false
    }

    /// Whether spilling is going to free space for a full kind. A full default class starts it;
    /// other kinds can only benefit from spilling that is under way.
    pub(crate) fn expects_space(&self, kind: VolumeKind) -> bool {
        let documents = self.view.documents();
        let is_default = (self.view.catalog()).is_some_and(|it| it.default_class().kind() == kind);
        expects_space(&documents) && (is_default || spill_revision(&documents).is_some())
    }

    /// Whether a volume is still open at the same epoch and has not failed recently.
    pub fn still_usable(&self, volume: &Volume) -> bool {
        self.table(&self.view.root()).is_usable(volume)
    }

    /// Waits until root has taken a volume out of service, and another of its kind is usable.
    pub(crate) async fn until_replaced(&self, volume: &Volume) {
        let mut changes = self.view.changes();
        loop {
            let root = Arc::clone(&changes.borrow_and_update());
            let state = root.volumes.get(&volume.id).map(|known| known.state);
            if state != Some(VolumeState::Open) && self.pick(&root, volume.kind()).is_some() {
                return;
            }
            drop(root);
            if changes.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Counts bytes as in flight to the members of a volume.
    pub fn begin(self: &Arc<Self>, volume: &Volume, bytes_per_member: u64) -> Load {
        let table = self.table(&self.view.root());
        table.begin(volume.id, bytes_per_member)
    }

    /// Records a failed append. Avoids the faulty volume and drive for a while, and reports the
    /// volume to the root group if a member failed.
    pub fn failed(&self, volume: &Volume, drive: Option<DriveId>, fault: Fault) {
        let now = self.env.clock.now();
        let known = self.volumes.add(volume.id, now);
        if let Some(drive) = drive.filter(|_| fault != Fault::Closed) {
            let attached = attached(&self.view.root(), drive);
            self.drives.add(attached, now);
        }
        self.failures.fetch_add(1, Ordering::AcqRel);
        if fault == Fault::Member && !known {
            self.report(volume, drive, now);
        }
    }

    /// Records an append for which a drive had no room. That is no fault to report: root seals the
    /// volumes of a full drive.
    pub(crate) fn lacks_room(&self, volume: &Volume, drive: DriveId) {
        self.without_room.add(drive, self.env.clock.now());
        self.failed(volume, Some(drive), Fault::Overloaded);
    }

    /// Asks the root group to suspend a volume. Best effort: a later failure asks again. One report
    /// is enough for a dead node, because the root leader then suspends its other volumes.
    fn report(&self, volume: &Volume, drive: Option<DriveId>, now: Duration) {
        let mut reports = self.reports.lock();
        while reports.in_flight.try_join_next().is_some() {}
        if now < reports.next || !reports.in_flight.is_empty() {
            return;
        }
        reports.next = now + self.report_interval;
        let root = self.view.root();
        if let Some(enclosure) = drive.and_then(|drive| root.topology.enclosure_of(drive)) {
            tracing::warn!(volume = %volume.id, enclosure = %enclosure.id,
                data_port = enclosure.shard_address,
                "an append to a node failed or timed out; retrying on another volume");
        }
        let metadata = Arc::clone(&self.metadata);
        let request = RequestId::new(self.env.random.next_u128());
        let (volume, epoch) = (volume.id, volume.epoch);
        reports.in_flight.spawn(async move {
            let command = RootCommand::SuspendVolume { volume, epoch };
            match metadata.root(request, command).await {
                Ok(Ok(_)) => tracing::info!(%volume, %epoch, "suspended a volume"),
                Ok(Err(refusal)) => {
                    tracing::debug!(%volume, %refusal, "volume suspension rejected")
                }
                Err(error) => {
                    tracing::warn!(%volume, %error, "failed to request volume suspension")
                }
            }
        });
    }

    fn pick(&self, root: &RootView, kind: VolumeKind) -> Option<Arc<Volume>> {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        self.table(root)
            .pick(kind, [turn, self.env.random.next_u64()])
    }

    /// The usable volumes. The table is rebuilt only after a change of the view or the exclusions.
    fn table(&self, root: &RootView) -> Guard<Arc<Table>> {
        let view = (root.incarnation, root.revision);
        let is_current = |table: &Table| {
            let basis = table.basis;
            basis.view >= view
                && basis.failures == self.failures.load(Ordering::Acquire)
                && basis.until.is_none_or(|end| self.env.clock.now() < end)
        };
        let table = self.table.load();
        if is_current(&table) {
            return table;
        }
        let _only_builder = self.building.lock();
        let table = self.table.load();
        if is_current(&table) {
            return table;
        }
        // Read before the exclusions, so that a concurrent change outdates the new table.
        let basis = Basis {
            view,
            failures: self.failures.load(Ordering::Acquire),
            until: self.next_end(),
        };
        let next = table.next(basis, root, |volume| self.is_usable(root, volume));
        self.table.store(Arc::new(next));
        self.table.load()
    }

    fn is_usable(&self, root: &RootView, volume: &Volume) -> bool {
        let now = self.env.clock.now();
        let shunned = |drive| self.drives.contains(&attached(root, drive), now);
        let well = |drive| root.topology.is_present(drive) && !shunned(drive);
        volume.state == VolumeState::Open
            && volume.present().count() >= volume.profile.ack_floor()
            && !self.volumes.contains(&volume.id, now)
            && volume.present().all(|(_, drive)| well(drive))
    }

    /// The time at which the first exclusion expires.
    fn next_end(&self) -> Option<Duration> {
        let now = self.env.clock.now();
        [self.volumes.next_end(now), self.drives.next_end(now)]
            .into_iter()
            .flatten()
            .min()
    }
}

/// A drive and its generation, which changes when its node restarts and reattaches it.
fn attached(root: &RootView, drive: DriveId) -> (DriveId, Generation) {
    let known = root.topology.drives.get(&drive);
    (
        drive,
        known.map(|known| known.generation).unwrap_or_default(),
    )
}

/// A set whose entries expire after a fixed time.
pub(crate) struct ExclusionList<T> {
    time: Duration,
    until: Mutex<BTreeMap<T, Duration>>,
}

impl<T: Copy + Eq + Hash + Ord> ExclusionList<T> {
    pub(crate) fn new(time: Duration) -> Self {
        Self {
            time,
            until: Mutex::default(),
        }
    }

    /// Adds or renews an entry. Returns whether it was already present.
    pub(crate) fn add(&self, what: T, now: Duration) -> bool {
        let mut until = self.until.lock();
        until.retain(|_, end| *end > now);
        until.insert(what, now + self.time).is_some()
    }

    pub(crate) fn contains(&self, what: &T, now: Duration) -> bool {
        self.until.lock().get(what).is_some_and(|end| *end > now)
    }

    fn next_end(&self, now: Duration) -> Option<Duration> {
        self.until
            .lock()
            .values()
            .copied()
            .filter(|end| *end > now)
            .min()
    }
}

#[cfg(test)]
mod tests {
    use enfilade_meta::testing::fast_forward;

    use super::*;
    use crate::path::tests::{Cluster, profile};

    fn chooser(cluster: &Cluster) -> Arc<Volumes> {
        let (metadata, view) = (cluster.metadata.clone(), Arc::clone(&cluster.view));
        Arc::new(Volumes::new(
            Env::seeded(5),
            metadata,
            view,
            Duration::from_millis(50),
        ))
    }

    #[tokio::test(start_paused = true)]
    async fn the_less_loaded_of_two_volumes_is_chosen_most_of_the_time() {
        let cluster = Cluster::bare(profile("2+1"), 6, |_| {}).await;
        let (busy, idle) = (cluster.open(0, &[]).await, cluster.open(3, &[]).await);
        cluster.view.refresh().await.unwrap();
        let volumes = chooser(&cluster);
        let share_of_idle = async || {
            let mut count = 0;
            for _ in 0..400 {
                let chosen = volumes
                    .choose(cluster.profile, Duration::ZERO)
                    .await
                    .unwrap();
                count += u32::from(chosen.id == idle.id);
            }
            count
        };
        let load = volumes.begin(&busy, 1 << 20);
        let loaded = share_of_idle().await;
        drop(load);
        let even = share_of_idle().await;
        assert!(
            (270..330).contains(&loaded) && (160..240).contains(&even),
            "{loaded} {even}"
        );
        assert_eq!(volumes.table.load().in_flight(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn writers_are_spread_over_all_volumes_without_a_pass_over_them() {
        let cluster = Cluster::bare(profile("2+1"), 24, |_| {}).await;
        for first in (0..24).step_by(3) {
            cluster.open(first, &[]).await;
        }
        cluster.view.refresh().await.unwrap();
        let volumes = chooser(&cluster);
        let table = Arc::clone(&volumes.table(&cluster.view.root()));
        let (mut writers, mut loads) = (BTreeMap::<VolumeId, u32>::new(), Vec::new());
        for _ in 0..32 {
            let chosen = volumes.choose(cluster.profile, Duration::ZERO).await;
            let chosen = chosen.unwrap();
            assert!(volumes.still_usable(&chosen));
            loads.push(volumes.begin(&chosen, 1));
            *writers.entry(chosen.id).or_default() += 1;
        }
        assert_eq!(writers.len(), 8);
        assert!(writers.values().all(|n| (2..=6).contains(n)), "{writers:?}");
        assert!(Arc::ptr_eq(&table, &volumes.table.load()));
        // Bytes in flight stay counted across a change of the view.
        cluster.open(1, &[]).await;
        cluster.view.refresh().await.unwrap();
        assert_eq!(volumes.table(&cluster.view.root()).in_flight(), 32 * 3);
        drop(loads);
        assert_eq!(volumes.table.load().in_flight(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn what_failed_is_passed_over_for_a_while() {
        let cluster = Cluster::bare(profile("2+1"), 6, |_| {}).await;
        let (bad, good) = (cluster.open(0, &[]).await, cluster.open(3, &[]).await);
        let beside = cluster.open(1, &[]).await;
        cluster.view.refresh().await.unwrap();
        let volumes = chooser(&cluster);
        fast_forward();
        // The drive is a member of two of the volumes, so that only one is left.
        volumes.failed(&bad, bad.members[1], Fault::Overloaded);
        assert!(!volumes.still_usable(&bad) && !volumes.still_usable(&beside));
        for _ in 0..20 {
            let chosen = volumes
                .choose(cluster.profile, Duration::ZERO)
                .await
                .unwrap();
            assert_eq!(chosen.id, good.id);
        }
        volumes.failed(&good, None, Fault::Closed);
        assert!(
            volumes
                .choose(cluster.profile, Duration::ZERO)
                .await
                .is_none()
        );
        // It ends by itself, without a change of the view.
        assert!(
            volumes
                .choose(cluster.profile, Duration::from_secs(20))
                .await
                .is_some()
        );
    }

    /// PROTOCOLS 14: what is back is written to at once.
    #[tokio::test(start_paused = true)]
    async fn a_drive_that_was_attached_anew_is_passed_over_no_more() {
        let cluster = Cluster::bare(profile("2+1"), 3, |_| {}).await;
        let volume = cluster.open(0, &[]).await;
        cluster.view.refresh().await.unwrap();
        let (metadata, view) = (cluster.metadata.clone(), Arc::clone(&cluster.view));
        let hour = Duration::from_secs(3600);
        let volumes = Volumes::new(Env::seeded(5), metadata, view, hour);
        let drive = volume.members[0].unwrap();
        volumes
            .drives
            .add(attached(&cluster.view.root(), drive), Duration::ZERO);
        assert!(!volumes.still_usable(&volume));
        let known = cluster.view.root().topology.drives[&drive].clone();
        let attach = RootCommand::AttachDrive {
            drive,
            enclosure: known.enclosure,
            slot: known.slot,
            capacity: known.capacity,
            generation: known.generation,
        };
        cluster.root(attach).await;
        cluster.view.refresh().await.unwrap();
        assert!(volumes.still_usable(&volume));
    }

    #[tokio::test(start_paused = true)]
    async fn a_drive_that_is_not_present_takes_its_volumes_out() {
        let cluster = Cluster::bare(profile("2+1"), 3, |_| {}).await;
        let volume = cluster.open(0, &[]).await;
        cluster.view.refresh().await.unwrap();
        let volumes = chooser(&cluster);
        assert!(volumes.still_usable(&volume));
        let (drive, state) = (
            volume.members[0].unwrap(),
            enfilade_placement::DriveState::Failing,
        );
        cluster.root(RootCommand::SetDrive { drive, state }).await;
        cluster.view.refresh().await.unwrap();
        assert!(!volumes.still_usable(&volume));
    }
}
