//! Benchmarks that only developers need. `enfilade bench` has those for operators.

mod meta;
mod small;

use clap::Parser;

#[derive(Debug, Parser)]
enum Command {
    /// Benchmarks metadata puts, gets and listings.
    Meta(meta::BenchMetaArgs),
    /// Compares the full and the shortened erasure code for small blobs.
    Small(small::BenchSmallArgs),
}

fn main() -> anyhow::Result<()> {
    match Command::parse() {
        Command::Meta(args) => meta::run(&args),
        Command::Small(args) => small::run(&args),
    }
}
