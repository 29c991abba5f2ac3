//! The JSON requests and responses of the admin API, shared by the server and the CLI. Field names
//! are a stable interface: fields may be added, but not renamed or removed.

pub(crate) mod buckets;
mod cluster;
mod hardware;
pub mod states;
mod tenants;
mod tiers;

use std::collections::BTreeMap;

use enfilade_host::hardware::{Device, DeviceHealth};
use enfilade_host::run_file::ProcessState;
use enfilade_placement::DriveId;
pub use enfilade_recovery::model::{extents, recovery};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::model::states::DriveStatus;
use crate::model::states::EnclosureStatus;
use crate::model::states::VolumeStatus;

pub use self::buckets::{bucket_settings, import, nas, replication, survey};
pub use self::cluster::roles::{MetaDevice, RoleLevel, Upgrade};
pub use self::cluster::{
    directory, doctor, events, growth, health, inline, jobs, join, keyring, security,
};
pub use self::hardware::local::{
    FileSystem, LocalDoubt, LocalDrive, LocalQuery, LocalReport, Space, UnreachablePort,
};
pub use self::hardware::moves::{
    Blocked, BlockedCause, Drain, Durability, Move, MoveRequest, MoveResponse, Moves, Plan,
    PlanSide, Tuning,
};
pub use self::hardware::{classes, service};
pub use self::tenants::{identity, qos, quotas, subject, traffic};
pub use self::tiers::{remotes, tier_audit, tier_moves, tiering};

/// The health of the cluster.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, ToSchema)]
pub struct Status {
    /// Whether no fault is known. It is never true while a component cannot be queried.
    pub healthy: bool,
    /// The faults, and then the conditions that only need attention.
    pub findings: Vec<health::Finding>,
    /// Whether clients can read and write.
    pub clients: Option<health::ClientService>,
    /// Whether the metadata service responded. If not, the fields that depend on it are defaults.
    pub metadata: bool,
    /// The cluster id.
    pub cluster: String,
    /// The cluster's incarnation.
    pub incarnation: u32,
    /// The progress of recovery after a metadata restore.
    pub recovery: recovery::Recovery,
    /// The erasure code of the class `STANDARD`.
    pub profile: String,
    /// The number of failures that the cluster tolerates when healthy.
    pub tolerance: Tolerance,
    pub chains: Vec<Chain>,
    pub enclosures: Vec<Enclosure>,
    pub drives: Drives,
    pub volumes: Volumes,
    /// Fragments that are missing or corrupt.
    pub missing: MissingData,
    /// The durability estimate.
    pub durability: Durability,
    /// Raft groups.
    pub groups: Vec<Group>,
    /// The devices that hold metadata.
    pub meta_devices: Vec<MetaDevice>,
    /// The space of all drives that are present.
    pub space: Option<Space>,
    /// When the usable space runs out.
    pub growth: Option<growth::Growth>,
    /// Whether writes to the default class are refused for lack of space.
    pub full: bool,
    /// How many more losses the cluster survives in its present state.
    pub tolerance_left: Option<Tolerance>,
    /// The further losses that every object survives, from the actual placement.
    pub survives: Option<classes::Survival>,
    /// Free space that cannot be written; `null` while there is little.
    pub stranded: Option<classes::Stranded>,
    /// Ports of enclosures that do not accept connections.
    pub unreachable_ports: Vec<UnreachablePort>,
    /// Scheduled metadata backups; `null` if no enclosure that takes them responded.
    pub backups: Option<crate::backups::Summary>,
    /// The storage classes.
    pub classes: Vec<classes::ClassInfo>,
    /// Conversions to wider classes that would save space.
    pub class_suggestions: Vec<classes::ClassSuggestion>,
    /// The build of every process.
    pub processes: Vec<directory::ProcessVersion>,
    /// Clocks that are over a minute from the time by which data expires.
    pub wrong_clocks: Vec<WrongClock>,
}

/// The wrong clock of an enclosure that runs a metadata service (PROTOCOLS 3).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WrongClock {
    pub enclosure: u32,
    /// Negative if it is behind.
    pub ahead_seconds: i64,
    /// Whether it is the only replica's clock, and its jump awaits correction or confirmation.
    pub jumped: bool,
}

