//! `enfilade class widen`: replaces the default class by a wider one.

use anyhow::Result;
use clap::Args;
use enfilade_admin::model::classes::{ClassOutlook, WidenClass, Widening};
use enfilade_host::plural::counted;
use enfilade_placement::Profile;

use super::size;
use crate::AdminArgs;
use crate::cluster::job;
use crate::commands::{client, print, say};
use crate::render::table;
use crate::size::hours;

/// Flags of `class widen`.
#[derive(Debug, Clone, Args)]
pub struct WidenArgs {
    /// Erasure code, as data+parity fragments [default: the one with the most usable space that
    /// lowers no tolerance].
    #[arg(long, value_name = "K+M")]
    profile: Option<Profile>,
    /// Name of the new class [default: WIDE, or an existing class with the profile].
    #[arg(long)]
    name: Option<String>,
    /// Shows the space, tolerance, rebuild times and bytes to rewrite, and changes nothing.
    #[arg(long)]
    dry_run: bool,
    /// Accepts a profile that lowers a tolerance or the usable space, as before shrinking a
    /// cluster.
    #[arg(long, requires = "profile")]
    force: bool,
    /// Waits for the conversion, and exits with 1 unless it succeeded.
    #[arg(long, conflicts_with = "dry_run")]
    wait: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) async fn run(args: &WidenArgs) -> Result<()> {
    let request = WidenClass {
        profile: args.profile.map(|profile| profile.to_string()),
        name: args.name.clone(),
        dry_run: args.dry_run,
        force: args.force,
    };
    let widening: Widening = client(&args.admin)?.post("widen", &request).await?;
    match widening.job.clone() {
        Some(job) if args.wait || !args.admin.json => {
            if !args.admin.json {
                say(&format_widening(&widening))?;
            }
            job::follow(&args.admin, job, args.wait).await
        }
        _ => print(&args.admin, &widening, || format_widening(&widening)),
    }
}

fn format_widening(widening: &Widening) -> String {
    let row = |name: &str, cell: fn(&ClassOutlook) -> String| {
        vec![
            name.to_owned(),
            cell(&widening.before),
            cell(&widening.after),
        ]
    };
    let rows = [
        ["", "BEFORE", "AFTER"].map(str::to_owned).to_vec(),
        row("default class", |side| side.class.clone()),
        row("profile", |side| side.profile.clone()),
        row("usable space", |side| size(side.usable_bytes)),
        row("may lose", |side| side.survives.to_string()),
        row("nines per year", |side| format!("{:.2}", side.nines)),
        row("rebuild of a full drive", |side| {
            hours(side.drive_rebuild_hours)
        }),
        row("rebuild of a full enclosure", |side| {
            hours(side.enclosure_rebuild_hours)
        }),
    ];
    let verb = if widening.job.is_some() {
        "rewrites"
    } else {
        "would rewrite"
    };
    format!(
        "{}\nthe conversion {verb} at most {} in {}\n",
        table(&rows),
        size(widening.rewrite_bytes),
        counted(widening.buckets, "bucket", "buckets")
    )
}
