//! Read-only probes of a block device. A probe that fails is an error, never a blank device.

use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_placement::units::ByteSize;
use serde::Deserialize;

use super::printable;

/// The smallest device that mkfs.xfs accepts.
const SIZE_MIN: u64 = 300 << 20;

/// The length of the regions at both ends of a device in which signatures are found.
const EDGE: u64 = 8 << 20;

/// A block device.
#[derive(Debug)]
pub(super) struct Device {
    pub(super) path: PathBuf,
    pub(super) number: u64,
    sysfs: PathBuf,
    /// The UUID of its file system, if the cluster knows that as one of its drives.
    pub(super) adopted: Option<String>,
}

/// The mark of a file system, a partition table or another format, as wipefs reports it.
#[derive(Debug, Deserialize)]
pub(super) struct Signature {
    #[serde(rename = "type")]
    pub(super) kind: String,
    pub(super) uuid: Option<String>,
    pub(super) label: Option<String>,
    usage: Option<String>,
}

impl Signature {
    fn is_partition_table(&self) -> bool {
        let usage = self.usage.as_deref();
        usage.is_some_and(|usage| usage.starts_with("partition"))
    }
}

impl Device {
    pub(super) fn new(path: PathBuf, number: u64) -> Self {
        let (major, minor) = (rustix::fs::major(number), rustix::fs::minor(number));
        Self {
            path,
            number,
            sysfs: format!("/sys/dev/block/{major}:{minor}").into(),
            adopted: None,
        }
    }

    /// Identifies the storage behind the device, which several devices share under multipathing.
    pub(super) fn medium(&self) -> Option<String> {
        let loop_file = || {
            let file = self.attribute("loop/backing_file")?;
            Some(format!("{file} {}", self.attribute("loop/offset")?))
        };
        let wwid = self.attribute("wwid");
        wwid.or_else(|| self.attribute("device/wwid"))
            .or_else(loop_file)
    }

    /// Whether the device is reached over a network.
    pub(super) fn is_remote(&self) -> bool {
        is_remote(&self.sysfs)
    }

    fn attribute(&self, name: &str) -> Option<String> {
        let text = fs::read_to_string(self.sysfs.join(name)).ok()?;
        Some(text.trim().to_owned()).filter(|text| !text.is_empty())
    }

    /// Lists all signatures on the device.
    ///
    /// # Errors
    /// When the device cannot be read, or wipefs fails.
    pub(super) fn signatures(&self) -> Result<Vec<Signature>> {
        signatures(&self.path)
    }

    /// Checks that the device can hold a file system, and that nothing on this host uses it.
    ///
    /// # Errors
    /// When it is in use, partitioned, read-only or too small, or cannot be probed.
    pub(super) fn ensure_available(&self) -> Result<()> {
        let entries = fs::read_dir(&self.sysfs).context("cannot find the device in /sys")?;
        for entry in entries {
            let entry = entry.context("cannot list the device's partitions")?;
            ensure!(
                !entry.path().join("partition").exists(),
                "has the partition {}; list either blank partitions or a blank device",
                entry.file_name().display()
            );
        }
        // The kernel refuses an exclusive open while any mount namespace, swap, RAID or the device
        // mapper holds the device.
        let mut options = OpenOptions::new();
        let mut file = match options
            .read(true)
            .custom_flags(libc::O_EXCL)
            .open(&self.path)
        {
            Err(error) if error.kind() == ErrorKind::ResourceBusy => {
                bail!("is in use by a mount, swap, RAID, LVM or another program; leave it out")
            }
            opened => opened.context("cannot open the device")?,
        };
        if let Some(user) = self.process_user().or_else(|| self.loop_user()) {
            bail!("is in use by {user}; leave it out");
        }
        ensure!(
            self.attribute("ro").as_deref() == Some("0"),
            "is read-only; leave it out"
        );
        let size = file.seek(SeekFrom::End(0));
        let size = size.context("cannot read the device's size")?;
        ensure!(
            size >= SIZE_MIN,
            "has {}, and XFS needs {}; leave it out",
            ByteSize::bytes(size),
            ByteSize::bytes(SIZE_MIN)
        );
        self.ensure_plain_parent()
    }

    /// A partition may look blank while its whole device is a member of a stopped RAID.
    fn ensure_plain_parent(&self) -> Result<()> {
        if self.attribute("partition").is_none() {
            return Ok(());
        }
        let parent = fs::canonicalize(self.sysfs.join(".."));
        let parent = parent.context("cannot find the partition's device")?;
        let parent = Path::new("/dev").join(parent.file_name().unwrap_or_default());
        let found = signatures(&parent)?;
        if let Some(other) = found.iter().find(|it| !it.is_partition_table()) {
            bail!(
                "is part of {}, which has a signature ({}); leave it out",
                parent.display(),
                other.kind
            );
        }
        Ok(())
    }