/// The number of failures that data and metadata tolerate (PROTOCOLS 1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Tolerance {
    /// Fragments of a stripe that may be lost: the least m of the profiles in use.
    pub m: usize,
    /// Replicas that every metadata group may lose.
    pub f: usize,
}

/// A chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Chain {
    pub id: u32,
    /// Whether the chain is cabled as a ring.
    pub closed: bool,
    /// The enclosures in order, from the head.
    pub enclosures: Vec<u32>,
}

/// An enclosure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Enclosure {
    pub id: u32,
    pub chain: u32,
    /// The position in the chain, from 0.
    pub position: u32,
    pub state: EnclosureStatus,
    /// The number of drives.
    pub drives: usize,
    /// The number of healthy drives.
    pub drives_healthy: usize,
    /// The total capacity of the drives, in bytes.
    pub capacity: u64,
    /// The number of shards on the drives.
    pub shards: usize,
    /// The remaining maintenance time, during which the enclosure is not marked out.
    pub maintenance_seconds: Option<u64>,
    /// Whether the enclosure holds metadata replicas.
    pub meta: bool,
    /// The address of the enclosure's admin API.
    pub admin: String,
    /// The enclosure's process, if the responding process supervises it.
    pub process: Option<Process>,
    /// The space of the drives that are present.
    #[serde(default)]
    pub space: Option<Space>,
    /// The host name, as last reported to the responding process; `null` until then, and from older
    /// releases.
    #[serde(default)]
    pub host: Option<String>,
    /// The configuration file on that host; `null` under `up`, and until the node has reported it.
    #[serde(default)]
    pub config: Option<String>,
}

/// A process that `up` started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Process {
    /// The enclosure id.
    pub id: u32,
    /// `null` while the process is not running.
    pub pid: Option<u32>,
    pub state: ProcessState,
}

/// Totals over all drives.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Drives {
    pub total: usize,
    /// Counts by state: `healthy`, `slow`, `full`, `failing`, `gone`, `foreign`, `returned`,
    /// `unreachable` or `unreported`. Replaced drives are excluded.
    pub by_state: BTreeMap<String, usize>,
    /// Drives that are unreadable because they or their enclosure failed.
    pub absent: usize,
    /// The total capacity, in bytes.
    pub capacity: u64,
    /// The scrub progress of the drive that is furthest behind.
    pub scrub: Option<Scrub>,
    pub samples: Samples,
}

/// The results of verifying randomly sampled blobs since the nodes started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Samples {
    /// Blobs that were decoded and compared with their records.
    pub decoded: u64,
    /// Fragments with corrupt data but valid checksums.
    pub wrong: u64,
    /// Corrupt blobs whose faulty fragments could not be identified.
    pub unclear: u64,
}

/// The scrub progress of a drive. Times are in seconds of service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Scrub {
    /// The target time for a full scrub, in seconds.
    pub period: u64,
    /// The age of the last full scrub, in seconds of drive service time; `null` if there was none
    /// or the drive is empty.
    pub complete: Option<u64>,
    /// The longest time that any shard has gone without a scrub, in seconds.
    pub oldest: u64,
    /// The share of the drive's data that is not due. A shard is due half a period after its scrub.
    pub percent: u8,
}

/// A drive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Drive {
    /// The drive's UUID.
    pub id: String,
    pub enclosure: u32,
    /// The drive's number in its enclosure. It is not a physical bay; see `hardware`.
    pub slot: u32,
    pub state: DriveStatus,
    /// The cause of an unhealthy state, as reported by the node; may be empty.
    pub reason: String,
    /// The locations of other drives with the same UUID.
    pub twins: Vec<String>,
    /// Whether the drive is readable: neither it nor its enclosure has failed.
    pub present: bool,
    /// The capacity in bytes.
    pub capacity: u64,
    /// The number of times that the drive was attached.
    pub generation: u64,
    /// The number of shards on the drive.
    pub shards: usize,
    /// `null` until the node reports scrub progress.
    pub scrub: Option<Scrub>,
    /// All zero while the drive is absent.
    pub space: Option<Space>,
    /// The host name of the enclosure; `null` until its process has reported it.
    pub host: Option<String>,
    /// The folder on that host; `null` until the enclosure's process has reported it.
    pub folder: Option<String>,
    /// The label of the drive's pool.
    pub label: Option<String>,
    /// Whether an operator has drained or failed the drive or its enclosure. It takes no new data.
    /// This stays true when no shard is left.
    pub draining: bool,
    /// The device, as last seen; `null` unless the drive's folder is its mount point.
    pub hardware: Option<Device>,
    /// The last NVMe health log; `null` for other devices, and without the drive service.
    pub health: Option<DeviceHealth>,
    /// The critical warning in words.
    pub warnings: Vec<String>,
    /// Whether the device expects to fail.
    pub predicts_failure: bool,
    /// The drive with its host, bay and serial number, as messages name it.
    pub description: String,
}

