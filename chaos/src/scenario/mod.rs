//! The fault scenarios and their flags.

mod ageing;
mod buckets;
mod enclosure_loss;
mod gray;
mod growth;
mod memory;
mod pace;
mod pairs;
mod power_cut;
mod power_loss;
mod production;
mod qos;
mod reencode;
mod rolling_upgrade;
mod stage;
mod tiering;
mod verdict;
mod versions;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};

use crate::cluster::Shape;
use crate::workload::ops::Plan;
use pairs::Pairs;
use verdict::Verdict;

/// The polling interval of [`until`].
const POLL: Duration = Duration::from_millis(300);

/// A fault scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// Kills an enclosure, then a second one, and starts both again.
    EnclosureLoss,
    /// Kills every process at once, and starts the cluster again.
    PowerLoss,
    /// Cuts the power of a single-process cluster, which also loses unsynced writes.
    PowerCut,
    /// Measures the memory of a single-process cluster under many clients, half of them very slow.
    Memory,
    /// Grows from 4 to 8 enclosures, shrinks to 5, loses a drive, replaces it and loses an
    /// enclosure, under load and `kill -9`. Compares the drives with the ledger after each step.
    Growth,
    /// Measures client throughput with and without shard moves.
    Pace,
    /// Blocks the data port of one node, whose heartbeats continue.
    BlockedDataPort,
    /// Blocks the metadata port of a leader, which can still reach its followers.
    UnreachableLeader,
    /// Blocks one node from the data ports of all others.
    IsolatedGateway,
    /// Kills a metadata leader: clients of the other nodes must see no error.
    KilledLeader,
    /// Sends SIGTERM to a node whose clients are stalled and whose peers do not answer.
    StalledShutdown,
    /// Kills a leader, deletes its metadata folder, and starts it again.
    LostMetadata,
    /// Upgrades a cluster of the program `--from` node by node, then runs `upgrade finish`.
    RollingUpgrade,
    /// Migrates and recalls objects under load, with kills, a split and a faulty tier. Then deletes
    /// the cluster and recovers it from the tier.
    Tiering,
    /// Converts buckets to 8+3 under overwrites and kills. Then walks the drives and measures the
    /// space that they use.
    Reencode,
    /// Measures limits and guaranteed shares through two gateways.
    Qos,
    /// Writes ten times the capacity of a small cluster with every job at work. Then fails a
    /// drive, adds and drains enclosures, measures the used space, and restores a backup.
    Ageing,
}

impl Scenario {
    /// Whether the scenario runs `enfilade node` processes instead of `enfilade up`.
    fn is_production_form(self) -> bool {
        matches!(
            self,
            Scenario::BlockedDataPort
                | Scenario::UnreachableLeader
                | Scenario::IsolatedGateway
                | Scenario::KilledLeader
                | Scenario::StalledShutdown
                | Scenario::LostMetadata
                | Scenario::RollingUpgrade
                | Scenario::Tiering
                | Scenario::Reencode
                | Scenario::Qos
        )
    }

    fn name(self) -> &'static str {
        match self {
            Scenario::EnclosureLoss => "enclosure-loss",
            Scenario::PowerLoss => "power-loss",
            Scenario::PowerCut => "power-cut",
            Scenario::Memory => "memory",
            Scenario::Growth => "growth",
            Scenario::Pace => "pace",
            Scenario::BlockedDataPort => "blocked-data-port",
            Scenario::UnreachableLeader => "unreachable-leader",
            Scenario::IsolatedGateway => "isolated-gateway",
            Scenario::KilledLeader => "killed-leader",
            Scenario::StalledShutdown => "stalled-shutdown",
            Scenario::LostMetadata => "lost-metadata",
            Scenario::RollingUpgrade => "rolling-upgrade",
            Scenario::Tiering => "tiering",
            Scenario::Reencode => "reencode",
            Scenario::Qos => "qos",
            Scenario::Ageing => "ageing",
        }
    }
}

