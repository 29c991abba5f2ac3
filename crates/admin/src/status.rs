//! The cluster status. [`gather`] collects [`Facts`], and [`build`] is a pure function of them.
//! Anything not known to be working makes the cluster unhealthy (promise P10).

pub(super) mod blocked;
pub(crate) mod census;
pub(super) mod classes;
mod clocks;
pub mod codes;
pub(super) mod drives;
pub mod durability;
mod findings;
pub(super) mod gather;
pub(crate) mod growth;
pub(super) mod inspect;
pub(super) mod metrics;
pub mod ports;
pub(super) mod space;
mod stripes;
pub(super) mod survival;
pub(super) mod tally;
pub(super) mod unreadable;
pub(super) mod unreported;
mod verdict;
pub(super) mod weakened;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use enfilade_meta::api::class::ClassCatalog;
use enfilade_meta::api::clocks::ClockReadings;
use enfilade_meta::api::device::DeviceStatus;
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::heartbeat::DriveReport;
use enfilade_meta::api::key::RowPrefix;
use enfilade_meta::api::query::{GroupStatus, Usage};
use enfilade_meta::api::roles::{RoleReport, SILENCE};
use enfilade_meta::api::root::{LedgerRow, RootView};
use enfilade_placement::health::{self, Survival};
use enfilade_placement::replicas::tolerates;
use enfilade_placement::{
    Drive, DriveId, DriveState, EnclosureId, EnclosureState, PartitionId, Topology, Volume,
};
pub(super) use enfilade_recovery::key_name;

use self::classes::ClassReview;
use self::stripes::Stripes;
use self::verdict::{failures, process_failure, warnings};
use crate::hardware::Inventory;
use crate::model;
use crate::model::recovery::RecoveryState;
use crate::status::drives::{DriveReports, state_of};
use crate::status::inspect::Inspection;
use crate::status::space::Spaces;
use crate::status::tally::Tally;
use crate::status::unreported::UnreportedDrives;

/// The inputs of the status, from the metadata service and the processes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Facts {
    /// The root state.
    pub(crate) view: RootView,
    /// Totals over all volumes. Enclosures whose process has exited count as down.
    pub(crate) tally: Tally,
    /// Every volume, if requested; only plans and listings need them.
    pub(crate) volumes: Vec<Volume>,
    /// Rows of the ledger.
    pub(crate) ledger: Vec<LedgerRow>,
    /// The volumes of those rows.
    pub(crate) ledger_volumes: Vec<Volume>,
    /// Each replica's view of its group.
    pub(crate) groups: Vec<GroupStatus>,
    /// The clocks of the metadata services, if the processes were queried.
    pub(crate) clocks: ClockReadings,
    /// The drive reports from heartbeats.
    pub(crate) reports: Vec<DriveReport>,
    /// The reports of each process's roles.
    pub(crate) roles: Vec<RoleReport>,
    /// The results of querying the processes directly.
    pub(crate) inspection: Inspection,
    /// Drives that their nodes do not report.
    pub(crate) unreported: UnreportedDrives,
    /// The documents, which define the storage classes and the pools.
    pub(crate) documents: Arc<Documents>,
    /// The hosts and devices, from the documents and the inspection.
    pub(crate) inventory: Inventory,
}

impl Facts {
    /// Parses the storage classes and pools. `None` until the cluster is bootstrapped.
    pub(crate) fn catalog(&self) -> Option<ClassCatalog> {
        Some(ClassCatalog::new(&self.documents, self.view.profile?))
    }

    /// Whether a stripe does not decode, and one of these drives may still have the log of a shard
    /// that was rebuilt without it (PROTOCOLS 21).
    pub(crate) fn may_hold_last_fragments(&self, is_meant: impl Fn(DriveId) -> bool) -> bool {
        let topology = &self.view.topology;
        let is_empty = |id: DriveId| {
            let mut beats = self.reports.iter().map(|report| &report.beat);
            beats.any(|beat| beat.drive == id && beat.state.is_served() && beat.logs == 0)
        };
        let mut drives = topology.drives.values().filter(|drive| is_meant(drive.id));
        drives.any(|drive| drive.state != DriveState::Replaced && !is_empty(drive.id))
            && Stripes::of(topology, &self.ledger_volumes, &self.ledger).unreadable > 0
    }

