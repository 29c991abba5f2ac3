//! Root group commands, and the view of the root state that every process watches.

mod outcome;

use std::collections::BTreeMap;

use bytes::Bytes;
use enfilade_placement::{
    BucketId, ChainId, ClusterId, DriveId, DriveState, EnclosureId, EnclosureState, Epoch,
    Generation, Incarnation, IntentId, PartitionId, PoolId, Profile, RequestId, Topology, Volume,
    VolumeId,
};
use serde::{Deserialize, Serialize};

pub use self::outcome::{RootOutcome, RootRefusal, RootReply};
use super::command::{GroupTime, Versioning};
use super::document::DocumentEdit;
use super::encoding::named_bytes;
use super::key::RowPrefix;
pub use super::ledger::{LedgerQuery, LedgerRange, LedgerRow};
use super::level::Level;
use super::moves::{Flip, MoveOrder, Moves, PlanNote, Subject};
use super::replicas::Replicas;
use super::restore::{Recovery, ShardReport};
use super::split::Split;
use super::tuning::Tuning;

/// A command in the log of the root group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootEnvelope {
    /// Idempotency id. For one hour, retries return the first result (PROTOCOLS 2).
    pub request: RequestId,
    /// The command is refused once the group's time has passed this deadline.
    pub deadline: GroupTime,
    /// The command.
    pub command: RootCommand,
}

