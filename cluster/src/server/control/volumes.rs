//! The root leader's volume controller: the state kept between runs of the volume planner.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use enfilade_meta::api::class::ClassCatalog;
use enfilade_meta::api::root::{RootCommand, RootView};
use enfilade_placement::coverage::Coverage;
use enfilade_placement::{
    DriveId, EnclosureId, EnclosureState, Epoch, Volume, VolumeId, VolumeKind, VolumeState,
};

use super::openings::{RESERVE, is_automatic, of_kind, replacements, sealing, target};
use super::planner::{LatestHeartbeats, VolumeContext, fill, fit, plan, shortfall};
use crate::metrics::metrics;
use crate::server::reports::attachments::AttachmentTimes;
use crate::settings::KeeperSettings;

const MINUTE: Duration = Duration::from_secs(60);

/// How long a new leader waits for heartbeats before it assumes that unreported drives are empty.
const SETTLE: Duration = Duration::from_secs(3);

/// Time without a heartbeat after which an enclosure is silent: two missed heartbeats.
const SILENT: Duration = Duration::from_millis(2500);

/// Time without another new drive after which open volumes are replaced to cover the new drives.
/// The drives of an enclosure attach one by one.
const ARRIVALS: Duration = Duration::from_secs(2);

/// Sealed volumes that are less than half full, and may be reopened.
#[derive(Clone, Copy, Default)]
pub(crate) struct Underfilled<'a> {
    pub(super) volumes: &'a [Volume],
    /// The kinds whose part of the volume table has reached twice its ideal size.
    pub(super) large_kinds: &'a [VolumeKind],
}

/// The root leader's in-memory volume state, reset on a leadership change.
#[derive(Default)]
pub(crate) struct VolumeController {
    since: Option<Duration>,
    settled: bool,
    /// The former leader, if its silence caused the election. It is not waited for again.
    predecessor: Option<EnclosureId>,
    /// When each volume was first seen suspended; `None` if that predates this leadership.
    suspended: BTreeMap<VolumeId, Option<Duration>>,
    /// Sealed volumes whose reopening was attempted. Each gets one attempt per epoch.
    reopened: BTreeSet<(VolumeId, Epoch)>,
    attached: AttachmentTimes,
    kinds: BTreeMap<VolumeKind, KindState>,
    /// The bytes in the unsealed volumes of a superseded class, and when they last changed.
    superseded: Option<(u64, Duration)>,
}

/// The state that is kept for each kind of volumes in use.
#[derive(Default)]
struct KindState {
    /// The times of the volumes that were opened in the last minute.
    opened: VecDeque<Duration>,
    /// Drives that can take a volume, or have done so and are still members of an unsealed one.
    known: BTreeSet<DriveId>,
    /// When the last drive was added to `known`, until the open volumes cover it.
    arrived: Option<Duration>,
}

impl VolumeController {
    /// The state of a new leader, with the former one if that has gone silent.
    pub(super) fn succeeding(predecessor: Option<EnclosureId>) -> Self {
        Self {
            predecessor,
            ..Self::default()
        }
    }

    /// Whether the former leader has just failed. Writers may then have waited through the election
    /// for volumes without its enclosure, so the controller runs as often as it can.
    pub(super) fn is_taking_over(&self, now: Duration) -> bool {
        let is_recent = |since| now.saturating_sub(since) < SETTLE;
        self.predecessor.is_some() && self.since.is_some_and(is_recent)
    }

