//! Runs the node of a host that has just been set up: as a systemd service, or in the foreground.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_host::shell::quote;

use crate::role::CONFIG_DEFAULT;
use crate::role::process;
use crate::role::process::NodeArgs;
use crate::role::program::output;

const UNIT: &str = "enfilade.service";

/// This folder exists only while systemd manages the system.
const SYSTEMD_MARKER: &str = "/run/systemd/system";

/// The folders that the unit's sandbox hides, replaces or makes read-only.
const SANDBOXED: [&str; 7] = [
    "/boot",
    "/etc",
    "/root",
    "/run/user",
    "/tmp",
    "/usr",
    "/var/tmp",
];

/// How long the command waits for the service. The service keeps trying afterwards.
const START_TIMEOUT: Duration = Duration::from_secs(180);

/// The way in which the node runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Service {
    /// As the installed unit.
    Systemd,
    /// In this process.
    Foreground,
}

impl Service {
    /// Chooses systemd if it runs, has the unit, and the unit would read `config`.
    ///
    /// # Errors
    /// When systemd is chosen, but the caller is not root.
    pub(super) fn detect(config: &Path) -> Result<Self> {
        let managed = config == Path::new(CONFIG_DEFAULT)
            && Path::new(SYSTEMD_MARKER).is_dir()
            && output("systemctl", &["cat", UNIT]).is_ok();
        if !managed {
            return Ok(Self::Foreground);
        }
        ensure!(
            rustix::process::geteuid().is_root(),
            "cannot start {UNIT} without root: run the command with sudo, or pass --foreground"
        );
        Ok(Self::Systemd)
    }

    /// Checks that the node could keep data in a folder, given without symbolic links.
    ///
    /// # Errors
    /// When the unit's sandbox prevents that.
    pub(super) fn ensure_usable(self, folder: &Path) -> Result<()> {
        let closed = SANDBOXED.iter().find(|top| folder.starts_with(top));
        if let (Self::Systemd, Some(top)) = (self, closed) {
            bail!(
                "cannot use {}: {UNIT} cannot keep data in {top}; choose a folder elsewhere, such \
                 as in /mnt or /var/lib",
                folder.display()
            );
        }
        Ok(())
    }

    /// Starts the node, and runs `finish` beside it. In the foreground, returns when the node has
    /// stopped.
    ///
    /// # Errors
    /// When the node or `finish` fails.
    pub(super) async fn run(
        self,
        config: &Path,
        finish: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        if self != Self::Foreground {
            output("systemctl", &["enable", "--now", UNIT])?;
            let finished = tokio::time::timeout(START_TIMEOUT, finish).await;
            return finished.context(
                "the node has not started yet; see `journalctl -u enfilade`, then repeat the \
                 command",
            )?;
        }
        let mut node = Box::pin(process::run(NodeArgs {
            config: config.to_owned(),
            supervised: false,
        }));
        tokio::select! {
            stopped = &mut node => return stopped,
            finished = finish => finished?,
        }
        node.await
    }

    /// The command that starts the node once the host is set up.
    pub(super) fn start_command(self, config: &Path) -> String {
        match self {
            Self::Systemd => "systemctl start enfilade".to_owned(),
            Self::Foreground => format!("enfilade node --config {}", quote(config)),
        }
    }
}
