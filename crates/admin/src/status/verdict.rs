//! The findings that follow from the state of the cluster.

use enfilade_host::hardware;
use enfilade_host::plural::counted;
use enfilade_host::plural::duration;
use enfilade_host::run_file::ProcessState;
use enfilade_placement::units::ByteSize;
use enfilade_placement::{Drive, DriveState, Enclosure, EnclosureState, Profile};

use crate::model;
use crate::model::health::Finding;
use crate::model::recovery::RecoveryState;
use crate::model::states::DeviceRoom;
use crate::status::drives::DriveReports;
use crate::status::{Facts, group, group_name, word};
use crate::status::{codes, durability, ports, space};

/// The subject of a finding about an enclosure, as in events.
pub(super) fn enclosure_subject(id: impl std::fmt::Display) -> String {
    format!("enclosure {id}")
}

fn drive_subject(drive: &Drive) -> String {
    format!("drive {}", drive.id)
}

/// The faults that make the cluster unhealthy.
pub(super) fn failures(
    status: &model::Status,
    facts: &Facts,
    reports: &DriveReports<'_>,
    processes: &[model::Process],
) -> Vec<Finding> {
    let mut found = Vec::from_iter(processes.iter().filter_map(process_failure));
    let view = &facts.view;
    if let Some(space) = status.space.filter(|_| status.full) {
        let reason = space::full_while_down_reason(facts);
        let reason = reason.unwrap_or_else(|| space::full_reason(&space, &status.recovery));
        found.push(codes::CLUSTER_FULL.found(reason));
    }
    found.extend(status.unreachable_ports.iter().map(ports::finding));
    let unreported = facts.unreported.reasons(&view.topology).into_iter();
    found.extend(unreported.map(|reason| codes::DRIVES_UNREPORTED.found(reason)));
    let recovery = &status.recovery;
    if recovery.state == RecoveryState::Recovering {
        found.push(codes::RECOVERING.found(format!(
            "the cluster was restored from a backup and is read-only, with garbage collection \
             paused: {} of {} drives have reported their shards; run `enfilade meta restore \
             finish` to resume writes",
            recovery.drives_told, recovery.drives
        )));
    }
    for enclosure in view.topology.enclosures.values() {
        if enclosure.state != EnclosureState::Up {
            let reason = enclosure_reason(enclosure, facts);
            found.push(codes::ENCLOSURE_DOWN.of(enclosure_subject(enclosure.id), reason));
        }
    }
    for drive in view.topology.drives.values() {
        found.extend(drive_failures(drive, facts, reports));
    }
    found.extend(status.groups.iter().flat_map(group_failures));
    // The child of a split is not listed yet, but its keys are unavailable until it has a leader.
    let children = view.splits.values().map(|split| group(split.child, facts));
    let leaderless = children.filter(|it| !it.replicas.is_empty() && it.leader.is_none());
    found.extend(leaderless.map(|child| no_leader(&child)));
    found.extend(status.meta_devices.iter().flat_map(device_failures));
    let clocks = status.wrong_clocks.iter();
    found.extend(clocks.map(|clock| super::clocks::finding(clock, facts)));
    found.extend(data_failures(status));
    let doubts = facts.inspection.doubts(true);
    found.extend(doubts.map(|text| codes::DATA_IN_DOUBT.found(text)));
    let unreadable = enfilade_recovery::check::reason(&facts.documents, view);
    found
        .extend(unreadable.map(|(it, more)| codes::RESTORE_INCOMPLETE.found(it).with_detail(more)));
    found
}

fn no_leader(group: &model::Group) -> Finding {
    let name = group_name(group.id);
    codes::NO_LEADER.of(&name, format!("{name} has no leader"))
}

/// The faults of a metadata group.
fn group_failures(group: &model::Group) -> Vec<Finding> {
    let name = group_name(group.id);
    let mut found = Vec::from_iter(group.leader.is_none().then(|| no_leader(group)));
    for id in &group.catching_up {
        let problem =
            format!("the replica of {name} in enclosure {id} is catching up and does not vote yet");
        found.push(codes::REPLICA_CATCHING_UP.of(&name, problem));
    }
    for id in &group.silent {
        let problem = format!("the replica of {name} in enclosure {id} is not responding");
        let finding = codes::REPLICA_SILENT.of(&name, problem);
        found.push(finding.perhaps_due_to(enclosure_subject(id)));
    }
    found
}

