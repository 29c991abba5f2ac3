//! Row keys of the root group. This is a stable format: existing rows must stay readable.
//!
//! Every key starts with its kind. Numbers are big endian.

use enfilade_placement::{
    BlobId, BucketId, ChainId, DriveId, EnclosureId, PartitionId, PoolId, RequestId, VolumeId,
};

use crate::api::command::GroupTime;
use crate::api::document::{DocumentKey, Scope};
use crate::api::loading::Offer;
use crate::api::moves::Subject;
use crate::api::root::LedgerRange;
use crate::typed::{Span, starting_with};

/// The kinds of rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(super) enum Kind {
    /// Singleton: cluster-wide settings and counters.
    Head = 1,
    /// Singleton: the group's time and the expiry cursor.
    Clock = 2,
    /// `chain (4)`.
    Chain = 3,
    /// `enclosure (4)`.
    Enclosure = 4,
    /// `drive (16)`.
    Drive = 5,
    /// `volume (8)`: in any state.
    Volume = 6,
    /// `volume (8)`: it is open, suspended or sealing. No value.
    Live = 7,
    /// `bucket (8)`.
    Bucket = 8,
    /// The name's bytes: the bucket's id.
    BucketName = 9,
    /// `partition (4)`.
    Partition = 10,
    /// `volume (8), member (1), 0`: all of a shard; `volume (8), member (1), 1, blob (16),
    /// first stripe (4)`: stripes of a blob.
    Ledger = 11,
    /// `request (16)`: its result.
    Result = 12,
    /// `until (8), request (16)`: expiry index of the results. No value.
    Expiry = 13,
    /// `volume (8), member (1)`: the intent for a shard.
    Intent = 14,
    /// `0, drive (16)` or `1, enclosure (4)`: a drain. No value.
    Drain = 15,
    /// `enclosure (4)`: the end time of its maintenance.
    Maintenance = 16,
    /// Keyed like `Drain`: a permanent removal. No value.
    Removed = 17,
    /// `group (4)`: its membership change in progress.
    Replicas = 18,
    /// `group (4), enclosure (4)`: the change that removed a replica that is not yet cleared.
    Leftover = 19,
    /// `enclosure (4)`: when it was last marked out automatically.
    Out = 20,
    /// `partition (4)`: its split in progress.
    Split = 21,
    /// `group (4), enclosure (4)`: a replica pinned by an operator. No value.
    Placed = 22,
    /// `volume (8)`: the empty members of a sealed volume.
    Emptied = 23,
    /// `volume (8)`: the last id of a run of retired volumes; the value is the first.
    Retired = 24,
    /// `volume (8), member (1), drive (16)`: a shard reported after a restore.
    Found = 25,
    /// `volume (8)`: the volume as restored, before shard reports changed it.
    Restored = 26,
    /// Singleton: the revision and total size of the documents.
    DocumentTotals = 27,
    /// `0` or `1, bucket (8)`, then `length of the kind (8), kind, name`: a document.
    Document = 28,
    /// `revision (8)`: the key of the document that changed at that revision.
    DocumentChange = 29,
    /// `pool (1)`: the next serial number of a volume in a labelled pool.
    PoolSerial = 30,
    /// Singleton: the plan of a restore whose partitions the nodes load. Level 3, like the next.
    Loading = 31,
    /// `enclosure (4), partition (4), epoch (8)`: a state that the node can load. The chosen ones
    /// stay until the recovery ends.
    Offer = 32,
}

impl Kind {
    /// The highest kind.
    pub(super) const LAST: Self = Self::Offer;

    /// Whether a key is of this kind.
    pub(super) fn has(self, key: &[u8]) -> bool {
        self.rest(key).is_some()
    }

    /// The bytes that follow the kind, if the key is of this kind.
    pub(super) fn rest(self, key: &[u8]) -> Option<&[u8]> {
        key.strip_prefix(&[self as u8])
    }

    /// Like [`Self::rest`], for a kind whose keys have a fixed length.
    pub(super) fn id<const N: usize>(self, key: &[u8]) -> Option<[u8; N]> {
        self.rest(key)?.try_into().ok()
    }
}

fn key(kind: Kind, rest: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + rest.len());
    key.push(kind as u8);
    key.extend_from_slice(rest);
    key
}

/// The key of a singleton row.
pub(super) fn single(kind: Kind) -> Vec<u8> {
    key(kind, &[])
}

/// All rows of a kind.
pub(super) fn all(kind: Kind) -> Span {
    starting_with(key(kind, &[]))
}

pub(super) fn offer(enclosure: EnclosureId, offer: &Offer) -> Vec<u8> {
    let (node, partition) = (enclosure.get(), offer.partition.get());
    let epoch = offer.range.epoch.get().to_be_bytes();
    key(
        Kind::Offer,
        &[&node.to_be_bytes()[..], &partition.to_be_bytes(), &epoch].concat(),
    )
}

pub(super) fn chain(id: ChainId) -> Vec<u8> {
    key(Kind::Chain, &id.get().to_be_bytes())
}

