//! The load generator of `enfilade bench s3`, in a crate that every build optimises fully, so that
//! the client is not what a benchmark measures.
//!
//! A future is compiled in the crate that awaits it, so the clients run behind a `BoxFuture`.

mod objects;
mod table;
mod tally;
mod workload;

use clap::ValueEnum;
use serde::Serialize;

pub use self::objects::Objects;
pub use self::table::table;
pub use self::tally::Measurement;
pub use self::workload::Workload;

/// The requests of one measurement of `bench s3`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Load {
    /// Uploads objects.
    Put,
    /// Downloads objects, and checks their bytes.
    Get,
    /// Sends 70 % downloads and 30 % uploads.
    Mixed,
    /// Reads the headers of objects.
    Head,
    /// Lists the first 1,000 objects.
    List,
    /// Downloads 1 MiB from random offsets of objects, and checks the bytes.
    Range,
    /// Uploads objects as boto3 does: 8 MiB parts, ten at a time, each with a trailing CRC32.
    Multipart,
}

impl Load {
    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::Mixed => "mixed",
            Self::Head => "head",
            Self::List => "list",
            Self::Range => "range",
            Self::Multipart => "multipart",
        }
    }

    /// Whether the objects must exist before the load.
    pub fn reads(self) -> bool {
        !matches!(self, Self::Put | Self::Multipart)
    }
}

/// Deterministic pseudorandom bytes (xorshift64).
pub fn noise(length: usize, seed: usize) -> Vec<u8> {
    let mut state = 0x9E37_79B9_7F4A_7C15_u64 ^ ((seed as u64 + 1) << 17);
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state >> 32) as u8
    };
    (0..length).map(|_| next()).collect()
}
