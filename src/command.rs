//! The command line, and the commands that work on this host's folders. Those that only call the
//! admin API are in `enfilade_cli`.

pub(crate) mod cluster;
mod doctor;
mod drive;
mod help;
mod manual;
mod meta;
#[cfg(test)]
mod reference;
mod restore;

use anyhow::Result;
use clap::{FromArgMatches as _, Parser, Subcommand};

use crate::bench::args::BenchCommand;
use crate::deploy::join::{self, JoinArgs};
use crate::role::process::{self, NodeArgs};
use crate::up::args::UpArgs;
use crate::{bench, up};

/// The version and the commit, as `--version` prints them.
const VERSION: &str = concat!(
    env!("CARGO_PKG_VERSION"),
    " (",
    env!("ENFILADE_BUILD_COMMIT"),
    ")"
);

/// A distributed, erasure-coded object store for DPU-JBOFs.
#[derive(Debug, Parser)]
#[command(name = "enfilade", version = VERSION, about, propagate_version = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The top-level commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Runs an embedded cluster in the foreground, creating it if the directory is empty.
    Up(Box<UpArgs>),
    /// Runs the process of one enclosure with the roles in its configuration.
    Node(NodeArgs),
    /// Creates a cluster, and manages its tokens and TLS between its processes.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Sets up this host as a new enclosure or gateway of a cluster, and starts its node.
    Join(JoinArgs),
    /// Lists, adds, labels, drains, fails, replaces and removes drives.
    #[command(subcommand)]
    Drive(drive::DriveCommand),
    /// Checks ports, clocks, kernels, devices and limits, and says what to change.
    Doctor(doctor::DoctorArgs),
    /// Backs up and restores the metadata, and frees space on its devices.
    #[command(subcommand)]
    Meta(meta::MetaCommand),
    /// Runs benchmarks on this machine.
    #[command(subcommand)]
    Bench(BenchCommand),
    /// Prints a shell completion script.
    Completions(manual::CompletionsArgs),
    /// Writes the man pages to a folder.
    Man(manual::ManArgs),
    #[command(flatten)]
    Admin(Box<enfilade_cli::Command>),
}

/// Parses the arguments of the process. Exits after printing help or a usage error.
pub(crate) fn parse() -> Command {
    let parsed = Cli::from_arg_matches(&help::command().get_matches());
    parsed.unwrap_or_else(|error| error.exit()).command
}

/// Runs a command.
pub(crate) async fn run(command: Command) -> Result<()> {
    match command {
        Command::Up(args) => up::run(*args).await,
        Command::Node(args) => process::run(args).await,
        Command::Cluster(command) => cluster::run(command).await,
        Command::Join(args) => join::run(args).await,
        Command::Drive(command) => drive::run(command).await,
        Command::Doctor(args) => doctor::run(&args).await,
        Command::Meta(command) => meta::run(command).await,
        Command::Bench(command) => bench::run(command),
        Command::Completions(args) => manual::completions(&args),
        Command::Man(args) => manual::man(&args),
        Command::Admin(command) => enfilade_cli::run(*command).await,
    }
}
