//! The schemas of JSON that other crates define. `serde(remote)` makes the compiler compare each
//! definition with its original.

#![allow(dead_code, reason = "these types are only described, never built")]

use std::collections::BTreeMap;

use enfilade_gateway::{jobs, remotes};
use enfilade_placement::{ChainId, DriveId, EnclosureId, Generation, topology};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A background job.
#[derive(Deserialize, ToSchema)]
#[serde(remote = "jobs::JobReport")]
pub(crate) struct Job {
    /// Twelve hexadecimal digits, or the name of a standing job, such as `garbage-COLD`.
    id: String,
    /// Its kind, such as `migrate`.
    kind: String,
    /// The bucket, prefix and remote that it works on.
    subject: String,
    #[schema(value_type = JobState)]
    state: jobs::JobState,
    /// Whether it exists as long as its rules or its remote, instead of ending.
    standing: bool,
    /// Whether it changes nothing.
    dry_run: bool,
    /// The Unix time of its submission.
    created_ms: Option<u64>,
    /// The Unix time of its end.
    ended_ms: Option<u64>,
    /// The versions or queue entries that it examined.
    scanned: u64,
    /// An upper estimate of the final value of `scanned`.
    total: Option<u64>,
    /// The objects that it acted on.
    objects: u64,
    /// The size of those objects.
    bytes: u64,
    /// The objects that it left alone.
    skipped: u64,
    /// The objects on which it failed.
    failed: u64,
    /// The first 20 findings.
    notes: Vec<String>,
    /// The cause of its failure or its retries.
    error: Option<String>,
    /// The queue that it delivers.
    #[schema(value_type = Option<Backlog>)]
    backlog: Option<jobs::Backlog>,
    /// Its tasks, until it has ended.
    #[schema(value_type = Vec<Task>)]
    tasks: Vec<jobs::TaskReport>,
    /// The objects that wait for a provider to restore them.
    waiting: u64,
    /// The charges that a dry run expects, once it has ended.
    #[schema(value_type = Option<Bill>)]
    bill: Option<jobs::Bill>,
    /// Effects that its operator may not expect, such as accents that its search expression misses.
    warnings: Vec<String>,
}

/// The requests and bytes that a job would cause at the providers of tiers.
#[derive(Deserialize, ToSchema)]
#[serde(remote = "jobs::Bill")]
pub(crate) struct Bill {
    /// PUT and POST requests.
    write_requests: u64,
    /// GET and HEAD requests.
    read_requests: u64,
    restore_requests: u64,
    upload_bytes: u64,
    download_bytes: u64,
    /// The longest minimum storage period of the uploads.
    minimum_days: u32,
    /// Only if every tier that is concerned has prices.
    #[schema(value_type = Option<Cost>)]
    cost: Option<jobs::Cost>,
}

/// Money, in millionths of the currency of the prices.
#[derive(Deserialize, ToSchema)]
#[serde(remote = "jobs::Cost")]
struct Cost {
    /// For the requests and transfers.
    once_micros: u64,
    /// For storing the uploads for 30 days.
    monthly_micros: u64,
    /// For storing them for their minimum periods.
    minimum_micros: u64,
}

/// A queue entry that was set aside.
#[derive(Deserialize, ToSchema)]
#[serde(remote = "jobs::AsideEntry")]
pub(crate) struct AsideEntry {
    bucket: String,
    key: String,
    /// The time since it was queued.
    age_seconds: u64,
    /// The cause of its last failure or wait. Only the oldest entries keep one.
    cause: Option<String>,
}

/// The state of a job. A job is `done` even if single objects have failed.
#[derive(Serialize, ToSchema)]
#[serde(remote = "jobs::JobState", rename_all = "snake_case")]
enum JobState {
    Running,
    Paused,
    Done,
    Failed,
    Cancelled,
}

/// The part of a job in one partition, or a slice of that.
#[derive(Deserialize, ToSchema)]
#[serde(remote = "jobs::TaskReport")]
struct Task {
    partition: u32,
    /// `waiting`, `running`, `retrying` or `done`.
    state: String,
    /// The gateway that runs it.
    holder: Option<String>,
    scanned: u64,
    /// The cause of its last failed attempt.
    error: Option<String>,
}

/// The entries of a queue in all partitions.
#[derive(Deserialize, ToSchema)]
#[serde(remote = "jobs::Backlog")]
struct Backlog {
    entries: u64,
    /// The age of the oldest entry.
    oldest_seconds: u64,
    /// The entries that were dropped because the queue was full.
    dropped: u64,
    /// The entries that were set aside, and delay no other key.
    set_aside: u64,
    /// Those of them that failed. The others wait for a restore, or for an earlier entry.
    failing: u64,
}

/// `premigrate` adds a copy on a tier, `migrate` also frees the local data, and `recall` stores it
/// locally again.
#[derive(Serialize, ToSchema)]
#[serde(remote = "jobs::MoveAction", rename_all = "snake_case")]
pub(super) enum MoveAction {
    Premigrate,
    Migrate,
    Recall,
}

/// The use of a remote. A `bucket` is the target of replication or the source of an import.
#[derive(Serialize, ToSchema)]
#[serde(remote = "remotes::RemoteKind", rename_all = "snake_case")]
pub(super) enum RemoteKind {
    Tier,
    Bucket,
    Webhook,
}

/// The credentials for a remote.
#[derive(Serialize, ToSchema)]
#[serde(remote = "enfilade_remote::Credentials", rename_all = "snake_case")]
pub(super) enum Credentials {
    /// Requests are not authenticated.
    None,
    /// An S3 key pair, or an Azure storage account and its key.
    Keys {
        access_key: String,
        secret_key: String,
    },
    /// The JSON key of a Google service account, or the bearer token of a webhook.
    Secret(String),
    /// Each process uses the provider's environment variables, or else its instance's identity.
    Ambient,
}

