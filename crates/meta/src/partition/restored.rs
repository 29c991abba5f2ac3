//! Transforms a partition's backup rows to match the root state, which was backed up later
//! (PROTOCOLS 9).

use std::collections::BTreeMap;

use enfilade_placement::{BucketId, Incarnation, IntentId, PartitionId};

use crate::api::encoding::encode;
use crate::api::key::RowPrefix;
use crate::api::root::{Bucket, Partition};
use crate::partition::apply::split;
pub use crate::partition::copies::RemoteCounts;
use crate::partition::keys::{Kind, Side};
pub use crate::partition::recount::recount;
use crate::partition::state::{self, Range, Settings};
use crate::partition::{copies, journal, outbox, tasks};
use crate::rows::{RowWrite, Rows, RowsError, Table, Txn};
use crate::typed;

/// Stamp increment, so that stamps allocated after the backup are never reused (PROTOCOLS 4): half
/// a year at a million writes per second.
const STAMPS: u64 = 1 << 44;

/// Further stamp increment per incarnation. Incarnations count seconds, so a second restore of a
/// backup starts above the stamps of the first.
const STAMPS_PER_INCARNATION: u64 = 1 << 20;

/// Transforms a partition row; `None` if it is dropped. `elapsed` is the difference between the new
/// incarnation and that of the backup.
///
/// Drops the keys of buckets deleted during the backup, and any split in progress. Ends all leases.
/// Bucket settings come from the root state instead ([`settings`]). The remote copies of dropped
/// versions are subtracted from `dropped`.
pub fn row(
    buckets: &BTreeMap<BucketId, Bucket>,
    elapsed: u32,
    table: Table,
    key: &[u8],
    value: Vec<u8>,
    dropped: &mut RemoteCounts,
) -> Result<Option<Vec<u8>>, RowsError> {
    let is_known = |id: &[u8]| {
        let id = id.first_chunk().map(|id| u64::from_be_bytes(*id));
        id.is_some_and(|id| buckets.contains_key(&BucketId::new(id)))
    };
    if matches!(table, Table::Latest | Table::Versions) && !is_known(key) {
        copies::tally(dropped, &typed::decode(table, key, &value)?, -1);
    }
    if table != Table::Side {
        return Ok(is_known(key).then_some(value));
    }
    let kind = key.get(4).copied().unwrap_or_default();
    let is = |kinds: &[Kind]| kinds.iter().any(|one| *one as u8 == kind);
    if is(&[Kind::Bucket, Kind::Aborting, Kind::Division]) {
        return Ok(None);
    }
    if is(&[Kind::Usage]) {
        let known = key.get(5..).is_some_and(is_known);
        return Ok(known.then_some(value));
    }
    if is(&[Kind::Stamp, Kind::OutboxSequence]) {
        let last: u64 = typed::decode(table, key, &value)?;
        let skipped = match is(&[Kind::Stamp]) {
            true => STAMPS + u64::from(elapsed) * STAMPS_PER_INCARNATION,
            false => STAMPS,
        };
        return Ok(Some(encode(&last.saturating_add(skipped))));
    }
    if is(&[Kind::Task]) {
        let task = tasks::revoked(typed::decode(table, key, &value)?);
        return Ok(Some(encode(&task)));
    }
    Ok(Some(value))
}

/// Builds the rows that depend on the new incarnation: that of the move journal, and the bucket
/// settings of the root state. The root leader resumes unfinished changes, as after a crash
/// (PROTOCOLS 6). Also corrects the counters of remotes by what [`row`] has `dropped`.
pub fn settings(
    rows: &dyn Rows,
    group: PartitionId,
    incarnation: Incarnation,
    buckets: &BTreeMap<BucketId, Bucket>,
    dropped: &RemoteCounts,
) -> Result<Vec<RowWrite>, RowsError> {
    let side = Side::new(group);
    let Some(range) = state::range(rows, side)? else {
        return Ok(Vec::new());
    };
    let here = buckets
        .values()
        .filter(|bucket| range.touches(&RowPrefix::of_bucket(bucket.id)));
    let write = |bucket: &Bucket| {
        let settings = Settings {
            revision: bucket.revision,
            versioning: bucket.versioning,
            fenced: bucket.deleting,
        };
        RowWrite {
            table: Table::Side,
            key: side.bucket(Kind::Bucket, bucket.id),
            value: Some(encode(&settings)),
        }
    };
    let journal = journal::restored(rows, side, incarnation)?;
    let mut counters = Txn::new(rows);
    for (remote, change) in dropped {
        outbox::count_remote(&mut counters, side, *remote, *change)?;
    }
    let writes = here.map(write).chain(journal);
    Ok(writes.chain(counters.into_writes()).collect())
}

/// Makes `wanted` from the rows of `group`, whose range contains its own. The rest of the range
/// goes to other partitions, as in a split.
pub fn narrow(txn: &mut Txn<'_>, group: PartitionId, wanted: &Partition) -> Result<(), RowsError> {
    let side = Side::new(group);
    let id = IntentId::new(u64::MAX);
    let after = (wanted.end.as_ref()).map(|end| (PartitionId::new(u32::MAX), end));
    txn.delete(Table::Side, side.single(Kind::Division));
    // A split at either end of the range does nothing.
    for (child, at) in after.into_iter().chain([(wanted.id, &wanted.start)]) {
        split::divide(txn, side, id, child, at)?;
        while state::division(txn, side)?.is_some_and(|division| !division.whole) {
            split::copy(txn, side, id)?;
        }
        split::split(txn, side, id)?;
    }
    let range = Range {
        epoch: wanted.epoch,
        start: wanted.start.clone(),
        end: wanted.end.clone(),
    };
    let key = Side::new(wanted.id).single(Kind::Range);
    typed::store(txn, Table::Side, key, &range);
    Ok(())
}

/// Creates an empty partition in the place of one that `saved` had. Its stamps lie above those of
/// that incarnation, unless 16 restores preceded it.
pub fn empty(
    txn: &mut Txn<'_>,
    partition: &Partition,
    saved: Incarnation,
) -> Result<(), RowsError> {
    super::create(txn, partition)?;
    let stamp = 16 * STAMPS + u64::from(saved.get()) * STAMPS_PER_INCARNATION;
    let key = Side::new(partition.id).single(Kind::Stamp);
    typed::store(txn, Table::Side, key, &stamp);
    Ok(())
}

/// A number that rises with each version that a partition creates, and each blob that it releases.
pub fn progress(rows: &dyn Rows, group: PartitionId) -> Result<u64, RowsError> {
    let count = |kind| state::counter(rows, Side::new(group), kind);
    Ok(count(Kind::Stamp)?.saturating_add(count(Kind::Sequence)?))
}

/// The incarnation in which a partition's rows were written, if they tell.
pub fn incarnation(rows: &dyn Rows, group: PartitionId) -> Result<Option<Incarnation>, RowsError> {
    let row: Option<journal::JournalRow> =
        typed::load(rows, Table::Side, &Side::new(group).single(Kind::Journal))?;
    Ok(row.map(|row| row.incarnation))
}