pub(super) fn enclosure(id: EnclosureId) -> Vec<u8> {
    key(Kind::Enclosure, &id.get().to_be_bytes())
}

pub(super) fn drive(id: DriveId) -> Vec<u8> {
    key(Kind::Drive, &id.to_bytes())
}

pub(super) fn volume(id: VolumeId) -> Vec<u8> {
    key(Kind::Volume, &id.get().to_be_bytes())
}

/// All volumes with ids above `id`.
pub(super) fn volumes_after(id: VolumeId) -> Span {
    let (_, end) = all(Kind::Volume);
    let mut first = volume(id);
    first.push(0);
    (first, end)
}

pub(super) fn live(id: VolumeId) -> Vec<u8> {
    key(Kind::Live, &id.get().to_be_bytes())
}

/// The volume in a key of [`Kind::Live`].
pub(super) fn live_id(key: &[u8]) -> Option<VolumeId> {
    let id = key.get(1..)?.try_into().ok()?;
    Some(VolumeId::new(u64::from_be_bytes(id)))
}

pub(super) fn pool_serial(pool: PoolId) -> Vec<u8> {
    key(Kind::PoolSerial, &[pool.get()])
}

/// The empty members of a volume.
pub(super) fn emptied(id: VolumeId) -> Vec<u8> {
    key(Kind::Emptied, &id.get().to_be_bytes())
}

/// A run of retired volumes, by its last one.
pub(super) fn retired(last: VolumeId) -> Vec<u8> {
    key(Kind::Retired, &last.get().to_be_bytes())
}

/// The runs of retired volumes that end at or after `id`.
pub(super) fn retired_from(id: VolumeId) -> Span {
    let (_, end) = all(Kind::Retired);
    (retired(id), end)
}

/// The volume in a key of [`Kind::Retired`].
pub(super) fn retired_last(key: &[u8]) -> Option<VolumeId> {
    live_id(key)
}

pub(super) fn bucket(id: BucketId) -> Vec<u8> {
    key(Kind::Bucket, &id.get().to_be_bytes())
}

pub(super) fn bucket_name(name: &str) -> Vec<u8> {
    key(Kind::BucketName, name.as_bytes())
}

pub(super) fn partition(id: PartitionId) -> Vec<u8> {
    key(Kind::Partition, &id.get().to_be_bytes())
}

fn shard_bytes(volume: VolumeId, member: u8) -> Vec<u8> {
    let mut rest = volume.get().to_be_bytes().to_vec();
    rest.push(member);
    rest
}

/// A row of the ledger.
pub(super) fn ledger(volume: VolumeId, member: u8, what: &LedgerRange) -> Vec<u8> {
    let mut rest = shard_bytes(volume, member);
    match what {
        LedgerRange::Whole => rest.push(0),
        LedgerRange::Stripes { blob, first, .. } => {
            rest.push(1);
            rest.extend_from_slice(&BlobId::to_bytes(*blob));
            rest.extend_from_slice(&first.to_be_bytes());
        }
    }
    key(Kind::Ledger, &rest)
}

/// The ledger of a shard.
pub(super) fn ledger_of_shard(volume: VolumeId, member: u8) -> Span {
    starting_with(key(Kind::Ledger, &shard_bytes(volume, member)))
}

/// The ledger of a volume.
pub(super) fn ledger_of_volume(volume: VolumeId) -> Span {
    starting_with(key(Kind::Ledger, &volume.get().to_be_bytes()))
}

/// The intent for a shard.
pub(super) fn intent(volume: VolumeId, member: u8) -> Vec<u8> {
    key(Kind::Intent, &shard_bytes(volume, member))
}

/// The intents for the shards of a volume.
pub(super) fn intents_of_volume(volume: VolumeId) -> Span {
    starting_with(key(Kind::Intent, &volume.get().to_be_bytes()))
}

/// A shard reported by a drive after a restore.
pub(super) fn found(volume: VolumeId, member: u8, drive: DriveId) -> Vec<u8> {
    let shard = shard_bytes(volume, member);
    key(Kind::Found, &[&shard[..], &drive.to_bytes()].concat())
}

/// All reported shards of a volume.
pub(super) fn found_of_volume(volume: VolumeId) -> Span {
    starting_with(key(Kind::Found, &volume.get().to_be_bytes()))
}

/// Decodes a key of [`Kind::Found`].
pub(super) fn found_parts(key: &[u8]) -> Option<(VolumeId, u8, DriveId)> {
    let (volume, rest) = key.get(1..)?.split_first_chunk::<8>()?;
    let (member, drive) = rest.split_first()?;
    let volume = VolumeId::new(u64::from_be_bytes(*volume));
    Some((volume, *member, DriveId::from_bytes(drive.try_into().ok()?)))
}

/// A volume as restored from a backup.
pub(super) fn restored(volume: VolumeId) -> Vec<u8> {
    key(Kind::Restored, &volume.get().to_be_bytes())
}

/// A drain.
pub(super) fn drain(subject: Subject) -> Vec<u8> {
    key(Kind::Drain, &subject_bytes(subject))
}

/// A permanent removal.
pub(super) fn removed(subject: Subject) -> Vec<u8> {
    key(Kind::Removed, &subject_bytes(subject))
}

