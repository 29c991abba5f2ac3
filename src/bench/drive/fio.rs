//! fio jobs that use the engine's folder and I/O mode, as a baseline.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use serde_json::Value;

use super::Pattern;

/// The engine writes commit groups of at least this size with direct I/O, in 1 MiB pieces.
const DIRECT_MIN: u64 = 64 * 1024;
const PIECE: u64 = 1024 * 1024;

/// Whether fio is installed.
pub(super) fn installed() -> bool {
    Command::new("fio").arg("--version").output().is_ok()
}

/// One run of fio.
pub(super) struct Job {
    engine: &'static str,
    arguments: Vec<String>,
    direction: &'static str,
    /// Files to remove after the run.
    written: Vec<PathBuf>,
}

impl Job {
    /// Appends to a new file: each commit group in one write or in 1 MiB pieces, then a sync. This
    /// matches the engine's writes and syncs rather than its records, which favours fio.
    pub(super) fn append(folder: &Path, pattern: Pattern, bytes: u64, group_bytes: u64) -> Self {
        let one = u64::from(pattern.bytes);
        let group = (group_bytes / one).max(1) * one;
        let piece = group.min(PIECE);
        let file = folder.join("fio.dat");
        let direct = u8::from(group >= DIRECT_MIN);
        let arguments = [
            "--rw=write".to_owned(),
            format!("--filename={}", file.display()),
            format!("--bs={piece}"),
            format!("--size={}", bytes / piece * piece),
            format!("--fdatasync={}", group.div_ceil(piece)),
            format!("--direct={direct}"),
            "--fallocate=none".to_owned(),
        ];
        Self {
            engine: "psync",
            arguments: arguments.into(),
            direction: "write",
            written: vec![file],
        }
    }

    /// Appends with concurrent writers for at most three seconds. Each has its own file and syncs
    /// after every write.
    pub(super) fn append_each(folder: &Path, pattern: Pattern, bytes: u64) -> Self {
        let direct = u8::from(u64::from(pattern.bytes) >= DIRECT_MIN);
        let size = bytes / u64::from(pattern.at_once) / u64::from(pattern.bytes);
        let arguments = [
            "--rw=write".to_owned(),
            format!("--directory={}", folder.display()),
            format!("--bs={}", pattern.bytes),
            format!("--size={}", size.max(1) * u64::from(pattern.bytes)),
            format!("--numjobs={}", pattern.at_once),
            "--fdatasync=1".to_owned(),
            format!("--direct={direct}"),
            "--fallocate=none".to_owned(),
            "--thread".to_owned(),
            "--group_reporting".to_owned(),
            "--runtime=3".to_owned(),
        ];
        let file = |writer| folder.join(format!("drive.{writer}.0"));
        Self {
            engine: "psync",
            arguments: arguments.into(),
            direction: "write",
            written: (0..pattern.at_once).map(file).collect(),
        }
    }

    /// Reads a file sequentially or randomly, with threads and buffered I/O.
    pub(super) fn read(file: &Path, in_order: bool, pattern: Pattern, bytes: u64) -> Self {
        let arguments = [
            format!("--rw={}", if in_order { "read" } else { "randread" }),
            format!("--filename={}", file.display()),
            format!("--bs={}", pattern.bytes),
            format!("--io_size={}", bytes / u64::from(pattern.at_once)),
            format!("--numjobs={}", pattern.at_once),
            "--readonly".to_owned(),
            "--thread".to_owned(),
            "--group_reporting".to_owned(),
            "--randrepeat=0".to_owned(),
        ];
        Self {
            engine: "psync",
            arguments: arguments.into(),
            direction: "read",
            written: Vec::new(),
        }
    }

    /// Reads a file randomly as the engine does: direct I/O and io_uring at the same queue depth.
    pub(super) fn read_direct(file: &Path, pattern: Pattern, bytes: u64) -> Self {
        let arguments = [
            "--rw=randread".to_owned(),
            format!("--filename={}", file.display()),
            format!("--bs={}", pattern.bytes),
            format!("--io_size={bytes}"),
            format!("--iodepth={}", pattern.at_once),
            "--direct=1".to_owned(),
            "--readonly".to_owned(),
            "--thread".to_owned(),
            "--randrepeat=0".to_owned(),
        ];
        Self {
            engine: "io_uring",
            arguments: arguments.into(),
            direction: "read",
            written: Vec::new(),
        }
    }

    /// The command line.
    pub(super) fn command(&self) -> String {
        format!(
            "fio --name=drive --ioengine={} {}",
            self.engine,
            self.arguments.join(" ")
        )
    }

    /// Runs the job, and returns its throughput in MB/s.
    pub(super) fn run(&self) -> Result<f64> {
        let output = Command::new("fio")
            .args(["--name=drive", "--output-format=json"])
            .arg(format!("--ioengine={}", self.engine))
            .args(&self.arguments)
            .output()
            .context("cannot run fio")?;
        for file in &self.written {
            std::fs::remove_file(file).context("cannot remove fio's file")?;
        }
        if !output.status.success() {
            bail!("fio: {}", String::from_utf8_lossy(&output.stderr).trim());
        }
        let text = String::from_utf8_lossy(&output.stdout);
        let json = text.find('{').map_or("", |at| &text[at..]);
        let report: Value =
            serde_json::from_str(json).context("cannot parse fio's output as JSON")?;
        let rate = report
            .pointer(&format!("/jobs/0/{}/bw_bytes", self.direction))
            .and_then(Value::as_f64);
        Ok(rate.context("fio's output lacks the bandwidth")? / 1e6)
    }
}
