//! Formats admin API responses as text.

mod table;

use std::collections::BTreeMap;
use std::fmt::Write as _;

use enfilade_admin::model::classes::Stranded;
use enfilade_admin::model::directory::ProcessVersion;
use enfilade_admin::model::states::EnclosureStatus;
use enfilade_admin::model::{
    BucketUsage, Drive, Enclosure, Fault, Group, Scrub, Space, Status, Volume,
};
use enfilade_admin::status::{durability, group_name, word};
use enfilade_host::plural::duration;
use enfilade_placement::units::ByteSize;

pub use self::table::table;

/// Beyond this number, `status` lists only the faulty enclosures and partitions.
const LISTED_MAX: usize = 8;

/// The text of `enfilade status`. Unless `is_whole`, it has a line for each cause.
pub(crate) fn status(status: &Status, is_whole: bool) -> String {
    let mut text = String::new();
    for (name, value) in crate::cluster::verdict::lines(status, is_whole) {
        line(&mut text, name, &value);
    }
    if !status.metadata {
        versions(&mut text, &status.processes, is_whole);
        return text;
    }
    let default = status.classes.iter().find(|class| class.default);
    let profile = default.map_or(&status.profile, |class| &class.profile);
    line(
        &mut text,
        "cluster",
        &format!("{}, profile {profile}", status.cluster),
    );
    if let Some(survives) = status.survives {
        line(&mut text, "may lose", &survives.to_string());
    }
    line(&mut text, "survives", &survives(status));
    for chain in &status.chains {
        let enclosures: Vec<String> = chain.enclosures.iter().map(u32::to_string).collect();
        let kind = if chain.closed { "ring" } else { "chain" };
        let inside = enclosures.join(" - ");
        line(
            &mut text,
            &format!("{kind} {}", chain.id),
            &format!("enclosures {inside}"),
        );
    }
    capacity(&mut text, status);
    data(&mut text, status);
    let fullest = status.meta_devices.iter().max_by_key(|one| one.percent());
    if let Some(device) = fullest {
        let (capacity, percent) = (ByteSize::bytes(device.capacity), device.percent());
        let (id, folder) = (device.enclosure, &device.folder);
        let what = format!("{percent} % of {capacity} in use at enclosure {id} ({folder})");
        line(&mut text, "metadata", &what);
    }
    leaders(&mut text, status, is_whole);
    versions(&mut text, &status.processes, is_whole);
    let mut listed = status.enclosures.clone();
    if !is_whole && listed.len() > LISTED_MAX {
        listed.retain(|one| one.state != EnclosureStatus::Up || one.drives_healthy < one.drives);
        listed.truncate(LISTED_MAX);
    }
    if !listed.is_empty() {
        text.push('\n');
        text.push_str(&enclosures(&listed));
    }
    // The lines above describe a cluster that has only the built-in class.
    if status.classes.len() > 1 {
        text.push('\n');
        text.push_str(&crate::bucket::class::format_classes(&status.classes));
    }
    text.push_str(&crate::bucket::class::format_suggestions(
        &status.class_suggestions,
    ));
    text
}

/// Appends one row for each build, with the processes that run it. A large cluster with one build
/// gets one line.
fn versions(text: &mut String, processes: &[ProcessVersion], is_whole: bool) {
    let known = processes
        .iter()
        .filter_map(|it| it.version.as_ref().zip(it.commit.as_ref()));
    let known = Vec::from_iter(known);
    if let [(version, commit), rest @ ..] = &known[..]
        && rest.iter().all(|other| *other == known[0])
        && processes.len() > LISTED_MAX
        && !is_whole
    {
        let (count, all) = (known.len(), processes.len());
        return line(
            text,
            "version",
            &format!("{version} ({commit}) on {count} of {all} processes"),
        );
    }
    let mut builds: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for one in processes {
        let build = match (&one.version, &one.commit) {
            (Some(version), Some(commit)) => format!("{version} ({commit})"),
            _ => "unknown: not responding, or 0.1.0".to_owned(),
        };
        builds.entry(build).or_default().push(match one.enclosure {
            Some(id) => format!("enclosure {id}"),
            None => format!("{} {}", word(one.role), one.address),
        });
    }
    if builds.is_empty() {
        return;
    }
    let mut rows = vec![vec!["VERSION".to_owned(), "PROCESSES".to_owned()]];
    for (build, names) in builds {
        rows.push(vec![build, names.join(", ")]);
    }
    text.push('\n');
    text.push_str(&table(&rows));
}