/// A command of the root group. Each is applied atomically, or refused and changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RootCommand {
    /// How the first release bootstrapped a cluster, at level 1. Only old logs hold it.
    Init(BootstrapParams),
    /// Registers an enclosure at the end of its chain. A retry with the same request id, or a join
    /// of the same enclosure with new addresses, returns the same id.
    JoinEnclosure {
        /// The enclosure's id if it has one: after a restart, or for the initial replicas, whose
        /// ids precede the bootstrap.
        id: Option<EnclosureId>,
        /// The chain; created with its first enclosure.
        chain: ChainId,
        /// Its addresses.
        addresses: Addresses,
    },
    /// Changes the state of an enclosure.
    SetEnclosure {
        /// The enclosure.
        id: EnclosureId,
        /// Its new state.
        state: EnclosureState,
    },
    /// Attaches a drive to an enclosure, by compare-and-set on its generation (PROTOCOLS 26). A new
    /// drive has generation 0. A retry with the request id of the latest attach returns the same
    /// generation, however late it comes.
    AttachDrive {
        /// The drive.
        drive: DriveId,
        /// The enclosure that has it.
        enclosure: EnclosureId,
        /// Its slot.
        slot: u32,
        /// Its capacity in bytes.
        capacity: u64,
        /// The generation in its superblock.
        generation: Generation,
    },
    /// Changes the state of a drive.
    SetDrive {
        /// The drive.
        drive: DriveId,
        /// Its new state.
        state: DriveState,
    },
    /// Opens a volume; its id is allocated during apply. Refused if a member's drive is ineligible.
    OpenVolume {
        /// The erasure code.
        profile: Profile,
        /// The members.
        members: Vec<Option<DriveId>>,
        /// Whether the members violate the profile's failure-domain spread.
        violation: bool,
    },
    /// Takes an open volume out of service because a member was late (PROTOCOLS 14).
    SuspendVolume {
        /// The volume.
        volume: VolumeId,
        /// The epoch that the reporter knew.
        epoch: Epoch,
    },
    /// Returns a suspended volume to service. Also reopens a sealed volume under a new epoch, if
    /// all members are healthy and none is damaged or moving (PROTOCOLS 14).
    ResumeVolume {
        /// The volume.
        volume: VolumeId,
        /// The epoch that the reporter knew.
        epoch: Epoch,
    },
    /// Begins to seal a volume: raises its epoch (PROTOCOLS 12).
    SealVolume {
        /// The volume.
        volume: VolumeId,
        /// The epoch that the proposer knew.
        epoch: Epoch,
    },
    /// A member has durably fenced a sealing volume. The first such report seals the volume.
    VolumeFenced {
        /// The volume.
        volume: VolumeId,
        /// The epoch that the member now enforces.
        epoch: Epoch,
        /// The member.
        member: u8,
        /// Bytes of its shard.
        bytes: u64,
    },
    /// A member of a sealed volume is fenced and empty. The last such report retires the volume and
    /// returns its placeholder ([`Volume::retired`]).
    VolumeEmptied {
        /// The volume.
        volume: VolumeId,
        /// The epoch that the member enforces.
        epoch: Epoch,
        /// The member.
        member: u8,
    },
    /// Creates a bucket.
    CreateBucket {
        /// Its name.
        name: String,
        /// The owner's access key.
        owner: String,
        /// Wall time of the gateway, in milliseconds of Unix time.
        created_ms: u64,
    },
    /// Begins to delete a bucket: `pending`, revision + 1 (PROTOCOLS 6).
    BeginDeleteBucket {
        /// Its name.
        name: String,
    },
    /// Completes [`RootCommand::BeginDeleteBucket`]: removes the bucket if it was empty in every
    /// partition, otherwise returns it to service with revision + 1.
    EndDeleteBucket {
        /// The bucket.
        bucket: BucketId,
        /// The revision at which it was fenced.
        revision: u64,
        /// Whether it was empty.
        empty: bool,
    },
    /// Records faults in the ledger (PROTOCOLS 22).
    ReportFaults(Vec<LedgerRow>),
    /// Removes ledger rows whose fragments were rebuilt, read back and verified.
    ///
    /// Applies only to members still on the reporting node's drives: a shard that has moved belongs
    /// to another node.
    CloseFaults {
        /// The rows.
        rows: Vec<LedgerRow>,
        /// The node's drives. Empty if the fragments belong to dead blobs, wherever they are
        /// stored.
        drives: Vec<DriveId>,
    },
    /// Advances the group's time; proposed by the leader.
    Tick {
        /// Monotonic time since the leader's last tick or its election, in milliseconds.
        elapsed_ms: u64,
    },
    /// Replaces a shard's ledger rows with the exact ranges that it is missing.
    RefineFaults {
        /// The volume.
        volume: VolumeId,
        /// The member.
        member: u8,
        /// The drive that the node believes holds the member. A mismatch makes this a no-op.
        drive: DriveId,
        /// The missing ranges.
        ranges: Vec<LedgerRange>,
    },
    /// Sets the ETag kind of a bucket's new objects and returns the bucket.
    SetEtag {
        /// The bucket's name.
        name: String,
        /// The new ETag kind.
        etag: EtagKind,
    },
    /// Marks a drive as replaced: another takes its slot, and its shards are rebuilt. Refused while
    /// the drive is in service.
    ReplaceDrive {
        /// The drive being replaced.
        old: DriveId,
        /// The replacement; it need not be attached yet.
        new: DriveId,
    },
    /// Starts a change of a bucket's versioning mode: `pending`, revision + 1 (PROTOCOLS 6).
    /// Returns the bucket, unchanged if it already has that mode.
    SetVersioning {
        /// The bucket's name.
        name: String,
        /// The new mode.
        versioning: Versioning,
    },
    /// Completes [`RootCommand::SetVersioning`] once every partition that covers the bucket has
    /// committed the revision.
    EndSetVersioning {
        /// The bucket.
        bucket: BucketId,
        /// The revision.
        revision: u64,
    },
    /// Starts the moves that are still valid and returns their intents (PROTOCOLS 21).
    BeginMoves(Vec<MoveOrder>),
    /// Assigns a member to an intent's target drive, by compare-and-set on epoch and intent, and
    /// raises the epoch (PROTOCOLS 21).
    FlipMember(Flip),
    /// Ends intents whose members were flipped and whose shards no longer hold dead blobs.
    EndMoves(Vec<IntentId>),
    /// Ends intents without a flip, skipping those that have already ended.
    CancelMoves(Vec<IntentId>),
    /// Pauses or resumes all moves except repair.
    PauseMoves(bool),
    /// Records a plan's summary before its moves start.
    NotePlan(PlanNote),
    /// Starts a drain, or stops one and cancels its intents.
    Drain {
        /// The drive or enclosure.
        subject: Subject,
        /// Whether to start or stop the drain.
        on: bool,
    },
    /// Returns a reconciled drive to service: its shards count again and it accepts writes. Refused
    /// while the ledger lists any of its shards as a whole.
    ReconcileDrive {
        /// The drive.
        drive: DriveId,
        /// The generation under which it was checked.
        generation: Generation,
    },
    /// Temporarily prevents an enclosure from being marked `out` automatically (PROTOCOLS 23).
    Maintain {
        /// The enclosure.
        id: EnclosureId,
        /// Duration in milliseconds of group time, at most a week; 0 ends the maintenance.
        for_ms: u64,
    },
    /// Permanently removes a drive, or an enclosure with its drives, from the topology. Refused
    /// while it has shards or metadata replicas. Its ids are never reused or accepted again.
    Remove(Subject),
    /// Sets the runtime settings. Refused if they are inconsistent.
    Tune(Tuning),
    /// Starts a membership change of a group, superseding any in progress (PROTOCOLS 1).
    BeginReplicas {
        /// The group.
        group: PartitionId,
        /// The replicas that the proposer knew.
        from: Vec<EnclosureId>,
        /// The target replicas.
        to: Vec<EnclosureId>,
        /// The change in progress, as known to the proposer.
        replaces: Option<IntentId>,
        /// An enclosure where an operator pins a replica against rebalancing. If it already has
        /// one, that replica is unpinned.
        placed: Option<EnclosureId>,
    },
    /// Completes a membership change: the target voters are committed and no learners remain.
    EndReplicas {
        /// The group.
        group: PartitionId,
        /// The change.
        change: IntentId,
    },
    /// A process has cleared the data of a removed replica.
    ReplicaCleared {
        /// The group.
        group: PartitionId,
        /// The enclosure of the process.
        enclosure: EnclosureId,
        /// The change that removed it. A removal by a later change is unaffected.
        change: IntentId,
    },
    /// Sets the maximum number of replicas per group; 0 derives it from the profile.
    SetReplicas {
        /// The maximum.
        most: u32,
    },
    /// Changes an enclosure's state on behalf of the leader's failure detector. Refused if the
    /// state has changed meanwhile. A transition to out is recorded for the rate limit (PROTOCOLS
    /// 23).
    JudgeEnclosure {
        /// The enclosure.
        id: EnclosureId,
        /// The state that the leader observed.
        from: EnclosureState,
        /// Its new state.
        to: EnclosureState,
    },
    /// Ends expired maintenance; a no-op if it was extended meanwhile.
    EndMaintenance {
        /// The enclosure.
        id: EnclosureId,
        /// The end time known to the proposer.
        until: GroupTime,
    },
    /// Starts a partition split, by compare-and-set on its epoch (PROTOCOLS 5). Returns the split,
    /// with the id of the new partition.
    BeginSplit {
        /// The partition.
        partition: PartitionId,
        /// The epoch that the proposer knew.
        epoch: Epoch,
        /// The child's first row key: a bucket, or a key prefix within one.
        at: RowPrefix,
    },
    /// Completes a split: the parent has transferred the range and the child has a leader.
    EndSplit {
        /// The partition.
        partition: PartitionId,
        /// The split.
        split: IntentId,
    },
    /// Records whether any metadata device is nearly full, which disables inline data (PROTOCOLS
    /// 8).
    NoteRoom {
        /// Whether a device is nearly full.
        tight: bool,
    },
    /// Raises the cluster's level (PROTOCOLS 10); a no-op at the current level. The leader refuses
    /// it without proposing while any process does not support that level.
    RaiseLevel {
        /// The new level.
        to: Level,
    },
    /// Reports a drive's shards after a restore, from which the root group derives which drive
    /// holds each member. Idempotent (PROTOCOLS 9).
    ReportShards(ShardReport),
    /// Ends the recovery from a restore, so that the cluster accepts writes again. Refused while a
    /// drive has not reported its shards, unless it is listed here and absent (PROTOCOLS 9).
    EndRecovery {
        /// Absent drives to proceed without.
        without: Vec<DriveId>,
    },
    /// Deletes a bounded number of recovery rows. A no-op until the retention period for
    /// unreferenced data has ended.
    ForgetRecovery,
    /// Records how a chain is cabled.
    SetChain {
        /// The chain.
        id: ChainId,
        /// Whether the chain is a closed ring, in which a single cut isolates nothing.
        closed: bool,
    },
    /// [`RootCommand::Init`] at a given level. One command, so that no crash can leave a new
    /// cluster at an older level.
    InitAt(BootstrapParams, Level),
    /// Creates, replaces and deletes documents.
    EditDocuments {
        /// The edits.
        edits: Vec<DocumentEdit>,
        /// The required [`super::document::Documents::revision`], if any.
        expected: Option<u64>,
    },
    /// Creates a bucket together with its documents, so that it never exists without them.
    CreateBucketWith {
        /// Its name.
        name: String,
        /// Its owner.
        owner: String,
        /// Wall time of the gateway, in milliseconds of Unix time.
        created_ms: u64,
        /// Its versioning mode, which is `pending` as after [`RootCommand::SetVersioning`].
        versioning: Versioning,
        /// The bodies of its documents, by kind.
        #[serde(with = "named_bytes")]
        documents: Vec<(String, Bytes)>,
    },
    /// Applies a command only if a name still refers to the bucket that the request was authorized
    /// for. Otherwise refused with [`RootRefusal::NotFound`].
    IfBucket {
        /// The bucket's name.
        name: String,
        /// Its expected id.
        id: BucketId,
        /// [`RootCommand::BeginDeleteBucket`] or [`RootCommand::SetVersioning`] for that name.
        command: Box<RootCommand>,
    },
    /// [`RootCommand::OpenVolume`] in a pool. The proposer is responsible for the drives' labels.
    OpenPoolVolume {
        /// The pool, which becomes part of the volume's id.
        pool: PoolId,
        /// The erasure code.
        profile: Profile,
        /// The members.
        members: Vec<Option<DriveId>>,
        /// Whether the members violate the profile's failure-domain spread.
        violation: bool,
    },
    /// After a restore, adds the volumes that the move journal names and the backup lacks, as their
    /// shards are reported (PROTOCOLS 9). It also raises the cluster to level 3, and so needs no
    /// level itself: a journal exists only where every process has supported that one.
    AdoptVolumes(Vec<Volume>),
    /// Ends the retention period for unreferenced data that [`RootCommand::EndRecovery`] began
    /// (PROTOCOLS 9).
    EndRetention,
    /// Leaves this many bucket ids unused, so that a copied cluster issues none that its original
    /// does (PROTOCOLS 4).
    SkipBucketIds(u64),
    /// Supersedes a bucket's revision without changing the bucket, in the phases of
    /// [`RootCommand::SetVersioning`]. No write that was prepared under it commits afterwards.
    RenewBucket {
        /// The bucket.
        bucket: BucketId,
        /// The revision to supersede.
        revision: u64,
    },
    /// Records the cabling order of a chain, which may take enclosures from other chains.
    OrderChain {
        /// The chain; created if it is new.
        id: ChainId,
        /// All its enclosures, from the head.
        enclosures: Vec<EnclosureId>,
    },
    /// Reports the partitions that a node can load after a restore. Idempotent (PROTOCOLS 9).
    OfferPartitions {
        /// The node.
        enclosure: EnclosureId,
        /// Some of its offers.
        offers: Vec<super::loading::Offer>,
        /// Whether it has no others.
        complete: bool,
    },
    /// Raises a recovering cluster to level 4, where [`RootCommand::RaiseLevel`] is refused. The
    /// leader proposes it, once every process supports level 5 and so can decode it.
    ReachFloor,
}