    /// The least `m` of the default class and of all volumes.
    fn least_parity(&self) -> usize {
        let default = self
            .catalog()
            .map(|catalog| catalog.default_class().profile);
        let profiles = self.tally.kinds.keys().map(|kind| kind.profile);
        let parities = profiles.chain(default).map(|profile| profile.m());
        parities.min().unwrap_or(0)
    }
}

/// The status while the metadata service is unavailable.
pub fn unknown(cause: &str, processes: &[model::Process]) -> model::Status {
    let mut status = model::Status::default();
    let problem = format!(
        "the metadata service is unavailable: {cause}; start the nodes that hold its replicas, or \
         if they run, see their own status or logs"
    );
    status.add(codes::METADATA_UNAVAILABLE, [problem]);
    (status.findings).extend(processes.iter().filter_map(process_failure));
    status.conclude();
    status
}

/// Computes the status.
///
/// Process state takes precedence over heartbeats: the shards of an enclosure count as missing as
/// soon as its process exits.
pub(crate) fn build(facts: &Facts, processes: &[model::Process]) -> model::Status {
    let (groups, reports) = (groups(facts), DriveReports::of(facts));
    let effective = present_state(&facts.view, &facts.unreported, processes);
    let spaces = Spaces::new(facts, &effective.topology, &reports);
    let hardware = facts.inspection.hardware();
    let stripes = Stripes::of(&effective.topology, &facts.ledger_volumes, &facts.ledger);
    let left = tolerance_left(facts, &stripes, &groups);
    let survives = survival::of_stripes(&facts.tally, stripes.least_spare);
    let mut status = model::Status {
        metadata: true,
        cluster: facts.view.cluster.to_string(),
        incarnation: facts.view.incarnation.get(),
        recovery: recovery(&facts.view),
        profile: facts
            .view
            .profile
            .map(|profile| profile.to_string())
            .unwrap_or_default(),
        tolerance: model::Tolerance {
            m: facts.least_parity(),
            f: groups
                .iter()
                .map(|group| group.tolerates.saturating_sub(group.catching_up.len()))
                .min()
                .unwrap_or(0),
        },
        chains: chains(&facts.view),
        enclosures: enclosures(facts, &effective.topology, &spaces, processes),
        drives: drives(facts, &effective, &reports),
        volumes: volumes(facts, &stripes),
        missing: missing(facts),
        durability: durability::durability(
            &effective,
            &effective.topology,
            &hardware,
            &facts.tally,
        ),
        space: Some(spaces.cluster),
        full: spaces.full,
        tolerance_left: Some(left),
        survives: Some(survival::with_metadata(
            survives.unwrap_or_default(),
            &effective,
            left.f,
        )),
        stranded: spaces.stranded(facts, &effective.topology),
        unreachable_ports: facts.inspection.unreachable.clone(),
        groups,
        meta_devices: meta_devices(facts),
        wrong_clocks: clocks::wrong(facts),
        ..model::Status::default()
    };
    status.findings = failures(&status, facts, &reports, processes);
    status.findings.extend(warnings(&status, facts, &reports));
    blocked::report(facts, &mut status);
    if let Some(classes) = ClassReview::new(facts, processes) {
        classes.report(&mut status);
    }
    status.conclude();
    status
}

