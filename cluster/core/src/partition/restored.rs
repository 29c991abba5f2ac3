//! Transforms a partition's backup rows to match the root state, which was backed up later
//! (PROTOCOLS 9).

use std::collections::BTreeMap;

use enfilade_placement::{BucketId, Incarnation, PartitionId};

use crate::api::encoding::encode;
use crate::api::key::RowPrefix;
use crate::api::root::Bucket;
pub use crate::partition::copies::RemoteCounts;
use crate::partition::keys::{Kind, Side};
use crate::partition::state::{self, Settings};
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
