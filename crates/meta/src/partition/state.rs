//! Values of a partition's side rows and blob references. These are stable formats, like the
//! records.

use enfilade_placement::{BlobId, Epoch, IntentId, PartitionId, Stamp, UploadId};
use serde::{Deserialize, Serialize};

use crate::api::command::{GroupTime, KeyReply, Outcome, Versioning};
use crate::api::encoding::encode;
use crate::api::key::RowPrefix;
use crate::partition::keys::{Kind, Side};
use crate::rows::{Rows, RowsError, Table, Txn};
use crate::typed;

/// The range of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Range {
    /// Its version.
    pub(super) epoch: Epoch,
    /// The first row key.
    pub(super) start: RowPrefix,
    /// The first row key after it.
    pub(super) end: Option<RowPrefix>,
}

impl Range {
    /// Whether the range contains the rows with prefix `row`.
    pub(super) fn holds(&self, row: &RowPrefix) -> bool {
        *row >= self.start && self.end.as_ref().is_none_or(|end| row < end)
    }

    /// Whether the range may contain any row with prefix `row`.
    pub(super) fn touches(&self, row: &RowPrefix) -> bool {
        let begins = self.end.as_ref().is_none_or(|end| row < end);
        begins
            && row
                .after()
                .is_none_or(|after| after.as_slice() > self.start.as_bytes())
    }

    /// Clamps a span of a keyed table to this range.
    pub(super) fn cut(&self, (from, to): typed::Span) -> typed::Span {
        let end = self.end.as_ref().map(|end| end.as_bytes().to_vec());
        let to = match (to, end) {
            (Some(to), Some(end)) => Some(to.min(end)),
            (to, end) => to.or(end),
        };
        (from.max(self.start.as_bytes().to_vec()), to)
    }
}

/// Partition time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Clock {
    /// The time.
    pub(super) now: GroupTime,
    /// All rows that expire before this time have been deleted.
    pub(super) expired: GroupTime,
}

/// The settings of a bucket, as this partition applies them (PROTOCOLS 6).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Settings {
    /// The bucket's revision.
    pub(super) revision: u64,
    /// The versioning mode. Never returns to off.
    pub(super) versioning: Versioning,
    /// Whether writes are refused.
    pub(super) fenced: bool,
}

/// The result of a request (PROTOCOLS 2).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredResult {
    /// The expiry time.
    pub(super) until: GroupTime,
    /// The outcome of the first attempt.
    pub(super) outcome: Outcome,
}

/// The result of a completed upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CompletedUpload {
    /// The expiry time.
    pub(super) until: GroupTime,
    /// The completion's reply.
    pub(super) reply: KeyReply,
}

/// A condemned blob (PROTOCOLS 19).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CondemnedBlob {
    /// The expiry time.
    pub(super) until: GroupTime,
}

/// A deleted version whose content rows and inline data are retained for in-flight reads (PROTOCOLS
/// 20).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RetainedVersion {
    /// The expiry time.
    pub(super) until: GroupTime,
    /// Its inline blobs.
    pub(super) inline: Vec<BlobId>,
}

/// A dead blob in one volume (PROTOCOLS 20).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Garbage {
    /// The blob.
    pub(super) blob: BlobId,
    /// When it was released.
    pub(super) since: GroupTime,
    /// The members that have yet to drop it, a bit each, and possibly [`Self::MIGRATED`].
    pub(super) pending: u128,
    /// The key that it belonged to.
    pub(super) row: RowPrefix,
}

impl Garbage {
    /// Marks a blob whose version lives on in a tier. No profile has a member with this bit.
    pub(super) const MIGRATED: u128 = 1 << 127;

    pub(super) const fn is_migrated(&self) -> bool {
        self.pending & Self::MIGRATED != 0
    }

    /// Whether every member has dropped it.
    pub(super) const fn is_dropped(&self) -> bool {
        self.pending & !Self::MIGRATED == 0
    }
}

