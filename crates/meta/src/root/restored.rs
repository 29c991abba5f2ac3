//! Builds the root state of a restored cluster from a stream of backup rows and the ranges recorded
//! by the backed-up partitions (PROTOCOLS 9).
//!
//! The ids allocated after the backup are unknown, so every counter skips more than could have been
//! used. Moves, splits and membership changes in progress are discarded. So is the ledger: every
//! shard is compared again, and an entry for a blob that was dropped since could never be closed.

use std::collections::{BTreeMap, BTreeSet};

use enfilade_placement::{
    BucketId, Enclosure, EnclosureId, Epoch, Incarnation, IntentId, PartitionId, Volume,
    VolumeState,
};

use crate::api::encoding::encode;
use crate::api::key::RowPrefix;
use crate::api::level::Level;
use crate::api::loading::Loading;
use crate::api::restore::Recovery;
use crate::api::root::{Bucket, Partition};
use crate::root::documents::DocumentTotals;
use crate::root::keys::{self, Kind};
use crate::root::state::{DriveRow, Head};
use crate::rows::{RowWrite, RowsError, Table};
use crate::typed;

/// Epoch increment: far more than a volume's member and state changes.
pub(super) const EPOCHS: u64 = 1 << 20;
/// Increment for volume, bucket and intent ids and document revisions:
/// a thousand per second for weeks.
const IDS: u64 = 1 << 32;
/// Further increment for bucket ids, per incarnation. Incarnations count seconds, so a second
/// restore of a backup starts above the ids of the first.
const BUCKETS_PER_INCARNATION: u64 = 1 << 10;
/// Increment for enclosure and partition ids: small, because operators see them.
const FEW_IDS: u32 = 1000;

/// Parameters of the restored cluster's incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewIncarnation {
    /// Higher than all earlier incarnations.
    pub incarnation: Incarnation,
    /// The enclosure that initially holds the only replica of every group.
    pub replica: EnclosureId,
    /// Start of the backup, in milliseconds of Unix time.
    pub backup_ms: u64,
}

/// A partition as recorded by its own rows in the backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoredPartition {
    pub id: PartitionId,
    pub epoch: Epoch,
    pub start: RowPrefix,
    pub end: Option<RowPrefix>,
}

/// Why a backup's rows do not form a valid root state.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// A row cannot be decoded.
    #[error(transparent)]
    Rows(#[from] RowsError),
    /// A row kind is unknown to this binary.
    #[error("the root state has rows of unknown kind {0}, written by a newer release")]
    Newer(u8),
    /// The head row is missing.
    #[error("the backup contains no cluster state")]
    Empty,
    /// The target enclosure is not in the backup.
    #[error("enclosure {0} is not in the backup: restore the metadata to an enclosure that is")]
    NoEnclosure(EnclosureId),
    /// The partition ranges have a gap or an overlap.
    #[error("the backup's partition ranges have a gap or overlap at {0:?}")]
    Ranges(RowPrefix),
}

/// Transforms a backup's root rows into the restored state.
pub struct RootRestorer {
    life: NewIncarnation,
    head: Option<Head>,
    sealed: u64,
    is_known: bool,
    buckets: BTreeMap<BucketId, Bucket>,
    /// The enclosures that held replicas of partitions.
    hosts: BTreeSet<EnclosureId>,
}

impl RootRestorer {
    pub const fn new(life: NewIncarnation) -> Self {
        Self {
            life,
            head: None,
            sealed: 0,
            is_known: false,
            buckets: BTreeMap::new(),
            hosts: BTreeSet::new(),
        }
    }

    /// The buckets that were seen so far.
    pub const fn buckets(&self) -> &BTreeMap<BucketId, Bucket> {
        &self.buckets
    }

    /// Transforms a row. `None` if it is dropped, or written later by [`Self::end`].
    pub fn row(&mut self, key: &[u8], value: Vec<u8>) -> Result<Option<Vec<u8>>, RestoreError> {
        let kind = key.first().copied().unwrap_or_default();
        if kind == 0 || kind > Kind::LAST as u8 {
            return Err(RestoreError::Newer(kind));
        }
        let is = |kinds: &[Kind]| kinds.iter().any(|one| *one as u8 == kind);
        let under_way = [
            Kind::Live,
            Kind::Partition,
            Kind::Intent,
            Kind::Ledger,
            Kind::Replicas,
            Kind::Leftover,
            Kind::Placed,
            Kind::Split,
            Kind::Found,
            Kind::Restored,
            Kind::DocumentChange,
            Kind::Loading,
            Kind::Offer,
        ];
        if is(&[Kind::Partition]) {
            let partition: Partition = typed::decode(Table::Root, key, &value)?;
            self.hosts.extend(partition.replicas);
        }
        if is(&under_way) {
            return Ok(None);
        }
        if is(&[Kind::Head]) {
            self.head = Some(typed::decode(Table::Root, key, &value)?);
            return Ok(None);
        }
        if is(&[Kind::Volume]) {
            return Ok(Some(encode(&self.volume(typed::decode(
                Table::Root,
                key,
                &value,
            )?))));
        }
        if is(&[Kind::Drive]) {
            let mut row: DriveRow = typed::decode(Table::Root, key, &value)?;
            row.told = false;
            return Ok(Some(encode(&row)));
        }
        if is(&[Kind::DocumentTotals]) {
            let mut totals: DocumentTotals = typed::decode(Table::Root, key, &value)?;
            totals.revision = totals.revision.saturating_add(IDS);
            return Ok(Some(encode(&totals)));
        }
        if is(&[Kind::PoolSerial]) {
            let next: u64 = typed::decode(Table::Root, key, &value)?;
            return Ok(Some(encode(&next.saturating_add(IDS))));
        }
        if is(&[Kind::Enclosure]) {
            let enclosure: Enclosure = typed::decode(Table::Root, key, &value)?;
            self.is_known |= enclosure.id == self.life.replica;
        }
        if is(&[Kind::Bucket]) {
            let bucket: Bucket = typed::decode(Table::Root, key, &value)?;
            self.buckets.insert(bucket.id, bucket);
        }
        Ok(Some(value))
    }