impl RootCommand {
    /// The minimum cluster level at which a client may propose the command (PROTOCOLS 10).
    pub const fn since(&self) -> Level {
        match self {
            // An enclosure that stays silent keeps a cluster from the floor until it is out.
            Self::SetEnclosure { .. } | Self::RaiseLevel { .. } => Level::FIRST,
            _ => Level::FLOOR,
        }
    }
}

/// The default of [`BootstrapParams::open_volumes`]. With this value the number of open volumes
/// follows the number of drives, and is at least this. Any other value fixes the number.
pub const AUTOMATIC_OPEN_VOLUMES: u32 = 4;

/// The parameters with which a cluster is bootstrapped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapParams {
    /// Its id.
    pub cluster: ClusterId,
    /// Its erasure code for new volumes.
    pub profile: Profile,
    /// Bytes of a shard at which its volume is sealed.
    pub volume_target: u64,
    /// How many volumes are kept open for each profile; see [`AUTOMATIC_OPEN_VOLUMES`].
    pub open_volumes: u32,
    /// The enclosures that hold the first partition's replicas.
    pub replicas: Vec<EnclosureId>,
}

/// Where an enclosure's services listen, each `host:port` or empty.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Addresses {
    /// Fragments.
    pub shard: String,
    /// Metadata and Raft.
    pub meta: String,
    /// Metrics and health.
    pub admin: String,
}