/// The state of an enclosure that is not up, with the cause that its node gave or the next step.
fn enclosure_reason(enclosure: &Enclosure, facts: &Facts) -> String {
    let (id, state) = (enclosure.id, word(enclosure.state));
    // A node that its peers cannot reach reports this in the reason field of its healthy drives.
    let cause = facts.reports.iter().find(|report| {
        let beat = &report.beat;
        report.enclosure == id && beat.state == DriveState::Healthy && !beat.reason.is_empty()
    });
    match cause {
        Some(report) => format!("enclosure {id} is {state}: {}", report.beat.reason),
        None if enclosure.state == EnclosureState::Out => format!(
            "enclosure {id} is out: start it again, or run `enfilade enclosure remove {id}` when \
             its data has been rebuilt"
        ),
        None => format!("enclosure {id} is {state}"),
    }
}

/// The faults of volumes and of the data in them.
fn data_failures(status: &model::Status) -> Vec<Finding> {
    let mut found = Vec::new();
    let (volumes, missing) = (&status.volumes, &status.missing);
    if volumes.unreadable > 0 {
        let subject = counted(volumes.unreadable, "volume is", "volumes are");
        found.push(codes::VOLUMES_UNREADABLE.found(format!("{subject} unreadable")));
    }
    if volumes.partly_unreadable > 0 {
        let subject = counted(volumes.partly_unreadable, "volume is", "volumes are");
        found.push(codes::VOLUMES_PARTLY_UNREADABLE.found(format!(
            "at least {subject} partly unreadable: some stripes have too few intact fragments; \
             check cables and controllers, and bring absent drives back. The shards that hold \
             those stripes are neither moved nor compacted until they decode, their objects are \
             deleted, or `enfilade drive fail --force` gives a drive up"
        )));
    }
    if volumes.at_risk > 0 {
        let subject = counted(volumes.at_risk, "volume has", "volumes have");
        found.push(codes::VOLUMES_AT_RISK.found(format!("{subject} no redundancy left")));
    }
    if missing.shards > 0 {
        let subject = counted(
            missing.shards,
            "shard of a volume is",
            "shards of volumes are",
        );
        found.push(codes::SHARDS_MISSING.found(format!("{subject} missing")));
    }
    if missing.ranges > 0 {
        let subject = counted(
            missing.ranges,
            "range of fragments is",
            "ranges of fragments are",
        );
        let recovery = &status.recovery;
        let state =
            match recovery.state == RecoveryState::Recovering || recovery.kept_seconds.is_some() {
                true => "not yet compared since the restore, or missing or corrupt",
                false => "missing or corrupt",
            };
        found.push(codes::FRAGMENTS_MISSING.found(format!("{subject} {state}")));
    }
    let unclear = status.drives.samples.unclear;
    if unclear > 0 {
        let subject = counted(unclear, "blob is", "blobs are");
        found.push(codes::BLOBS_CORRUPT.found(format!(
            "ALARM: {subject} corrupt and the faulty fragments cannot be identified: see the node \
             logs for the blob ids"
        )));
    }
    let suspended = volumes.by_state.get("suspended").copied().unwrap_or(0);
    if suspended > 0 {
        let subject = counted(suspended, "volume is", "volumes are");
        found.push(codes::VOLUMES_SUSPENDED.found(format!("{subject} suspended")));
    }
    found
}

/// The faults of a metadata device (PROTOCOLS 8).
fn device_failures(device: &model::MetaDevice) -> Vec<Finding> {
    let (id, folder) = (device.enclosure, &device.folder);
    let mut found = Vec::new();
    if device.room == DeviceRoom::Full {
        let (percent, capacity) = (device.percent(), ByteSize::bytes(device.capacity));
        found.push(codes::METADATA_DEVICE_FULL.of(enclosure_subject(id), format!(
            "the metadata device of enclosure {id} is full ({percent} % of {capacity}, {folder}): \
             writes are refused until you delete objects, enlarge the device or move inline \
             objects to drives with `enfilade meta move-inline --days 0`"
        )));
    }
    if !device.failure.is_empty() {
        let why = &device.failure;
        found.push(codes::METADATA_DEVICE_FAILED.of(
            enclosure_subject(id),
            format!("the metadata replicas of enclosure {id} have stopped ({folder}): {why}"),
        ));
    }
    found
}

