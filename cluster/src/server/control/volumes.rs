//! The root leader's volume controller: the state kept between runs of the volume planner.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use enfilade_placement::coverage::Coverage;
use enfilade_placement::{
    DriveId, EnclosureId, EnclosureState, Epoch, Volume, VolumeId, VolumeState,
};

use super::openings::{RESERVE, is_automatic, replacements, target};
use super::planner::{LatestHeartbeats, VolumeContext, fill, fit, plan};
use crate::api::root::{RootCommand, RootView};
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
    /// Whether the volume table has reached twice its ideal size.
    pub(super) table_is_large: bool,
}

/// The root leader's in-memory volume state, reset on a leadership change.
#[derive(Default)]
pub(crate) struct VolumeController {
    since: Option<Duration>,
    settled: bool,
    /// When each volume was first seen suspended; `None` if that predates this leadership.
    suspended: BTreeMap<VolumeId, Option<Duration>>,
    opened: VecDeque<Duration>,
    /// Sealed volumes whose reopening was attempted. Each gets one attempt per epoch.
    reopened: BTreeSet<(VolumeId, Epoch)>,
    attached: AttachmentTimes,
    /// Drives that can take a volume, or have done so and are still members of an unsealed one.
    known: BTreeSet<DriveId>,
    /// When the last drive was added to `known`, until the open volumes cover it.
    arrived: Option<Duration>,
}

impl VolumeController {
    /// Returns the commands that open, suspend, resume and seal volumes.
    pub(crate) fn keep(
        &mut self,
        settings: &KeeperSettings,
        view: &RootView,
        beats: &LatestHeartbeats,
        (now, seed): (Duration, u64),
        underfilled: Underfilled<'_>,
    ) -> Vec<RootCommand> {
        gauge(view);
        self.note_suspended(view, now);
        let since = *self.since.get_or_insert(now);
        while self
            .opened
            .front()
            .is_some_and(|at| now.saturating_sub(*at) >= MINUTE)
        {
            self.opened.pop_front();
        }
        let topology = fit(view, &BTreeSet::new());
        let coverage = Coverage::new(&topology, &fill(view, beats));
        self.note_drives(view, &coverage, now);
        let allowed = settings
            .new_volumes_a_minute
            .saturating_add(target(view, &coverage));
        let opened = u32::try_from(self.opened.len()).unwrap_or(u32::MAX);
        let mut up = view
            .topology
            .enclosures
            .values()
            .filter(|e| e.state == EnclosureState::Up);
        let settled = now.saturating_sub(since) >= SETTLE || up.all(|e| beats.contains_key(&e.id));
        self.settled = settled;
        // Volumes suspended before this leadership wait only for their members: no writer has
        // reported a failure since, and after a full restart there is nothing else to write to.
        let waited = |at: &Option<Duration>| match at {
            Some(at) => now.saturating_sub(*at),
            None => now.saturating_sub(since) + settings.suspended_min,
        };
        let suspended = self.suspended.iter().map(|(id, at)| (*id, waited(at)));
        let table_is_large = underfilled.table_is_large;
        let mut underfilled = underfilled.volumes.to_vec();
        self.attached.see(&view.topology, now);
        underfilled.retain(|volume| {
            !self.reopened.contains(&(volume.id, volume.epoch))
                && self.attached.is_known(&view.topology, volume, now)
        });
        let new_max = if settled {
            allowed.saturating_sub(opened)
        } else {
            0
        };
        let mut commands = plan(
            view,
            &VolumeContext {
                beats,
                silent: &silent(view, beats, since, now),
                suspended: &suspended.collect(),
                underfilled: &underfilled,
                table_is_large,
                suspended_min: settings.suspended_min,
                suspended_max: settings.suspended_max,
                new_max,
                seed,
            },
        );
        if commands.is_empty() && new_max > RESERVE && self.may_replace(view, beats, now) {
            commands = replacements(view, coverage, new_max - RESERVE, seed);
            self.arrived = self.arrived.filter(|_| !commands.is_empty());
        }
        self.note_commands(view, &commands, now);
        commands
    }

    fn note_commands(&mut self, view: &RootView, commands: &[RootCommand], now: Duration) {
        for command in commands {
            match command {
                RootCommand::OpenVolume { .. } => self.opened.push_back(now),
                RootCommand::ResumeVolume { volume, epoch }
                    if !view.volumes.contains_key(volume) =>
                {
                    self.reopened.insert((*volume, *epoch));
                }
                _ => {}
            }
        }
    }

    /// Whether all enclosures have reported, or have had time to.
    pub(super) const fn is_settled(&self) -> bool {
        self.settled
    }

    /// Records the arrival of drives. A drive that returns to its volumes is not new, so one that
    /// keeps failing seals nothing.
    fn note_drives(&mut self, view: &RootView, coverage: &Coverage<'_>, now: Duration) {
        if coverage.drives().eq(self.known.iter().copied()) {
            return;
        }
        if coverage.drives().any(|drive| !self.known.contains(&drive)) {
            self.arrived = Some(now);
        }
        let members = view.volumes.values().flat_map(Volume::present);
        let members = members.map(|(_, drive)| drive);
        let members = members.filter(|drive| self.known.contains(drive));
        self.known = coverage.drives().chain(members).collect();
    }

    /// Whether drives have arrived, and no suspended volume or departing node distorts the load.
    fn may_replace(&self, view: &RootView, beats: &LatestHeartbeats, now: Duration) -> bool {
        is_automatic(view)
            && self
                .arrived
                .is_some_and(|at| now.saturating_sub(at) >= ARRIVALS)
            && self.suspended.is_empty()
            && !beats
                .values()
                .any(|(at, beat)| beat.leaves && now.saturating_sub(*at) < SILENT)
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