/// `POST /admin/v1/drives/UUID/replace`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplaceDrive {
    /// The replacement drive.
    #[schema(value_type = String)]
    pub by: DriveId,
}

/// Volume counts.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Volumes {
    pub total: usize,
    /// By state: `open`, `suspended`, `sealing`, `sealed`.
    pub by_state: BTreeMap<String, usize>,
    /// Volumes with all members, unless they are partly unreadable.
    pub whole: usize,
    /// Volumes that lack members but still have redundancy.
    pub degraded: usize,
    /// Volumes with no redundancy left, including the partly unreadable ones.
    pub at_risk: usize,
    /// Volumes with fewer than k members.
    pub unreadable: usize,
    /// A lower bound on the volumes that have k members, but a stripe with too few fragments.
    pub partly_unreadable: usize,
    /// A lower bound on the volumes with so many unverified shards that stripes may be unreadable.
    pub in_doubt: usize,
    /// Volumes that span fewer failure domains than their profile requires.
    pub violations: usize,
    /// Those of `violations` that the hardware could spread better, if it all worked and had room.
    pub weakened: usize,
}

/// Missing shards and the ledger's total (PROTOCOLS 22).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct MissingData {
    /// Shards that are missing entirely: volume members that are vacant or absent.
    pub shards: usize,
    /// The live size of those shards.
    pub shard_bytes: u64,
    /// Further ranges of fragments that are known to be missing or corrupt.
    pub ranges: u64,
    /// The missing shards that are not rebuilt until something changes, by cause.
    pub blocked: Vec<Blocked>,
}

/// A Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Group {
    /// The group id; 0 is the root group.
    pub id: u32,
    /// The leader's enclosure in the newest term.
    pub leader: Option<u32>,
    /// The newest term.
    pub term: u64,
    /// The enclosures of the voting replicas.
    pub voters: Vec<u32>,
    /// Voters that do not respond.
    pub silent: Vec<u32>,
    /// Voters that do not vote until they have caught up, after a restart or a loss.
    #[serde(default)]
    pub catching_up: Vec<u32>,
    /// The enclosures of the non-voting replicas.
    pub learners: Vec<u32>,
    /// The target enclosures of a membership change in progress; otherwise empty.
    pub moving_to: Vec<u32>,
    /// The new partition of a split in progress. It gets its own entry when the split is complete.
    pub splitting: Option<u32>,
    /// The bounds of the key range, as `BUCKET/KEY`; empty where the range is unbounded.
    pub range: (String, String),
    /// The version of the key range.
    pub epoch: u64,
    /// The number of objects, including older versions. After a split, only the sum over all
    /// partitions is meaningful, as for `bytes`.
    pub objects: i64,
    /// The size of the objects, older versions and uploaded parts.
    pub bytes: i64,
    /// The number of replica failures that the group tolerates when healthy.
    pub tolerates: usize,
    /// The replicas that responded.
    pub replicas: Vec<Replica>,
}

/// `POST /admin/v1/groups/ID/split`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SplitPartition {
    /// The first key of the new partition, as `BUCKET/KEY`; `null` splits in the middle.
    pub at: Option<String>,
}

/// The response to a split that has started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SplitResponse {
    pub partition: u32,
    /// The new partition.
    pub child: u32,
    /// The first key of the new partition, as `BUCKET/KEY`.
    pub at: String,
}

/// `POST /admin/v1/groups/ID/move`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MoveReplica {
    /// The source enclosure.
    pub from: u32,
    /// The target enclosure.
    pub to: u32,
}

