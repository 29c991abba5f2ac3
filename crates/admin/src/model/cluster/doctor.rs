//! The results of `enfilade doctor`, and the description of a host that they are based on.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::health::Finding;

/// The results of `enfilade doctor`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Diagnosis {
    /// The number of enclosures that the responding process knows.
    pub enclosures: usize,
    /// The processes or hosts that were examined.
    pub examined: Vec<String>,
    /// The problems, failures first.
    pub findings: Vec<Finding>,
}

/// A host, as one process sees it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HostReport {
    /// The kernel release, as `uname -r` prints it.
    pub kernel: String,
    /// Whether `kernel.io_uring_disabled` forbids io_uring to every process.
    pub io_uring_disabled: bool,
    /// The hard limit on open files, to which a node raises its soft limit.
    pub open_files: u64,
    /// The open files that the process's limits allow it to use.
    pub open_files_needed: u64,
    /// The bytes of memory that the machine and the control groups allow.
    pub memory: u64,
    /// The value of the setting `memory`.
    pub memory_assumed: u64,
    /// The memory bound of the drives and metadata replicas; 0 without either.
    pub memory_needed: u64,
    /// The folders of the drives and of the metadata; `None` if their devices did not respond.
    pub folders: Option<Vec<FolderReport>>,
}

/// The storage behind a folder.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FolderReport {
    pub path: String,
    /// Whether the folder holds metadata replicas instead of a drive.
    pub metadata: bool,
    /// The reason why the folder cannot be examined. The remaining fields are then empty.
    pub error: Option<String>,
    /// The block device, `MAJOR:MINOR`; the partitions of one device have the same value.
    pub device: String,
    /// `ext4`, `xfs`, `btrfs`, `f2fs`, `memory` or `other`; empty for a block device.
    pub file_system: String,
    /// Whether the folder is on the file system of `/`.
    pub on_root: bool,
    pub read_only: bool,
}

/// The part of a process's report that only `doctor` requests.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Examination {
    pub host: HostReport,
    /// Whether the process is in contact with a quorum of the metadata replicas.
    pub quorum: bool,
    /// The process's wall clock when the request arrived, in Unix milliseconds.
    pub received_ms: u64,
    /// The same clock when the report was complete.
    pub replied_ms: u64,
    /// The faults that a probe of each served drive found, by UUID.
    pub drive_faults: BTreeMap<String, String>,
}
