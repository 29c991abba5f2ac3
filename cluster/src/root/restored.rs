//! The root state that a cluster is restored with: made of the rows of a backup, one after another,
//! and of what the partitions in the backup say of themselves (PROTOCOLS 9).
//!
//! Nobody knows what was given out after the backup: so every counter is raised by more than can
//! have been. What was under way is not any more: moves, splits, changes of replicas.

use std::collections::BTreeMap;

use enfilade_placement::{
    BucketId, Enclosure, EnclosureId, Epoch, Incarnation, IntentId, PartitionId, Volume,
    VolumeState,
};

use crate::api::encoding::encode;
use crate::api::key::RowPrefix;
use crate::api::restore::Recovery;
use crate::api::root::{Bucket, Partition};
use crate::root::keys::{self, Kind};
use crate::root::state::{DriveRow, Head};
use crate::rows::{RowWrite, RowsError, Table};
use crate::typed;

/// Volumes change their members and states some times, not a million.
pub(super) const EPOCHS: u64 = 1 << 20;
/// Volumes, buckets and intents: a thousand a second for weeks.
const IDS: u64 = 1 << 32;
/// Enclosures and partitions: people see their ids.
const FEW_IDS: u32 = 1000;

/// The life that begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NewIncarnation {
    /// Its number: above all that there were.
    pub(crate) incarnation: Incarnation,
    /// The enclosure that has the only replica of every group, to begin with.
    pub(crate) replica: EnclosureId,
    /// When the backup was begun, in milliseconds of Unix time.
    pub(crate) backup_ms: u64,
}

/// A partition as its rows in the backup have it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RestoredPartition {
    pub(crate) id: PartitionId,
    pub(crate) epoch: Epoch,
    pub(crate) start: RowPrefix,
    pub(crate) end: Option<RowPrefix>,
}

/// Why rows make no root state.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoreError {
    /// A row cannot be decoded.
    #[error(transparent)]
    Rows(#[from] RowsError),
    /// There is a kind of row that this program does not know.
    #[error("the root state has rows of unknown kind {0}, written by a newer release")]
    Newer(u8),
    /// It is not the state of a cluster.
    #[error("the backup contains no cluster state")]
    Empty,
    /// Metadata cannot be where it was told to be.
    #[error("enclosure {0} is not in the backup: restore the metadata to an enclosure that is")]
    NoEnclosure(EnclosureId),
    /// Some keys have no partition, or two.
    #[error("the backup's partition ranges have a gap or overlap at {0:?}")]
    Ranges(RowPrefix),
}

/// A root state on its way from a backup.
pub(crate) struct RootRestorer {
    life: NewIncarnation,
    head: Option<Head>,
    sealed: u64,
    is_known: bool,
    buckets: BTreeMap<BucketId, Bucket>,
}

impl RootRestorer {
    pub(crate) const fn new(life: NewIncarnation) -> Self {
        Self {
            life,
            head: None,
            sealed: 0,
            is_known: false,
            buckets: BTreeMap::new(),
        }
    }

    /// The buckets that were seen so far.
    pub(crate) const fn buckets(&self) -> &BTreeMap<BucketId, Bucket> {
        &self.buckets
    }

    /// What becomes of a row; none: it is no more, or comes at the end.
    pub(crate) fn row(
        &mut self,
        key: &[u8],
        value: Vec<u8>,
    ) -> Result<Option<Vec<u8>>, RestoreError> {
        let kind = key.first().copied().unwrap_or_default();
        if kind == 0 || kind > Kind::LAST as u8 {
            return Err(RestoreError::Newer(kind));
        }
        let is = |kinds: &[Kind]| kinds.iter().any(|one| *one as u8 == kind);
        let under_way = [
            Kind::Live,
            Kind::Partition,
            Kind::Intent,
            Kind::Replicas,
            Kind::Leftover,
            Kind::Split,
            Kind::Found,
            Kind::Restored,
        ];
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

    /// Nobody writes to a volume any more: nodes refuse whoever lives in another incarnation.
    fn volume(&mut self, mut volume: Volume) -> Volume {
        volume.epoch = Epoch::new(volume.epoch.get().saturating_add(EPOCHS));
        if volume.state != VolumeState::Retired {
            volume.state = VolumeState::Sealed;
            self.sealed += 1;
        }
        volume
    }

    /// The rows that follow from all others.
    pub(crate) fn end(
        self,
        partitions: &[RestoredPartition],
    ) -> Result<Vec<RowWrite>, RestoreError> {
        let mut head = self.head.ok_or(RestoreError::Empty)?;
        if !self.is_known {
            return Err(RestoreError::NoEnclosure(self.life.replica));
        }
        check_ranges(partitions)?;
        let last = partitions.iter().map(|one| one.id.get()).max();
        let next = &mut head.next;
        next.enclosure = next.enclosure.saturating_add(FEW_IDS);
        next.partition = next.partition.max(last.unwrap_or_default());
        next.partition = next.partition.saturating_add(FEW_IDS);
        next.volume = next.volume.saturating_add(IDS);
        next.bucket = next.bucket.saturating_add(IDS);
        let change = IntentId::new(next.intent.saturating_add(IDS));
        next.intent = change.get().saturating_add(1);
        let replicas = vec![self.life.replica];
        head.revision += 1;
        head.incarnation = self.life.incarnation;
        head.sealed_volumes = self.sealed;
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

/// The partitions, in order, have all keys, each once.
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
