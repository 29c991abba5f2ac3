//! The announcements of processes, and the targets of Prometheus's service discovery.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The kind of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ProcessRole {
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
pub(crate) enum Https {
    /// The port serves only plaintext to clients.
    Off,
    /// The port serves both.
    Optional,
    /// The port refuses plaintext.
    Required,
}

/// The body of `POST /admin/v1/directory`: a process describes itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Announcement {
    /// The admin address, `host:port`, which identifies the process.
    pub(crate) address: String,
    pub(crate) role: ProcessRole,
    pub(crate) https: Https,
    /// The Unix time on the process's clock. It only orders the announcements of one address.
    pub(crate) time_ms: u64,
    /// Whether the process is shutting down at the operator's request.
    pub(crate) stopped: bool,
}

/// An element of `GET /admin/v1/directory`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AgedAnnouncement {
    pub(crate) announcement: Announcement,
    /// The time since the announcement was made.
    pub(crate) age_ms: u64,
}

impl AgedAnnouncement {
    /// An announcement that has just been made.
    pub(crate) fn fresh(announcement: Announcement) -> Self {
        Self {
            announcement,
            age_ms: 0,
        }
    }
}

/// The build of a process. A process returns its own to `POST /admin/v1/local/version`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProcessVersion {
    /// The admin address.
    pub(crate) address: String,
    pub(crate) role: ProcessRole,
    pub(crate) enclosure: Option<u32>,
    /// `None` if the process does not respond, or is older than 0.3.0.
    pub(crate) version: Option<String>,
    pub(crate) commit: Option<String>,
}

/// An element of `GET /prometheus/targets`, in the format of Prometheus's HTTP service discovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct TargetGroup {
    pub(crate) targets: [String; 1],
    pub(crate) labels: BTreeMap<&'static str, String>,
}