/// How many more losses the cluster survives now.
fn survives(status: &Status) -> String {
    let designed = status.tolerance;
    let left = status.tolerance_left.unwrap_or(designed);
    if left == designed {
        let (m, f) = (designed.m, designed.f);
        return format!("m = {m} lost shards per volume, f = {f} lost metadata replicas");
    }
    format!(
        "{} more lost shards per volume ({} when healthy), {} more lost metadata replicas ({} \
         when healthy)",
        left.m, designed.m, left.f, designed.f
    )
}

/// The cells under USED, FREE, USABLE and RECLAIMABLE.
fn space_cells(space: Option<Space>) -> [String; 4] {
    let bytes = space.map(|one| [one.used, one.free, one.usable, one.reclaimable]);
    bytes.map_or_else(
        || ["-"; 4].map(str::to_owned),
        |bytes| bytes.map(|bytes| ByteSize::bytes(bytes).to_string()),
    )
}

/// Appends the lines on drives and space.
fn capacity(text: &mut String, status: &Status) {
    let drives = &status.drives;
    let conditions = counted(drives.by_state.iter());
    let capacity = ByteSize::bytes(drives.capacity);
    line(
        text,
        "drives",
        &format!("{} ({conditions}), {capacity}", drives.total),
    );
    if let Some(Space { retained, .. }) = status.space {
        let [used, free, usable, reclaimable] = space_cells(status.space);
        let space = format!(
            "{used} used, {free} free, {usable} usable for objects, {reclaimable} reclaimable"
        );
        let retained = match retained {
            0 => String::new(),
            bytes => format!(" ({} of it retained for reads)", ByteSize::bytes(bytes)),
        };
        line(text, "space", &(space + &retained));
    }
    if let Some(growth) = status.growth.filter(|_| !status.full) {
        line(text, "growth", &growth.to_string());
    }
    if let Some(stranded) = &status.stranded {
        line(text, "stranded", &stranded_line(stranded));
    }
    if let Some(scrub) = &drives.scrub {
        line(text, "scrub", &scrub_line(scrub));
        let samples = &drives.samples;
        let found = format!(
            "{} blobs verified, {} corrupt fragments, {} unrepairable blobs",
            samples.decoded, samples.wrong, samples.unclear
        );
        line(text, "samples", &found);
    }
}

/// Appends the lines on volumes, missing data and backups.
fn data(text: &mut String, status: &Status) {
    let volumes = &status.volumes;
    let stripes = match (volumes.partly_unreadable, volumes.in_doubt) {
        (0, 0) => String::new(),
        (0, doubted) => format!("; at least {doubted} in doubt"),
        (lost, 0) => format!("; at least {lost} PARTLY UNREADABLE"),
        (lost, doubted) => format!("; at least {lost} PARTLY UNREADABLE and {doubted} in doubt"),
    };
    line(
        text,
        "volumes",
        &format!(
            "{} ({}): {} whole, {} degraded, {} at risk, {} unreadable{stripes}",
            volumes.total,
            counted(volumes.by_state.iter()),
            volumes.whole,
            volumes.degraded,
            volumes.at_risk,
            volumes.unreadable
        ),
    );
    let missing = &status.missing;
    line(
        text,
        "missing",
        &format!(
            "{} whole shards (at most {}), {} ranges of fragments",
            missing.shards,
            ByteSize::bytes(missing.shard_bytes),
            missing.ranges
        ),
    );
    line(
        text,
        "durability",
        &durability::describe(&status.durability),
    );
    if let Some(backups) = &status.backups {
        line(text, "backups", &backups.to_string());
    }
}

fn stranded_line(stranded: &Stranded) -> String {
    let ids = Vec::from_iter(stranded.enclosures.iter().map(u32::to_string));
    let noun = if ids.len() == 1 {
        "enclosure"
    } else {
        "enclosures"
    };
    let (bytes, ids) = (ByteSize::bytes(stranded.bytes), ids.join(", "));
    format!(
        "{bytes} of free space in {noun} {ids} cannot be written; {}",
        stranded.remedy
    )
}