    /// Returns the commands that open, suspend, resume and seal the volumes of all classes.
    pub(crate) fn keep(
        &mut self,
        settings: &KeeperSettings,
        (view, catalog): (&RootView, &ClassCatalog),
        beats: &LatestHeartbeats,
        (now, seed): (Duration, u64),
        underfilled: Underfilled<'_>,
    ) -> Vec<RootCommand> {
        gauge(view);
        self.note_suspended(view, now);
        let since = *self.since.get_or_insert(now);
        let enclosures = view.topology.enclosures.values();
        let mut up = enclosures.filter(|one| one.state == EnclosureState::Up);
        let failed = self.predecessor.filter(|id| !beats.contains_key(id));
        self.settled = now.saturating_sub(since) >= SETTLE
            || up.all(|one| beats.contains_key(&one.id) || failed == Some(one.id));
        // Volumes suspended before this leadership wait only for their members: no writer has
        // reported a failure since, and after a full restart there is nothing else to write to.
        let waited = |at: &Option<Duration>| match at {
            Some(at) => now.saturating_sub(*at),
            None => now.saturating_sub(since) + settings.suspended_min,
        };
        let suspended = self.suspended.iter().map(|(id, at)| (*id, waited(at)));
        let suspended = suspended.collect();
        let mut silent = silent(view, beats, since, now);
        silent.extend(failed);
        let mut reopenable = underfilled.volumes.to_vec();
        self.attached.see(&view.topology, now);
        reopenable.retain(|volume| {
            !self.reopened.contains(&(volume.id, volume.epoch))
                && self.attached.is_known(&view.topology, volume, now)
        });
        let mut kinds = catalog.kinds();
        let standard = catalog.standard().kind();
        if !kinds.contains(&standard) && self.is_written(view, beats, standard, now) {
            kinds.insert(standard);
        }
        self.kinds.retain(|kind, _| kinds.contains(kind));
        let mut commands = Vec::new();
        for (kind, turn) in kinds.iter().copied().zip(0u64..) {
            let situation = VolumeContext {
                kind,
                catalog,
                beats,
                silent: &silent,
                suspended: &suspended,
                underfilled: &reopenable,
                table_is_large: underfilled.large_kinds.contains(&kind),
                suspended_min: settings.suspended_min,
                suspended_max: settings.suspended_max,
                new_max: 0,
                seed: seed.wrapping_add(turn << 32),
            };
            let rate = self.settled.then_some(settings.new_volumes_a_minute);
            let state = self.kinds.entry(kind).or_default();
            commands.extend(state.keep(view, situation, rate, now));
        }
        let is_unused = |volume: &&Volume| {
            volume.state != VolumeState::Sealing && !kinds.contains(&volume.kind())
        };
        commands.extend(view.volumes.values().filter(is_unused).map(sealing));
        for command in &commands {
            if let RootCommand::ResumeVolume { volume, epoch } = command
                && !view.volumes.contains_key(volume)
            {
                self.reopened.insert((*volume, *epoch));
            }
        }
        commands
    }

    /// Whether the volumes of a superseded class have changed in the last minute. An upload that
    /// began in them can continue in no other kind.
    fn is_written(
        &mut self,
        view: &RootView,
        beats: &LatestHeartbeats,
        kind: VolumeKind,
        now: Duration,
    ) -> bool {
        let unsealed = of_kind(view, kind).filter(|volume| volume.state != VolumeState::Sealing);
        let unsealed = BTreeSet::from_iter(unsealed.map(|volume| volume.id));
        let shards = beats.values().flat_map(|(_, beat)| &beat.shards);
        let shards = shards.filter(|shard| unsealed.contains(&shard.volume));
        let bytes = shards.map(|shard| shard.bytes).sum();
        let unchanged = self.superseded.filter(|(last, _)| *last == bytes);
        let (_, since) = unchanged.unwrap_or((bytes, now));
        self.superseded = (!unsealed.is_empty()).then_some((bytes, since));
        !unsealed.is_empty() && now.saturating_sub(since) < MINUTE
    }

    /// Whether all enclosures have reported, or have had time to.
    pub(super) const fn is_settled(&self) -> bool {
        self.settled
    }

    fn note_suspended(&mut self, view: &RootView, now: Duration) {
        let is_suspended = |id: &VolumeId| {
            view.volumes
                .get(id)
                .is_some_and(|volume| volume.state == VolumeState::Suspended)
        };
        self.suspended.retain(|id, _| is_suspended(id));
        let seen = self.since.map(|_| now);
        for id in view.volumes.keys().filter(|id| is_suspended(id)) {
            self.suspended.entry(*id).or_insert(seen);
        }
    }
}

