//! Flags of `enfilade bench`. The benchmarks are in [`crate::bench`].

use std::path::PathBuf;

use clap::{Args, Subcommand};
use enfilade_placement::Profile;

/// Measures what this machine does.
#[derive(Debug, Subcommand)]
pub(crate) enum BenchCommand {
    /// The erasure codec, with every kernel that this CPU runs.
    Codec(BenchCodecArgs),
    /// The metadata service: puts, gets and listings of records.
    Meta(BenchMetaArgs),
    /// Digests: MD5 of 1 to 32 bodies with every kernel that this CPU runs, CRCs, SHA.
    Digest(BenchDigestArgs),
    /// The engine of a drive: appends, reads, and building its index anew.
    Drive(BenchDriveArgs),
    /// Small blobs in the full and in the shortened code.
    Small(BenchSmallArgs),
}

/// Flags of `bench small`.
#[derive(Debug, Clone, Args)]
pub(crate) struct BenchSmallArgs {
    /// A folder on a drive; what is measured is done in a new one inside, and removed.
    #[arg(value_name = "DIR")]
    pub(crate) folder: PathBuf,
    /// Erasure codes to measure, data and parity fragments.
    #[arg(long, value_name = "K+M", num_args = 1.., default_values = ["4+2", "8+3"])]
    pub(crate) profile: Vec<Profile>,
    /// Sizes of blobs, in KiB; at most a unit.
    #[arg(long, value_name = "KIB", num_args = 1..,
          default_values = ["4", "16", "24", "32", "48", "64"],
          value_parser = clap::value_parser!(u32).range(1..=64))]
    pub(crate) kib: Vec<u32>,
    /// Blobs of each size.
    #[arg(long, value_name = "N", default_value_t = 320,
          value_parser = clap::value_parser!(u32).range(16..=100_000))]
    pub(crate) blobs: u32,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Flags of `bench meta`.
#[derive(Debug, Clone, Args)]
pub(crate) struct BenchMetaArgs {
    /// Replicas of the groups, all in this process.
    #[arg(long, value_name = "N", num_args = 1.., default_values_t = [1, 3])]
    pub(crate) replicas: Vec<u32>,
    /// Clients at a time.
    #[arg(long, value_name = "N", num_args = 1.., default_values_t = [1, 64, 512])]
    pub(crate) clients: Vec<usize>,
    /// Seconds of each measurement.
    #[arg(long, value_name = "N", default_value_t = 5)]
    pub(crate) seconds: u64,
    /// Lists large buckets instead.
    #[arg(long)]
    pub(crate) lists: bool,
    /// Has so many groups do nothing instead, with the most of the replicas.
    #[arg(long, value_name = "GROUPS", conflicts_with = "lists")]
    pub(crate) idle: Option<u32>,
    /// Keys of the largest bucket that is listed; a tenth are deleted in others.
    #[arg(long, value_name = "N", default_value_t = 10_000_000)]
    pub(crate) keys: u64,
    /// An empty folder, on the device that is to be measured; removed afterwards.
    #[arg(long, value_name = "DIR", default_value = "enfilade-bench-meta")]
    pub(crate) folder: PathBuf,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Flags of `bench digest`.
#[derive(Debug, Clone, Args)]
pub(crate) struct BenchDigestArgs {
    /// Turns of each digest, of which the median is given.
    #[arg(long, value_name = "N", default_value_t = 15,
          value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) rounds: u32,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Flags of `bench drive`.
#[derive(Debug, Clone, Args)]
pub(crate) struct BenchDriveArgs {
    /// A folder on the drive; what is measured is done in a new one inside, and removed.
    #[arg(value_name = "DIR")]
    pub(crate) folder: PathBuf,
    /// Lets fio do the same in turns with the engine.
    #[arg(long)]
    pub(crate) fio: bool,
    /// Measures only this; more than one may be named.
    #[arg(long, value_name = "WHAT", num_args = 1..)]
    pub(crate) only: Vec<DriveWork>,
    /// Rounds, of which the median is given.
    #[arg(long, value_name = "N", default_value_t = 5,
          value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) rounds: u32,
    /// The most that a round moves, in MiB.
    #[arg(long, value_name = "MIB", default_value_t = 256,
          value_parser = clap::value_parser!(u32).range(64..=65_536))]
    pub(crate) mib: u32,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// What `bench drive` measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum DriveWork {
    /// Appends by 1, 16 and 64 writers.
    Append,
    /// Reads, in order and at random.
    Read,
    /// Building the index from a log.
    Rebuild,
}

/// Flags of `bench codec`.
#[derive(Debug, Clone, Args)]
pub(crate) struct BenchCodecArgs {
    /// Erasure codes to measure, data and parity fragments [default: 4+2 8+3 10+4 20+4].
    #[arg(long, value_name = "K+M", num_args = 1..)]
    pub(crate) profile: Vec<Profile>,
    /// Bytes of a fragment.
    #[arg(long, value_name = "BYTES", default_value_t = 65_536,
          value_parser = clap::value_parser!(u32).range(1..=16 << 20))]
    pub(crate) unit: u32,
    /// Turns of each kernel, of which the median is given.
    #[arg(long, value_name = "N", default_value_t = 15,
          value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) rounds: u32,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}