/// The root state, with enclosures whose process has exited marked down.
pub(crate) fn without_ended<'a>(
    view: &'a RootView,
    processes: &[model::Process],
) -> Cow<'a, RootView> {
    let ended = |process: &&model::Process| process.pid.is_none();
    let mut view = Cow::Borrowed(view);
    for process in processes.iter().filter(ended) {
        let topology = &mut view.to_mut().topology;
        let enclosure = topology.enclosures.get_mut(&EnclosureId::new(process.id));
        if let Some(enclosure) = enclosure.filter(|e| e.state < EnclosureState::Down) {
            enclosure.state = EnclosureState::Down;
        }
    }
    view
}

/// The root state, corrected by local knowledge: enclosures whose process has exited are down, and
/// drives that their node does not report are gone.
pub(crate) fn present_state<'a>(
    view: &'a RootView,
    unreported: &UnreportedDrives,
    processes: &[model::Process],
) -> Cow<'a, RootView> {
    let mut view = without_ended(view, processes);
    for id in &unreported.drives {
        if let Some(drive) = view.to_mut().topology.drives.get_mut(id) {
            drive.state = DriveState::Gone;
        }
    }
    view
}

/// The progress of recovery after a restore.
pub(crate) fn recovery(view: &RootView) -> model::recovery::Recovery {
    let drives = view.topology.drives.values();
    let drives = drives
        .filter(|drive| drive.state != DriveState::Replaced)
        .count();
    let Some(found) = view.recovery else {
        return model::recovery::Recovery {
            state: RecoveryState::None,
            drives,
            ..Default::default()
        };
    };
    let left = |until: u64| until.saturating_sub(view.time.0).div_ceil(1000);
    let kept_seconds = found.kept_until.map(|until| left(until.0));
    model::recovery::Recovery {
        state: match view.is_recovering() {
            true => RecoveryState::Recovering,
            false => RecoveryState::Kept,
        },
        backup_time: found.backup_ms / 1000,
        drives,
        drives_told: found.told as usize,
        kept_seconds,
        loading: view.partitions.is_empty(),
        ..Default::default()
    }
}

/// The number of further failures that the worst stripe and the worst group tolerate.
fn tolerance_left(facts: &Facts, stripes: &Stripes, groups: &[model::Group]) -> model::Tolerance {
    let designed = facts.least_parity();
    let left = |group: &model::Group| {
        let lost = group.silent.len() + group.catching_up.len();
        group.tolerates.saturating_sub(lost)
    };
    let spares = [facts.tally.least_spare, stripes.least_spare];
    model::Tolerance {
        m: spares.into_iter().flatten().min().unwrap_or(designed),
        f: groups.iter().map(left).min().unwrap_or(0),
    }
}

/// The lower-case name of a state, as used in JSON and text output.
pub fn word(state: impl Debug) -> String {
    format!("{state:?}").to_lowercase()
}

fn chains(view: &RootView) -> Vec<model::Chain> {
    let of = |chain: &enfilade_placement::Chain| {
        let enclosures = view.topology.enclosures.values();
        let mut inside: Vec<_> = enclosures.filter(|e| e.chain == chain.id).collect();
        inside.sort_by_key(|enclosure| enclosure.position);
        let enclosures = inside.iter().map(|enclosure| enclosure.id.get()).collect();
        model::Chain {
            id: chain.id.get(),
            closed: chain.closed,
            enclosures,
        }
    };
    view.topology.chains.values().map(of).collect()
}

