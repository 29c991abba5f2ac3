//! The commands of `enfilade` that call the admin API, with their flags and their output.

mod bucket;
pub mod cluster;
pub mod commands;
pub mod hardware;
pub mod identity;
mod import;
mod keyring;
mod memory;
pub mod metadata;
mod nas;
pub mod remote;
pub mod render;
mod share;
mod size;
mod tenant;
mod tier;

use std::path::PathBuf;

use anyhow::Result;
use clap::{Args, Subcommand};
use enfilade_host::layout::DATA_DEFAULT;
use futures::future::LocalBoxFuture;

use crate::bucket::{class, object, search};
use crate::cluster::{events, job, monitoring, security, settings, status, support, top, upgrade};
use crate::hardware::{chain, enclosure, plan, rebalance, volume};
use crate::metadata::partition;
use crate::remote::replication;
use crate::tenant::{qos, quota};

/// The default URL of the admin API.
pub const ADMIN_DEFAULT: &str = "http://127.0.0.1:9001";

/// A running command. The box keeps its code in this crate: that of a plain future is generated in
/// the crate that awaits it.
pub type Running = LocalBoxFuture<'static, Result<()>>;

/// The connection and output flags of all admin commands.
#[derive(Debug, Clone, Args)]
pub struct AdminArgs {
    /// URL of the admin API of any process in the cluster.
    #[arg(
        long,
        value_name = "URL",
        env = "ENFILADE_ADMIN",
        default_value = ADMIN_DEFAULT
    )]
    pub admin: String,
    /// Data directory of an embedded cluster; its credentials are used unless ENFILADE_ACCESS_KEY
    /// and ENFILADE_SECRET_KEY, or ENFILADE_ROOT_USER and ENFILADE_ROOT_PASSWORD, are set.
    #[arg(long, value_name = "DIR", default_value = DATA_DEFAULT)]
    pub data: PathBuf,
    /// PEM file with the certificate authority, or the certificate itself, of an https admin API.
    #[arg(long, value_name = "FILE", env = "ENFILADE_CA_CERT")]
    pub ca_cert: Option<PathBuf>,
    /// Prints JSON.
    #[arg(long)]
    pub json: bool,
}

/// The top-level commands that need nothing of the binary.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Shows the health, capacity and durability of the cluster.
    ///
    /// Without --check, it succeeds whenever the admin API responds within 20 seconds.
    Status(status::StatusArgs),
    /// Lists what has happened to the cluster, its enclosures and its drives.
    Events(events::EventsArgs),
    /// Writes a report for troubleshooting, without secrets or object names.
    SupportBundle(support::SupportArgs),
    /// Writes the configuration of Prometheus and Grafana for this cluster.
    ///
    /// Unless the whole cluster is on loopback, it adds a user with the policy `monitor`.
    Monitoring(monitoring::MonitoringArgs),
    /// Ranks users, buckets or prefixes by their recent bytes, requests or latency.
    Top(top::TopArgs),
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
    ///
    /// Open volumes have the size that nodes report, moves in flight count as complete, and the
    /// ledger is ignored.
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
    /// Manages certificates, plaintext, proxies, the audit log, Vault and the root password.
    #[command(subcommand)]
    Security(security::SecurityCommand),
    /// Lists metadata groups, splits partitions and moves replicas.
    #[command(subcommand)]
    Partition(partition::PartitionCommand),
    /// Shows feature levels and finishes a rolling upgrade.
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Manages storage classes: erasure codes, pools of drives and compression.
    #[command(subcommand)]
    Class(class::ClassCommand),
    /// Shows the usage and extents of buckets, and changes their settings.
    #[command(subcommand)]
    Bucket(bucket::BucketCommand),
    /// Moves all buckets and identities of a MinIO server here, while it stays in use.
    ///
    /// Each run is a pass that copies new versions and deletions. The buckets are read-only until
    /// --cut-over.
    Import(Box<import::ImportArgs>),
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
    /// Keeps files on local disks, and their cold data in a bucket.
    #[command(subcommand)]
    Nas(nas::NasCommand),
    /// Shares a bucket over SMB or NFS.
    #[command(subcommand)]
    Share(share::command::ShareCommand),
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
    Memory(memory::MemoryArgs),
    /// Shows the usable space, tolerance, rebuild times and memory of planned hardware.
    ///
    /// It needs no cluster.
    Size(size::SizeArgs),
}

/// Runs a command.
pub fn run(command: Command) -> Running {
    Box::pin(async move {
        match command {
            Command::Status(args) => status::run(&args).await,
            Command::Events(args) => events::run(&args).await,
            Command::SupportBundle(args) => support::run(&args).await,
            Command::Monitoring(args) => monitoring::run(&args).await,
            Command::Top(args) => top::run(&args).await,
            Command::Enclosure(command) => enclosure::run(&command).await,
            Command::Chain(command) => chain::run(&command).await,
            Command::Class(command) => class::run(&command).await,
            Command::Volume(command) => volume::run(&command).await,
            Command::Rebalance(command) => rebalance::run(&command).await,
            Command::Plan(command) => plan::run(&command).await,
            Command::Search(args) => search::run(&args).await,
            Command::Object(command) => object::run(&command).await,
            Command::Job(command) => job::run(&command).await,
            Command::Qos(command) => qos::run(&command).await,
            Command::Quota(command) => quota::run(&command).await,
            Command::Settings(command) => settings::run(&command).await,
            Command::Security(command) => security::run(&command).await,
            Command::Partition(command) => partition::run(&command).await,
            Command::Upgrade(command) => upgrade::run(&command).await,
            Command::Bucket(command) => bucket::run(&command).await,
            Command::Import(args) => import::run(&args).await,
            Command::Replication(command) => replication::run(command).await,
            Command::Tier(command) => tier::run(command).await,
            Command::Remote(command) => remote::run(&command).await,
            Command::Nas(command) => nas::run(command).await,
            Command::Share(command) => share::command::run(command).await,
            Command::User(command) => identity::user::run(command).await,
            Command::Group(command) => identity::group::run(command).await,
            Command::Key(command) => identity::key::run(command).await,
            Command::Policy(command) => identity::policy::run(command).await,
            Command::Role(command) => identity::role::run(command).await,
            Command::Oidc(command) => identity::oidc::run(command).await,
            Command::Keyring(command) => keyring::run(&command).await,
            Command::Kms(command) => keyring::run_kms(&command).await,
            Command::Memory(args) => memory::run(&args),
            Command::Size(args) => size::run(&args),
        }
    })
}
