//! Drive states, combined from the topology and the heartbeats of nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_host::hardware::warnings;
use enfilade_meta::api::heartbeat::DriveReport;
use enfilade_meta::api::root::RootView;
use enfilade_placement::{Drive, DriveId, DriveState, Topology};

use super::space::Spaces;
use super::{Facts, present_state};
use crate::model;
use crate::model::states::DriveStatus;

/// All drives, by enclosure and slot.
pub(crate) fn list(facts: &Facts, processes: &[model::Process]) -> Vec<model::Drive> {
    let view = present_state(&facts.view, &facts.unreported, processes);
    let (topology, reports) = (&view.topology, DriveReports::of(facts));
    let spaces = Spaces::new(facts, topology, &reports);
    let mut drives: Vec<_> = topology.drives.values().collect();
    drives.sort_by_key(|drive| (drive.enclosure, drive.slot, drive.id));
    let catalog = facts.catalog();
    let pool = |drive| catalog.as_ref()?.pool_of(drive);
    let leaving = facts.view.moves.leaving(topology);
    let inventory = &facts.inventory;
    let show = |drive: &Drive| model::Drive {
        id: drive.id.to_string(),
        enclosure: drive.enclosure.get(),
        slot: drive.slot,
        state: state_of(facts, topology, drive),
        reason: reports.reason(drive).to_owned(),
        twins: reports.twins(drive.id),
        present: topology.is_present(drive.id),
        capacity: drive.capacity,
        generation: u64::from(drive.generation.get()),
        shards: facts.tally.shards.get(&drive.id).map_or(0, |of| of.0),
        scrub: reports.scrub(drive),
        space: Some(spaces.of(drive.id)),
        host: inventory.hosts.get(&drive.enclosure).cloned(),
        folder: inventory.record(drive).and_then(|one| one.folder.clone()),
        hardware: inventory.device(drive).cloned(),
        health: (facts.inspection.drives.get(&drive.id)).and_then(|one| one.health),
        warnings: warnings(inventory.critical_warning(drive)),
        predicts_failure: inventory.predicts_failure(drive),
        description: inventory.describe(drive),
        label: pool(drive.id).map(|pool| pool.label.clone()),
        draining: leaving.contains(&drive.id),
    };
    drives.into_iter().map(show).collect()
}

/// The state that is shown for a drive. A drive that cannot be read is never shown as healthy.
pub(crate) fn state_of(facts: &Facts, topology: &Topology, drive: &Drive) -> DriveStatus {
    if facts.unreported.drives.contains(&drive.id) {
        DriveStatus::Unreported
    } else if drive.state.is_served() && !topology.is_present(drive.id) {
        DriveStatus::Unreachable
    } else {
        drive.state.into()
    }
}

/// Reports older than this no longer count as evidence of a duplicate drive.
const STALE: Duration = Duration::from_secs(60);

/// The heartbeat reports, indexed by drive.
pub(crate) struct DriveReports<'a>(BTreeMap<DriveId, Vec<&'a DriveReport>>);

impl<'a> DriveReports<'a> {
    pub(crate) fn of(facts: &'a Facts) -> Self {
        let mut reports: BTreeMap<DriveId, Vec<&DriveReport>> = BTreeMap::new();
        for report in &facts.reports {
            reports.entry(report.beat.drive).or_default().push(report);
        }
        Self(reports)
    }

    fn all(&self, drive: DriveId) -> &[&'a DriveReport] {
        self.0.get(&drive).map_or(&[], Vec::as_slice)
    }

    /// The report from the node that the drive is attached to.
    pub(crate) fn owner(&self, drive: &Drive) -> Option<&'a DriveReport> {
        let mut all = self.all(drive.id).iter();
        all.find(|report| report.enclosure == drive.enclosure)
            .copied()
    }

    /// The cause of a drive's state. A report for a different state is ignored: it is stale or not
    /// committed yet.
    pub(crate) fn reason(&self, drive: &Drive) -> &'a str {
        let of_state = |report: &&DriveReport| {
            report.beat.state == drive.state || drive.state == DriveState::Returned
        };
        let report = self.owner(drive).filter(of_state);
        report.map_or("", |report| report.beat.reason.as_str())
    }

    /// The locations of other drives with the same UUID.
    pub(crate) fn twins(&self, drive: DriveId) -> Vec<String> {
        let all = self.all(drive).iter();
        let twins = all.filter(|report| report.age < STALE && !report.beat.twin.is_empty());
        let text =
            |report: &&DriveReport| format!("enclosure {}: {}", report.enclosure, report.beat.twin);
        twins.map(text).collect()
    }

    /// The scrub progress of a drive.
    pub(crate) fn scrub(&self, drive: &Drive) -> Option<model::Scrub> {
        let scrub = self.owner(drive)?.beat.scrub?;
        Some(model::Scrub {
            period: scrub.period_s,
            complete: scrub.complete_s,
            oldest: scrub.oldest_s,
            percent: scrub.percent,
        })
    }

    /// The sampling results, summed over all drives.
    pub(crate) fn samples(&self, view: &RootView) -> model::Samples {
        let drives = view.topology.drives.values();
        let scrubs = drives.filter_map(|drive| self.owner(drive)?.beat.scrub);
        scrubs.fold(model::Samples::default(), |sum, scrub| model::Samples {
            decoded: sum.decoded + scrub.samples.blobs,
            wrong: sum.wrong + scrub.samples.wrong,
            unclear: sum.unclear + scrub.samples.unclear,
        })
    }

    /// The scrub progress of the drive that is furthest behind.
    pub(crate) fn last_scrubbed(&self, view: &RootView) -> Option<model::Scrub> {
        let drives = view.topology.drives.values();
        let scrubs = drives.filter_map(|drive| self.scrub(drive));
        scrubs.max_by_key(|scrub| scrub.oldest)
    }
}