/// The single owner of a striped blob (PROTOCOLS 19).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Owner {
    /// A version.
    Record {
        /// The version's stamp.
        stamp: Stamp,
        /// Where the blob's bytes begin in the object.
        offset: u64,
    },
    /// A part of an open upload.
    Part {
        /// The upload.
        upload: UploadId,
        /// The part's number.
        number: u16,
    },
}

/// The progress of a split (PROTOCOLS 5).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Division {
    /// The split.
    pub(super) split: IntentId,
    /// The new partition.
    pub(super) child: PartitionId,
    /// The child's first row key.
    pub(super) at: RowPrefix,
    /// The expiry cursor when the split started; no copied row expires earlier.
    pub(super) expired: GroupTime,
    /// The key of the last row that was copied; empty: none was.
    pub(super) copied: Vec<u8>,
    /// Whether all rows that existed at the start have been copied.
    pub(super) whole: bool,
}

impl Division {
    /// The kinds of side rows that move with their object keys, in order. All of them expire.
    pub(super) const KINDS: [Kind; 5] = [
        Kind::Result,
        Kind::Condemned,
        Kind::Completed,
        Kind::Remains,
        Kind::ShortResult,
    ];

    /// Whether the child gets a side row.
    fn takes(&self, key: &[u8]) -> bool {
        let kind = key.get(4).copied();
        if kind == Some(Kind::ShortResult as u8) {
            return true;
        }
        let of_key = Self::KINDS.iter().any(|one| kind == Some(*one as u8));
        of_key && key.get(5..).is_some_and(|rest| rest >= self.at.as_bytes())
    }
}

/// The progress of the split in progress, if any.
pub(super) fn division(rows: &dyn Rows, side: Side) -> Result<Option<Division>, RowsError> {
    typed::load(rows, Table::Side, &side.single(Kind::Division))
}

/// Writes the child's copy of a side row.
pub(super) fn child_copy(
    txn: &mut Txn<'_>,
    child: PartitionId,
    until: GroupTime,
    key: &[u8],
    value: Vec<u8>,
) {
    let child = Side::new(child);
    txn.put(Table::Side, child.expiry(until, key), Vec::new());
    txn.put(Table::Side, child.of(key), value);
}

/// The range; none when the partition was not created here.
pub(super) fn range(rows: &dyn Rows, side: Side) -> Result<Option<Range>, RowsError> {
    typed::load(rows, Table::Side, &side.single(Kind::Range))
}

/// The time.
pub(super) fn clock(rows: &dyn Rows, side: Side) -> Result<Clock, RowsError> {
    let clock = typed::load(rows, Table::Side, &side.single(Kind::Clock))?;
    Ok(clock.unwrap_or_default())
}

/// If results are short, the time until which some from before may remain.
pub(super) fn shortened(rows: &dyn Rows, side: Side) -> Result<Option<GroupTime>, RowsError> {
    typed::load(rows, Table::Side, &side.single(Kind::Shortened))
}

/// A counter's last allocated value; 0 if none.
pub(super) fn counter(rows: &dyn Rows, side: Side, kind: Kind) -> Result<u64, RowsError> {
    let last = typed::load(rows, Table::Side, &side.single(kind))?;
    Ok(last.unwrap_or_default())
}

/// Allocates a counter's next value.
pub(super) fn count(txn: &mut Txn<'_>, side: Side, kind: Kind) -> Result<u64, RowsError> {
    let next = counter(txn, side, kind)? + 1;
    typed::store(txn, Table::Side, side.single(kind), &next);
    Ok(next)
}

/// Writes a row that expires when partition time has passed `until`. During a split, also writes
/// the child's copy.
pub(super) fn store_until<T: Serialize>(
    txn: &mut Txn<'_>,
    side: Side,
    key: Vec<u8>,
    until: GroupTime,
    value: &T,
) -> Result<(), RowsError> {
    if let Some(division) = division(txn, side)?.filter(|division| division.takes(&key)) {
        child_copy(txn, division.child, until, &key, encode(value));
    }
    txn.put(Table::Side, side.expiry(until, &key), Vec::new());
    typed::store(txn, Table::Side, key, value);
    Ok(())
}
