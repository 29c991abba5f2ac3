//! The announcements of processes, and the targets of Prometheus's service discovery.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The kind of a process: an enclosure, with or without a gateway; only a gateway; or `up`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ProcessRole {
    /// The process of an enclosure. It may also run a gateway.
    Enclosure,
    /// A process that runs only a gateway.
    Gateway,
    /// `enfilade up`, with or without child processes.
    Up,
}

/// Whether an admin port serves https to clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Https {
    /// The port serves only plaintext to clients.
    Off,
    /// The port serves both.
    Optional,
    /// The port refuses plaintext.
    Required,
}

/// The body of `POST /admin/v1/directory`: a process describes itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// The admin address, `host:port`, which identifies the process.
    pub address: String,
    pub role: ProcessRole,
    pub https: Https,
    /// The Unix time on the process's clock. It only orders the announcements of one address.
    pub time_ms: u64,
    /// Whether the process is shutting down at the operator's request.
    pub stopped: bool,
}

/// An element of `GET /admin/v1/directory`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgedAnnouncement {
    pub announcement: Announcement,
    /// The time since the announcement was made.
    pub age_ms: u64,
}

impl AgedAnnouncement {
    /// An announcement that has just been made.
    pub fn fresh(announcement: Announcement) -> Self {
        Self {
            announcement,
            age_ms: 0,
        }
    }
}

/// The build of a process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProcessVersion {
    /// The admin address.
    pub address: String,
    pub role: ProcessRole,
    pub enclosure: Option<u32>,
    /// `null` if the process does not respond.
    pub version: Option<String>,
    pub commit: Option<String>,
}

/// An element of `GET /prometheus/targets`, in the format of Prometheus's HTTP service discovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct TargetGroup {
    pub targets: [String; 1],
    pub labels: BTreeMap<&'static str, String>,
}