impl KindState {
    /// Returns the commands for the kind in `situation`. `rate` limits the new volumes per minute,
    /// beyond the number to keep open; without it, none is opened.
    fn keep(
        &mut self,
        view: &RootView,
        mut situation: VolumeContext<'_>,
        rate: Option<u32>,
        now: Duration,
    ) -> Vec<RootCommand> {
        let (kind, beats) = (situation.kind, situation.beats);
        self.opened.retain(|at| now.saturating_sub(*at) < MINUTE);
        let everywhere = fit(view, &BTreeSet::new());
        let topology = situation.catalog.topology_of(&everywhere, kind.pool);
        let fill = fill(view, beats);
        let coverage = Coverage::new(&topology, &fill);
        self.note_drives(view, kind, &coverage, now);
        let allowed = rate.map_or(0, |rate| rate.saturating_add(target(view, kind, &coverage)));
        let opened = u32::try_from(self.opened.len()).unwrap_or(u32::MAX);
        situation.new_max = allowed.saturating_sub(opened);
        let mut commands = plan(view, &situation);
        let spare = situation.new_max.saturating_sub(RESERVE);
        if commands.is_empty()
            && spare > 0
            && self.may_replace(view, &situation, now)
            && shortfall(view, &situation, &everywhere, &fill).is_none()
        {
            commands = replacements(view, kind, coverage, spare, situation.seed);
            self.arrived = self.arrived.filter(|_| !commands.is_empty());
        }
        for command in &commands {
            if let RootCommand::OpenVolume { .. } | RootCommand::OpenPoolVolume { .. } = command {
                self.opened.push_back(now);
            }
        }
        commands
    }

    /// Records the arrival of drives. A drive that returns to its volumes is not new, so one that
    /// keeps failing seals nothing.
    fn note_drives(
        &mut self,
        view: &RootView,
        kind: VolumeKind,
        coverage: &Coverage<'_>,
        now: Duration,
    ) {
        if coverage.drives().eq(self.known.iter().copied()) {
            return;
        }
        if coverage.drives().any(|drive| !self.known.contains(&drive)) {
            self.arrived = Some(now);
        }
        let members = of_kind(view, kind).flat_map(Volume::present);
        let members = members.map(|(_, drive)| drive);
        let members = members.filter(|drive| self.known.contains(drive));
        self.known = coverage.drives().chain(members).collect();
    }

    /// Whether drives have arrived, and no suspended volume or departing node distorts the load.
    fn may_replace(&self, view: &RootView, situation: &VolumeContext<'_>, now: Duration) -> bool {
        let mut beats = situation.beats.values();
        is_automatic(view)
            && (self.arrived).is_some_and(|at| now.saturating_sub(at) >= ARRIVALS)
            && of_kind(view, situation.kind).all(|one| one.state != VolumeState::Suspended)
            && !beats.any(|(at, beat)| beat.leaves && now.saturating_sub(*at) < SILENT)
    }
}

/// Returns the enclosures without a recent heartbeat, counting from `since` at the earliest.
fn silent(
    view: &RootView,
    beats: &LatestHeartbeats,
    since: Duration,
    now: Duration,
) -> BTreeSet<EnclosureId> {
    let heard = |id: &EnclosureId| beats.get(id).map_or(since, |(at, _)| (*at).max(since));
    let enclosures = view.topology.enclosures.keys().copied();
    enclosures
        .filter(|id| now.saturating_sub(heard(id)) >= SILENT)
        .collect()
}

fn gauge(view: &RootView) {
    let count = |state| {
        view.volumes
            .values()
            .filter(|volume| volume.state == state)
            .count()
    };
    let set = |label: &str, number: u64| {
        let number = i64::try_from(number).unwrap_or(i64::MAX);
        metrics().volumes.with_label_values(&[label]).set(number);
    };
    set("open", count(VolumeState::Open) as u64);
    set("suspended", count(VolumeState::Suspended) as u64);
    set("sealing", count(VolumeState::Sealing) as u64);
    set("sealed", view.sealed_volumes);
}

#[cfg(test)]
mod tests;
