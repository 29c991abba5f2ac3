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
    /// The Unix time, in milliseconds, by which data may be erased; `null` below cluster level 4.
    #[serde(default)]
    pub agreed_ms: Option<u64>,
}

/// A volume's report that its server runs, or has stopped cleanly.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NasPresence {
    /// The volume's id.
    pub volume: u64,
    /// Whether this is the server's last request.
    #[serde(default)]
    pub stopped: bool,
}

/// The last request of a volume's server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct NasContact {
    /// The milliseconds since it arrived.
    pub age_ms: u64,
    /// Whether it announced a clean stop.
    pub stopped: bool,
}

/// What the processes of the cluster know of the server of a bucket's attached volume.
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
    /// The admin addresses of the processes that did not respond.
    pub silent: Vec<String>,
}
