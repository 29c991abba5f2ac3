//! Whole clusters in one thread, on virtual time: the processes are production code, and the
//! network, drives, clocks, clients, operator and faults follow from one seed.
//!
//! docs/internals/simulation.md describes what is simulated and checked.

mod campaign;
mod client;
mod guards;
mod plan;
mod run;
mod scenario;
mod world;

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;

#[derive(Debug, Parser)]
#[command(name = "sim", about = "Simulates whole clusters from seeds")]
enum Command {
    /// Runs consecutive seeds on all cores, and reports what they reached.
    Run {
        /// The number of seeds.
        seeds: u64,
        /// The first seed.
        #[arg(long, default_value_t = 0)]
        first: u64,
        /// Lists the rare branches, with the number of seeds that reached each, and the guards
        /// that none reached.
        #[arg(long)]
        branches: bool,
    },
    /// Runs one seed twice, compares the traces, and prints the history of a failing key.
    Replay {
        seed: u64,
        /// Switches an injected bug on.
        #[arg(long)]
        bug: Option<String>,
    },
    /// Runs seeds with each injected bug until one fails.
    Bugs {
        /// The bugs to inject [default: all].
        names: Vec<String>,
    },
    /// Runs one seed in the current folder, and prints its report as JSON.
    #[command(hide = true)]
    Child {
        seed: u64,
        bug: Option<String>,
        /// The seconds of real time after which the seed counts as deadlocked.
        #[arg(long, default_value_t = 1800)]
        timeout: u64,
    },
}

fn main() -> anyhow::Result<ExitCode> {
    let passed = match Command::parse() {
        Command::Run {
            seeds,
            first,
            branches,
        } => campaign::run(first..first.saturating_add(seeds), branches)?,
        Command::Replay { seed, bug } => campaign::replay(seed, bug.as_deref())?,
        Command::Bugs { names } => campaign::bugs(&names)?,
        Command::Child { seed, bug, timeout } => {
            let bug = bug.as_deref().map(campaign::bug).transpose()?;
            match run::child(seed, bug, Duration::from_secs(timeout))? {}
        }
    };
    Ok(ExitCode::from(u8::from(!passed)))
}
