//! The JSON requests and responses of the admin API, shared by the server and the CLI. Field names
//! are a stable interface: fields may be added, but not renamed or removed.

pub(crate) mod activity;
pub(crate) mod bucket_settings;
pub(crate) mod classes;
pub(crate) mod directory;
pub(crate) mod doctor;
pub(crate) mod extents;
pub(crate) mod identity;
pub(crate) mod import;
pub(crate) mod inline;
pub(crate) mod jobs;
pub(crate) mod join;
pub(crate) mod keyring;
mod local;
mod moves;
pub(crate) mod qos;
pub(crate) mod quotas;
pub(crate) mod recovery;
pub(crate) mod remotes;
pub(crate) mod replication;
mod roles;
pub(crate) mod subject;
pub(crate) mod survey;
pub(crate) mod tier_audit;
pub(crate) mod tier_moves;
pub(crate) mod tiering;
pub(crate) mod traffic;

use std::collections::BTreeMap;

use enfilade_placement::DriveId;
use serde::{Deserialize, Serialize};

pub(crate) use self::local::{
    FileSystem, LocalDrive, LocalQuery, LocalReport, Space, UnreachablePort,
};
pub(crate) use self::moves::{
    Blocked, BlockedCause, Drain, Durability, Move, MoveRequest, MoveResponse, Moves, Plan,
    PlanSide, Tuning,
};
pub(crate) use self::roles::{MetaDevice, RoleLevel, Upgrade};

/// `GET /admin/v1/status`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct Status {
    /// Whether no fault is known.
    pub(crate) healthy: bool,
    /// The faults that make the cluster unhealthy.
    pub(crate) reasons: Vec<String>,
    /// Conditions that need attention but do not make the cluster unhealthy.
    pub(crate) warnings: Vec<String>,
    /// Whether the metadata service responded. If not, the fields that depend on it are defaults.
    pub(crate) metadata: bool,
    /// The cluster id.
    pub(crate) cluster: String,
    /// The cluster's incarnation.
    pub(crate) incarnation: u32,
    /// The progress of recovery after a metadata restore.
    pub(crate) recovery: recovery::Recovery,
    /// The erasure code of the class `STANDARD`.
    pub(crate) profile: String,
    /// The number of failures that the cluster tolerates when healthy.
    pub(crate) tolerance: Tolerance,
    pub(crate) chains: Vec<Chain>,
    pub(crate) enclosures: Vec<Enclosure>,
    pub(crate) drives: Drives,
    pub(crate) volumes: Volumes,
    /// Fragments that are missing or corrupt.
    pub(crate) missing: MissingData,
    /// The durability estimate.
    pub(crate) durability: Durability,
    /// Raft groups.
    pub(crate) groups: Vec<Group>,
    /// The devices that hold metadata.
    pub(crate) meta_devices: Vec<MetaDevice>,
    /// The space of all drives that are present.
    #[serde(default)]
    pub(crate) space: Option<Space>,
    /// Whether writes are refused for lack of space.
    #[serde(default)]
    pub(crate) full: bool,
    /// How many more losses the cluster survives in its present state.
    #[serde(default)]
    pub(crate) tolerance_left: Option<Tolerance>,
    /// Ports of enclosures that do not accept connections.
    #[serde(default)]
    pub(crate) unreachable_ports: Vec<UnreachablePort>,
    /// Scheduled metadata backups; `None` if no enclosure that takes them responded.
    #[serde(default)]
    pub(crate) backups: Option<crate::role::backups::Summary>,
    /// The storage classes.
    #[serde(default)]
    pub(crate) classes: Vec<classes::ClassInfo>,
    /// Conversions to wider classes that would save space.
    #[serde(default)]
    pub(crate) class_suggestions: Vec<classes::ClassSuggestion>,
    /// The build of every process.
    #[serde(default)]
    pub(crate) processes: Vec<directory::ProcessVersion>,
}

/// The number of failures that data and metadata tolerate (PROTOCOLS 1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Tolerance {
    /// Fragments of a stripe that may be lost: the least m of the profiles in use.
    pub(crate) m: usize,
    /// Replicas that every metadata group may lose.
    pub(crate) f: usize,
}

