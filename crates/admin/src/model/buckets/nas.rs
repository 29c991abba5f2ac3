//! The NAS volumes of a bucket.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A volume that shows the objects of a bucket as files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NasVolume {
    /// Its id, below 2^53.
    pub volume: u64,
    /// Each restore raises it, and so fences the former server.
    pub epoch: u32,
    /// The name of its user, in the bucket's account.
    pub user: String,
    /// Whether it stores its files in the bucket. Otherwise it only reads.
    pub attached: bool,
}

/// A request that names a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NasRequest {
    /// The volume's id.
    pub volume: u64,
    /// For `changes`: the `positions` of a response that the volume has applied.
    #[serde(default)]
    pub acknowledge: Vec<NasPosition>,
    /// For `backup`: starts a metadata backup unless one began within this many milliseconds.
    #[serde(default)]
    pub max_age_ms: Option<u64>,
}

/// A position in the changes of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NasPosition {
    pub partition: u32,
    pub sequence: u64,
    /// The changes that a full queue has dropped. The volume must list the bucket.
    pub dropped: u64,
}

/// The next keys that others have changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NasChanges {
    /// The cluster's incarnation, which each restore changes.
    pub incarnation: u32,
    pub keys: Vec<String>,
    pub positions: Vec<NasPosition>,
}

/// The newest metadata backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NasBackup {
    /// The milliseconds since it began; `null` if there is none, or the cluster is recovering.
    pub age_ms: Option<u64>,
    /// The Unix time, in milliseconds, by which data may be erased.
    pub agreed_ms: u64,
}

/// A volume's report that its server runs, or has stopped cleanly.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NasPresence {
    /// The volume's id.
    pub volume: u64,
    /// Whether this is the server's last request.
    #[serde(default)]
    pub stopped: bool,
    /// The volume's state, in some of the reports.
    #[serde(default)]
    pub state: Option<NasState>,
}

/// The state of a mounted volume, as its server reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct NasState {
    /// The server's host name.
    pub host: String,
    pub mount_point: String,
    /// Why the volume cannot follow the bucket.
    pub fault: Option<String>,
    /// The used bytes of the backing file system.
    pub used_bytes: u64,
    /// Its size.
    pub total_bytes: u64,
    /// Why the fill stays above the high watermark.
    pub space_fault: Option<String>,
    /// The files that wait for their upload.
    pub pending_files: u64,
    /// Those whose last upload has failed.
    pub failing_files: u64,
    /// The cause, for the oldest of them.
    pub upload_fault: Option<String>,
    /// Why the last catalog has failed.
    pub catalog_fault: Option<String>,
    /// The age of the oldest write that the bucket lacks.
    pub data_age_seconds: u64,
    /// The same for names and attributes.
    pub names_age_seconds: u64,
    /// The objects that cannot be shown as files, up to 1000.
    pub unusable_keys: u64,
    /// The events that the access log has lost since the mount.
    pub audit_drops: u64,
    /// `null` unless it is a read-only volume that follows a writer.
    pub following: Option<NasFollowing>,
}

/// The progress of a volume that follows a writer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct NasFollowing {
    /// The Unix time, in milliseconds, of the catalog that it shows; `null` before the first.
    pub catalog_ms: Option<u64>,
    /// The age of that catalog.
    pub lag_seconds: Option<u64>,
    /// Why a newer catalog is not shown.
    pub waiting: Option<String>,
}

/// A volume, with the last report of its server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NasReport {
    /// The volume's id.
    pub volume: u64,
    pub epoch: u32,
    pub user: String,
    /// Whether it stores its files in the bucket.
    pub attached: bool,
    /// Its last request; `null` if no process that responds has had one since it started.
    pub contact: Option<NasContact>,
    /// Its last state; `null` if none is known.
    pub state: Option<NasState>,
    /// The milliseconds since that arrived.
    pub state_age_ms: Option<u64>,
}

/// The last request of a volume's server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct NasContact {
    /// The milliseconds since it arrived.
    pub age_ms: u64,
    /// Whether it announced a clean stop.
    pub stopped: bool,
}

/// The server of a bucket's attached volume, as the processes of the cluster know it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NasServer {
    /// `null` if no process has heard from it since that process started.
    pub contact: Option<NasContact>,
    /// The admin addresses of the processes that did not respond.
    pub silent: Vec<String>,
}

/// The ports of one process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NasPorts {
    /// Its admin address, as `host:port`.
    pub admin: String,
    /// The listen address of its gateway, if it runs one.
    #[schema(value_type = Option<String>)]
    pub s3: Option<std::net::SocketAddr>,
    /// Whether they serve TLS.
    pub tls: bool,
}

/// The ports of the cluster's processes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NasAddresses {
    pub processes: Vec<NasPorts>,
    /// The cluster's certificate authorities, in PEM form.
    #[serde(default)]
    pub authorities: String,
    /// The admin addresses of the processes that did not respond.
    pub silent: Vec<String>,
}