fn enclosures(
    facts: &Facts,
    present: &Topology,
    spaces: &Spaces,
    processes: &[model::Process],
) -> Vec<model::Enclosure> {
    let topology = &facts.view.topology;
    let mut shards: BTreeMap<_, usize> = BTreeMap::new();
    for (drive, (count, _)) in &facts.tally.shards {
        if let Some(enclosure) = topology.enclosure_of(*drive) {
            *shards.entry(enclosure.id).or_default() += count;
        }
    }
    let voters: BTreeSet<_> = facts
        .groups
        .iter()
        .flat_map(|group| &group.voters)
        .collect();
    let of = |enclosure: &enfilade_placement::Enclosure| {
        let drives: Vec<_> = topology
            .drives
            .values()
            .filter(|drive| drive.enclosure == enclosure.id)
            .filter(|drive| drive.state != DriveState::Replaced)
            .collect();
        let healthy = drives
            .iter()
            .filter(|drive| drive.state == DriveState::Healthy && present.is_present(drive.id));
        model::Enclosure {
            id: enclosure.id.get(),
            chain: enclosure.chain.get(),
            position: enclosure.position,
            state: enclosure.state.into(),
            drives: drives.len(),
            drives_healthy: healthy.count(),
            capacity: drives.iter().map(|drive| drive.capacity).sum(),
            space: Some(drives.iter().map(|drive| spaces.of(drive.id)).sum()),
            shards: shards.get(&enclosure.id).copied().unwrap_or(0),
            maintenance_seconds: maintained(&facts.view, enclosure.id),
            meta: voters.contains(&enclosure.id),
            admin: enclosure.admin_address.clone(),
            host: facts.inventory.hosts.get(&enclosure.id).cloned(),
            config: facts.inspection.configs.get(&enclosure.id).cloned(),
            process: processes
                .iter()
                .find(|p| p.id == enclosure.id.get())
                .cloned(),
        }
    };
    topology.enclosures.values().map(of).collect()
}

/// The remaining maintenance time of an enclosure, in seconds.
fn maintained(view: &RootView, id: EnclosureId) -> Option<u64> {
    let until = view.maintenance.get(&id)?;
    let left = until.0.checked_sub(view.time.0)?;
    (left > 0).then(|| left.div_ceil(1000))
}

fn drives(facts: &Facts, view: &RootView, reports: &DriveReports<'_>) -> model::Drives {
    let mut drives = model::Drives {
        scrub: reports.last_scrubbed(view),
        samples: reports.samples(view),
        ..model::Drives::default()
    };
    // Replaced drives are excluded; their shards count as missing until they are rebuilt.
    let counts = |drive: &&Drive| drive.state != DriveState::Replaced;
    for drive in view.topology.drives.values().filter(counts) {
        drives.total += 1;
        drives.capacity += drive.capacity;
        let state = state_of(facts, &view.topology, drive);
        *drives.by_state.entry(state.to_string()).or_default() += 1;
        drives.absent += usize::from(!view.topology.is_present(drive.id));
    }
    drives
}

fn volumes(facts: &Facts, stripes: &Stripes) -> model::Volumes {
    let tally = &facts.tally;
    let by_state = tally.by_state.iter();
    // The totals may be older than the ledger.
    let whole = stripes.by_members.whole.min(tally.health.whole);
    let degraded = stripes.by_members.degraded.min(tally.health.degraded);
    model::Volumes {
        total: tally.live(),
        by_state: by_state
            .map(|(state, count)| (word(state), *count))
            .collect(),
        whole: tally.health.whole - whole,
        degraded: tally.health.degraded - degraded,
        at_risk: tally.health.at_risk + whole + degraded,
        unreadable: tally.health.unreadable,
        partly_unreadable: stripes.unreadable,
        in_doubt: stripes.in_doubt,
        violations: tally.violations,
        weakened: weakened::count(facts),
    }
}

/// The metadata devices that have a recent report.
fn meta_devices(facts: &Facts) -> Vec<model::MetaDevice> {
    let reports = facts.roles.iter().filter(|report| report.age <= SILENCE);
    let devices = reports.filter_map(|report| report.device.as_ref());
    let of = |device: &DeviceStatus| model::MetaDevice {
        enclosure: device.replica.get(),
        folder: device.folder.clone(),
        capacity: device.capacity,
        used: device.used,
        reserve: device.reserve,
        reserved: device.reserved,
        room: device.room.into(),
        failure: device.failure.clone(),
    };
    devices.map(of).collect()
}

