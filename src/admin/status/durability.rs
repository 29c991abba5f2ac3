//! Estimates durability from the configured failure rates and the measured repair rate.

use std::collections::BTreeSet;

use enfilade_core::api::root::RootView;
use enfilade_placement::durability::{self, Hardware, Layout, Rates};
use enfilade_placement::liveness::{Shortfall, largest_loss};
use enfilade_placement::replicas::tolerates;
use enfilade_placement::{EnclosureId, Topology};

use super::tally::Tally;
use crate::model;

/// The delay from an enclosure or drive failure to the start of its rebuild, in hours: the default
/// timeout for `out`.
const WAIT_HOURS: f64 = 1.0 / 6.0;

/// Estimates durability with the rates in `view`. `tally` must have been computed on `topology`.
pub(crate) fn durability(
    view: &RootView,
    topology: &Topology,
    hardware: &Hardware,
    tally: &Tally,
) -> model::Durability {
    let repair_rate = repair_rate(view, topology);
    let all: u64 = tally.shards.values().map(|(_, bytes)| bytes).sum();
    let rates = rates(view, all / present(topology), repair_rate);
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
        repair_rate,
        repair_measured: view.moves.repair_rate > 0,
        repair_hours: (rates.repair_hours * 1000.0).round() / 1000.0,
    }
}

/// The number of drives that are present, and at least 1.
pub(super) fn present(topology: &Topology) -> u64 {
    let drives = topology.drives.keys();
    drives.filter(|id| topology.is_present(**id)).count().max(1) as u64
}

/// The cluster's repair rate in bytes per second: as measured, or else as configured.
pub(super) fn repair_rate(view: &RootView, topology: &Topology) -> u64 {
    match view.moves.repair_rate {
        0 => view.tuning.repair_rate.saturating_mul(present(topology)),
        measured => measured,
    }
}

/// The configured failure rates, and the time to rebuild a drive that holds `drive_bytes`.
pub(super) fn rates(view: &RootView, drive_bytes: u64, repair_rate: u64) -> Rates {
    Rates {
        drive_a_year: f64::from(view.tuning.drive_failures) / 1e6,
        enclosure_a_year: f64::from(view.tuning.enclosure_losses) / 1e6,
        repair_hours: Rates::repair_hours(drive_bytes, repair_rate as f64, WAIT_HOURS),
    }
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
    let m = view.profile.map_or(0, enfilade_placement::Profile::m);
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