/// Flags of `run`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// The scenario to run.
    pub(crate) scenario: Scenario,
    /// Seed for every random choice of the run [default: random].
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Which pairs of enclosures are killed, each in a cluster of its own: `all` pairs of metadata
    /// replica holders, a part of them such as `2/5`, a number of random ones, or pairs by id such
    /// as `1+4,2+3`.
    #[arg(long, default_value = "1")]
    pub(crate) pairs: Pairs,
    /// Power loss and tiering: number of rounds.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rounds: u32,
    /// Power cut: number of cuts, at random moments of load, startup and recovery.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) cuts: u32,
    /// Power cut: silently skips the syncs of paths that contain this text (`/` for all). The run
    /// is then expected to fail.
    #[arg(long, value_name = "PART")]
    pub(crate) ignore_sync: Option<String>,
    /// Memory: concurrent clients, half of which send 1 KiB per second.
    #[arg(long, default_value_t = 512, value_parser = clap::value_parser!(u32).range(2..=4000))]
    pub(crate) clients: u32,
    /// Pace: measurements with moves. One without moves precedes and follows each.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) turns: u32,
    /// Ageing: how many times the capacity of the cluster is written.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=1000))]
    pub(crate) turnover: u64,
    /// Enclosures of the cluster.
    #[arg(long, default_value_t = 6)]
    pub(crate) enclosures: u32,
    /// Drives of each enclosure.
    #[arg(long, default_value_t = 4)]
    pub(crate) drives: u32,
    /// Profile of the cluster, k+m.
    #[arg(long, default_value = "4+2")]
    pub(crate) profile: String,
    /// Concurrent writers.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=99))]
    pub(crate) writers: u32,
    /// Private keys per writer.
    #[arg(long, default_value_t = 60)]
    pub(crate) keys: usize,
    /// Keys that all writers overwrite, and as many that they create and delete.
    #[arg(long, default_value_t = 12)]
    pub(crate) shared: usize,
    /// Maximum object size in bytes, except for multipart uploads.
    #[arg(long, default_value_t = 8 << 20)]
    pub(crate) largest: usize,
    /// Seconds of load before, between and after the faults.
    #[arg(long, default_value_t = 8)]
    hold: u64,
    /// Longest permitted time without a successful write, or read, in seconds.
    #[arg(long, default_value_t = 20)]
    max_gap: u64,
    /// Seconds that the failure of one node may stall a client of another node.
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u64).range(1..))]
    max_stall: u64,
    /// Rolling upgrade: the program of the older release.
    #[arg(
        long,
        value_name = "FILE",
        required_if_eq("scenario", "rolling-upgrade")
    )]
    from: Option<PathBuf>,
    /// Client timeout per operation, in seconds.
    #[arg(long, default_value_t = 60)]
    deadline: u64,
    /// Seconds that the cluster may take to become healthy, and an object to become readable.
    #[arg(long, default_value_t = 120)]
    patience: u64,
    /// Flags of the growth scenario.
    #[command(flatten)]
    pub(crate) growth: growth::Flags,
    /// The binary under test [default: `enfilade` beside this one, built if it is missing].
    #[arg(long, value_name = "FILE")]
    pub(crate) binary: Option<PathBuf>,
    /// Parent folder of the run folders [default: the system's temporary folder].
    #[arg(long, value_name = "DIR")]
    pub(crate) folder: Option<PathBuf>,
    /// Keeps the folders of runs that passed, too.
    #[arg(long)]
    pub(crate) keep: bool,
}