/// The end time of an enclosure's maintenance.
pub(super) fn maintenance(id: EnclosureId) -> Vec<u8> {
    key(Kind::Maintenance, &id.get().to_be_bytes())
}

/// When an enclosure was last marked out automatically.
pub(super) fn out(id: EnclosureId) -> Vec<u8> {
    key(Kind::Out, &id.get().to_be_bytes())
}

/// The enclosure in a key of [`Kind::Maintenance`] or [`Kind::Out`].
pub(super) fn enclosure_of(key: &[u8]) -> Option<EnclosureId> {
    let id = key.get(1..)?.try_into().ok()?;
    Some(EnclosureId::new(u32::from_be_bytes(id)))
}

fn subject_bytes(subject: Subject) -> Vec<u8> {
    let mut rest = Vec::with_capacity(17);
    match subject {
        Subject::Drive(id) => {
            rest.push(0);
            rest.extend_from_slice(&id.to_bytes());
        }
        Subject::Enclosure(id) => {
            rest.push(1);
            rest.extend_from_slice(&id.get().to_be_bytes());
        }
    }
    rest
}

/// Decodes a key of [`Kind::Drain`].
pub(super) fn drained(key: &[u8]) -> Option<Subject> {
    let (kind, id) = key.get(1..)?.split_first()?;
    match kind {
        0 => Some(Subject::Drive(DriveId::from_bytes(id.try_into().ok()?))),
        1 => {
            let id = u32::from_be_bytes(id.try_into().ok()?);
            Some(Subject::Enclosure(EnclosureId::new(id)))
        }
        _ => None,
    }
}

/// The change of a group's replicas.
pub(super) fn replicas(group: PartitionId) -> Vec<u8> {
    key(Kind::Replicas, &group.get().to_be_bytes())
}

/// The split of a partition.
pub(super) fn split(partition: PartitionId) -> Vec<u8> {
    key(Kind::Split, &partition.get().to_be_bytes())
}

fn replica_bytes(group: PartitionId, enclosure: EnclosureId) -> Vec<u8> {
    [group.get().to_be_bytes(), enclosure.get().to_be_bytes()].concat()
}

/// A replica that has left its group.
pub(super) fn leftover(group: PartitionId, enclosure: EnclosureId) -> Vec<u8> {
    key(Kind::Leftover, &replica_bytes(group, enclosure))
}

/// A replica pinned by an operator.
pub(super) fn placed(group: PartitionId, enclosure: EnclosureId) -> Vec<u8> {
    key(Kind::Placed, &replica_bytes(group, enclosure))
}

/// Decodes a key of [`Kind::Leftover`] or [`Kind::Placed`].
pub(super) fn replica_of(key: &[u8]) -> Option<(PartitionId, EnclosureId)> {
    let (group, enclosure) = key.get(1..)?.split_first_chunk::<4>()?;
    let group = PartitionId::new(u32::from_be_bytes(*group));
    let enclosure = u32::from_be_bytes(enclosure.try_into().ok()?);
    Some((group, EnclosureId::new(enclosure)))
}

fn scope_bytes(scope: Scope) -> Vec<u8> {
    match scope {
        Scope::Cluster => vec![0],
        Scope::Bucket(id) => [&[1][..], &id.get().to_be_bytes()].concat(),
    }
}

pub(super) fn document(document: &DocumentKey) -> Vec<u8> {
    let mut rest = scope_bytes(document.scope);
    rest.extend_from_slice(&(document.kind.len() as u64).to_be_bytes());
    rest.extend_from_slice(document.kind.as_bytes());
    rest.extend_from_slice(document.name.as_bytes());
    key(Kind::Document, &rest)
}

/// All documents of a scope.
pub(super) fn documents_of(scope: Scope) -> Span {
    starting_with(key(Kind::Document, &scope_bytes(scope)))
}

pub(super) fn document_change(revision: u64) -> Vec<u8> {
    key(Kind::DocumentChange, &revision.to_be_bytes())
}

pub(super) fn result(request: RequestId) -> Vec<u8> {
    key(Kind::Result, &request.to_bytes())
}

pub(super) fn expiry(until: GroupTime, request: RequestId) -> Vec<u8> {
    let mut rest = until.0.to_be_bytes().to_vec();
    rest.extend_from_slice(&request.to_bytes());
    key(Kind::Expiry, &rest)
}

/// The expiry entries from `from` up to, but excluding, `now`.
pub(super) fn expired(from: GroupTime, now: GroupTime) -> Span {
    let first = key(Kind::Expiry, &from.0.to_be_bytes());
    (first, Some(key(Kind::Expiry, &now.0.to_be_bytes())))
}

/// The time and the request in a key of [`Kind::Expiry`].
pub(super) fn expiry_parts(entry: &[u8]) -> Option<(GroupTime, RequestId)> {
    let (until, request) = entry.get(1..)?.split_first_chunk::<8>()?;
    let request = RequestId::from_bytes(request.try_into().ok()?);
    Some((GroupTime(u64::from_be_bytes(*until)), request))
}
