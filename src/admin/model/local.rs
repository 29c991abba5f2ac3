//! Space, and what one process reports about its own machine.

use std::collections::BTreeMap;

use enfilade_placement::DriveId;
use serde::{Deserialize, Serialize};

use super::doctor::Examination;

/// The space of a drive, an enclosure or the cluster, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Space {
    /// Bytes that Enfilade stores, parity included.
    pub(crate) used: u64,
    /// Bytes that are free. Drives on one file system divide its free space among them.
    pub(crate) free: u64,
    /// Bytes of objects that still fit, after parity and the reserve of each drive.
    pub(crate) usable: u64,
    /// The part of `used` that belongs to deleted or moved data and is freed in the background.
    pub(crate) reclaimable: u64,
    /// The part of `reclaimable` that running reads may need, and that is freed after they end.
    #[serde(default)]
    pub(crate) retained: u64,
}

impl std::iter::Sum for Space {
    fn sum<I: Iterator<Item = Self>>(spaces: I) -> Self {
        spaces.fold(Self::default(), |sum, one| Self {
            used: sum.used.saturating_add(one.used),
            free: sum.free.saturating_add(one.free),
            usable: sum.usable.saturating_add(one.usable),
            reclaimable: sum.reclaimable.saturating_add(one.reclaimable),
            retained: sum.retained.saturating_add(one.retained),
        })
    }
}

/// A port of an enclosure that does not accept connections.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UnreachablePort {
    pub(crate) enclosure: u32,
    /// `data` or `metadata`; in an examination, also `admin`.
    pub(crate) port: String,
    /// The address, `host:port`.
    pub(crate) address: String,
    /// The enclosure that tried to connect; `None` for the responding process.
    pub(crate) from: Option<u32>,
    /// Why the connection failed.
    pub(crate) error: String,
}

/// The body of `POST /admin/v1/local`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct LocalQuery {
    /// The enclosures whose ports the process is to probe.
    #[serde(default)]
    pub(crate) probe: Vec<u32>,
    /// Requests an [`Examination`] in place of the drives, and probes of the admin ports too.
    #[serde(default)]
    pub(crate) examine: bool,
}

/// The response to `POST /admin/v1/local`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct LocalReport {
    /// Identifies the running kernel; empty when unknown.
    pub(crate) machine: String,
    /// The enclosures whose drives the process serves.
    pub(crate) enclosures: Vec<u32>,
    pub(crate) drives: Vec<LocalDrive>,
    /// The probed ports that did not accept a connection.
    pub(crate) unreachable: Vec<UnreachablePort>,
    /// The last error of each remote that is failing for the process's gateway, by name.
    #[serde(default)]
    pub(crate) remote_faults: BTreeMap<String, String>,
    /// The host name; `None` from older releases.
    #[serde(default)]
    pub(crate) host: Option<String>,
    /// `None` unless it was requested, and from older releases.
    #[serde(default)]
    pub(crate) examination: Option<Examination>,
}

/// A drive that a process serves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LocalDrive {
    pub(crate) id: DriveId,
    pub(crate) enclosure: u32,
    /// `None` if unknown.
    pub(crate) file_system: Option<FileSystem>,
    /// See [`Space::reclaimable`].
    pub(crate) reclaimable: u64,
    /// See [`Space::retained`].
    #[serde(default)]
    pub(crate) retained: u64,
    /// The size of the metadata backups on the drive.
    #[serde(default)]
    pub(crate) backups: u64,
    /// The absolute path of the drive's folder; `None` if unknown, and from older releases.
    #[serde(default)]
    pub(crate) folder: Option<String>,
}

/// The file system of a drive. Its identifiers are unique within one machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileSystem {
    /// Identifies the file system.
    pub(crate) id: u64,
    /// Identifies the block device; the partitions of one device have the same value.
    pub(crate) device: String,
    /// Free bytes.
    pub(crate) available: u64,
}