/// The risks that an administrator has accepted for the data on a tier.
#[derive(Serialize, ToSchema)]
#[serde(remote = "enfilade_gateway::tiering::rules::Allowance")]
pub(crate) struct Allowance {
    /// Whether versions under retention or a legal hold may migrate.
    locked: bool,
    /// Whether versions may migrate although the tier announces that it will expire them.
    expiry: bool,
}

/// The compression of new data.
#[derive(Serialize, ToSchema)]
#[serde(
    remote = "enfilade_meta::api::class::Compression",
    rename_all = "snake_case"
)]
pub(super) enum Compression {
    Off,
    Zstd,
}

/// The owner of buckets and objects.
#[derive(Deserialize, ToSchema)]
#[serde(remote = "enfilade_iam::Account")]
pub(crate) struct Account {
    /// Twelve digits. Also the canonical user id in ACLs.
    id: String,
    /// The name in ACLs and listings.
    display_name: String,
    /// The address by which ACLs may name the account.
    email: Option<String>,
}

/// The hardware by id, as the metadata service stores it.
#[derive(Deserialize, ToSchema)]
#[serde(remote = "topology::Topology")]
pub(crate) struct Topology {
    #[schema(value_type = BTreeMap<String, StoredChain>)]
    chains: BTreeMap<ChainId, topology::Chain>,
    #[schema(value_type = BTreeMap<String, StoredEnclosure>)]
    enclosures: BTreeMap<EnclosureId, topology::Enclosure>,
    #[schema(value_type = BTreeMap<String, StoredDrive>)]
    drives: BTreeMap<DriveId, topology::Drive>,
}

/// A chain in the topology.
#[derive(Deserialize, ToSchema)]
#[serde(remote = "topology::Chain")]
struct StoredChain {
    #[schema(value_type = u32)]
    id: ChainId,
    /// Whether the chain is cabled as a ring.
    closed: bool,
}

/// An enclosure in the topology. An address is `host:port`, or empty without that service.
#[derive(Deserialize, ToSchema)]
#[serde(remote = "topology::Enclosure")]
struct StoredEnclosure {
    #[schema(value_type = u32)]
    id: EnclosureId,
    #[schema(value_type = u32)]
    chain: ChainId,
    /// The position in the chain, from 0.
    position: u32,
    /// `Up`, `Suspect`, `Down` or `Out`.
    #[schema(value_type = String)]
    state: topology::EnclosureState,
    shard_address: String,
    meta_address: String,
    admin_address: String,
}

/// A drive in the topology.
#[derive(Deserialize, ToSchema)]
#[serde(remote = "topology::Drive")]
struct StoredDrive {
    #[schema(value_type = String)]
    id: DriveId,
    #[schema(value_type = u32)]
    enclosure: EnclosureId,
    slot: u32,
    capacity: u64,
    /// `Healthy`, `Slow`, `Full`, `Failing`, `Gone`, `Returned`, `Foreign` or `Replaced`.
    #[schema(value_type = String)]
    state: topology::DriveState,
    /// The number of times that the drive was attached.
    #[schema(value_type = u64)]
    generation: Generation,
}

/// A request for one page of a search.
#[derive(Deserialize, ToSchema)]
#[serde(
    remote = "enfilade_gateway::search::SearchRequest",
    deny_unknown_fields
)]
pub(crate) struct SearchRequest {
    bucket: String,
    /// A condition in the SQL dialect of S3 Select. A blank one matches every object.
    #[serde(default)]
    expression: String,
    /// Examines only the keys that begin with this. A literal star is written `\*`.
    #[serde(default)]
    prefix: String,
    /// Examines only this key.
    key: Option<String>,
    /// The most objects of the page, from 1 to 1,000, which is the default.
    limit: Option<u32>,
    /// The `next` of the previous page, from any process.
    after: Option<String>,
}

/// One page of a search. It ends at `limit` objects, at 2 MiB, or after about a second.
#[derive(ToSchema)]
pub(crate) struct SearchPage {
    /// The current versions that match, in key order. May be empty even if more pages follow.
    objects: Vec<FoundObject>,
    /// The `after` of the next page; `null` on the last page.
    #[schema(required)]
    next: Option<String>,
    /// The texts of the expression that miss keys or values whose accents are stored differently.
    warnings: Vec<String>,
}

/// An object that a search found. Fields that it lacks, or that the caller may not see, are
/// omitted. Further members are its extracted fields, nested by group, as in
/// `"video": {"height": 2160}`.
#[derive(Serialize, ToSchema)]
struct FoundObject {
    key: String,
    size: u64,
    /// The time of its creation, in RFC 3339.
    #[serde(default)]
    modified: String,
    /// The last recorded read, in RFC 3339.
    #[serde(default)]
    accessed: String,
    /// The ETag, without quotes.
    etag: String,
    #[serde(default)]
    content_type: String,
    /// The storage class, or the tier of a migrated object.
    #[serde(default)]
    class: String,
    /// `local`, `premigrated` (also on a tier), or `migrated` (only on a tier or at an import's
    /// source).
    location: String,
    #[serde(default)]
    tags: BTreeMap<String, String>,
    /// The headers `x-amz-meta-NAME`, by name.
    #[serde(default)]
    meta: BTreeMap<String, String>,
    #[serde(flatten)]
    extracted: BTreeMap<String, serde_json::Value>,
}
