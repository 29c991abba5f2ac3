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

/// The default for `ENFILADE_LOG`: `info` for Enfilade, `warn` for libraries. s3s logs every client
/// error with its body, and openraft warns of every election, so both are quieter.
const FILTER_DEFAULT: &str = "warn,openraft=error,s3s=off,enfilade=info,\
                              enfilade_placement=info,enfilade_cluster=info,\
                              enfilade_storage_node=info,enfilade_gateway=info";

/// Log targets of earlier releases, and the targets of that code now.
const MOVED_TARGETS: [(&str, &str); 12] = [
    ("enfilade_cluster", "enfilade_meta"),
    ("enfilade_gateway::", "enfilade_gateway::front::"),
    ("enfilade_gateway::", "enfilade_gateway::path::"),
    ("enfilade_gateway::", "enfilade_gateway::store::"),
    ("enfilade_gateway::", "enfilade_gateway::tasks::"),
    ("enfilade::", "enfilade_host::"),
    ("enfilade::admin", "enfilade_admin"),
    ("enfilade::cli", "enfilade_cli"),
    ("enfilade::share", "enfilade_cli::share"),
    ("enfilade::role::keyring", "enfilade_admin::keyring"),
    ("enfilade::role::transport", "enfilade_host::transport"),
    (
        "enfilade::role::transport::follower",
        "enfilade_admin::follower",
    ),
];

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
    let filter = EnvFilter::try_new(with_moved_targets(&filter))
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

/// Repeats each directive for the targets to which its code has moved.
fn with_moved_targets(filter: &str) -> String {
    let mut all = vec![filter.to_owned()];
    for directive in filter
        .split(',')
        .filter(|one| one.starts_with("enfilade::") || one.starts_with("enfilade_"))
    {
        let (target, rest) =
            directive.split_at(directive.find(['=', '[']).unwrap_or(directive.len()));
        for (old, new) in MOVED_TARGETS {
            // A target covers all that begin with it.
            let below = target
                .strip_prefix(old)
                .or(old.starts_with(target).then_some(""));
            all.extend(below.map(|below| format!("{new}{below}{rest}")));
        }
    }
    all.join(",")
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
    fn filters_for_earlier_releases_select_the_code_that_has_moved() {
        let selects = |filter, target| {
            let targets: Targets = with_moved_targets(filter).parse().unwrap();
            targets.would_enable(target, &Level::INFO)
        };
        assert!(selects(FILTER_DEFAULT, "enfilade_admin::server"));
        assert!(selects(
            "warn,enfilade::admin=info",
            "enfilade_admin::server"
        ));
        assert!(selects(
            "enfilade::audit::writer",
            "enfilade_host::audit::writer"
        ));
        assert!(selects(
            "enfilade::role=info",
            "enfilade_admin::keyring::worker"
        ));
        assert!(selects("enfilade_cluster=info", "enfilade_meta::workers"));
        assert!(selects(
            "enfilade_gateway::tiering=info",
            "enfilade_gateway::tasks::tiering::place"
        ));
        assert!(!selects("enfilade::role=info", "enfilade_admin::server"));
        assert!(!selects(
            "info,enfilade::admin=off",
            "enfilade_admin::server"
        ));
    }
}