impl Options {
    fn plan(&self, seed: u64, round: u32) -> Plan {
        Plan {
            seed,
            round,
            writers: self.writers,
            keys: self.keys,
            shared: self.shared,
            smallest: match self.scenario {
                Scenario::Reencode => reencode::SMALLEST,
                _ => 0,
            },
            largest: match self.scenario {
                Scenario::Growth => self.largest.min(growth::LARGEST),
                _ => self.largest,
            },
            pause: match self.scenario {
                Scenario::Growth => Duration::from_millis(self.growth.pause),
                Scenario::Reencode => reencode::PAUSE,
                _ if self.scenario.is_production_form() => production::PAUSE,
                _ => Duration::ZERO,
            },
        }
    }

    fn shape(&self) -> Shape {
        match self.scenario {
            Scenario::Growth => return self.growth.shape(&self.profile),
            Scenario::Pace => return pace::shape(&self.profile),
            _ => {}
        }
        Shape {
            enclosures: self.enclosures,
            drives: self.drives,
            profile: self.profile.clone(),
            processes: !matches!(self.scenario, Scenario::PowerCut | Scenario::Memory),
            files: (self.scenario == Scenario::Memory).then_some(memory::FILES),
            drive_capacity: None,
            volume_target: None,
            node_limits: match self.scenario {
                Scenario::Reencode => reencode::LIMITS,
                _ => "",
            },
        }
    }

    /// Whether a healthy cluster has one enclosure per fragment of a stripe.
    fn is_wide(&self) -> bool {
        let parts = self
            .profile
            .split('+')
            .map(|part| part.trim().parse::<u32>());
        let width: Result<u32, _> = parts.sum();
        width.is_ok_and(|width| width <= self.enclosures)
    }

    fn hold(&self) -> Duration {
        Duration::from_secs(self.hold)
    }

    fn max_gap(&self) -> Duration {
        Duration::from_secs(self.max_gap)
    }

    fn deadline(&self) -> Duration {
        Duration::from_secs(self.deadline)
    }

    fn patience(&self) -> Duration {
        Duration::from_secs(self.patience)
    }
}

/// Runs a scenario, prints its progress, and returns one verdict per cluster.
///
/// # Errors
/// The run could not be carried out, so there is no verdict.
pub(crate) async fn run(options: &Options) -> anyhow::Result<Vec<Verdict>> {
    match options.scenario {
        Scenario::EnclosureLoss => enclosure_loss::run(options).await,
        Scenario::PowerLoss => Ok(vec![power_loss::run(options).await?]),
        Scenario::PowerCut => Ok(vec![power_cut::run(options).await?]),
        Scenario::Memory => Ok(vec![memory::run(options).await?]),
        Scenario::Growth => Ok(vec![growth::run(options).await?]),
        Scenario::Pace => Ok(vec![pace::run(options).await?]),
        Scenario::BlockedDataPort => Ok(vec![gray::run(options, gray::block_data_port).await?]),
        Scenario::UnreachableLeader => Ok(vec![gray::run(options, gray::block_meta_port).await?]),
        Scenario::IsolatedGateway => Ok(vec![gray::run(options, gray::isolate_gateway).await?]),
        Scenario::KilledLeader => Ok(vec![gray::run(options, gray::kill_leader).await?]),
        Scenario::StalledShutdown => Ok(vec![gray::run(options, gray::stall_shutdown).await?]),
        Scenario::LostMetadata => Ok(vec![gray::run(options, gray::lose_metadata).await?]),
        Scenario::RollingUpgrade => Ok(vec![rolling_upgrade::run(options).await?]),
        Scenario::Ageing => Ok(vec![ageing::run(options).await?]),
        Scenario::Qos => Ok(vec![qos::run(options).await?]),
        Scenario::Tiering => Ok(vec![tiering::run(options).await?]),
        Scenario::Reencode => Ok(vec![reencode::run(options).await?]),
    }
}

/// Repeats `attempt` until it succeeds. Returns its last error after `patience`.
async fn until<T>(
    patience: Duration,
    attempt: impl AsyncFn() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Err(_) if began.elapsed() < patience => tokio::time::sleep(POLL).await,
            result => return result,
        }
    }
}
