//! The command line. Each top-level command has a module with its flags and its implementation;
//! `up`, `node`, `memory` and `bench` are implemented outside this module.

pub(crate) mod bench;
pub(crate) mod bucket;
pub(crate) mod chain;
pub(crate) mod class;
pub(crate) mod cluster;
pub(crate) mod commands;
pub(crate) mod doctor;
pub(crate) mod drive;
pub(crate) mod enclosure;
pub(crate) mod identity;
pub(crate) mod job;
pub(crate) mod keyring;
pub(crate) mod maintenance;
pub(crate) mod manual;
pub(crate) mod meta;
pub(crate) mod object;
pub(crate) mod parse;
pub(crate) mod partition;
pub(crate) mod plan;
pub(crate) mod qos;
pub(crate) mod quota;
pub(crate) mod rebalance;
pub(crate) mod remote;
pub(crate) mod render;
pub(crate) mod replication;
pub(crate) mod search;
pub(crate) mod settings;
pub(crate) mod share;
pub(crate) mod status;
pub(crate) mod subject;
pub(crate) mod tier;
pub(crate) mod top;
pub(crate) mod upgrade;
pub(crate) mod volume;

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::builder::BoolishValueParser;
use clap::{Args, Parser, Subcommand};
use enfilade_placement::Profile;
use enfilade_placement::units::ByteSize;

pub(crate) use self::bench::{
    BenchCodecArgs, BenchCommand, BenchCompressionArgs, BenchDigestArgs, BenchDriveArgs,
    BenchMetaArgs, BenchSmallArgs, DriveWork,
};
pub(crate) use self::cluster::InitArgs;
pub(crate) use self::drive::DriveAddArgs;

/// The default data directory of an embedded cluster.
pub(crate) const DATA_DEFAULT: &str = "./data";

/// The default URL of the admin API.
const ADMIN_DEFAULT: &str = "http://127.0.0.1:9001";

