//! `enfilade settings`: shows and changes cluster-wide settings.

use std::time::Duration;

use anyhow::Result;
use clap::{Args, Subcommand};
use enfilade_admin::model::Tuning;
use enfilade_admin::model::identity::Name;
use enfilade_admin::model::inline::InlineDays;
use enfilade_gateway::jobs::REAL_DAY;
use enfilade_host::parse::{self, millionths, seconds};
use enfilade_host::plural::{counted, in_words};
use enfilade_placement::units::ByteSize;

use crate::AdminArgs;
use crate::commands::{client, print, show};
use crate::render::printable;

const ROUTE: &str = "settings";

/// Subcommands of `settings`.
#[derive(Debug, Subcommand)]
pub enum SettingsCommand {
    /// Shows the current settings.
    Show(AdminArgs),
    /// Changes the given settings. All processes apply them within seconds.
    Set(SettingsSetArgs),
    /// Deletes a stored setting that `doctor` reports as unreadable, so that it can be set again.
    Discard {
        /// Name of the setting, as `doctor` prints it.
        name: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

/// Flags of `settings set`.
#[derive(Debug, Clone, Args)]
pub struct SettingsSetArgs {
    /// Expected annual failure rate of drives, in percent.
    #[arg(long, value_name = "PERCENT", value_parser = millionths)]
    pub(crate) drive_failures: Option<u32>,
    /// Expected annual rate of permanent enclosure loss, in percent.
    #[arg(long, value_name = "PERCENT", value_parser = millionths)]
    pub(crate) enclosure_losses: Option<u32>,
    /// Assumed repair rate per drive until one is measured, in bytes per second.
    #[arg(long, value_name = "SIZE", value_parser = parse::rate)]
    pub(crate) repair_rate: Option<ByteSize>,
    /// Minimum move rate per target drive, even when it is busy, in bytes per second.
    #[arg(long, value_name = "SIZE", value_parser = parse::rate)]
    pub(crate) pace_floor: Option<ByteSize>,
    /// Maximum move rate per target drive, even when it is idle, in bytes per second.
    #[arg(long, value_name = "SIZE", value_parser = parse::rate)]
    pub(crate) pace_ceiling: Option<ByteSize>,
    /// Length of a day in lifecycle and tiering rules, for tests; 1d restores it. A shorter day
    /// deletes data early in every bucket with expiration rules. Object lock is not affected.
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub(crate) lifecycle_day: Option<u64>,
    /// Age in days at which inline objects move from the metadata devices into volumes, or `off`.
    #[arg(long, value_name = "DAYS", value_parser = InlineDays::parse)]
    pub(crate) inline_days: Option<InlineDays>,
    /// Tier that gets a copy of the saved metadata changes, or `off`.
    #[arg(long, value_name = "TIER")]
    pub(crate) backup_tier: Option<String>,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Runs `enfilade settings`.
pub(crate) async fn run(command: &SettingsCommand) -> Result<()> {
    match command {
        SettingsCommand::Show(args) => show(args, ROUTE, format_settings).await,
        SettingsCommand::Discard { name, admin } => {
            let request = Name { name: name.clone() };
            let done: Name = client(admin)?.post("settings/discard", &request).await?;
            print(admin, &done, || {
                format!("setting {} discarded\n", printable(name))
            })
        }
        SettingsCommand::Set(args) => {
            let wanted = Tuning {
                drive_failures_ppm: args.drive_failures,
                enclosure_losses_ppm: args.enclosure_losses,
                repair_rate: args.repair_rate.map(ByteSize::get),
                pace_floor: args.pace_floor.map(ByteSize::get),
                pace_ceiling: args.pace_ceiling.map(ByteSize::get),
                lifecycle_day_seconds: args.lifecycle_day,
                inline_days: args.inline_days,
                backup_tier: args.backup_tier.clone(),
            };
            let set: Tuning = client(&args.admin)?.post(ROUTE, &wanted).await?;
            if args.backup_tier.is_some() {
                let status: enfilade_admin::model::Status =
                    client(&args.admin)?.get("status").await?;
                if status.backups.is_some_and(|one| one.tier_unrecoverable) {
                    tracing::warn!("{}", enfilade_admin::backups::TIER_UNRECOVERABLE);
                }
            }
            print(&args.admin, &set, || format_settings(&set))
        }
    }
}

fn format_settings(tuning: &Tuning) -> String {
    let percent = |ppm: Option<u32>| format!("{} %", f64::from(ppm.unwrap_or(0)) / 10_000.0);
    let rate = |bytes: Option<u64>| format!("{}/s", ByteSize::bytes(bytes.unwrap_or(0)));
    let day = (tuning.lifecycle_day_seconds).map_or(REAL_DAY, Duration::from_secs);
    let inline = match tuning.inline_days {
        Some(InlineDays::After(days)) => {
            format!("after {}", counted(days, "day", "days"))
        }
        Some(InlineDays::Off) => "off".to_owned(),
        None => "unreadable; see `enfilade doctor`".to_owned(),
    };
    let lines = [
        ("annual drive failures", percent(tuning.drive_failures_ppm)),
        (
            "annual enclosure losses",
            percent(tuning.enclosure_losses_ppm),
        ),
        ("repair rate per drive", rate(tuning.repair_rate)),
        ("minimum move rate", rate(tuning.pace_floor)),
        ("maximum move rate", rate(tuning.pace_ceiling)),
        ("lifecycle day", in_words(day.as_secs())),
        ("move inline objects", inline),
    ];
    let tier = (tuning.backup_tier.clone()).map(|name| ("backup tier", name));
    lines
        .iter()
        .chain(&tier)
        .map(|(name, value)| format!("{name:<24} {value}\n"))
        .collect()
}