/// The faults of a drive.
fn drive_failures(drive: &Drive, facts: &Facts, reports: &DriveReports<'_>) -> Vec<Finding> {
    let id = drive.id;
    let prediction = device_warning(drive, facts).filter(|_| endangers_data(drive, facts));
    let prediction =
        prediction.map(|it| codes::DRIVE_PREDICTS_FAILURE.of(drive_subject(drive), it));
    let mut found = Vec::from_iter(prediction);
    if !matches!(drive.state, DriveState::Healthy | DriveState::Replaced) {
        let mut reason = format!(
            "{} is {}",
            facts.inventory.describe(drive),
            word(drive.state)
        );
        let why = reports.reason(drive);
        if !why.is_empty() {
            reason = format!("{reason}: {why}");
        }
        let code = match drive.state {
            DriveState::Full => codes::DRIVE_FULL,
            _ => codes::DRIVE_FAILED,
        };
        let finding = code.of(drive_subject(drive), reason);
        found.push(finding.perhaps_due_to(enclosure_subject(drive.enclosure)));
    }
    for twin in reports.twins(id) {
        found.push(codes::DRIVE_DUPLICATED.of(
            drive_subject(drive),
            format!("ALARM: two drives have the UUID {id}: {twin}"),
        ));
    }
    found
}

/// Whether a drive predicts its failure, and still holds shards.
fn endangers_data(drive: &Drive, facts: &Facts) -> bool {
    facts.inventory.predicts_failure(drive) && facts.tally.shards.contains_key(&drive.id)
}

/// The critical warning of a drive that is in service, with the next step.
fn device_warning(drive: &Drive, facts: &Facts) -> Option<String> {
    let (inventory, view) = (&facts.inventory, &facts.view);
    let words = hardware::warnings(inventory.critical_warning(drive)).join(", ");
    if words.is_empty() || !drive.state.is_served() {
        return None;
    }
    let (name, id) = (inventory.describe(drive), drive.id);
    if !inventory.predicts_failure(drive) {
        return Some(format!("{name} warns: {words}; check the cooling"));
    }
    let step = match (
        endangers_data(drive, facts),
        view.moves.leaving(&view.topology).contains(&id),
    ) {
        (false, true) => "it is empty and can be replaced".to_owned(),
        (true, true) => "it is being drained".to_owned(),
        (_, false) => format!("it is not being drained; see `enfilade plan drain --drive {id}`"),
    };
    Some(format!("{name} predicts its failure ({words}): {step}"))
}

/// The fault of a supervised process that is not running.
pub(super) fn process_failure(process: &model::Process) -> Option<Finding> {
    let model::Process { id, state, .. } = process;
    let problem = format!("the process of enclosure {id} is {}", word(state));
    (*state != ProcessState::Running)
        .then(|| codes::PROCESS_ENDED.of(enclosure_subject(id), problem))
}

/// The number of scrub periods after which an unscrubbed drive causes a warning.
const SCRUB_LATE: u64 = 2;

/// Metadata devices that are nearly full (PROTOCOLS 8).
fn tight_devices(status: &model::Status) -> impl Iterator<Item = Finding> {
    let tight = status.meta_devices.iter();
    let tight = tight.filter(|one| one.room == DeviceRoom::Tight);
    tight.map(|device| {
        let (id, folder, percent) = (device.enclosure, &device.folder, device.percent());
        let capacity = ByteSize::bytes(device.capacity);
        let problem = format!(
            "the metadata device of enclosure {id} is nearly full ({percent} % of {capacity}, \
             {folder}): small objects are now stored on drives, and writes are refused at 90 %; \
             move the existing ones with `enfilade meta move-inline --days 0`"
        );
        codes::METADATA_DEVICE_TIGHT.of(enclosure_subject(id), problem)
    })
}