/// Formats the scrub progress of the drive that is furthest behind.
fn scrub_line(scrub: &Scrub) -> String {
    let complete = match scrub.complete {
        Some(age) => format!("all data verified within the last {}", duration(age)),
        None if scrub.oldest == 0 => "no data yet".to_owned(),
        None => format!("first pass incomplete after {}", duration(scrub.oldest)),
    };
    let (period, percent) = (duration(scrub.period), scrub.percent);
    format!("{complete}; the slowest drive is {percent} % up to date (period {period})")
}

/// Appends one line per metadata group, with its leader.
fn leaders(text: &mut String, status: &Status, is_whole: bool) {
    if !is_whole && status.groups.len() > LISTED_MAX {
        let led = status
            .groups
            .iter()
            .filter(|it| it.leader.is_some())
            .count();
        let summary = format!("{led} of {} have a leader", status.groups.len());
        return line(text, "groups", &summary);
    }
    for group in &status.groups {
        let leader = group
            .leader
            .map_or("no leader".to_owned(), |id| format!("led by {id}"));
        let answering = group.voters.len() - group.silent.len();
        let name = group_name(group.id);
        let voters = group.voters.len();
        line(
            text,
            name.trim_start_matches("the "),
            &format!(
                "{leader}, {answering} of {voters} replicas responding, term {}",
                group.term
            ),
        );
    }
}

/// The text of `enfilade enclosure list`.
pub(crate) fn enclosures(enclosures: &[Enclosure]) -> String {
    let header = [
        "ENCLOSURE",
        "HOST",
        "CHAIN",
        "STATE",
        "DRIVES",
        "CAPACITY",
        "USED",
        "FREE",
        "USABLE",
        "RECLAIMABLE",
        "SHARDS",
        "META",
        "PROCESS",
    ];
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    for enclosure in enclosures {
        let process = enclosure
            .process
            .as_ref()
            .map_or_else(String::new, |process| {
                let pid = process.pid.map(|pid| format!(" {pid}")).unwrap_or_default();
                format!("{}{pid}", word(process.state))
            });
        let [used, free, usable, reclaimable] = space_cells(enclosure.space);
        rows.push(vec![
            enclosure.id.to_string(),
            enclosure.host.clone().unwrap_or_else(|| "-".to_owned()),
            format!("{}.{}", enclosure.chain, enclosure.position),
            enclosure.state.to_string(),
            format!("{}/{}", enclosure.drives_healthy, enclosure.drives),
            ByteSize::bytes(enclosure.capacity).to_string(),
            used,
            free,
            usable,
            reclaimable,
            enclosure.shards.to_string(),
            if enclosure.meta { "yes" } else { "no" }.to_owned(),
            process,
        ]);
    }
    table(&rows)
}

/// The text of `enfilade drive list`.
pub(crate) fn drives(drives: &[Drive]) -> String {
    let header = [
        "DRIVE",
        "PLACE",
        "HOST",
        "FOLDER",
        "STATE",
        "CAPACITY",
        "USED",
        "FREE",
        "USABLE",
        "RECLAIMABLE",
        "SHARDS",
        "ATTACHED",
        "SCRUBBED",
        "LABEL",
        "BAY",
        "SERIAL",
        "MODEL",
        "HEALTH",
        "WHY",
    ];
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    for drive in drives {
        let [used, free, usable, reclaimable] = space_cells(drive.space);
        let device = drive.hardware.clone().unwrap_or_default();
        let [bay, serial, model] = [device.bay, device.serial, device.model]
            .map(|text| text.unwrap_or_else(|| "unknown".to_owned()));
        rows.push(vec![
            drive.id.clone(),
            format!("{}.{}", drive.enclosure, drive.slot),
            drive.host.clone().unwrap_or_else(|| "-".to_owned()),
            drive.folder.clone().unwrap_or_else(|| "-".to_owned()),
            drive_state(drive),
            ByteSize::bytes(drive.capacity).to_string(),
            used,
            free,
            usable,
            reclaimable,
            drive.shards.to_string(),
            enfilade_host::plural::counted(drive.generation, "time", "times"),
            drive.scrub.as_ref().map_or("-".to_owned(), scrubbed),
            drive.label.clone().unwrap_or_else(|| "-".to_owned()),
            bay,
            serial,
            model,
            drive.health.map_or("-".to_owned(), |health| {
                format!(
                    "wear {} %, spare {} %, {} C, {}",
                    health.wear_percent,
                    health.spare_percent,
                    health.temperature_celsius,
                    enfilade_host::plural::counted(
                        health.media_errors,
                        "media error",
                        "media errors"
                    )
                )
            }),
            why(drive),
        ]);
    }
    table(&rows)
}