/// A chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chain {
    pub(crate) id: u32,
    /// Whether the chain is cabled as a ring.
    pub(crate) closed: bool,
    /// The enclosures in order, from the head.
    pub(crate) enclosures: Vec<u32>,
}

/// An enclosure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Enclosure {
    pub(crate) id: u32,
    pub(crate) chain: u32,
    /// The position in the chain, from 0.
    pub(crate) position: u32,
    /// `up`, `suspect`, `down` or `out`, according to the metadata service.
    pub(crate) state: String,
    /// The number of drives.
    pub(crate) drives: usize,
    /// The number of healthy drives.
    pub(crate) drives_healthy: usize,
    /// The total capacity of the drives, in bytes.
    pub(crate) capacity: u64,
    /// The number of shards on the drives.
    pub(crate) shards: usize,
    /// The remaining maintenance time, during which the enclosure is not marked out.
    pub(crate) maintenance_seconds: Option<u64>,
    /// Whether the enclosure holds metadata replicas.
    pub(crate) meta: bool,
    /// The address of the enclosure's admin API.
    pub(crate) admin: String,
    /// The enclosure's process, if the responding process supervises it.
    pub(crate) process: Option<Process>,
    /// The space of the drives that are present.
    #[serde(default)]
    pub(crate) space: Option<Space>,
    /// The host name; `None` until the enclosure's process has reported it.
    #[serde(default)]
    pub(crate) host: Option<String>,
}

/// A process that `up` started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Process {
    /// The enclosure id.
    pub(crate) id: u32,
    /// `None` while the process is not running.
    pub(crate) pid: Option<u32>,
    /// `starting`, `running`, `stopped` or `exited`.
    pub(crate) state: String,
}

/// Totals over all drives.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Drives {
    pub(crate) total: usize,
    /// Counts by state: `healthy`, `slow`, `full`, `failing`, `gone`, `foreign`, `returned`,
    /// `unreachable` or `unreported`. Replaced drives are excluded.
    pub(crate) by_state: BTreeMap<String, usize>,
    /// Drives that are unreadable because they or their enclosure failed.
    pub(crate) absent: usize,
    /// The total capacity, in bytes.
    pub(crate) capacity: u64,
    /// The scrub progress of the drive that is furthest behind.
    pub(crate) scrub: Option<Scrub>,
    pub(crate) samples: Samples,
}

/// The results of verifying randomly sampled blobs since the nodes started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Samples {
    /// Blobs that were decoded and compared with their records.
    pub(crate) decoded: u64,
    /// Fragments with corrupt data but valid checksums.
    pub(crate) wrong: u64,
    /// Corrupt blobs whose faulty fragments could not be identified.
    pub(crate) unclear: u64,
}

/// The scrub progress of a drive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Scrub {
    /// The target time for a full scrub, in seconds.
    pub(crate) period: u64,
    /// The age of the last full scrub, in seconds of drive service time; `None` if there was none
    /// or the drive is empty.
    pub(crate) complete: Option<u64>,
    /// The longest time that any shard has gone without a scrub, in seconds.
    pub(crate) oldest: u64,
    /// The share of the drive's data that is not due for a scrub.
    pub(crate) percent: u8,
}

/// An element of `GET /admin/v1/drives`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Drive {
    /// The drive's UUID.
    pub(crate) id: String,
    pub(crate) enclosure: u32,
    pub(crate) slot: u32,
    /// `healthy`, `slow`, `full`, `failing`, `gone`, `foreign`, `returned`, `replaced`,
    /// `unreachable` (its enclosure is down) or `unreported` (its node does not report it).
    pub(crate) state: String,
    /// The cause of an unhealthy state, as reported by the node; may be empty.
    pub(crate) reason: String,
    /// The locations of other drives with the same UUID.
    pub(crate) twins: Vec<String>,
    /// Whether the drive is readable: neither it nor its enclosure has failed.
    pub(crate) present: bool,
    /// The capacity in bytes.
    pub(crate) capacity: u64,
    /// The number of times that the drive was attached.
    pub(crate) generation: u64,
    /// The number of shards on the drive.
    pub(crate) shards: usize,
    /// `None` until the node reports scrub progress.
    pub(crate) scrub: Option<Scrub>,
    /// All zero while the drive is absent.
    #[serde(default)]
    pub(crate) space: Option<Space>,
    /// The host name of the enclosure; `None` until its process has reported it.
    #[serde(default)]
    pub(crate) host: Option<String>,
    /// The folder on that host; `None` until the enclosure's process has reported it.
    #[serde(default)]
    pub(crate) folder: Option<String>,
    /// The label of the drive's pool.
    #[serde(default)]
    pub(crate) label: Option<String>,
    /// Whether an operator has drained or failed the drive or its enclosure. It takes no new data.
    #[serde(default)]
    pub(crate) draining: bool,
}

