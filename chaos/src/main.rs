//! Fault injection against a real cluster: starts processes, puts load on them, kills them, and
//! verifies every acknowledged byte.
//!
//! The seed determines the clients' operations and which enclosures are killed, but not process
//! scheduling. The evidence of a failed run is therefore its history; a rerun may pass.

mod client;
mod cluster;
mod scenario;
mod volatile;
mod walk;
mod workload;

use std::path::PathBuf;
use std::process::ExitCode;

use chaos_check::{check, history, tier};
use clap::{Parser, Subcommand};

use scenario::Options;
use tokio::signal::unix::{SignalKind, signal};

#[derive(Debug, Parser)]
#[command(
    name = "chaos",
    version,
    about = "Faults on real processes, and the verdict"
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs a scenario. Exits with 0 only if every check passes.
    Run(Box<Options>),
    /// Checks the history of an earlier run again.
    Check {
        /// `history.jsonl` in the folder of the run.
        history: PathBuf,
    },
    /// Reads the shard logs of a running cluster and compares them with the object records and the
    /// ledger. Exits with 0 only if the ledger is exact.
    Walk {
        /// The folder of the cluster: `--data` of `enfilade up`.
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,
        /// The binary that queries the cluster [default: `enfilade` beside this one].
        #[arg(long, value_name = "FILE")]
        binary: Option<PathBuf>,
    },
}

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    match Cli::parse().command {
        Command::Run(options) => {
            let verdicts = tokio::select! {
                verdicts = scenario::run(&options) => verdicts?,
                // Dropping the scenario ends the cluster.
                signal = interrupted() => anyhow::bail!("ended by {}", signal?),
            };
            let passed = verdicts.iter().filter(|verdict| verdict.passed()).count();
            let word = if passed == verdicts.len() {
                "PASS"
            } else {
                "FAIL"
            };
            println!("{word}: {passed} of {} runs passed", verdicts.len());
            Ok(exit(passed == verdicts.len()))
        }
        Command::Walk { dir, binary } => {
            let ask = cluster::Ask::folder(&dir, binary.as_deref())?;
            let walked = walk::walk(&dir, &ask).await?;
            for contradiction in &walked.contradictions {
                println!("{contradiction}");
            }
            println!("{walked}");
            Ok(exit(walked.contradictions.is_empty()))
        }
        Command::Check { history } => {
            let operations = history::read(&history)?;
            let findings = check::all(&operations);
            for finding in &findings {
                println!("{finding}");
            }
            println!(
                "{} operations, {} findings",
                operations.len(),
                findings.len()
            );
            Ok(exit(findings.is_empty()))
        }
    }
}

/// Waits for SIGINT or SIGTERM.
async fn interrupted() -> std::io::Result<&'static str> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        result = tokio::signal::ctrl_c() => result.map(|()| "SIGINT"),
        _ = terminate.recv() => Ok("SIGTERM"),
    }
}

fn exit(passed: bool) -> ExitCode {
    if passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
