//! Logging to standard error, including panics. A server never blocks on its output streams, and
//! never fails because of them.

mod queue;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{IsTerminal as _, Write as _};
use std::panic::PanicHookInfo;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tracing_subscriber::EnvFilter;

use self::queue::LineQueue;

/// A process that exits or panics waits this long for its last lines to be written.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

static LOG: LineQueue = LineQueue::new();

/// The default for `ENFILADE_LOG`: `info` for Enfilade, `warn` for libraries. A target covers all
/// that begin with it. s3s logs every client error with its body, and openraft warns of every
/// election, so both are quieter.
const FILTER_DEFAULT: &str = "warn,openraft=error,s3s=off,enfilade=info";

/// Starts logging, filtered by `ENFILADE_LOG` (`debug`, `warn,enfilade_cluster=trace`, ...).
///
/// # Errors
/// When `ENFILADE_LOG` is not a valid filter.
pub fn init() -> Result<()> {
    let writer = std::thread::Builder::new().name("log".to_owned());
    let writer = writer.spawn(|| {
        loop {
            LOG.write_next(&mut std::io::stderr());
        }
    });
    writer.context("cannot start the log thread")?;
    let filter = match std::env::var("ENFILADE_LOG") {
        Ok(text) if !text.is_empty() => text,
        _ => FILTER_DEFAULT.to_owned(),
    };
    let filter = EnvFilter::try_new(&filter)
        .with_context(|| format!("ENFILADE_LOG: '{filter}' is not a valid filter"))?;
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| &LOG)
        .log_internal_errors(false)
        .with_ansi(std::io::stderr().is_terminal())
        .with_target(true)
        .init();
    // The default hook is not called: it would block on standard error.
    std::panic::set_hook(Box::new(log_panic));
    Ok(())
}

fn log_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    if tracing::enabled!(tracing::Level::ERROR) {
        let place = panic.location().map(ToString::to_string);
        tracing::error!(place, thread = thread.name(), "panic: {panic}");
    } else {
        LOG.push(format!("{panic}\n").as_bytes());
    }
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        LOG.push(format!("{backtrace}\n").as_bytes());
    }
    LOG.drain(DRAIN_TIMEOUT);
}

/// Writes the error that ends the process, if any, and the queued lines of the log and of the
/// audit log. Call it before every exit.
pub fn finish(error: Option<&anyhow::Error>) {
    crate::audit::finish();
    if let Some(error) = error {
        LOG.push(format!("enfilade: {error:#}\n").as_bytes());
    }
    LOG.drain(DRAIN_TIMEOUT);
}

/// Writes a server's message to standard output in the background, after the queued log lines.
pub fn announce(text: String) {
    let failed = |error: std::io::Error| tracing::warn!(%error, "cannot write to standard output");
    let write = move || {
        LOG.drain(DRAIN_TIMEOUT);
        let mut out = std::io::stdout().lock();
        let written = out.write_all(text.as_bytes()).and_then(|()| out.flush());
        written.unwrap_or_else(failed);
    };
    let spawned = std::thread::Builder::new().spawn(write);
    spawned.map_or_else(failed, drop);
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    #[test]
    fn the_default_filter_covers_every_crate_of_ours_and_no_library() {
        let targets: Targets = FILTER_DEFAULT.parse().unwrap();
        for (target, is_logged) in [
            ("enfilade::up", true),
            ("enfilade_meta::client", true),
            ("hyper", false),
        ] {
            assert_eq!(
                targets.would_enable(target, &Level::INFO),
                is_logged,
                "{target}"
            );
        }
    }
}
