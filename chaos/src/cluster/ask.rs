//! Runs admin commands through the CLI, as an operator does.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::process::Command;

use super::run_file::RunFile;
use super::{LOOK, Login, binary};

/// Timeout of a quick command.
const COMMAND: Duration = Duration::from_secs(60);

/// Timeout of a command that lists everything or waits for a process to start.
const LONG: Duration = Duration::from_secs(900);

/// Runs admin commands against a cluster. The commands wait for leader elections.
#[derive(Clone, Debug)]
pub(crate) struct Ask {
    binary: PathBuf,
    data: PathBuf,
    admin: SocketAddr,
    /// `None` uses the credentials in the cluster's folder.
    login: Option<Login>,
}

/// The output of `enfilade status --json`.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Status {
    pub(crate) healthy: bool,
    #[serde(default)]
    pub(crate) cluster: String,
    #[serde(default)]
    findings: Vec<Finding>,
    #[serde(default)]
    pub(crate) missing: Missing,
    #[serde(default)]
    pub(crate) enclosures: Vec<EnclosureStatus>,
    #[serde(default)]
    pub(crate) groups: Vec<GroupStatus>,
    #[serde(default)]
    pub(crate) volumes: VolumeCounts,
}

#[derive(Clone, Debug, Deserialize)]
struct Finding {
    severity: String,
    problem: String,
}

impl Status {
    /// The faults that make the cluster unhealthy.
    pub(crate) fn failures(&self) -> Vec<String> {
        let failures = self.findings.iter().filter(|it| it.severity == "failure");
        failures.map(|it| it.problem.clone()).collect()
    }
}

/// The volumes in the status.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct VolumeCounts {
    /// Those that span fewer failure domains than their profile requires.
    pub(crate) violations: usize,
}

/// An enclosure in the status.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct EnclosureStatus {
    pub(crate) id: u32,
    pub(crate) state: String,
}

/// A metadata group in the status. Group 0 is the root group.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct GroupStatus {
    pub(crate) id: u64,
    pub(crate) leader: Option<u32>,
}

/// Counts of missing data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct Missing {
    /// Whole shards.
    pub(crate) shards: u64,
    /// Rows of the ledger.
    pub(crate) ranges: u64,
}

impl Ask {
    pub(super) fn new(binary: &Path, data: &Path, admin: SocketAddr, login: Option<&Login>) -> Ask {
        Ask {
            binary: binary.to_owned(),
            data: data.to_owned(),
            admin,
            login: login.cloned(),
        }
    }

    /// A client for the cluster that runs in a folder.
    ///
    /// # Errors
    /// No cluster runs there, or the binary is not found.
    pub(crate) fn folder(data: &Path, named: Option<&Path>) -> anyhow::Result<Ask> {
        let admin = RunFile::read(data)?.admin;
        let admin = admin.context("run.json names no admin address")?;
        Ok(Ask::new(&binary::find(named)?, data, admin, None))
    }

    /// Runs a command and returns its output and exit status.
    pub(crate) async fn output(
        &self,
        arguments: &[&str],
        time: Duration,
    ) -> anyhow::Result<Output> {
        let mut command = Command::new(&self.binary);
        command
            .args(arguments)
            .args(["--admin", &format!("http://{}", self.admin)])
            .arg("--data")
            .arg(&self.data)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        if let Some(login) = &self.login {
            command
                .env("ENFILADE_ROOT_USER", &login.user)
                .env("ENFILADE_ROOT_PASSWORD", &login.password);
        }
        let output = tokio::time::timeout(time, command.output()).await;
        let output = output.with_context(|| format!("{arguments:?}: no end in {time:?}"))?;
        output.with_context(|| format!("running {}", self.binary.display()))
    }

    /// Runs a command and returns its standard output.
    ///
    /// # Errors
    /// The command failed; the error holds its standard error.
    pub(crate) async fn text(&self, arguments: &[&str]) -> anyhow::Result<Vec<u8>> {
        let output = self.output(arguments, LONG).await?;
        let complaint = String::from_utf8_lossy(&output.stderr);
        let complaint = complaint.trim();
        ensure!(
            output.status.success(),
            "`enfilade {}`: {complaint}",
            arguments.join(" ")
        );
        Ok(output.stdout)
    }

    /// Runs a command and parses its output as JSON.
    ///
    /// # Errors
    /// Those of [`Ask::text`], or the output does not parse.
    pub(crate) async fn json<T: DeserializeOwned>(&self, arguments: &[&str]) -> anyhow::Result<T> {
        let text = self.text(arguments).await?;
        let what = || format!("`enfilade {}`", arguments.join(" "));
        serde_json::from_slice(&text).with_context(what)
    }

    /// Waits for the expected health. Returns the time taken, or the last status on timeout.
    pub(crate) async fn await_health(
        &self,
        healthy: bool,
        patience: Duration,
    ) -> Result<Duration, String> {
        let began = Instant::now();
        loop {
            let last = match self.status().await {
                Ok(status) if status.healthy == healthy => return Ok(began.elapsed()),
                Ok(status) => format!("healthy: {}, {:?}", status.healthy, status.failures()),
                Err(error) => format!("{error:#}"),
            };
            if began.elapsed() > patience {
                return Err(last);
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// The cluster's status.
    pub(crate) async fn status(&self) -> anyhow::Result<Status> {
        // The exit code is ignored, because it may only mirror `healthy`.
        let output = self.output(&["status", "--json"], COMMAND).await?;
        let complaint = String::from_utf8_lossy(&output.stderr);
        serde_json::from_slice(&output.stdout)
            .with_context(|| format!("`enfilade status --json`: {}", complaint.trim()))
    }
}