/// `POST /admin/v1/drives/UUID/replace`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ReplaceDrive {
    /// The replacement drive.
    pub(crate) by: DriveId,
}

/// Volume counts.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Volumes {
    pub(crate) total: usize,
    /// By state: `open`, `suspended`, `sealing`, `sealed`.
    pub(crate) by_state: BTreeMap<String, usize>,
    /// Volumes with all members.
    pub(crate) whole: usize,
    /// Volumes that lack members but still have redundancy.
    pub(crate) degraded: usize,
    /// Readable volumes with no redundancy left.
    pub(crate) at_risk: usize,
    /// Volumes with fewer than k members.
    pub(crate) unreadable: usize,
    /// Volumes that span fewer failure domains than their profile requires.
    pub(crate) violations: usize,
}

/// Missing shards and the ledger's total (PROTOCOLS 22).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct MissingData {
    /// Shards that are missing entirely: volume members that are vacant or absent.
    pub(crate) shards: usize,
    /// The live size of those shards.
    pub(crate) shard_bytes: u64,
    /// Further ranges of fragments that are known to be missing or corrupt.
    pub(crate) ranges: u64,
    /// The missing shards that are not rebuilt until something changes, by cause.
    #[serde(default)]
    pub(crate) blocked: Vec<Blocked>,
}

/// A Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Group {
    /// The group id; 0 is the root group.
    pub(crate) id: u32,
    /// The leader's enclosure in the newest term.
    pub(crate) leader: Option<u32>,
    /// The newest term.
    pub(crate) term: u64,
    /// The enclosures of the voting replicas.
    pub(crate) voters: Vec<u32>,
    /// Voters that do not respond.
    pub(crate) silent: Vec<u32>,
    /// Voters that lost their state and do not vote until they have caught up.
    #[serde(default)]
    pub(crate) catching_up: Vec<u32>,
    /// The enclosures of the non-voting replicas.
    pub(crate) learners: Vec<u32>,
    /// The target enclosures of a membership change in progress; otherwise empty.
    pub(crate) moving_to: Vec<u32>,
    /// The new partition of a split in progress.
    pub(crate) splitting: Option<u32>,
    /// The bounds of the key range, as `BUCKET/KEY`; empty where the range is unbounded.
    pub(crate) range: (String, String),
    /// The version of the key range.
    pub(crate) epoch: u64,
    /// The number of objects, including older versions.
    pub(crate) objects: i64,
    /// The size of the objects, older versions and uploaded parts.
    pub(crate) bytes: i64,
    /// The number of replica failures that the group tolerates when healthy.
    pub(crate) tolerates: usize,
    /// The replicas that responded.
    pub(crate) replicas: Vec<Replica>,
}

/// `POST /admin/v1/groups/ID/split`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SplitPartition {
    /// The first key of the new partition, as `BUCKET/KEY`; `None` splits in the middle.
    pub(crate) at: Option<String>,
}

/// The response to a split that has started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SplitResponse {
    pub(crate) partition: u32,
    /// The new partition.
    pub(crate) child: u32,
    /// The first key of the new partition, as `BUCKET/KEY`.
    pub(crate) at: String,
}

/// `POST /admin/v1/groups/ID/move`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MoveReplica {
    /// The source enclosure.
    pub(crate) from: u32,
    /// The target enclosure.
    pub(crate) to: u32,
}

/// The response to a replica move that has started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaMoveResponse {
    pub(crate) group: u32,
    /// The enclosures of the group's replicas after the move.
    pub(crate) to: Vec<u32>,
}

/// `POST /admin/v1/groups`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SetReplicas {
    /// The maximum number of replicas per group; 0 follows the erasure code (2m+1).
    pub(crate) most: u32,
}