fn missing(facts: &Facts) -> model::MissingData {
    model::MissingData {
        shards: facts.tally.health.missing_members,
        shard_bytes: facts.tally.missing_bytes,
        ranges: facts.view.ledger_rows.max(facts.ledger.len() as u64),
        blocked: Vec::new(),
    }
}

/// The groups in the root state, whose ranges cover every key exactly once. Replicas also report
/// the child of a split in progress, but its range is still registered to the parent.
fn groups(facts: &Facts) -> Vec<model::Group> {
    facts.view.groups().map(|id| group(id, facts)).collect()
}

fn group(id: PartitionId, facts: &Facts) -> model::Group {
    let mut reports: Vec<&GroupStatus> = facts.groups.iter().filter(|g| g.group == id).collect();
    reports.sort_by_key(|status| status.replica);
    let newest = reports
        .iter()
        .max_by_key(|status| (status.term, status.applied));
    let planned = facts.view.replicas_of(id);
    let voters = newest.map_or(planned, |status| status.voters.as_slice());
    let usage = reports.iter().map(|status| status.usage);
    let usage = usage.fold(Usage::default(), |mut sum, usage| {
        sum += usage;
        sum
    });
    let partition = facts.view.partitions.get(&id);
    let numbers = |ids: &[EnclosureId]| ids.iter().map(|id| id.get()).collect();
    let change = facts.view.replicas.changes.get(&id);
    let answers = |voter: &&enfilade_placement::EnclosureId| {
        reports.iter().any(|status| status.replica == **voter)
    };
    model::Group {
        id: id.get(),
        leader: newest
            .and_then(|status| status.leader)
            .map(|leader| leader.get()),
        term: newest.map_or(0, |status| status.term),
        voters: voters.iter().map(|voter| voter.get()).collect(),
        silent: voters
            .iter()
            .filter(|voter| !answers(voter))
            .map(|voter| voter.get())
            .collect(),
        catching_up: reports
            .iter()
            .filter(|status| !status.votes && voters.contains(&status.replica))
            .map(|status| status.replica.get())
            .collect(),
        learners: newest.map_or(Vec::new(), |status| numbers(&status.learners)),
        moving_to: change.map_or(Vec::new(), |change| numbers(&change.to)),
        splitting: facts.view.splits.get(&id).map(|split| split.child.get()),
        range: partition.map_or_else(Default::default, |partition| {
            let name = |row: &RowPrefix| key_name(&facts.view, row);
            let end = partition.end.as_ref();
            (name(&partition.start), end.map(name).unwrap_or_default())
        }),
        epoch: partition.map_or(0, |partition| partition.epoch.get()),
        objects: usage.objects + usage.older,
        bytes: usage.bytes + usage.older_bytes + usage.part_bytes,
        tolerates: tolerates(voters.len()),
        replicas: reports
            .iter()
            .map(|status| model::Replica {
                enclosure: status.replica.get(),
                leader: status.leader.map(|leader| leader.get()),
                term: status.term,
                applied: status.applied,
            })
            .collect(),
    }
}

/// The display name of a metadata group.
pub fn group_name(id: u32) -> String {
    if id == PartitionId::ROOT.get() {
        "the root group".to_owned()
    } else {
        format!("partition {id}")
    }
}

/// Converts a volume to its API representation.
pub(crate) fn volume(view: &RootView, volume: &Volume) -> model::Volume {
    let Survival { missing, .. } = health::survival(&view.topology, volume);
    let member = |drive: &Option<enfilade_placement::DriveId>| {
        drive.map(|drive| model::Member {
            drive: drive.to_string(),
            enclosure: view
                .topology
                .enclosure_of(drive)
                .map(|enclosure| enclosure.id.get()),
        })
    };
    model::Volume {
        id: volume.id.get(),
        state: volume.state.into(),
        profile: volume.profile.to_string(),
        epoch: volume.epoch.get(),
        bytes: volume.bytes,
        violation: volume.violation,
        missing,
        members: volume.members.iter().map(member).collect(),
    }
}

#[cfg(test)]
mod tests;
