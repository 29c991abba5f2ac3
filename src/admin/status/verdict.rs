//! The reasons and warnings of the status, as shown to operators.

use enfilade_core::api::level::Level;
use enfilade_host::hardware;
use enfilade_host::plural::counted;
use enfilade_placement::units::ByteSize;
use enfilade_placement::{Drive, DriveState, Enclosure, EnclosureState, Profile};

use crate::model;
use crate::status::drives::DriveReports;
use crate::status::durability;
use crate::status::{Facts, duration, group, group_name, word};
use crate::status::{ports, space};

/// The faults that make the cluster unhealthy.
pub(super) fn reasons(
    status: &model::Status,
    facts: &Facts,
    reports: &DriveReports<'_>,
    processes: &[model::Process],
) -> Vec<String> {
    let mut reasons: Vec<String> = processes.iter().filter_map(process_reason).collect();
    let view = &facts.view;
    if let Some(space) = status.space.filter(|_| status.full) {
        let level = Level::new(view.level);
        let reason = space::full_while_down_reason(facts);
        reasons.push(reason.unwrap_or_else(|| space::full_reason(&space, level, &status.recovery)));
    }
    reasons.extend(status.unreachable_ports.iter().map(ports::reason));
    reasons.extend(facts.unreported.reasons(&view.topology));
    let recovery = &status.recovery;
    if recovery.state == "recovering" {
        reasons.push(format!(
            "the cluster was restored from a backup and is read-only, with garbage collection \
             paused: {} of {} drives have reported their shards; run `enfilade meta restore \
             finish` to resume writes",
            recovery.drives_told, recovery.drives
        ));
    }
    for enclosure in view.topology.enclosures.values() {
        if enclosure.state != EnclosureState::Up {
            reasons.push(enclosure_reason(enclosure, facts));
        }
    }
    for drive in view.topology.drives.values() {
        reasons.extend(drive_reasons(drive, facts, reports));
    }
    for group in &status.groups {
        let name = group_name(group.id);
        if group.leader.is_none() {
            reasons.push(format!("{name} has no leader"));
        }
        for id in &group.catching_up {
            reasons.push(format!(
                "the replica of {name} in enclosure {id} is catching up and does not vote yet"
            ));
        }
        for silent in &group.silent {
            reasons.push(format!(
                "the replica of {name} in enclosure {silent} is not responding"
            ));
        }
    }
    // The child of a split is not listed yet, but its keys are unavailable until it has a leader.
    let children = view.splits.values().map(|split| group(split.child, facts));
    for child in children.filter(|child| !child.replicas.is_empty() && child.leader.is_none()) {
        reasons.push(format!("{} has no leader", group_name(child.id)));
    }
    reasons.extend(status.meta_devices.iter().flat_map(device_reasons));
    reasons.extend(status.wrong_clocks.iter().map(super::clocks::reason));
    reasons.extend(data_reasons(status));
    reasons.extend(facts.inspection.doubts(true));
    reasons.extend(enfilade_recovery::check::reason(&facts.documents, view));
    reasons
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
fn data_reasons(status: &model::Status) -> Vec<String> {
    let mut reasons = Vec::new();
    let (volumes, missing) = (&status.volumes, &status.missing);
    if volumes.unreadable > 0 {
        let subject = counted(volumes.unreadable, "volume is", "volumes are");
        reasons.push(format!("{subject} unreadable"));
    }
    if volumes.partly_unreadable > 0 {
        let subject = counted(volumes.partly_unreadable, "volume is", "volumes are");
        reasons.push(format!(
            "at least {subject} partly unreadable: some stripes have too few intact fragments; \
             check cables and controllers, and bring absent drives back. The shards that hold \
             those stripes are neither moved nor compacted until they decode, their objects are \
             deleted, or `enfilade drive fail --force` gives a drive up"
        ));
    }
    if volumes.at_risk > 0 {
        let subject = counted(volumes.at_risk, "volume has", "volumes have");
        reasons.push(format!("{subject} no redundancy left"));
    }
    if missing.shards > 0 {
        let subject = counted(
            missing.shards,
            "shard of a volume is",
            "shards of volumes are",
        );
        reasons.push(format!("{subject} missing"));
    }
    if missing.ranges > 0 {
        let subject = counted(
            missing.ranges,
            "range of fragments is",
            "ranges of fragments are",
        );
        let recovery = &status.recovery;
        let state = match recovery.state == "recovering" || recovery.kept_seconds.is_some() {
            true => "not yet compared since the restore, or missing or corrupt",
            false => "missing or corrupt",
        };
        reasons.push(format!("{subject} {state}"));
    }
    let unclear = status.drives.samples.unclear;
    if unclear > 0 {
        let subject = counted(unclear, "blob is", "blobs are");
        reasons.push(format!(
            "ALARM: {subject} corrupt and the faulty fragments cannot be identified: see the node \
             logs for the blob ids"
        ));
    }
    let suspended = volumes.by_state.get("suspended").copied().unwrap_or(0);
    if suspended > 0 {
        let subject = counted(suspended, "volume is", "volumes are");
        reasons.push(format!("{subject} suspended"));
    }
    reasons
}

/// The faults of a metadata device (PROTOCOLS 8).
fn device_reasons(device: &model::MetaDevice) -> Vec<String> {
    let (id, folder) = (device.enclosure, &device.folder);
    let mut reasons = Vec::new();
    if device.room == "full" {
        let (percent, capacity) = (device.percent(), ByteSize::bytes(device.capacity));
        reasons.push(format!(
            "the metadata device of enclosure {id} is full ({percent} % of {capacity}, {folder}): \
             writes are refused until you delete objects, enlarge the device or move inline \
             objects to drives with `enfilade meta move-inline --days 0`"
        ));
    }
    if !device.failure.is_empty() {
        let why = &device.failure;
        reasons.push(format!(
            "the metadata replicas of enclosure {id} have stopped ({folder}): {why}"
        ));
    }
    reasons
}

/// The faults of a drive.
fn drive_reasons(drive: &Drive, facts: &Facts, reports: &DriveReports<'_>) -> Vec<String> {
    let (id, mut reasons) = (drive.id, Vec::new());
    reasons.extend(device_warning(drive, facts).filter(|_| endangers_data(drive, facts)));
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
        reasons.push(reason);
    }
    for twin in reports.twins(id) {
        reasons.push(format!("ALARM: two drives have the UUID {id}: {twin}"));
    }
    reasons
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

/// The reason for a supervised process that is not running.
pub(super) fn process_reason(process: &model::Process) -> Option<String> {
    let running = process.state == "running";
    (!running).then(|| {
        format!(
            "the process of enclosure {} is {}",
            process.id, process.state
        )
    })
}

/// The number of scrub periods after which an unscrubbed drive causes a warning.
const SCRUB_LATE: u64 = 2;

/// Metadata devices that are nearly full (PROTOCOLS 8).
fn tight_devices(status: &model::Status) -> impl Iterator<Item = String> {
    let tight = status.meta_devices.iter();
    let tight = tight.filter(|one| one.room == "tight");
    tight.map(|device| {
        let (id, folder, percent) = (device.enclosure, &device.folder, device.percent());
        let capacity = ByteSize::bytes(device.capacity);
        format!(
            "the metadata device of enclosure {id} is nearly full ({percent} % of {capacity}, \
             {folder}): small objects are now stored on drives, and writes are refused at 90 %; \
             move the existing ones with `enfilade meta move-inline --days 0`"
        )
    })
}

/// Warnings for a cluster that tolerates fewer failures than its erasure code suggests.
fn durability_warnings(status: &model::Status, facts: &Facts) -> Vec<String> {
    let mut warnings = Vec::new();
    let m = facts.view.profile.map_or(0, Profile::m);
    let data = facts.tally.tolerance.map_or(m, |all| all.enclosures);
    let f = status.tolerance.f;
    let single = status.groups.iter().find(|group| group.voters.len() == 1);
    if let Some(id) = single
        .and_then(|group| group.voters.first())
        .filter(|_| f < m)
    {
        warnings.push(format!(
            "metadata has a single replica: losing enclosure {id} makes objects unavailable; \
             run {} metadata replicas on separate machines (`up` replicates only with --processes)",
            2 * m + 1
        ));
    } else if f < data {
        warnings.push(format!(
            "metadata tolerates the loss of {}, but data tolerates {data}: run {} metadata \
             replicas on separate machines to protect both equally",
            counted(f, "enclosure", "enclosures"),
            2 * data + 1
        ));
    }
    let durability = &status.durability;
    if !durability.limited_by.is_empty() {
        warnings.push(format!(
            "durability is limited to {:.2} nines: {}",
            durability.nines,
            durability.limited_by.join("; ")
        ));
    }
    warnings
}

/// Conditions that need attention but do not make the cluster unhealthy.
pub(super) fn warnings(
    status: &model::Status,
    facts: &Facts,
    reports: &DriveReports<'_>,
) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(seconds) = status.recovery.kept_seconds {
        warnings.push(format!(
            "the cluster was restored from a backup: unreferenced data stays on the drives for \
             another {}",
            duration(seconds)
        ));
    }
    for drive in facts.view.topology.drives.values() {
        warnings.extend(device_warning(drive, facts).filter(|_| !endangers_data(drive, facts)));
        let scrub = reports.scrub(drive);
        let late = scrub.filter(|scrub| scrub.oldest > scrub.period.saturating_mul(SCRUB_LATE));
        if let Some(scrub) = late {
            warnings.push(format!(
                "{} has data that has not been scrubbed for {}; the scrub period is {}",
                facts.inventory.describe(drive),
                duration(scrub.oldest),
                duration(scrub.period)
            ));
        }
    }
    let wrong = status.drives.samples.wrong;
    if wrong > 0 {
        let subject = counted(wrong, "fragment was", "fragments were");
        warnings.push(format!(
            "{subject} silently corrupted before being checksummed: suspect faulty memory or a \
             software bug"
        ));
    }
    warnings.extend(facts.inventory.shared_parts(&facts.view.topology));
    warnings.extend(facts.inspection.doubts(false));
    warnings.extend(tight_devices(status));
    warnings.extend(durability_warnings(status, facts));
    for group in &status.groups {
        if !group.moving_to.is_empty() {
            let name = group_name(group.id);
            warnings.push(format!("the replicas of {name} are being changed"));
        }
        if let Some(child) = group.splitting {
            let name = group_name(group.id);
            warnings.push(format!(
                "{name} is being split: partition {child} takes over part of its key range"
            ));
        }
    }
    warnings.extend(super::weakened::warnings(&status.volumes, facts));
    if let Some(short) = durability::shortfall(&facts.view.topology, &facts.tally) {
        let (id, bytes) = (short.enclosure, ByteSize::bytes(short.bytes));
        warnings.push(format!(
            "if enclosure {id} failed, the others would lack {bytes} to rebuild its data: add \
             drives or delete objects"
        ));
    }
    for enclosure in &status.enclosures {
        if let Some(seconds) = enclosure.maintenance_seconds {
            let id = enclosure.id;
            let left = counted(seconds.div_ceil(60), "more minute", "more minutes");
            warnings.push(format!(
                "enclosure {id} is under maintenance for {left}: its data is not rebuilt \
                 while it is down"
            ));
        }
    }
    warnings
}
