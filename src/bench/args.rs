//! Flags of `enfilade bench`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use enfilade_host::layout::DATA_DEFAULT;
use enfilade_host::parse;
use enfilade_load::Load;
use enfilade_placement::Profile;
use enfilade_placement::units::ByteSize;

/// Subcommands of `bench`.
#[derive(Debug, Subcommand)]
pub(crate) enum BenchCommand {
    /// Benchmarks the erasure codec with every kernel that this CPU supports.
    Codec(BenchCodecArgs),
    /// Benchmarks the ciphers of TLS and of encrypted objects, on records of 16 KiB.
    Cipher(BenchCipherArgs),
    /// Measures the CPU cost of compression, for incompressible bodies and for text.
    Compression(BenchCompressionArgs),
    /// Benchmarks CRCs, SHA, and MD5 of 1 to 32 streams with every supported kernel.
    Digest(BenchDigestArgs),
    /// Benchmarks the storage engine: appends, reads and index rebuilds.
    Drive(BenchDriveArgs),
    /// Measures the throughput and latency of any S3 endpoint, in a temporary bucket.
    ///
    /// The bucket is named `enfilade-bench-` and a random suffix, and is removed even after Ctrl-C
    /// or an error. Except in the load `multipart`, each object is one PUT of random bytes, with
    /// Content-MD5 and an unsigned payload. Every downloaded byte is compared. A failed request is
    /// not retried: it is counted, is left out of rates and latencies, and makes the exit status 1.
    S3(BenchS3Args),
}

/// Flags of `bench s3`.
#[derive(Debug, Clone, Args)]
pub(crate) struct BenchS3Args {
    /// URL of the S3 server [default: the embedded cluster in --data, or http://127.0.0.1:9000].
    #[arg(long, value_name = "URL")]
    pub(crate) endpoint: Option<String>,
    /// Loads to run, one after another.
    #[arg(long, value_name = "LOAD", num_args = 1.., value_delimiter = ',',
          default_values = ["put", "get", "mixed"])]
    pub(crate) load: Vec<Load>,
    /// Size of each object, up to 5GiB.
    #[arg(long, value_name = "SIZE", default_value = "10MiB")]
    pub(crate) size: ByteSize,
    /// Number of concurrent requests.
    #[arg(long, value_name = "N", default_value_t = 8,
          value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub(crate) clients: u32,
    /// Number of objects, which uploads overwrite in turn; at least one per client is used.
    ///
    /// An Enfilade cluster frees overwritten data after 10 minutes. To measure drives instead of
    /// caches, choose more data than the servers' memory.
    #[arg(long, value_name = "N", default_value_t = 64,
          value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) objects: u32,
    /// Duration of each load, up to 1d.
    ///
    /// Requests in flight at the end finish, and count.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse::seconds)]
    pub(crate) duration: u64,
    /// Asks the server to encrypt the objects (SSE-S3).
    #[arg(long)]
    pub(crate) encrypt: bool,
    /// Waits for Enter between the upload of the objects and the loads, such as to stop a node.
    #[arg(long)]
    pub(crate) pause: bool,
    /// Region of the server [default: us-east-1].
    #[arg(long, value_name = "REGION")]
    pub(crate) region: Option<String>,
    /// File with `access_key = ...` and `secret_key = ...` [default: AWS_ACCESS_KEY_ID and
    /// AWS_SECRET_ACCESS_KEY with --endpoint, else the credentials of the admin commands].
    #[arg(long, value_name = "FILE")]
    pub(crate) credentials_file: Option<PathBuf>,
    /// PEM file with the certificate authority, or the certificate itself, of an https server.
    #[arg(long, value_name = "FILE")]
    pub(crate) ca_file: Option<PathBuf>,
    /// Data directory of an embedded cluster, which provides the default address and credentials.
    #[arg(long, value_name = "DIR", default_value = DATA_DEFAULT)]
    pub(crate) data: PathBuf,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Flags of `bench digest`.
#[derive(Debug, Clone, Args)]
pub(crate) struct BenchDigestArgs {
    /// Number of rounds per digest; the median is reported.
    #[arg(long, value_name = "N", default_value_t = 15,
          value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) rounds: u32,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Flags of `bench cipher`.
#[derive(Debug, Clone, Args)]
pub(crate) struct BenchCipherArgs {
    /// Number of rounds per cipher; the median is reported.
    #[arg(long, value_name = "N", default_value_t = 15,
          value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) rounds: u32,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Flags of `bench compression`.
#[derive(Debug, Clone, Args)]
pub(crate) struct BenchCompressionArgs {
    /// Number of rounds per size; the median is reported.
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
    /// Directory on the drive to test; a temporary subdirectory is created in it.
    #[arg(value_name = "DIR")]
    pub(crate) folder: PathBuf,
    /// Alternates with fio running the same workload, for comparison.
    #[arg(long)]
    pub(crate) fio: bool,
    /// Runs only these workloads.
    #[arg(long, value_name = "WHAT", num_args = 1..)]
    pub(crate) only: Vec<DriveWork>,
    /// Number of rounds; the median is reported.
    #[arg(long, value_name = "N", default_value_t = 5,
          value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) rounds: u32,
    /// Maximum data per round, in MiB.
    #[arg(long, value_name = "MIB", default_value_t = 256,
          value_parser = clap::value_parser!(u32).range(64..=65_536))]
    pub(crate) mib: u32,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// The workloads of `bench drive`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum DriveWork {
    /// Appends by 1, 16 and 64 writers.
    Append,
    /// Sequential and random reads.
    Read,
    /// Index rebuild from a log.
    Rebuild,
}

/// Flags of `bench codec`.
#[derive(Debug, Clone, Args)]
pub(crate) struct BenchCodecArgs {
    /// Erasure codes to measure, as data+parity fragments [default: 4+2 8+3 10+4 20+4].
    #[arg(long, value_name = "K+M", num_args = 1..)]
    pub(crate) profile: Vec<Profile>,
    /// Fragment size in bytes.
    #[arg(long, value_name = "BYTES", default_value_t = 65_536,
          value_parser = clap::value_parser!(u32).range(1..=16 << 20))]
    pub(crate) unit: u32,
    /// Number of rounds per kernel; the median is reported.
    #[arg(long, value_name = "N", default_value_t = 15,
          value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) rounds: u32,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}