/// The response to a replica move that has started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReplicaMoveResponse {
    pub group: u32,
    /// The enclosures of the group's replicas after the move.
    pub to: Vec<u32>,
}

/// `POST /admin/v1/groups`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetReplicas {
    /// The maximum number of replicas per group; 0 follows the erasure code (2m+1).
    pub most: u32,
}

/// A replica of a Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Replica {
    pub enclosure: u32,
    /// The leader's enclosure, as known to this replica.
    pub leader: Option<u32>,
    pub term: u64,
    /// The index of the last applied log entry.
    pub applied: u64,
}

/// A volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Volume {
    pub id: u64,
    pub state: VolumeStatus,
    /// The erasure code, `k+m`.
    pub profile: String,
    pub epoch: u64,
    /// The mean live size of its shards when last reported.
    pub bytes: u64,
    /// Whether the volume spans fewer failure domains than its profile requires.
    pub violation: bool,
    /// The indices of members that are vacant or absent.
    pub missing: Vec<usize>,
    /// The members in order; `null` where vacant.
    pub members: Vec<Option<Member>>,
}

/// A member of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Member {
    pub drive: String,
    /// `null` if the drive is unknown.
    pub enclosure: Option<u32>,
}

/// A row of the ledger: fragments that are missing or corrupt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Fault {
    pub volume: u64,
    pub member: u8,
    /// `null` if the whole shard is affected.
    pub blob: Option<String>,
    /// The first and the last stripe.
    pub stripes: Option<(u32, u32)>,
}

/// `POST /admin/v1/enclosures`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AddEnclosure {
    /// The number of drives.
    #[serde(default)]
    pub drives: Option<u32>,
    /// The chain to append the enclosure to.
    #[serde(default)]
    pub chain: Option<u32>,
}

/// `POST /admin/v1/enclosures/ID/stop`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StopEnclosure {
    /// Sends SIGKILL instead of SIGTERM.
    #[serde(default)]
    pub kill: bool,
}

/// The response to adding, starting or stopping an enclosure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EnclosureResponse {
    /// The enclosure id.
    pub id: u32,
    pub state: ProcessState,
    /// `null` if no process is running.
    pub pid: Option<u32>,
}

/// `GET /admin/v1/buckets/NAME/access`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct BucketAccess {
    /// The account that owns the bucket.
    pub account: String,
    /// The listen address of this process's gateway, if it runs one.
    #[schema(value_type = Option<String>)]
    pub s3: Option<std::net::SocketAddr>,
    /// Whether that gateway uses TLS.
    pub tls: bool,
}

/// The counters of a bucket. Bytes exclude parity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BucketUsage {
    pub name: String,
    /// The number of current objects.
    pub objects: i64,
    /// The size of the current objects.
    pub bytes: i64,
    /// The number of versions that are noncurrent, or under a delete marker.
    pub older_versions: i64,
    /// The size of the noncurrent versions.
    pub older_bytes: i64,
    pub delete_markers: i64,
    /// The number of incomplete multipart uploads.
    pub uploads: i64,
    /// The number of parts in those uploads.
    pub parts: i64,
    /// The size of those parts.
    pub part_bytes: i64,
}

/// The cluster token, which is a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TokenText {
    /// The token that nodes present to join the cluster.
    pub token: String,
}

/// The body of every error response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErrorBody {
    /// A human-readable message.
    pub error: String,
}

/// `POST /admin/v1/birth`: the bootstrap parameters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BootstrapRequest {
    /// The erasure code of new volumes, `k+m`.
    pub profile: String,
    /// The shard size at which a volume is sealed, in bytes.
    pub volume_target: u64,
    /// The number of volumes to keep open.
    pub open_volumes: u32,
    /// The enclosures that hold the initial metadata replicas.
    pub replicas: Vec<InitialReplica>,
    /// Whether the processes talk to each other without TLS, as those on one host may.
    #[serde(default)]
    pub plaintext_peers: bool,
}

/// An enclosure that holds an initial metadata replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InitialReplica {
    pub id: u32,
    /// The address of the metadata service, `host:port`.
    pub meta: String,
}
