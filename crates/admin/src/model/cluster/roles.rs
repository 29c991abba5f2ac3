//! Metadata devices and levels in the admin API.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::model::directory::ProcessVersion;
use crate::model::states::DeviceRoom;
use crate::model::states::RoleKind;

/// The device of a metadata service (PROTOCOLS 8).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MetaDevice {
    pub enclosure: u32,
    /// The metadata directory.
    pub folder: String,
    /// The bytes that metadata may use.
    pub capacity: u64,
    /// The bytes in use.
    pub used: u64,
    /// The target size of the reserve for when the device is full.
    pub reserve: u64,
    /// The bytes of the reserve that are allocated.
    pub reserved: u64,
    pub room: DeviceRoom,
    /// The reason why the process's replicas have stopped; empty while they run.
    pub failure: String,
}

impl MetaDevice {
    /// The utilization in percent.
    pub fn percent(&self) -> u64 {
        let percent = u128::from(self.used) * 100 / u128::from(self.capacity.max(1));
        u64::try_from(percent).unwrap_or(u64::MAX).min(100)
    }
}

/// The feature levels of the cluster and its processes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Upgrade {
    /// The cluster's level.
    pub level: u32,
    /// The newest level that any process supports.
    pub newest: u32,
    /// The reasons why the cluster cannot be raised to `newest`; empty if it can.
    pub behind: Vec<String>,
    /// The level that each role supports.
    pub roles: Vec<RoleLevel>,
    /// The processes, with their addresses and builds.
    #[serde(default)]
    pub processes: Vec<ProcessVersion>,
    /// Whether any host may use plaintext, and read metrics without credentials.
    #[serde(default)]
    pub open: bool,
}

/// The newest level that the process of a role supports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RoleLevel {
    pub role: RoleKind,
    /// The enclosure id, or the id that a gateway chose at startup.
    pub id: String,
    pub newest: u32,
    /// The age of the role's last report.
    pub age_seconds: u64,
}
