//! Metadata devices and levels in the admin API.

use serde::{Deserialize, Serialize};

/// The device of a metadata service (PROTOCOLS 8).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MetaDevice {
    pub(crate) enclosure: u32,
    /// The metadata directory.
    pub(crate) folder: String,
    /// The bytes that metadata may use.
    pub(crate) capacity: u64,
    /// The bytes in use.
    pub(crate) used: u64,
    /// The target size of the reserve for when the device is full.
    pub(crate) reserve: u64,
    /// The bytes of the reserve that are allocated.
    pub(crate) reserved: u64,
    /// `ample`; `tight`: small objects go to the drives; `full`: writes are refused.
    pub(crate) room: String,
    /// The reason why the process's replicas have stopped; empty while they run.
    pub(crate) failure: String,
}

impl MetaDevice {
    /// The utilization in percent.
    pub(crate) fn percent(&self) -> u64 {
        let percent = u128::from(self.used) * 100 / u128::from(self.capacity.max(1));
        u64::try_from(percent).unwrap_or(u64::MAX).min(100)
    }
}

/// `GET /admin/v1/upgrade`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Upgrade {
    /// The cluster's level.
    pub(crate) level: u32,
    /// The newest level that any process supports.
    pub(crate) newest: u32,
    /// The reasons why the cluster cannot be raised to `newest`; empty if it can.
    pub(crate) behind: Vec<String>,
    /// The level that each role supports.
    pub(crate) roles: Vec<RoleLevel>,
}

/// The newest level that the process of a role supports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RoleLevel {
    /// `meta`, `node` or `gateway`.
    pub(crate) role: String,
    /// The enclosure id, or the id that a gateway chose at startup.
    pub(crate) id: String,
    pub(crate) newest: u32,
    /// The age of the role's last report.
    pub(crate) age_seconds: u64,
}