    /// Seals a volume. No writer remains, since nodes refuse requests from other incarnations.
    fn volume(&mut self, mut volume: Volume) -> Volume {
        volume.epoch = Epoch::new(volume.epoch.get().saturating_add(EPOCHS));
        if volume.state != VolumeState::Retired {
            volume.state = VolumeState::Sealed;
            self.sealed += 1;
        }
        volume
    }

    /// Returns the rows derived from all others: the head and the partitions.
    pub fn end(self, partitions: &[RestoredPartition]) -> Result<Vec<RowWrite>, RestoreError> {
        check_ranges(partitions)?;
        self.end_with(partitions)
    }

    /// Like [`Self::end`], but leaves the partitions to the nodes.
    pub fn end_for_nodes(
        mut self,
        folder: Option<String>,
        until_ms: u64,
    ) -> Result<Vec<RowWrite>, RestoreError> {
        let head = self.head.as_ref().ok_or(RestoreError::Empty)?;
        let loading = Loading {
            folder,
            incarnation: head.incarnation,
            revision: head.revision,
            until_ms,
            awaited: std::mem::take(&mut self.hosts),
        };
        let mut writes = self.end_with(&[])?;
        writes.push(write(keys::single(Kind::Loading), encode(&loading)));
        Ok(writes)
    }

    fn end_with(self, partitions: &[RestoredPartition]) -> Result<Vec<RowWrite>, RestoreError> {
        let mut head = self.head.ok_or(RestoreError::Empty)?;
        if !self.is_known {
            return Err(RestoreError::NoEnclosure(self.life.replica));
        }
        let last = partitions.iter().map(|one| one.id.get()).max();
        let (old, new) = (head.incarnation.get(), self.life.incarnation.get());
        let buckets = IDS + u64::from(new.saturating_sub(old)) * BUCKETS_PER_INCARNATION;
        let next = &mut head.next;
        next.enclosure = next.enclosure.saturating_add(FEW_IDS);
        next.partition = next.partition.max(last.unwrap_or_default());
        next.partition = next.partition.saturating_add(FEW_IDS);
        next.volume = next.volume.saturating_add(IDS);
        next.bucket = next.bucket.saturating_add(buckets);
        let change = IntentId::new(next.intent.saturating_add(IDS));
        next.intent = change.get().saturating_add(1);
        let replicas = vec![self.life.replica];
        head.revision += 1;
        // No process of an older release takes part in the new incarnation.
        head.level = head.level.max(Level::FLOOR);
        head.incarnation = self.life.incarnation;
        head.sealed_volumes = self.sealed;
        head.ledger_rows = 0;
        head.root_replicas = (replicas.clone(), change);
        head.recovery = Some(Recovery {
            backup_ms: self.life.backup_ms,
            told: 0,
            kept_until: None,
        });
        let mut writes = vec![write(keys::single(Kind::Head), encode(&head))];
        for one in partitions {
            let partition = Partition {
                id: one.id,
                epoch: one.epoch,
                start: one.start.clone(),
                end: one.end.clone(),
                replicas: replicas.clone(),
                change,
            };
            writes.push(write(keys::partition(one.id), encode(&partition)));
        }
        Ok(writes)
    }
}

fn write(key: Vec<u8>, value: Vec<u8>) -> RowWrite {
    RowWrite {
        table: Table::Root,
        key,
        value: Some(value),
    }
}

/// Checks that the partitions, in order, cover every key exactly once.
fn check_ranges(partitions: &[RestoredPartition]) -> Result<(), RestoreError> {
    let mut at = Some(RowPrefix::default());
    for one in partitions {
        if at.as_ref() != Some(&one.start) {
            return Err(RestoreError::Ranges(one.start.clone()));
        }
        at.clone_from(&one.end);
    }
    match at {
        None => Ok(()),
        Some(at) => Err(RestoreError::Ranges(at)),
    }
}
