//! `enfilade meta restore`: offline restore of a cluster's metadata (PROTOCOLS 9).

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use enfilade_cli::commands::say;
use enfilade_cli::metadata::recovery::RestoreStep;
use enfilade_cluster::backup::RestoreSummary;
use enfilade_host::layout::DATA_DEFAULT;
use enfilade_host::parse;
use enfilade_host::plural::counted;
use enfilade_host::settings::NodeConfig;
use enfilade_meta::env::Env;
use enfilade_placement::ClusterId;
use enfilade_recovery::catalog;
use enfilade_recovery::model::recovery::{Completeness, Verdict};
use enfilade_recovery::offline::Saved;

use crate::role::owner::Owner;
use crate::role::restore::{Options, Outcome, node};
use crate::up;

/// Flags of `meta restore`.
#[derive(Debug, Clone, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct RestoreArgs {
    #[command(subcommand)]
    pub(crate) step: Option<RestoreStep>,
    /// Directory of the backup; optional with --latest.
    #[arg(required_unless_present = "latest")]
    pub(crate) folder: Option<PathBuf>,
    /// Rolls forward to the last saved change: that of any store, drive or backup, or of FOLDER on
    /// the nodes. The nodes load the partitions when they start.
    #[arg(long)]
    pub(crate) latest: bool,
    /// Leaves out the changes saved after this UTC time, such as 2026-01-31T14:05:00Z.
    #[arg(long, value_name = "TIME", requires = "latest", value_parser = parse::restore_time)]
    pub(crate) until: Option<SystemTime>,
    /// Lets the nodes that have FOLDER load its partitions, instead of restoring them all here.
    #[arg(long, conflicts_with = "latest")]
    pub(crate) spread: bool,
    /// Data directory of the embedded cluster to restore.
    #[arg(long, value_name = "DIR", default_value = DATA_DEFAULT)]
    pub(crate) data: PathBuf,
    /// Restores the cluster of the metadata node with this configuration (`enfilade node`) instead.
    #[arg(long, value_name = "FILE", conflicts_with = "data")]
    pub(crate) config: Option<PathBuf>,
    /// Id of the cluster whose existing metadata may be replaced; required if any exists.
    #[arg(long, value_name = "CLUSTER")]
    pub(crate) replace: Option<ClusterId>,
    /// Restores a state that is not the newest although NAS volumes may have no other copy of newer
    /// files.
    #[arg(long)]
    pub(crate) allow_lost_writes: bool,
    /// File of `keyring export` that opens a sealed backup tier, if the keyring is lost too.
    #[arg(long, value_name = "FILE")]
    pub(crate) keys: Option<PathBuf>,
    /// Only prints the verdict on this node's sources, and exits with 1 if it is incomplete.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Restores an embedded cluster, or the cluster of a node's configuration.
///
/// # Errors
/// When part of the cluster is running, metadata exists and `--replace` is absent, or the backup is
/// corrupt or belongs to another cluster. Nothing is changed in these cases.
pub(crate) async fn run(args: &RestoreArgs) -> Result<()> {
    let until = args
        .until
        .map(|time| time.duration_since(SystemTime::UNIX_EPOCH));
    let until_ms = until
        .transpose()?
        .map(|time| u64::try_from(time.as_millis()));
    let until_ms = until_ms.transpose()?;
    ensure!(
        until_ms.is_none_or(|until_ms| until_ms <= Env::real().clock.wall_ms()),
        "cannot restore: --until is in the future, so it would undo nothing; give the time in UTC \
         or with its offset, or omit it for the newest state"
    );
    let from = match args.folder.as_deref() {
        Some(folder) if args.spread => Saved::Spread(folder),
        Some(folder) if !args.latest => Saved::Full(folder),
        folder => Saved::Changes(folder, until_ms),
    };
    let options = Options {
        replace: args.replace,
        accepts_loss: args.allow_lost_writes,
        keys: args.keys.as_deref(),
        dry_run: args.dry_run,
    };
    let (outcome, next) = match &args.config {
        Some(config) => {
            let config = NodeConfig::load(config)?;
            let owner = Owner::of(&config);
            let drives = catalog::drive_folders(&config);
            let made = node((from, &drives), &config, options).await;
            // A restore that fails may have written files too.
            let handed = owner.map_or(Ok(()), |owner| hand_over(&owner, &config));
            let made = made?;
            handed?;
            let next = "start this node first, then the others, which quarantine their metadata \
                        from the previous incarnation";
            (made, next)
        }
        None => {
            let made = up::restore::restore(from, &args.data, options)?;
            (made, "start it with `enfilade up`")
        }
    };
    match outcome {
        Outcome::Restored(made, saved_ms) => print_restored((made, saved_ms), next, args.json),
        Outcome::DryRun(verdict) => print_verdict(&verdict, args.json),
    }
}

fn print_verdict(verdict: &Verdict, json: bool) -> Result<()> {
    say(&match json {
        true => format!("{}\n", serde_json::to_string_pretty(verdict)?),
        false => format!(
            "verdict on the sources of this node: {verdict}nothing was changed; `enfilade meta \
             restore finish` also asks the other nodes, and compares the blobs on the drives\n"
        ),
    })?;
    let is_incomplete = verdict.state == Completeness::Incomplete;
    ensure!(!is_incomplete, "the restore would be incomplete");
    Ok(())
}

fn print_restored((made, saved_ms): (RestoreSummary, u64), next: &str, json: bool) -> Result<()> {
    if json {
        let made = serde_json::json!({
            "cluster": made.cluster.to_string(),
            "incarnation": made.incarnation.get(),
            "partitions": made.partitions,
            "rows": made.rows,
            "time": saved_ms / 1000,
        });
        return say(&format!("{}\n", serde_json::to_string_pretty(&made)?));
    }
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(saved_ms);
    let contents = match made.partitions {
        0 if saved_ms == 0 => {
            "with a surviving root state; its nodes will load the partitions".to_owned()
        }
        0 => format!(
            "with the root state of {}; its nodes will load the partitions",
            humantime::format_rfc3339_seconds(time)
        ),
        partitions => format!(
            "with {} rows in {}",
            made.rows,
            counted(partitions, "partition", "partitions")
        ),
    };
    say(&format!(
        "cluster {} was restored as incarnation {} {contents}\n{next}; the cluster is then \
         read-only.\n\
         Check for missing data with `enfilade meta restore status`, and enable writes with \
         `enfilade meta restore finish`.\n",
        made.cluster, made.incarnation
    ))
}

fn hand_over(owner: &Owner, config: &NodeConfig) -> Result<()> {
    owner.hand_over(&config.folder)?;
    let meta = config.meta.as_ref();
    meta.map_or(Ok(()), |meta| owner.hand_over(&meta.folder))
}
