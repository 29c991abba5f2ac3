//! `enfilade size`: the space, tolerance and rebuild times of a cluster that does not exist yet.

use anyhow::{Result, ensure};
use clap::Args;
use enfilade_admin::status::durability::{failure_rates, rebuild_speed};
use enfilade_host::limits::{Deployment, LimitOverrides, Limits};
use enfilade_host::memory::node_bounds;
use enfilade_host::plural::counted;
use enfilade_meta::api::level::Level;
use enfilade_meta::api::root::RootView;
use enfilade_placement::Profile;
use enfilade_placement::rebuild::RebuildSpeed;
use enfilade_placement::sizing::{Proposal, Sizing};
use enfilade_placement::units::ByteSize;
use serde::Serialize;

use crate::commands::say;
use crate::render::table;

/// The largest drive that is sized. The sum over all drives then fits into 64 bits.
const CAPACITY_MAX: u64 = 500_000_000_000_000;

/// Flags of `size`.
#[derive(Debug, Clone, Args)]
pub struct SizeArgs {
    /// Number of enclosures.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=200))]
    enclosures: u16,
    /// Number of drives in an enclosure. A list gives each its own; the last applies to the rest.
    #[arg(
        long,
        value_name = "N,...",
        value_delimiter = ',',
        default_value = "24"
    )]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=128))]
    drives: Vec<u32>,
    /// Capacity of a drive, or a list as for --drives.
    #[arg(
        long,
        value_name = "SIZE,...",
        value_delimiter = ',',
        default_value = "30TB"
    )]
    capacity: Vec<ByteSize>,
    /// Speed of an enclosure's link, in Gbit/s.
    #[arg(long, value_name = "GBIT", default_value = "100", value_parser = link)]
    link: u64,
    /// Profile with which the cluster is created.
    #[arg(long, value_name = "K+M", default_value = "4+2")]
    profile: Profile,
    /// Size of a shard at which its volume is sealed.
    #[arg(long, value_name = "SIZE", default_value = "64GiB")]
    volume_target: ByteSize,
    /// Memory of an enclosure.
    #[arg(long, value_name = "SIZE", default_value = "16GiB")]
    memory: ByteSize,
    /// Prints JSON.
    #[arg(long)]
    json: bool,
}

/// The output of `size`.
#[derive(Debug, Serialize)]
struct Report {
    raw_bytes: u64,
    /// The bound on the memory of the largest enclosure's node, without a gateway.
    node_memory_bytes: u64,
    profiles: Vec<ProfileReport>,
}

#[derive(Debug, Serialize)]
struct ProfileReport {
    profile: String,
    /// Whether the cluster is created with it, and whether `class widen` would choose it.
    initial: bool,
    widened: bool,
    usable_bytes: u64,
    usable_percent: f64,
    stranded_bytes: u64,
    survives_drives: usize,
    survives_enclosures: usize,
    nines: f64,
    drive_rebuild_hours: f64,
    /// `None` if the loss of an enclosure loses data.
    enclosure_rebuild_hours: Option<f64>,
}

/// Parses Gbit/s, with or without that unit, to bytes per second.
fn link(text: &str) -> Result<u64, String> {
    let lower = text.trim().to_ascii_lowercase();
    let units = ["gbit/s", "gbit", "gbps", "gbe", "g"];
    let number = units.iter().find_map(|unit| lower.strip_suffix(unit));
    let number = number.unwrap_or(&lower).trim().parse::<f64>().ok();
    let number = number.filter(|number| (0.1..=100_000.0).contains(number));
    let bytes = number.map(|number| (number * 1e9 / 8.0) as u64);
    bytes.ok_or_else(|| "expected Gbit/s from 0.1 to 100000, such as 25 or 100".to_owned())
}

/// Formats the time of a rebuild.
pub(crate) fn hours(hours: f64) -> String {
    format!("{hours:.1} h")
}

/// Formats a size in the unit in which drives are sold.
fn terabytes(bytes: u64) -> String {
    match bytes {
        ..10_000_000_000_000 => ByteSize::bytes(bytes).to_string(),
        _ => format!("{:.0} TB", bytes as f64 / 1e12),
    }
}

/// Prints the figures of the sensible profiles.
///
/// # Errors
/// When the flags contradict each other, or the output cannot be written.
pub(crate) fn run(args: &SizeArgs) -> Result<()> {
    let report = report(args)?;
    match args.json {
        true => say(&format!("{}\n", serde_json::to_string_pretty(&report)?)),
        false => say(&format_report(args, &report)),
    }
}

