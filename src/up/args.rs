//! The flags of `enfilade up`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use enfilade_gateway::IgnoredHeader;
use enfilade_gateway::proxy::{Network, TrustedProxy};
use enfilade_host::layout::DATA_DEFAULT;
use enfilade_host::limits::named_value;
use enfilade_host::settings::access::AdminAccess;
use enfilade_host::settings::audit::AuditFlags;
use enfilade_host::settings::backup::BackupFlags;
use enfilade_host::settings::kms::VaultFlags;
use enfilade_host::settings::tls::TlsFlags;
use enfilade_placement::units::ByteSize;
use enfilade_placement::{ClusterId, Profile};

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
    /// Number of chains in a new cluster, which get the enclosures in turn [default: 1].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) chains: Option<u32>,
    /// Erasure code of a new cluster, as data+parity fragments [default: 4+2].
    #[arg(long, value_name = "K+M")]
    pub(crate) profile: Option<Profile>,
    /// Shard size at which a new cluster seals a volume [default: 1 GiB].
    #[arg(long, value_name = "SIZE")]
    pub(crate) volume_target: Option<ByteSize>,
    /// Capacity of each drive in a new cluster [default: an equal share of the file system].
    ///
    /// At least 64 MiB.
    #[arg(long, value_name = "SIZE")]
    pub(crate) drive_capacity: Option<ByteSize>,
    /// Emulates drives that each accept this many bytes of client writes per second.
    ///
    /// For benchmarks without --processes; at least 1 MiB.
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
    /// Address or network of a proxy whose X-Forwarded-For and -Proto count; repeatable.
    #[arg(long = "trusted-proxy", value_name = "CIDR", value_delimiter = ',')]
    pub(crate) trusted_proxies: Vec<TrustedProxy>,
    /// Address or network that is served in plaintext, besides loopback; repeatable.
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    pub(crate) plaintext_from: Vec<Network>,
    /// Unknown request header that S3 ignores instead of refusing; repeatable.
    #[arg(long = "ignore-header", value_name = "NAME", value_delimiter = ',')]
    pub(crate) ignored_headers: Vec<IgnoredHeader>,
    /// Runs each enclosure in its own process.
    #[arg(long)]
    pub(crate) processes: bool,
    /// Gives a new cluster the id of one that is lost for good, so that `meta restore` accepts its
    /// backups [default: a new id].
    #[arg(long, value_name = "ID")]
    pub(crate) cluster_id: Option<ClusterId>,
    /// Metadata space limit per process [default: the whole file system].
    #[arg(long, value_name = "SIZE")]
    pub(crate) meta_capacity: Option<ByteSize>,
    /// Sets a per-process limit, such as `write_budget=512MiB`; see docs/reference/settings.md.
    #[arg(long = "limit", value_name = "NAME=VALUE", value_parser = named_value)]
    pub(crate) limits: Vec<(String, String)>,
    /// Scheduled metadata backups.
    #[command(flatten)]
    pub(crate) backups: BackupFlags,
    #[command(flatten)]
    pub(crate) tls: TlsFlags,
    #[command(flatten)]
    pub(crate) access: AdminAccess,
    #[command(flatten)]
    pub(crate) vault: VaultFlags,
    #[command(flatten)]
    pub(crate) audit: AuditFlags,
}
