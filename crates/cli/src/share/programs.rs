//! Finds and supervises the servers of a share.

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use enfilade_host::os;
use enfilade_host::signals::StopSignals;
use futures::FutureExt as _;
use futures::future::select_all;
use rustix::process::{Signal, set_parent_process_death_signal};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

/// The time that a server has to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The time between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Looks for a program on `PATH`. Debian leaves the `sbin` folders off the `PATH` of ordinary
/// users, so the sibling of each `bin` folder is searched too.
pub(super) fn find(program: &str, package: &str) -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .filter(|folder| folder.is_absolute())
        .flat_map(|folder| {
            [
                folder.join(program),
                folder.with_file_name("sbin").join(program),
            ]
        })
        .find(|file| {
            let metadata = file.metadata();
            metadata.is_ok_and(|m| m.is_file() && m.permissions().mode() & 0o111 != 0)
        })
        .with_context(|| {
            format!("cannot run the share: {program} is not on PATH. Install {package}")
        })
}

/// A command that sees none of the caller's credentials or cloud settings.
pub(super) fn command(program: PathBuf) -> Command {
    let mut command = Command::new(program);
    let kept = ["PATH", "HOME", "LANG", "TZ", "SSL_CERT_FILE"];
    command
        .env_clear()
        .envs(
            kept.iter()
                .filter_map(|name| Some((name, std::env::var_os(name)?))),
        )
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    command
}

/// The running servers of a share, in the order in which they were started.
pub(super) struct Servers {
    signals: StopSignals,
    children: Vec<(&'static str, Child)>,
}

impl Servers {
    pub(super) fn new() -> Result<Self> {
        Ok(Self {
            signals: StopSignals::listen(false)?,
            children: Vec::new(),
        })
    }

    /// Starts a server, and waits until `is_ready` holds. Its output goes to standard error.
    #[expect(unsafe_code, reason = "the death signal is set between fork and exec")]
    pub(super) async fn start(
        &mut self,
        name: &'static str,
        mut command: Command,
        is_ready: impl AsyncFn() -> bool,
    ) -> Result<()> {
        // A separate process group: Ctrl-C reaches only this process, which stops them in order.
        command.stdout(std::io::stderr()).process_group(0);
        // SAFETY: the closure makes one system call, and neither allocates nor locks.
        unsafe {
            command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::TERM))?));
        }
        let child = command.spawn();
        let child = child.with_context(|| format!("cannot start {name}"))?;
        self.children.push((name, child));
        let ready = timeout(START_TIMEOUT, async {
            while !is_ready().await {
                sleep(POLL_INTERVAL).await;
            }
        });
        tokio::select! {
            ready = ready => {
                ready.with_context(|| format!("{name} did not start; see its log above"))
            }
            ended = self.wait() => {
                ended?;
                bail!("the share was stopped while {name} was starting")
            }
        }
    }

    /// Waits for a stop signal, or fails when a server exits.
    pub(super) async fn wait(&mut self) -> Result<()> {
        let exits = self.children.iter_mut().map(|(name, child)| {
            let status = child.wait().map(|status| match status {
                Ok(status) => status.to_string(),
                Err(error) => error.to_string(),
            });
            Box::pin(
                status.map(move |status| anyhow!("{name} ended ({status}); see its log above")),
            )
        });
        tokio::select! {
            _ = self.signals.stop() => Ok(()),
            (error, ..) = select_all(exits) => Err(error),
        }
    }

    /// Stops the servers, the last one first.
    pub(super) async fn stop(mut self) {
        while let Some((name, mut child)) = self.children.pop() {
            if let Some(Err(error)) = child.id().map(os::terminate) {
                tracing::warn!(name, %error, "failed to send SIGTERM to a server");
            }
            if timeout(STOP_TIMEOUT, child.wait()).await.is_err() {
                tracing::warn!(name, "the server did not stop in time; killing it");
            }
        }
    }
}

/// Whether a server accepts connections.
pub(super) async fn listens(address: SocketAddr) -> bool {
    tokio::net::TcpStream::connect(address).await.is_ok()
}