/// A drive's state, and whether it is absent or drained.
fn drive_state(drive: &Drive) -> String {
    let drain = match drive.shards {
        0 => "drained",
        _ => "draining",
    };
    let state = &drive.state;
    match (drive.present, drive.draining) {
        (true, false) => state.to_string(),
        (true, true) => format!("{state} ({drain})"),
        (false, false) => format!("{state} (absent)"),
        (false, true) => format!("{state} (absent, {drain})"),
    }
}

/// Formats the age of a drive's last full scrub, and the share that is up to date.
fn scrubbed(scrub: &Scrub) -> String {
    match scrub.complete {
        Some(age) => format!("{} ago, {} %", duration(age), scrub.percent),
        None => format!("never, {} % not due", scrub.percent),
    }
}

/// The cause of a drive's state, and any alarms about duplicate UUIDs.
fn why(drive: &Drive) -> String {
    let twins = drive.twins.iter();
    let twins = twins.map(|twin| format!("ALARM: another drive has the same UUID: {twin}"));
    let reason = Some(drive.reason.clone()).filter(|reason| !reason.is_empty());
    let all: Vec<String> = reason
        .into_iter()
        .chain(drive.warnings.clone())
        .chain(twins)
        .collect();
    all.join("; ")
}

/// The text of `enfilade volume list`.
pub(crate) fn volumes(volumes: &[Volume]) -> String {
    let header = [
        "VOLUME",
        "STATE",
        "PROFILE",
        "EPOCH",
        "BYTES",
        "MISSING",
        "ENCLOSURES",
    ];
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    for volume in volumes {
        let place = |member: &Option<enfilade_admin::model::Member>| {
            let enclosure = member.as_ref().and_then(|member| member.enclosure);
            enclosure.map_or("-".to_owned(), |id| id.to_string())
        };
        let places: Vec<String> = volume.members.iter().map(place).collect();
        rows.push(vec![
            volume.id.to_string(),
            volume.state.to_string(),
            volume.profile.clone(),
            volume.epoch.to_string(),
            ByteSize::bytes(volume.bytes).to_string(),
            volume.missing.len().to_string(),
            places.join(" "),
        ]);
    }
    table(&rows)
}

/// The text of `enfilade partition list`.
pub(crate) fn groups(groups: &[Group]) -> String {
    let header = [
        "GROUP",
        "FROM",
        "TO",
        "EPOCH",
        "LEADER",
        "VOTERS",
        "LEARNERS",
        "MOVES TO",
        "SPLITS INTO",
        "OBJECTS",
        "BYTES",
    ];
    let list = |ids: &[u32]| {
        let ids: Vec<String> = ids.iter().map(u32::to_string).collect();
        if ids.is_empty() {
            "-".to_owned()
        } else {
            ids.join(" ")
        }
    };
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    for group in groups {
        let end = |name: &String| match name.is_empty() {
            true => "-".to_owned(),
            false => name.clone(),
        };
        let bytes = u64::try_from(group.bytes).unwrap_or(0);
        rows.push(vec![
            match group.id {
                0 => "root".to_owned(),
                id => id.to_string(),
            },
            end(&group.range.0),
            end(&group.range.1),
            group.epoch.to_string(),
            group.leader.map_or("-".to_owned(), |id| id.to_string()),
            list(&group.voters),
            list(&group.learners),
            list(&group.moving_to),
            list(group.splitting.as_slice()),
            group.objects.to_string(),
            ByteSize::bytes(bytes).to_string(),
        ]);
    }
    table(&rows)
}

fn line(text: &mut String, name: &str, value: &str) {
    let _ = writeln!(text, "{name:<12} {}", printable(value));
}

