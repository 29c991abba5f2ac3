//! Space, and what one process reports about its own machine.

use std::collections::BTreeMap;

use enfilade_host::hardware::{Device, DeviceHealth};
use enfilade_placement::DriveId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::model::doctor::Examination;
use crate::model::states::Port;

/// The space of a drive, an enclosure or the cluster, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Space {
    /// Bytes that Enfilade stores, parity included.
    pub used: u64,
    /// Bytes that are free. Drives on one file system divide its free space among them.
    pub free: u64,
    /// Bytes of objects of the default class that the placement rules still let clients write.
    pub usable: u64,
    /// The part of `used` that belongs to deleted or moved data and is freed in the background.
    pub reclaimable: u64,
    /// The part of `reclaimable` that running reads may need, and that is freed after they end.
    #[serde(default)]
    pub retained: u64,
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnreachablePort {
    pub enclosure: u32,
    pub port: Port,
    /// The address, `host:port`.
    pub address: String,
    /// The enclosure that tried to connect; `null` for the responding process.
    pub from: Option<u32>,
    /// Why the connection failed.
    pub error: String,
}

/// The body of `POST /admin/v1/local`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LocalQuery {
    /// The enclosures whose ports the process is to probe.
    #[serde(default)]
    pub probe: Vec<u32>,
    /// Requests an [`Examination`] in place of the drives, and probes of the admin ports too.
    #[serde(default)]
    pub examine: bool,
}

/// The response to `POST /admin/v1/local`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LocalReport {
    /// Identifies the running kernel; empty when unknown.
    pub machine: String,
    /// The enclosures whose drives the process serves.
    pub enclosures: Vec<u32>,
    pub drives: Vec<LocalDrive>,
    /// The probed ports that did not accept a connection.
    pub unreachable: Vec<UnreachablePort>,
    /// The last error of each remote that is failing for the process's gateway, by name.
    pub remote_faults: BTreeMap<String, String>,
    /// The host name.
    pub host: Option<String>,
    /// `None` unless it was requested.
    pub examination: Option<Examination>,
    /// The configuration file of a node that is not supervised.
    pub config: Option<String>,
    /// The data that the process keeps or serves without proof.
    pub doubts: Vec<LocalDoubt>,
}

/// Data that is kept because it may be needed, or served before it is known to be complete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalDoubt {
    pub enclosure: u32,
    /// A description of the data and of the reason.
    pub text: String,
    /// Whether it makes the cluster unhealthy.
    pub is_fault: bool,
}

/// A drive that a process serves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalDrive {
    pub id: DriveId,
    pub enclosure: u32,
    /// `None` if unknown.
    pub file_system: Option<FileSystem>,
    /// See [`Space::reclaimable`].
    pub reclaimable: u64,
    /// See [`Space::retained`].
    pub retained: u64,
    /// The size of the metadata backups on the drive.
    pub backups: u64,
    /// The absolute path of the drive's folder; `None` if unknown.
    pub folder: Option<String>,
    pub hardware: Option<Device>,
    pub health: Option<DeviceHealth>,
}

/// The file system of a drive. Its identifiers are unique within one machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileSystem {
    /// Identifies the file system.
    pub id: u64,
    /// Identifies the block device; the partitions of one device have the same value.
    pub device: String,
    /// Free bytes.
    pub available: u64,
}