fn report(args: &SizeArgs) -> Result<Report> {
    let proposal = proposal(args)?;
    let enclosures = proposal.enclosures.iter();
    let raw_bytes: u64 = enclosures
        .map(|(drives, bytes)| u64::from(*drives) * bytes)
        .sum();
    let tenths = |number: f64| (number * 10.0).round() / 10.0;
    let describe = |one: Sizing| ProfileReport {
        profile: one.profile.to_string(),
        initial: one.profile == args.profile,
        widened: one.is_widened,
        usable_bytes: one.usable,
        usable_percent: tenths(one.usable as f64 * 100.0 / raw_bytes as f64),
        stranded_bytes: one.stranded,
        survives_drives: one.profile.m(),
        survives_enclosures: one.enclosures,
        nines: (one.nines * 10.0).floor() / 10.0,
        drive_rebuild_hours: tenths(one.rebuild.drive_hours),
        enclosure_rebuild_hours: (one.enclosures > 0).then(|| tenths(one.rebuild.enclosure_hours)),
    };
    let profiles = Vec::from_iter(proposal.sizings().into_iter().map(describe));
    ensure!(
        !profiles.is_empty(),
        "cannot size the cluster: profile {} needs {} drives; add drives, or give a narrower \
         --profile",
        args.profile,
        args.profile.width()
    );
    let memory = [("memory".to_owned(), args.memory.get().to_string())];
    let limits = Limits::new(&LimitOverrides::of_flags(&memory), Deployment::Alone)?;
    let drives = args.drives.iter().copied().max().unwrap_or(0);
    Ok(Report {
        raw_bytes,
        node_memory_bytes: node_bounds(&limits, drives).0,
        profiles,
    })
}

fn proposal(args: &SizeArgs) -> Result<Proposal> {
    let count = usize::from(args.enclosures);
    for (flag, given) in [
        ("--drives", args.drives.len()),
        ("--capacity", args.capacity.len()),
    ] {
        ensure!(
            given <= count,
            "cannot size the cluster: {flag} lists {given} values for {}; give at most one for \
             each",
            counted(count, "enclosure", "enclosures")
        );
    }
    let is_plausible = |size: &ByteSize| (1 << 20..=CAPACITY_MAX).contains(&size.get());
    ensure!(
        args.capacity.iter().all(is_plausible),
        "cannot size the cluster: --capacity must be from 1MiB to 500TB; give its unit, as in 30TB"
    );
    ensure!(
        args.volume_target.get() > 0,
        "cannot size the cluster: --volume-target must be positive"
    );
    let enclosure = |index: usize| {
        let drives = args.drives.get(index).or(args.drives.last())?;
        let capacity = args.capacity.get(index).or(args.capacity.last())?;
        Some((*drives, capacity.get()))
    };
    let defaults = RootView {
        level: Level::NEWEST.get(),
        volume_target: args.volume_target.get(),
        ..RootView::default()
    };
    Ok(Proposal {
        enclosures: (0..count).filter_map(enclosure).collect(),
        profile: args.profile,
        volume_target: args.volume_target.get(),
        speed: RebuildSpeed {
            link: args.link,
            ..rebuild_speed(&defaults)
        },
        failures: failure_rates(&defaults),
    })
}

fn format_report(args: &SizeArgs, report: &Report) -> String {
    let header = [
        "PROFILE",
        "USABLE",
        "SHARE",
        "STRANDED",
        "MAY LOSE",
        "NINES",
        "DRIVE REBUILD",
        "ENCLOSURE REBUILD",
        "",
    ];
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    for one in &report.profiles {
        let is_stranded = one.stranded_bytes > report.raw_bytes / 100;
        rows.push(vec![
            one.profile.clone(),
            terabytes(one.usable_bytes),
            format!("{:.1} %", one.usable_percent),
            if is_stranded {
                terabytes(one.stranded_bytes)
            } else {
                "-".to_owned()
            },
            one.tolerance(),
            format!("{:.1}", one.nines),
            hours(one.drive_rebuild_hours),
            one.enclosure_rebuild_hours.map_or("-".to_owned(), hours),
            match (one.initial, one.widened) {
                (true, _) => "initial",
                (_, true) => "after `class widen`",
                _ => "",
            }
            .to_owned(),
        ]);
    }
    format!(
        "{} with {} of drives\n\n{}\nA node uses at most {} of memory with any profile; `enfilade \
         memory` adds a gateway.\nRebuilds are of full drives, at the default pace, over half of \
         each link.\n",
        counted(args.enclosures, "enclosure", "enclosures"),
        terabytes(report.raw_bytes),
        table(&rows),
        ByteSize::bytes(report.node_memory_bytes),
    )
}

impl ProfileReport {
    fn tolerance(&self) -> String {
        let drives = counted(self.survives_drives, "drive", "drives");
        let enclosures = counted(self.survives_enclosures, "enclosure", "enclosures");
        format!("{drives} or {enclosures}")
    }
}

#[cfg(test)]
mod tests;