/// Warnings for a cluster that tolerates fewer failures than its erasure code suggests.
fn durability_warnings(status: &model::Status, facts: &Facts) -> Vec<Finding> {
    let mut found = Vec::new();
    let m = facts.view.profile.map_or(0, Profile::m);
    let data = facts.tally.tolerance.map_or(m, |all| all.enclosures);
    let f = status.tolerance.f;
    let single = status.groups.iter().find(|group| group.voters.len() == 1);
    if let Some(id) = single
        .and_then(|group| group.voters.first())
        .filter(|_| f < m)
    {
        found.push(codes::LOW_DURABILITY.found(format!(
            "metadata has a single replica: losing enclosure {id} makes objects unavailable; \
             run {} metadata replicas on separate machines (`up` replicates only with --processes)",
            2 * m + 1
        )));
    } else if f < data {
        found.push(codes::LOW_DURABILITY.found(format!(
            "metadata tolerates the loss of {}, but data tolerates {data}: run {} metadata \
             replicas on separate machines to protect both equally",
            counted(f, "enclosure", "enclosures"),
            2 * data + 1
        )));
    }
    let durability = &status.durability;
    if !durability.limited_by.is_empty() {
        found.push(codes::LOW_DURABILITY.found(format!(
            "durability is limited to {:.2} nines: {}",
            durability.nines,
            durability.limited_by.join("; ")
        )));
    }
    found
}

/// Conditions that need attention but do not make the cluster unhealthy.
pub(super) fn warnings(
    status: &model::Status,
    facts: &Facts,
    reports: &DriveReports<'_>,
) -> Vec<Finding> {
    let mut found = Vec::new();
    if let Some(seconds) = status.recovery.kept_seconds {
        found.push(codes::RESTORE_KEEPS_DATA.found(format!(
            "the cluster was restored from a backup: unreferenced data stays on the drives for \
             another {}",
            duration(seconds)
        )));
    }
    for drive in facts.view.topology.drives.values() {
        let warning = device_warning(drive, facts).filter(|_| !endangers_data(drive, facts));
        found.extend(warning.map(|it| codes::DRIVE_WARNING.of(drive_subject(drive), it)));
        let scrub = reports.scrub(drive);
        let late = scrub.filter(|scrub| scrub.oldest > scrub.period.saturating_mul(SCRUB_LATE));
        if let Some(scrub) = late {
            found.push(codes::SCRUB_LATE.of(
                drive_subject(drive),
                format!(
                    "{} has data that has not been scrubbed for {}; the scrub period is {}",
                    facts.inventory.describe(drive),
                    duration(scrub.oldest),
                    duration(scrub.period)
                ),
            ));
        }
    }
    let wrong = status.drives.samples.wrong;
    if wrong > 0 {
        let subject = counted(wrong, "fragment was", "fragments were");
        found.push(codes::SILENT_CORRUPTION.found(format!(
            "{subject} silently corrupted before being checksummed: suspect faulty memory or a \
             software bug"
        )));
    }
    let shared = facts
        .inventory
        .shared_parts(&facts.view.topology)
        .into_iter();
    found.extend(shared.map(|text| codes::SHARED_HARDWARE.found(text)));
    let doubts = facts.inspection.doubts(false);
    found.extend(doubts.map(|text| codes::DATA_SET_ASIDE.found(text)));
    found.extend(tight_devices(status));
    found.extend(durability_warnings(status, facts));
    for group in &status.groups {
        if !group.moving_to.is_empty() {
            let name = group_name(group.id);
            found.push(
                codes::GROUP_CHANGING
                    .of(&name, format!("the replicas of {name} are being changed")),
            );
        }
        if let Some(child) = group.splitting {
            let name = group_name(group.id);
            found.push(codes::GROUP_CHANGING.of(
                &name,
                format!(
                    "{name} is being split: partition {child} takes over part of its key range"
                ),
            ));
        }
    }
    found.extend(super::weakened::warnings(&status.volumes, facts));
    found.extend(enclosure_warnings(status, facts));
    found
}

fn enclosure_warnings(status: &model::Status, facts: &Facts) -> Vec<Finding> {
    let mut found = Vec::new();
    if let Some(short) = durability::shortfall(&facts.view.topology, &facts.tally) {
        let (id, bytes) = (short.enclosure, ByteSize::bytes(short.bytes));
        found.push(codes::NO_ROOM_TO_REBUILD.found(format!(
            "if enclosure {id} failed, the others would lack {bytes} to rebuild its data: add \
             drives or delete objects"
        )));
    }
    for enclosure in &status.enclosures {
        if let Some(seconds) = enclosure.maintenance_seconds {
            let id = enclosure.id;
            let left = counted(seconds.div_ceil(60), "more minute", "more minutes");
            found.push(codes::MAINTENANCE.of(
                enclosure_subject(id),
                format!(
                    "enclosure {id} is under maintenance for {left}: its data is not rebuilt \
                 while it is down"
                ),
            ));
        }
    }
    found
}
