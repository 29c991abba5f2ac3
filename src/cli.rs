//! The command line: definitions, nothing else.

pub(crate) mod bench;
pub(crate) mod bucket;
pub(crate) mod chain;
pub(crate) mod cluster;
pub(crate) mod commands;
pub(crate) mod drive;
pub(crate) mod enclosure;
pub(crate) mod maintenance;
pub(crate) mod meta;
pub(crate) mod parse;
pub(crate) mod partition;
pub(crate) mod plan;
pub(crate) mod rebalance;
pub(crate) mod render;
pub(crate) mod settings;
pub(crate) mod status;
pub(crate) mod upgrade;
pub(crate) mod volume;

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use enfilade_placement::Profile;
use enfilade_placement::units::ByteSize;

pub(crate) use self::bench::{
    BenchCodecArgs, BenchCommand, BenchDigestArgs, BenchDriveArgs, BenchMetaArgs, BenchSmallArgs,
    DriveWork,
};
pub(crate) use self::cluster::InitArgs;
pub(crate) use self::drive::DriveAddArgs;

/// The folder of an embedded cluster, unless another is named.
pub(crate) const DATA_DEFAULT: &str = "./data";

/// A distributed, erasure-coded object store for DPU-JBOFs.
#[derive(Debug, Parser)]
#[command(name = "enfilade", version, about, propagate_version = true)]
pub(crate) struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Runs an embedded cluster in the foreground; creates it in an empty folder.
    Up(UpArgs),
    /// Runs the process of one enclosure, with the roles that its configuration names.
    Node(NodeArgs),
    /// Creates clusters, and lets enclosures join them.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Prepares drives.
    #[command(subcommand)]
    Drive(drive::DriveCommand),
    /// Shows how the cluster is.
    Status(status::StatusArgs),
    /// Lists, adds, starts and stops enclosures.
    #[command(subcommand)]
    Enclosure(enclosure::EnclosureCommand),
    /// Says how chains of enclosures are cabled.
    #[command(subcommand)]
    Chain(chain::ChainCommand),
    /// Shows volumes.
    #[command(subcommand)]
    Volume(volume::VolumeCommand),
    /// Shows moves and repairs; pauses, resumes and cancels moves.
    #[command(subcommand)]
    Rebalance(rebalance::RebalanceCommand),
    /// Says what a change of the cluster would move, and changes nothing.
    #[command(subcommand)]
    Plan(plan::PlanCommand),
    /// Shows or changes the figures that operators may set.
    #[command(subcommand)]
    Settings(settings::SettingsCommand),
    /// Shows metadata groups and where their replicas are; moves replicas.
    #[command(subcommand)]
    Partition(partition::PartitionCommand),
    /// Shows which releases the processes run, and ends an upgrade.
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Backs the metadata up, and restores it.
    #[command(subcommand)]
    Meta(meta::MetaCommand),
    /// Measures what this machine does.
    #[command(subcommand)]
    Bench(BenchCommand),
    /// Changes the settings of buckets.
    #[command(subcommand)]
    Bucket(bucket::BucketCommand),
    /// Explains how much memory and how many files a process may use.
    Memory(MemoryArgs),
}

/// Flags of `up`.
#[derive(Debug, Clone, Args)]
pub(crate) struct UpArgs {
    /// Folder of the cluster.
    #[arg(long, value_name = "DIR", default_value = DATA_DEFAULT)]
    pub(crate) data: PathBuf,
    /// How many enclosures a new cluster has [default: 6].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) enclosures: Option<u32>,
    /// How many drives each enclosure of a new cluster has [default: 4].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=256))]
    pub(crate) drives: Option<u32>,
    /// Over how many chains the enclosures of a new cluster are spread [default: 1].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) chains: Option<u32>,
    /// Erasure code of a new cluster, data and parity fragments [default: 4+2].
    #[arg(long, value_name = "K+M")]
    pub(crate) profile: Option<Profile>,
    /// Bytes of a shard at which its volume is sealed, for a new cluster [default: 1 GiB].
    #[arg(long, value_name = "SIZE")]
    pub(crate) volume_target: Option<ByteSize>,
    /// What each drive of a new cluster may hold [default: an equal share of the file system].
    #[arg(long, value_name = "SIZE")]
    pub(crate) drive_capacity: Option<ByteSize>,
    /// Where S3 is served; port 0 takes a free one.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:9000")]
    pub(crate) s3: SocketAddr,
    /// Where metrics, health and the admin API are served; port 0 takes a free one.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:9001")]
    pub(crate) admin: SocketAddr,
    /// Host name under which buckets are also served as sub-domains (virtual-hosted style).
    #[arg(long, value_name = "HOST")]
    pub(crate) domain: Option<String>,
    /// Runs every enclosure in a process of its own.
    #[arg(long)]
    pub(crate) processes: bool,
    /// How much metadata may take of its file system, for each process that has any [default: all].
    #[arg(long, value_name = "SIZE")]
    pub(crate) meta_capacity: Option<ByteSize>,
    /// Sets a limit of each process, such as `write_budget=512MiB`; docs/settings.md lists them.
    #[arg(long = "limit", value_name = "NAME=VALUE", value_parser = named_value)]
    pub(crate) limits: Vec<(String, String)>,
    /// Scheduled metadata backups.
    #[command(flatten)]
    pub(crate) backups: meta::BackupFlags,
}

/// A name and its value.
fn named_value(text: &str) -> Result<(String, String), String> {
    let parts = text.split_once('=').filter(|(name, _)| !name.is_empty());
    let (name, value) = parts.ok_or_else(|| format!("'{text}' is not NAME=VALUE"))?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}

/// Flags of `node`.
#[derive(Debug, Clone, Args)]
pub(crate) struct NodeArgs {
    /// Configuration (TOML); ENFILADE_NODE_* override its entries.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Stops when standard input closes: for a process that another one supervises.
    #[arg(long, hide = true)]
    pub(crate) supervised: bool,
}

/// Flags of `memory`.
#[derive(Debug, Clone, Args)]
pub(crate) struct MemoryArgs {
    /// Drives that the process serves.
    #[arg(long, value_name = "N", default_value_t = 24)]
    pub(crate) drives: u32,
    /// Clients at a time.
    #[arg(long, value_name = "N", default_value_t = 512)]
    pub(crate) clients: u32,
    /// The configuration of a node, whose limits count instead of the defaults.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Where admin commands ask, and how they answer.
#[derive(Debug, Clone, Args)]
pub(crate) struct AdminArgs {
    /// The admin API of any process of the cluster.
    #[arg(
        long,
        value_name = "URL",
        env = "ENFILADE_ADMIN",
        default_value = "http://127.0.0.1:9001"
    )]
    pub(crate) admin: String,
    /// Folder of an embedded cluster, whose credentials are used when ENFILADE_ROOT_USER and
    /// ENFILADE_ROOT_PASSWORD are not set.
    #[arg(long, value_name = "DIR", default_value = DATA_DEFAULT)]
    pub(crate) data: PathBuf,
    /// Prints JSON, with the names of docs/cli.md.
    #[arg(long)]
    pub(crate) json: bool,
}