/// A bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bucket {
    /// Its id.
    pub id: BucketId,
    /// Its name.
    pub name: String,
    /// `account:ID`. Any other value, such as the access key that level 1 stores, means the root
    /// account.
    pub owner: String,
    /// When it was created, in milliseconds of Unix time.
    pub created_ms: u64,
    /// The version of its settings; commands carry it.
    pub revision: u64,
    /// Its versioning mode.
    pub versioning: Versioning,
    /// Whether it is being deleted.
    pub deleting: bool,
    /// The ETag kind of new objects. Only gateways use it, so changing it does not raise the
    /// revision.
    pub etag: EtagKind,
    /// The next versioning mode, until all partitions have committed it.
    pub pending: Option<Versioning>,
}

/// How the ETag of a new object or part is computed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum EtagKind {
    /// MD5, as in S3.
    #[default]
    Md5,
    /// Derived from values that are computed anyway, and marked so that no client mistakes it for
    /// an MD5.
    Fast,
}

/// A contiguous range of keys, replicated by one Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// Its id, and its Raft group.
    pub id: PartitionId,
    /// The version of its range.
    pub epoch: Epoch,
    /// The first row key of its range; empty for the first partition.
    pub start: RowPrefix,
    /// The first row key after its range; none for the last partition.
    pub end: Option<RowPrefix>,
    /// The enclosures of its replicas in id order, ignoring a change in progress.
    pub replicas: Vec<EnclosureId>,
    /// The latest membership change started; 0 if none.
    pub change: IntentId,
}

