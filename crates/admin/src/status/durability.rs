//! Estimates durability from the configured failure rates and the speed of repair.

use std::collections::{BTreeMap, BTreeSet};

use enfilade_host::limits::Limits;
use enfilade_meta::api::root::RootView;
use enfilade_placement::durability::{self, Hardware, Layout, Rates};
use enfilade_placement::liveness::{Shortfall, largest_loss};
use enfilade_placement::rebuild::{LINK_ASSUMED, RebuildSpeed, RebuildTimes};
use enfilade_placement::replicas::tolerates;
use enfilade_placement::{EnclosureId, Profile, Topology};

use super::tally::Tally;
use crate::model;

/// Estimates durability with the rates in `view`. `tally` must have been computed on `topology`.
pub(crate) fn durability(
    view: &RootView,
    topology: &Topology,
    hardware: &Hardware,
    tally: &Tally,
) -> model::Durability {
    let drives = present(topology);
    let all: u64 = tally.shards.values().map(|(_, bytes)| bytes).sum();
    let drive_bytes = all / drives.iter().sum::<usize>().max(1) as u64;
    // The widest code that is in use takes longest.
    let profiles = tally
        .kinds
        .keys()
        .map(|kind| kind.profile)
        .chain(view.profile);
    let Some(widest) = profiles.max_by_key(|profile| profile.k()) else {
        return model::Durability::default();
    };
    let times = rebuild_speed(view).times(widest, &drives, drive_bytes);
    let rates = rates(view, times);
    let found = tally.layouts.durability(rates);
    let rounded = |nines: f64| (nines * 100.0).round() / 100.0;
    let groups: BTreeSet<_> = view.groups().map(|id| view.replicas_of(id)).collect();
    let groups = groups.into_iter().filter(|replicas| !replicas.is_empty());
    let loss = |replicas| {
        durability::annual_loss(&Layout::of_replicas(topology, hardware, replicas), rates)
    };
    let worst = groups.map(|replicas| (loss(replicas), replicas));
    let worst = worst.max_by(|a, b| a.0.total_cmp(&b.0));
    // An object is lost with its fragments or with its metadata.
    let metadata = worst.map_or(0.0, |(loss, _)| loss);
    let mut limited_by = shared_hardware(topology, hardware);
    limited_by.extend(worst.and_then(|(_, replicas)| weak_metadata(view, hardware, replicas)));
    model::Durability {
        nines: rounded(durability::nines(found.annual_loss.max(metadata))),
        worst_volume_nines: rounded(durability::nines(found.worst_volume.max(metadata))),
        metadata_nines: worst.map(|(loss, _)| rounded(durability::nines(loss))),
        limited_by,
        drive_failures: rates.drive_a_year,
        enclosure_losses: rates.enclosure_a_year,
        repair_rate: times.rate,
        repair_measured: view.moves.repair_rate > 0,
        repair_hours: (rates.repair_hours * 1000.0).round() / 1000.0,
        enclosure_repair_hours: (times.enclosure_hours * 1000.0).round() / 1000.0,
    }
}

/// The speed at which the scheduler rebuilds lost shards.
pub fn rebuild_speed(view: &RootView) -> RebuildSpeed {
    let limits = Limits::of_process();
    let ceiling = view.tuning.pace_ceiling.max(limits.node.rebuild_rate.get());
    RebuildSpeed {
        per_drive: view.tuning.repair_rate.min(ceiling),
        ceiling,
        drives_max: u64::from(limits.meta.keeper.moves_at_once),
        measured: Some(view.moves.repair_rate).filter(|rate| *rate > 0),
        link: LINK_ASSUMED,
        shard_bytes: view.volume_target,
    }
}

/// The configured annual failure rates of a drive and of an enclosure.
pub fn failure_rates(view: &RootView) -> (f64, f64) {
    let annual = |millionths: u32| f64::from(millionths) / 1e6;
    (
        annual(view.tuning.drive_failures),
        annual(view.tuning.enclosure_losses),
    )
}

/// The configured failure rates, with the mean repair time of the losses that they cause.
pub(super) fn rates(view: &RootView, times: RebuildTimes) -> Rates {
    let (drives, enclosures) = failure_rates(view);
    times.rates(drives, enclosures)
}

/// The number of present drives in each enclosure that has any.
pub(super) fn present(topology: &Topology) -> Vec<usize> {
    let mut counts = BTreeMap::<EnclosureId, usize>::new();
    for drive in topology.drives.values() {
        if topology.is_present(drive.id) {
            *counts.entry(drive.enclosure).or_default() += 1;
        }
    }
    counts.into_values().collect()
}

/// Describes the drives that share devices and the enclosures that share machines.
pub(super) fn shared_hardware(topology: &Topology, hardware: &Hardware) -> Vec<String> {
    let drives = topology
        .drives
        .keys()
        .filter(|id| topology.is_present(**id));
    let devices = sharing(drives.map(|id| hardware.device(*id)), "drives", "device");
    let enclosures = topology.enclosures.keys().map(|id| hardware.machine(*id));
    let machines = sharing(enclosures, "enclosures", "machine");
    devices.into_iter().chain(machines).collect()
}

/// Explains why a group tolerates fewer failures than the erasure code, if it does.
fn weak_metadata(view: &RootView, hardware: &Hardware, replicas: &[EnclosureId]) -> Option<String> {
    let m = view.profile.map_or(0, Profile::m);
    match replicas.len() {
        1 => Some("the metadata has only 1 replica".to_owned()),
        count if tolerates(count) < m => Some(format!("the metadata has only {count} replicas")),
        _ => {
            let machines = replicas.iter().map(|id| hardware.machine(*id));
            sharing(machines, "metadata replicas", "machine")
        }
    }
}

/// For example "24 drives share 1 device"; none when each known place is used once.
fn sharing(places: impl Iterator<Item = Option<usize>>, what: &str, place: &str) -> Option<String> {
    let places: Vec<usize> = places.flatten().collect();
    let distinct = places.iter().collect::<BTreeSet<_>>().len();
    let plural = if distinct == 1 { "" } else { "s" };
    let count = places.len();
    (distinct < count).then(|| format!("{count} {what} share {distinct} {place}{plural}"))
}

/// The enclosure whose data would not fit on the others if it were lost (PROTOCOLS 15).
pub(crate) fn shortfall(topology: &Topology, tally: &Tally) -> Option<Shortfall> {
    largest_loss(topology, |drive| tally.bytes_on(drive))
}

/// Formats the estimate and its inputs.
pub fn describe(durability: &model::Durability) -> String {
    let rate = enfilade_placement::units::ByteSize::bytes(durability.repair_rate);
    let how = match durability.repair_measured {
        true => "measured",
        false => "assumed",
    };
    format!(
        "{:.2} nines per year (annual failure rate: drives {} %, enclosures {} %; repair at \
         {rate}/s, {how})",
        durability.nines,
        percent(durability.drive_failures),
        percent(durability.enclosure_losses),
    )
}

/// Converts a fraction to percent, rounded to four decimals.
fn percent(share: f64) -> f64 {
    (share * 1e6).round() / 1e4
}