    /// Finds a process that has the device open without claiming it, as a virtual machine does.
    fn process_user(&self) -> Option<String> {
        let holds = |process: fs::DirEntry| {
            let pid: u32 = process.file_name().to_str()?.parse().ok()?;
            let name = fs::read_to_string(process.path().join("comm")).ok()?;
            // udev briefly opens a device after every change.
            if pid == std::process::id() || name.contains("udev") {
                return None;
            }
            let mut open = fs::read_dir(process.path().join("fd")).ok()?.flatten();
            open.any(|it| fs::read_link(it.path()).is_ok_and(|target| target == self.path))
                .then(|| format!("process {pid} ({})", printable(name.trim())))
        };
        fs::read_dir("/proc").ok()?.flatten().find_map(holds)
    }

    /// Finds a loop device on top of the device. It takes no exclusive claim either.
    fn loop_user(&self) -> Option<String> {
        let holds = |other: fs::DirEntry| {
            let backing = fs::read_to_string(other.path().join("loop/backing_file")).ok()?;
            (Path::new(backing.trim_end()) == self.path)
                .then(|| other.file_name().display().to_string())
        };
        fs::read_dir("/sys/block").ok()?.flatten().find_map(holds)
    }
}

/// Whether the block device with this folder in /sys, or one beneath it, uses NVMe-oF or iSCSI.
pub(super) fn is_remote(sysfs: &Path) -> bool {
    let children = |name: &str| {
        let entries = fs::read_dir(sysfs.join(name)).into_iter().flatten();
        entries.flatten().map(|entry| entry.path())
    };
    let is_fabric = |controller: PathBuf| {
        let transport = fs::read_to_string(controller.join("transport")).unwrap_or_default();
        matches!(transport.trim(), "tcp" | "rdma" | "fc")
    };
    let resolved = fs::canonicalize(sysfs).unwrap_or_default();
    if sysfs.join("partition").exists() {
        return resolved.parent().is_some_and(is_remote);
    }
    // Under native multipathing, `device` is a subsystem that links to its controllers.
    is_fabric(sysfs.join("device"))
        || children("device").any(is_fabric)
        || resolved
            .ancestors()
            .any(|it| it.join("iscsi_session").exists())
        || children("slaves").any(|lower| is_remote(&lower))
}

fn signatures(device: &Path) -> Result<Vec<Signature>> {
    #[derive(Deserialize)]
    struct Report {
        signatures: Vec<Signature>,
    }
    // wipefs may report an unreadable device as having no signatures.
    read_edges(device).map_err(|error| match error.kind() {
        ErrorKind::PermissionDenied => anyhow::anyhow!("cannot read the device; run as root"),
        _ => anyhow::Error::new(error).context("cannot read the device"),
    })?;
    let mut wipefs = program("wipefs");
    wipefs.args(["--no-act", "--json", "--output", "TYPE,UUID,LABEL,USAGE"]);
    let output = run(wipefs.arg(device), "util-linux").context("cannot probe for signatures")?;
    // Older releases of wipefs print nothing instead of an empty list.
    if output.is_empty() && blkid_finds_nothing(device) {
        return Ok(Vec::new());
    }
    let report: Report = serde_json::from_slice(&output)
        .context("cannot probe for signatures: unexpected output from wipefs")?;
    Ok(report.signatures)
}

fn blkid_finds_nothing(device: &Path) -> bool {
    let output = program("blkid").arg("-p").arg(device).output();
    output.is_ok_and(|output| output.status.code() == Some(2) && output.stderr.is_empty())
}

fn read_edges(device: &Path) -> std::io::Result<()> {
    let mut file = File::open(device)?;
    let size = file.seek(SeekFrom::End(0))?;
    let length = size.min(EDGE);
    let mut buffer = vec![0; length as usize];
    file.read_exact_at(&mut buffer, 0)?;
    file.read_exact_at(&mut buffer, size - length)
}

/// A system program, found even if `PATH` lacks the `sbin` folders.
pub(in crate::deploy) fn program(name: &str) -> Command {
    let mut path = std::env::var_os("PATH").unwrap_or_default();
    if !path.is_empty() {
        path.push(":");
    }
    path.push("/usr/sbin:/usr/bin:/sbin:/bin");
    let mut command = Command::new(name);
    command.env("PATH", path).env("LC_ALL", "C");
    command.stdin(Stdio::null());
    command
}

/// Runs a program from `package`, and returns its standard output.
///
/// # Errors
/// When the program cannot be started, or fails.
pub(in crate::deploy) fn run(command: &mut Command, package: &str) -> Result<Vec<u8>> {
    let name = command.get_program().display().to_string();
    let output = command.output();
    let output = output.with_context(|| format!("cannot run {name}; install {package}"))?;
    ensure!(
        output.status.success(),
        "{name} failed ({}): {}",
        output.status,
        printable(String::from_utf8_lossy(&output.stderr).trim())
    );
    Ok(output.stdout)
}