/// The view of the root state that every process holds.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RootView {
    /// The revision, which increases with every change; 0 if no state is known yet.
    pub revision: u64,
    /// The cluster.
    pub cluster: ClusterId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// Nothing newer than this level is proposed, sent or written (PROTOCOLS 10).
    pub level: u32,
    /// The group's time when the view was made.
    pub time: GroupTime,
    /// The profile of new volumes.
    pub profile: Option<Profile>,
    /// Bytes of a shard at which its volume is sealed.
    pub volume_target: u64,
    /// How many volumes are kept open for each profile; see [`AUTOMATIC_OPEN_VOLUMES`].
    pub open_volumes: u32,
    /// Chains, enclosures, drives.
    pub topology: Topology,
    /// Volumes that are open, suspended or sealing.
    pub volumes: BTreeMap<VolumeId, Volume>,
    /// Buckets by name.
    pub buckets: BTreeMap<String, Bucket>,
    /// Partitions by id; their ranges cover the key space without overlap.
    pub partitions: BTreeMap<PartitionId, Partition>,
    /// How many volumes are sealed.
    pub sealed_volumes: u64,
    /// How many ledger rows there are.
    pub ledger_rows: u64,
    /// In-flight shard moves.
    pub moves: Moves,
    /// Enclosures under maintenance, with its end time.
    pub maintenance: BTreeMap<EnclosureId, GroupTime>,
    /// Runtime settings.
    pub tuning: Tuning,
    /// Replicas of the groups.
    pub replicas: Replicas,
    /// When each enclosure was last marked out automatically, in group time (PROTOCOLS 23).
    pub outs: BTreeMap<EnclosureId, GroupTime>,
    /// Splits in progress, by parent. Their children are not yet in `partitions`.
    pub splits: BTreeMap<PartitionId, Split>,
    /// Whether any metadata device is nearly full, which disables inline data (PROTOCOLS 8).
    pub tight: bool,
    /// Progress of the recovery from a restore, if any.
    pub recovery: Option<Recovery>,
}

impl RootView {
    /// Whether an enclosure is under maintenance at the time of the view.
    pub fn is_maintained(&self, id: EnclosureId) -> bool {
        self.maintenance
            .get(&id)
            .is_some_and(|until| *until > self.time)
    }

    /// The partition that holds a row key.
    pub fn partition_of(&self, row: &[u8]) -> Option<&Partition> {
        self.partitions.values().find(|partition| {
            let ends_after = partition
                .end
                .as_ref()
                .is_none_or(|end| row < end.as_bytes());
            row >= partition.start.as_bytes() && ends_after
        })
    }
}
