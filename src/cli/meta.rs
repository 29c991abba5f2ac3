//! The command line of backups of the metadata: definitions, nothing else.

use std::num::NonZeroU32;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use enfilade_placement::ClusterId;

use super::{AdminArgs, DATA_DEFAULT};
use crate::settings::backup::Interval;

/// Backs the metadata up, and restores it.
#[derive(Debug, Subcommand)]
pub(crate) enum MetaCommand {
    /// Writes a backup of the metadata of a cluster that runs, and reads it back.
    Backup(BackupArgs),
    /// Lists the scheduled backups on the drives, newest first. The cluster need not run.
    List(ListArgs),
    /// Reads a backup, and compares all of it with its checksums.
    Verify(VerifyArgs),
    /// Makes the metadata of a cluster that does not run of a backup; then shows what is missing,
    /// and ends the recovery.
    Restore(RestoreArgs),
}

/// Flags of `meta backup`.
#[derive(Debug, Clone, Args)]
pub(crate) struct BackupArgs {
    /// A new or empty folder.
    pub(crate) folder: PathBuf,
    /// Where to ask.
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

/// Flags of `up` that schedule backups.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct BackupFlags {
    /// Time between metadata backups to the drives, such as 30m, or `off` [default: 1h].
    #[arg(long, value_name = "TIME")]
    pub(crate) backup_interval: Option<Interval>,
    /// How many metadata backups each enclosure keeps [default: 3].
    #[arg(long, value_name = "N")]
    pub(crate) backup_keep: Option<NonZeroU32>,
}

/// Flags of `meta list`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ListArgs {
    /// The folder of an embedded cluster.
    #[arg(long, value_name = "DIR", default_value = DATA_DEFAULT)]
    pub(crate) data: PathBuf,
    /// The configuration of a node (`enfilade node`), whose drives are searched instead.
    #[arg(long, value_name = "FILE", conflicts_with = "data")]
    pub(crate) config: Option<PathBuf>,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Flags of `meta verify`.
#[derive(Debug, Clone, Args)]
pub(crate) struct VerifyArgs {
    /// The folder of the backup.
    pub(crate) folder: PathBuf,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Flags of `meta restore`.
#[derive(Debug, Clone, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct RestoreArgs {
    /// What follows a restore.
    #[command(subcommand)]
    pub(crate) step: Option<RestoreStep>,
    /// The folder of the backup.
    #[arg(required = true)]
    pub(crate) folder: Option<PathBuf>,
    /// The folder of the embedded cluster that is restored.
    #[arg(long, value_name = "DIR", default_value = DATA_DEFAULT)]
    pub(crate) data: PathBuf,
    /// Configuration of a node with metadata (`enfilade node`), whose cluster is restored instead.
    #[arg(long, value_name = "FILE", conflicts_with = "data")]
    pub(crate) config: Option<PathBuf>,
    /// The cluster whose metadata is given up: without it, none is.
    #[arg(long, value_name = "CLUSTER")]
    pub(crate) replace: Option<ClusterId>,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// What follows a restore.
#[derive(Debug, Clone, Subcommand)]
pub(crate) enum RestoreStep {
    /// Shows how far the recovery is, what is newer than the backup, and what is gone.
    Status(RestoreStatusArgs),
    /// Ends the recovery: the cluster takes writes again, and may erase what is dead.
    Finish(RestoreFinishArgs),
}

/// Flags of `meta restore status`.
#[derive(Debug, Clone, Args)]
pub(crate) struct RestoreStatusArgs {
    /// Lists what drives hold and no record names: it is newer than the backup.
    #[arg(long)]
    pub(crate) newer: bool,
    /// Lists what records name and cannot be read: its fragments are gone.
    #[arg(long, conflicts_with = "newer")]
    pub(crate) gone: bool,
    /// Where to ask.
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

/// Flags of `meta restore finish`.
#[derive(Debug, Clone, Args)]
pub(crate) struct RestoreFinishArgs {
    /// Does without drives that are not there.
    #[arg(long)]
    pub(crate) force: bool,
    /// Where to ask.
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}