/// Escapes the characters with which text could control a terminal, break a line or reorder it.
pub fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match is_unprintable(c) {
            true => escaped.extend(c.escape_default()),
            false => escaped.push(c),
        }
    }
    escaped
}

/// Like [`printable`], for JSON text. The encoder escapes only the ASCII control characters.
pub(super) fn printable_json(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for c in json.chars() {
        match c != '\n' && is_unprintable(c) {
            true => escaped.push_str(&format!("\\u{:04x}", u32::from(c))),
            false => escaped.push(c),
        }
    }
    escaped
}

fn is_unprintable(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn counted<'a>(counts: impl Iterator<Item = (&'a String, &'a usize)>) -> String {
    let parts: Vec<String> = counts
        .map(|(state, count)| format!("{count} {state}"))
        .collect();
    if parts.is_empty() {
        "none".to_owned()
    } else {
        parts.join(", ")
    }
}

/// The text of `enfilade volume ledger`.
pub(crate) fn ledger(faults: &[Fault]) -> String {
    let head = ["VOLUME", "MEMBER", "BLOB", "STRIPES"].map(str::to_owned);
    let mut rows = vec![head.to_vec()];
    rows.extend(faults.iter().map(|fault| {
        let stripes = fault.stripes.map(|(first, last)| format!("{first}-{last}"));
        vec![
            fault.volume.to_string(),
            fault.member.to_string(),
            fault.blob.clone().unwrap_or_else(|| "all".to_owned()),
            stripes.unwrap_or_else(|| "all".to_owned()),
        ]
    }));
    table(&rows)
}

/// The text of `enfilade bucket du`.
pub(crate) fn usage(usage: &BucketUsage) -> String {
    let row = |what: &str, count: i64, bytes: Option<i64>| {
        let bytes = bytes.map_or(String::new(), |bytes| format!("{bytes} bytes"));
        vec![what.to_owned(), count.to_string(), bytes]
    };
    table(&[
        row("objects", usage.objects, Some(usage.bytes)),
        row(
            "older versions",
            usage.older_versions,
            Some(usage.older_bytes),
        ),
        row("delete markers", usage.delete_markers, None),
        row("open uploads", usage.uploads, None),
        row("uploaded parts", usage.parts, Some(usage.part_bytes)),
    ])
}

#[cfg(test)]
mod tests {
    use enfilade_admin::model::states::DeviceRoom;
    use enfilade_admin::model::{MetaDevice, Tolerance};
    use enfilade_admin::status::unknown;

    use super::*;

    #[test]
    fn a_degraded_status_shows_the_drives_the_tolerance_and_the_fullest_device() {
        let mut degraded = Status {
            metadata: true,
            tolerance: Tolerance { m: 2, f: 2 },
            tolerance_left: Some(Tolerance { m: 0, f: 1 }),
            meta_devices: [100, 900]
                .map(|mib| MetaDevice {
                    enclosure: 1,
                    folder: "/srv/meta".to_owned(),
                    capacity: 1 << 30,
                    used: mib << 20,
                    reserve: 0,
                    reserved: 0,
                    room: DeviceRoom::Ample,
                    failure: String::new(),
                })
                .into(),
            ..Status::default()
        };
        degraded.drives.total = 6;
        (
            degraded.volumes.partly_unreadable,
            degraded.volumes.in_doubt,
        ) = (2, 3);
        degraded.drives.by_state = [("healthy".into(), 4), ("unreachable".into(), 2)].into();
        let text = status(&degraded, false);
        for line in [
            "6 (4 healthy, 2 unreachable)",
            "0 more lost shards per volume (2 when healthy), 1 more lost metadata replicas",
            "at least 2 PARTLY UNREADABLE and 3 in doubt",
            "87 % of 1.0 GiB in use",
        ] {
            assert!(text.contains(line), "{text}");
        }
    }

    #[test]
    fn a_status_without_metadata_shows_the_reasons_and_invents_nothing() {
        let text = status(&unknown("it is away", &[]), false);
        assert!(
            text.contains("NOT HEALTHY") && text.contains("it is away"),
            "{text}"
        );
        assert!(!text.contains("volumes"), "{text}");
    }
}
