//! Stop signals and forced exit.

use std::os::fd::AsFd as _;
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The exit code after a second stop signal during shutdown.
const EXIT_INTERRUPTED: i32 = 130;

/// A shutdown that takes longer is abandoned. Kubernetes kills a process after 30 s.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(25);

/// The cause of a shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopReason {
    /// SIGINT (Ctrl-C).
    Interrupted,
    /// SIGTERM.
    Terminated,
    /// The parent has exited, or is stopping the whole cluster.
    ParentExited,
}

/// Listens for SIGINT and SIGTERM from its creation on.
pub struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    /// The pipe from the process that supervises this one.
    supervisor: Option<pipe::Receiver>,
}

impl StopSignals {
    /// Installs the signal handlers. A supervised process also stops at the end of its standard
    /// input, which its parent holds open.
    ///
    /// # Errors
    /// When a handler cannot be installed, or a supervised process's standard input is not a pipe.
    pub fn listen(supervised: bool) -> Result<Self> {
        let listen = |kind| signal(kind).context("cannot listen for signals");
        // A log file that reaches `ulimit -f` fails the write instead of killing the process. The
        // handler stays installed after the drop.
        drop(listen(SignalKind::from_raw(libc::SIGXFSZ))?);
        let supervisor = if supervised {
            Some(supervisor()?)
        } else {
            None
        };
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            supervisor,
        })
    }

    /// Waits for a stop signal.
    pub async fn stop(&mut self) -> StopReason {
        tokio::select! {
            _ = self.interrupt.recv() => StopReason::Interrupted,
            _ = self.terminate.recv() => StopReason::Terminated,
            () = ended(self.supervisor.as_mut()) => StopReason::ParentExited,
        }
    }

    /// From now on a further signal ends the process at once, and so does [`SHUTDOWN_TIMEOUT`].
    /// Acknowledged writes are already durable; only the clean shutdown is skipped.
    pub fn arm_forced_exit(mut self) {
        self.supervisor = None;
        tokio::spawn(async move {
            self.stop().await;
            exit_now(EXIT_INTERRUPTED, None);
        });
        // A thread, because the runtime itself may be what hangs.
        let watchdog = std::thread::Builder::new().spawn(|| {
            let (_open, silent) = mpsc::sync_channel::<()>(0);
            let _ = silent.recv_timeout(SHUTDOWN_TIMEOUT);
            tracing::error!(timeout = ?SHUTDOWN_TIMEOUT, "the shutdown timed out: exiting now");
            exit_now(libc::EXIT_FAILURE, None);
        });
        if let Err(error) = watchdog {
            tracing::warn!(%error, "cannot start the shutdown timer");
        }
    }
}

/// Logs the error, if any, and ends the process without flushing standard output or running exit
/// handlers. Those of RocksDB wait for its threads, and destroy globals that other threads may
/// still use, which aborts the process.
#[expect(unsafe_code, reason = "std offers no _exit")]
pub fn exit_now(code: i32, error: Option<&anyhow::Error>) -> ! {
    crate::telemetry::finish(error);
    // SAFETY: _exit takes a plain number, and does not return.
    unsafe { libc::_exit(code) }
}

fn supervisor() -> Result<pipe::Receiver> {
    let input = std::io::stdin()
        .as_fd()
        .try_clone_to_owned()
        .context("cannot duplicate standard input")?;
    pipe::Receiver::from_owned_fd(input).context("--supervised requires a pipe as standard input")
}

/// Waits for the end of a pipe; never returns without one.
async fn ended(pipe: Option<&mut pipe::Receiver>) {
    let Some(pipe) = pipe else {
        return std::future::pending().await;
    };
    let mut buffer = [0; 64];
    while !matches!(pipe.read(&mut buffer).await, Ok(0) | Err(_)) {}
}