/// A distributed, erasure-coded object store for DPU-JBOFs.
#[derive(Debug, Parser)]
#[command(name = "enfilade", version = crate::version::FULL, about, propagate_version = true)]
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
    /// Sets up this host as a new enclosure of a cluster, and starts its node.
    Join(crate::deploy::join::JoinArgs),
    /// Lists, adds, labels, drains, fails, replaces and removes drives.
    #[command(subcommand)]
    Drive(drive::DriveCommand),
    /// Shows the health, capacity and durability of the cluster.
    Status(status::StatusArgs),
    /// Ranks users, buckets or prefixes by their recent bytes, requests or latency.
    Top(top::TopArgs),
    /// Checks ports, clocks, kernels, devices and limits, and says what to change.
    Doctor(doctor::DoctorArgs),
    /// Lists, adds, drains, removes, starts and stops enclosures.
    #[command(subcommand)]
    Enclosure(enclosure::EnclosureCommand),
    /// Records how chains of enclosures are cabled.
    #[command(subcommand)]
    Chain(chain::ChainCommand),
    /// Lists volumes and their missing or corrupt fragments.
    #[command(subcommand)]
    Volume(volume::VolumeCommand),
    /// Shows moves and repairs; pauses, resumes and cancels moves.
    #[command(subcommand)]
    Rebalance(rebalance::RebalanceCommand),
    /// Shows the data movement that a change would cause, without applying it.
    #[command(subcommand)]
    Plan(plan::PlanCommand),
    /// Lists, pauses, resumes and cancels background jobs.
    #[command(subcommand)]
    Job(job::JobCommand),
    /// Sets limits and guaranteed shares for buckets, users, jobs and repair.
    #[command(subcommand)]
    Qos(qos::QosCommand),
    /// Shows or changes cluster-wide settings.
    #[command(subcommand)]
    Settings(settings::SettingsCommand),
    /// Lists metadata groups, splits partitions and moves replicas.
    #[command(subcommand)]
    Partition(partition::PartitionCommand),
    /// Shows feature levels and finishes a rolling upgrade.
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Backs up and restores the metadata, and frees space on its devices.
    #[command(subcommand)]
    Meta(meta::MetaCommand),
    /// Runs benchmarks on this machine.
    #[command(subcommand)]
    Bench(BenchCommand),
    /// Manages storage classes: erasure codes, pools of drives and compression.
    #[command(subcommand)]
    Class(class::ClassCommand),
    /// Shows the usage and extents of buckets, and changes their settings.
    #[command(subcommand)]
    Bucket(bucket::BucketCommand),
    /// Limits the bytes and objects of buckets and users.
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    /// Replicates buckets to other S3 endpoints.
    #[command(subcommand)]
    Replication(replication::ReplicationCommand),
    /// Manages tiers, and moves data to and from them.
    #[command(subcommand)]
    Tier(tier::TierCommand),
    /// Manages the remote buckets and webhooks of replication, import and notifications.
    #[command(subcommand)]
    Remote(remote::RemoteCommand),
    /// Shares a bucket over SMB or NFS.
    #[command(subcommand)]
    Share(share::ShareCommand),
    /// Finds objects by their key, size, times, tags, metadata, location and extracted fields.
    Search(search::SearchArgs),
    /// Shows where the copies of an object are.
    #[command(subcommand)]
    Object(object::ObjectCommand),
    /// Adds, lists, disables and removes users.
    #[command(subcommand)]
    User(identity::user::UserCommand),
    /// Manages groups of users.
    #[command(subcommand)]
    Group(identity::group::GroupCommand),
    /// Adds, rotates, disables and removes users' access keys.
    #[command(subcommand)]
    Key(identity::key::KeyCommand),
    /// Stores and attaches access policies, and explains their decisions.
    #[command(subcommand)]
    Policy(identity::policy::PolicyCommand),
    /// Manages the roles that clients assume through STS.
    #[command(subcommand)]
    Role(identity::role::RoleCommand),
    /// Manages trusted OpenID Connect providers.
    #[command(subcommand)]
    Oidc(identity::oidc::OidcCommand),
    /// Shows, rotates, exports and imports the cluster's master keys.
    #[command(subcommand)]
    Keyring(keyring::KeyringCommand),
    /// Creates and lists named keys for SSE-KMS.
    #[command(subcommand)]
    Kms(keyring::KmsCommand),
    /// Shows the memory and open-file budget of a process.
    Memory(MemoryArgs),
    /// Prints a shell completion script.
    Completions(manual::CompletionsArgs),
    /// Writes the man pages to a folder.
    Man(manual::ManArgs),
}

/// Flags of `up`.
#[derive(Debug, Clone, Args)]
pub(crate) struct UpArgs {
    /// Data directory of the cluster.
    #[arg(long, value_name = "DIR", default_value = DATA_DEFAULT)]
    pub(crate) data: PathBuf,
    /// Number of enclosures in a new cluster [default: 6].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) enclosures: Option<u32>,
    /// Number of drives per enclosure in a new cluster [default: 4].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=256))]
    pub(crate) drives: Option<u32>,
    /// Number of chains in a new cluster [default: 1].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) chains: Option<u32>,
    /// Erasure code of a new cluster, as data+parity fragments [default: 4+2].
    #[arg(long, value_name = "K+M")]
    pub(crate) profile: Option<Profile>,
    /// Shard size at which a new cluster seals a volume [default: 1 GiB].
    #[arg(long, value_name = "SIZE")]
    pub(crate) volume_target: Option<ByteSize>,
    /// Capacity of each drive in a new cluster [default: an equal share of the file system].
    #[arg(long, value_name = "SIZE")]
    pub(crate) drive_capacity: Option<ByteSize>,
    /// Emulates drives that each accept this many bytes of client writes per second.
    #[arg(long, value_name = "SIZE", conflicts_with = "processes")]
    #[arg(value_parser = crate::up::slow_drives::parse_rate)]
    pub(crate) drive_write_rate: Option<ByteSize>,
    /// Listen address for S3; port 0 picks a free port.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:9000")]
    pub(crate) s3: SocketAddr,
    /// Listen address for the admin API, metrics and health; port 0 picks a free port.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:9001")]
    pub(crate) admin: SocketAddr,
    /// Base domain for virtual-hosted-style requests (BUCKET.HOST).
    #[arg(long, value_name = "HOST")]
    pub(crate) domain: Option<String>,
    /// Runs each enclosure in its own process.
    #[arg(long)]
    pub(crate) processes: bool,
    /// Metadata space limit per process [default: the whole file system].
    #[arg(long, value_name = "SIZE")]
    pub(crate) meta_capacity: Option<ByteSize>,
    /// Sets a per-process limit, such as `write_budget=512MiB`; see docs/reference/settings.md.
    #[arg(long = "limit", value_name = "NAME=VALUE", value_parser = named_value)]
    pub(crate) limits: Vec<(String, String)>,
    /// Scheduled metadata backups.
    #[command(flatten)]
    pub(crate) backups: meta::BackupFlags,
    #[command(flatten)]
    pub(crate) tls: crate::settings::tls::TlsFlags,
    #[command(flatten)]
    pub(crate) access: crate::admin::api::auth::AdminAccess,
    #[command(flatten)]
    pub(crate) vault: crate::settings::kms::VaultFlags,
    #[command(flatten)]
    pub(crate) audit: crate::settings::audit::AuditFlags,
}

