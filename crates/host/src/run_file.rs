//! `run.json`: the processes of a cluster and their addresses. It is replaced atomically on every
//! change, and documented in docs/concepts/command-line.md.

use std::net::SocketAddr;

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use crate::files::{self, Secrecy};
use crate::layout::Layout;

/// The processes of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunFile {
    /// The process of `up`.
    pub pid: u32,
    /// Its start time in ticks since boot, which guards against pid reuse.
    pub started: Option<u64>,
    /// The absolute path of the folder that they run in. In a copy it names the original.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub root: Option<String>,
    /// The S3 address.
    pub s3: SocketAddr,
    /// The address of metrics, health checks and the admin API.
    pub admin: SocketAddr,
    /// Whether each enclosure runs in its own process.
    pub processes: bool,
    pub enclosures: Vec<RunEnclosure>,
}

/// The process of an enclosure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunEnclosure {
    pub id: u32,
    pub chain: u32,
    /// `None` while the process is not running.
    pub pid: Option<u32>,
    /// The start time, as in [`RunFile::started`].
    pub started: Option<u64>,
    /// The `host:port` of its metrics and health checks.
    pub admin: String,
    pub state: ProcessState,
    /// Whether it received metadata replicas at bootstrap.
    pub meta: bool,
    /// The `host:port` of its metadata service; empty in a single-process cluster, or without
    /// replicas.
    pub meta_address: String,
    /// The `host:port` of its shard service; empty in a single-process cluster.
    pub shard_address: String,
    /// The folder with all its state.
    pub folder: String,
}

/// The state of an enclosure process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ProcessState {
    /// Spawned, but not ready yet.
    Starting,
    /// Ready.
    Running,
    /// Stopped on request.
    Stopped,
    /// Exited unexpectedly, or was killed from outside.
    Exited,
}

impl RunFile {
    /// Reads the file; `None` if it does not exist.
    ///
    /// # Errors
    /// When the file cannot be read or parsed.
    pub fn read(layout: &Layout) -> Result<Option<Self>> {
        let path = layout.run_file();
        let Some(text) = files::read_if_there(&path)? else {
            return Ok(None);
        };
        serde_json::from_str(&text)
            .with_context(|| path.display().to_string())
            .map(Some)
    }

    /// Replaces the file.
    ///
    /// # Errors
    /// When the folder cannot be written.
    pub fn write(&self, layout: &Layout) -> Result<()> {
        let mut text = serde_json::to_string_pretty(self).context("cannot encode run.json")?;
        text.push('\n');
        files::replace(&layout.run_file(), text.as_bytes(), Secrecy::Public)
    }

    /// The process of an enclosure.
    pub fn enclosure_mut(&mut self, id: u32) -> Option<&mut RunEnclosure> {
        self.enclosures
            .iter_mut()
            .find(|enclosure| enclosure.id == id)
    }
}

/// A run file with one running enclosure.
#[cfg(any(test, feature = "test-util"))]
pub fn sample(pid: u32, started: Option<u64>) -> RunFile {
    let enclosure = RunEnclosure {
        id: 1,
        chain: 1,
        pid: Some(pid),
        started,
        admin: "127.0.0.1:3".to_owned(),
        state: ProcessState::Running,
        meta: true,
        meta_address: "127.0.0.1:4".to_owned(),
        shard_address: "127.0.0.1:5".to_owned(),
        folder: "enclosures/1".to_owned(),
    };
    RunFile {
        pid: u32::MAX,
        started: Some(1),
        root: None,
        s3: ([127, 0, 0, 1], 1).into(),
        admin: ([127, 0, 0, 1], 2).into(),
        processes: true,
        enclosures: vec![enclosure],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_reads_back_and_has_the_documented_names() {
        let folder = tempfile::tempdir().unwrap();
        let layout = Layout::new(folder.path());
        assert_eq!(RunFile::read(&layout).unwrap(), None);
        let run = sample(77, Some(5));
        run.write(&layout).unwrap();
        assert_eq!(RunFile::read(&layout).unwrap(), Some(run));
        let text = std::fs::read_to_string(layout.run_file()).unwrap();
        let json: serde_json::Value = serde_json::from_str(&text).unwrap();
        let enclosure = &json["enclosures"][0];
        assert_eq!(
            (enclosure["id"].as_u64(), enclosure["pid"].as_u64()),
            (Some(1), Some(77))
        );
        assert_eq!(enclosure["state"], "running");
        assert_eq!(
            (&enclosure["meta"], &enclosure["chain"]),
            (&true.into(), &1.into())
        );
    }
}
