//! The code of the `enfilade` binary. It is a library only so that the simulation can run it.

mod bench;
mod codec;
mod command;
mod deploy;
mod role;
#[cfg(feature = "test-util")]
pub mod simulation;
mod up;

use std::io::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result};
use enfilade_host::{os, signals, telemetry, version};

use self::command::Command;
use self::command::cluster::ClusterCommand;

/// The time that blocking tasks get to finish at shutdown before the process exits anyway.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Threads start only when needed. Each hung drive keeps about 30, and a whole enclosure may hang.
const BLOCKING_THREADS: usize = 2048;

pub fn main() -> ExitCode {
    if let Some(code) = enfilade_formats::run_if_child() {
        return code;
    }
    version::set_commit(env!("ENFILADE_BUILD_COMMIT"));
    match run(command::parse()) {
        Ok(()) => signals::exit_now(libc::EXIT_SUCCESS, None),
        Err(error) => signals::exit_now(libc::EXIT_FAILURE, Some(&error)),
    }
}

fn run(command: Command) -> Result<()> {
    telemetry::init()?;
    if std::env::var_os("ENFILADE_DUMPABLE").is_none_or(|value| value != "1") {
        os::forbid_core_dumps().context("cannot switch core dumps off")?;
    }
    if let Command::Join(args) = &command {
        deploy::join::hide_token(args)?;
    }
    match command {
        Command::Bench(command) => {
            let result = bench::run(command);
            let flushed = std::io::stdout().flush();
            return result.and(flushed.context("cannot write to standard output"));
        }
        Command::Up(_)
        | Command::Node(_)
        | Command::Join(_)
        | Command::Cluster(ClusterCommand::Create(_)) => codec::choose_kernel()?,
        _ => {}
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .max_blocking_threads(BLOCKING_THREADS)
        .build();
    let runtime = runtime.context("failed to start the async runtime")?;
    let result = runtime.block_on(command::run(command));
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    result
}