/// Parses `NAME=VALUE`.
fn named_value(text: &str) -> Result<(String, String), String> {
    let parts = text.split_once('=').filter(|(name, _)| !name.is_empty());
    let (name, value) = parts.ok_or_else(|| format!("'{text}' is not NAME=VALUE"))?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}

/// Flags of `node`.
#[derive(Debug, Clone, Args)]
pub(crate) struct NodeArgs {
    /// Configuration file (TOML); ENFILADE_NODE_* variables override its entries.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Exits when standard input closes; for use by a supervising process.
    #[arg(long, hide = true)]
    pub(crate) supervised: bool,
}

/// Flags of `memory`.
#[derive(Debug, Clone, Args)]
pub(crate) struct MemoryArgs {
    /// Number of drives that the process serves.
    #[arg(long, value_name = "N", default_value_t = 24)]
    pub(crate) drives: u32,
    /// Number of concurrent clients.
    #[arg(long, value_name = "N", default_value_t = 512)]
    pub(crate) clients: u32,
    /// Uses the limits in this node configuration instead of the defaults.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Sets a limit, such as `memory=1GiB`; see docs/reference/settings.md.
    #[arg(long = "limit", value_name = "NAME=VALUE", value_parser = named_value)]
    #[arg(conflicts_with = "config")]
    pub(crate) limits: Vec<(String, String)>,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// The connection and output flags of all admin commands.
#[derive(Debug, Clone, Args)]
pub(crate) struct AdminArgs {
    /// URL of the admin API of any process in the cluster.
    #[arg(
        long,
        value_name = "URL",
        env = "ENFILADE_ADMIN",
        default_value = ADMIN_DEFAULT
    )]
    pub(crate) admin: String,
    /// Data directory of an embedded cluster; its credentials are used unless ENFILADE_ACCESS_KEY
    /// and ENFILADE_SECRET_KEY, or ENFILADE_ROOT_USER and ENFILADE_ROOT_PASSWORD, are set.
    #[arg(long, value_name = "DIR", default_value = DATA_DEFAULT)]
    pub(crate) data: PathBuf,
    /// PEM file with the certificate authority, or the certificate itself, of an https admin API.
    #[arg(long, value_name = "FILE", env = "ENFILADE_CA_CERT")]
    pub(crate) ca_cert: Option<PathBuf>,
    /// Sends the password unencrypted to a remote version-1 server, which cannot verify signatures.
    #[arg(long, env = "ENFILADE_ALLOW_BASIC", value_parser = BoolishValueParser::new())]
    pub(crate) allow_basic: bool,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}