/// A replica of a Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Replica {
    pub(crate) enclosure: u32,
    /// The leader's enclosure, as known to this replica.
    pub(crate) leader: Option<u32>,
    pub(crate) term: u64,
    /// The index of the last applied log entry.
    pub(crate) applied: u64,
}

/// An element of `GET /admin/v1/volumes`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Volume {
    pub(crate) id: u64,
    /// `open`, `suspended`, `sealing` or `sealed`.
    pub(crate) state: String,
    /// The erasure code, `k+m`.
    pub(crate) profile: String,
    pub(crate) epoch: u64,
    /// The mean live size of its shards when last reported.
    pub(crate) bytes: u64,
    /// Whether the volume spans fewer failure domains than its profile requires.
    pub(crate) violation: bool,
    /// The indices of members that are vacant or absent.
    pub(crate) missing: Vec<usize>,
    /// The members in order; `None` where vacant.
    pub(crate) members: Vec<Option<Member>>,
}

/// A member of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) drive: String,
    /// `None` if the drive is unknown.
    pub(crate) enclosure: Option<u32>,
}

/// An element of `GET /admin/v1/ledger`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fault {
    pub(crate) volume: u64,
    pub(crate) member: u8,
    /// `None` if the whole shard is affected.
    pub(crate) blob: Option<String>,
    /// The first and the last stripe.
    pub(crate) stripes: Option<(u32, u32)>,
}

/// `POST /admin/v1/enclosures`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AddEnclosure {
    /// The number of drives.
    #[serde(default)]
    pub(crate) drives: Option<u32>,
    /// The chain to append the enclosure to.
    #[serde(default)]
    pub(crate) chain: Option<u32>,
}

/// `POST /admin/v1/enclosures/ID/stop`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StopEnclosure {
    /// Sends SIGKILL instead of SIGTERM.
    #[serde(default)]
    pub(crate) kill: bool,
}

/// The response to adding, starting or stopping an enclosure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EnclosureResponse {
    /// The enclosure id.
    pub(crate) id: u32,
    /// The resulting state: `running` or `stopped`.
    pub(crate) state: String,
    /// `None` if no process is running.
    pub(crate) pid: Option<u32>,
}

/// `GET /admin/v1/buckets/NAME/access`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BucketAccess {
    /// The account that owns the bucket.
    pub(crate) account: String,
    /// The listen address of this process's gateway, if it runs one.
    pub(crate) s3: Option<std::net::SocketAddr>,
    /// Whether that gateway uses TLS.
    pub(crate) tls: bool,
}

/// `GET /admin/v1/buckets/NAME/usage`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BucketUsage {
    pub(crate) name: String,
    /// The number of current objects.
    pub(crate) objects: i64,
    /// The size of the current objects.
    pub(crate) bytes: i64,
    /// The number of noncurrent versions.
    pub(crate) older_versions: i64,
    /// The size of the noncurrent versions.
    pub(crate) older_bytes: i64,
    pub(crate) delete_markers: i64,
    /// The number of incomplete multipart uploads.
    pub(crate) uploads: i64,
    /// The number of parts in those uploads.
    pub(crate) parts: i64,
    /// The size of those parts.
    pub(crate) part_bytes: i64,
    /// Whether the bucket can be surveyed, which needs feature level 2.
    #[serde(default)]
    pub(crate) can_survey: bool,
}

/// `GET /admin/v1/token`. A secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TokenText {
    /// The token that nodes present to join the cluster.
    pub(crate) token: String,
}

/// The body of every error response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ErrorBody {
    /// A human-readable message.
    pub(crate) error: String,
}

/// `POST /admin/v1/birth`: the bootstrap parameters. Also the file format of `enfilade cluster
/// init`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct BootstrapRequest {
    /// The erasure code of new volumes, `k+m`.
    pub(crate) profile: String,
    /// The shard size at which a volume is sealed, in bytes.
    pub(crate) volume_target: u64,
    /// The number of volumes to keep open.
    pub(crate) open_volumes: u32,
    /// The enclosures that hold the initial metadata replicas.
    pub(crate) replicas: Vec<InitialReplica>,
}

/// An enclosure that holds an initial metadata replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct InitialReplica {
    pub(crate) id: u32,
    /// The address of the metadata service, `host:port`.
    pub(crate) meta: String,
}
