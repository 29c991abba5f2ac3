//! Read-only queries on a partition.
//!
//! Callers must first check the route with [`check_range`] on the same snapshot; the other
//! functions read whatever rows exist. Those that take a group read only rows in its range.

mod fold;
mod list;
mod merge;
mod old;
mod scan;
mod search;
mod uploads;
mod versions;
mod work;

use std::time::Duration;

use bytes::Bytes;
use enfilade_placement::{
    BlobId, BucketId, Epoch, IntentId, PartitionId, Stamp, UploadId, VolumeId,
};

use crate::api::command::{GroupTime, Versioning};
use crate::api::extension::{Extensions, OwnedBy};
use crate::api::garbage::{GarbageEntry, GarbageQuery};
use crate::api::key::{ObjectKey, RowPrefix};
use crate::api::query::{BlobAt, FetchedObject, PartsPage, PartsQuery, StoredParts, Usage};
use crate::api::reads::Retention;
use crate::api::record::{Blob, ObjectRecord, Place, UploadRecord, VersionId};
use crate::partition::apply::ack_garbage::bit;
use crate::partition::content;
use crate::partition::journal;
use crate::partition::keyed::older_null;
use crate::partition::keys::{self, Kind, Side};
use crate::partition::part::PartRow;
use crate::partition::state::{self, Garbage, Settings};
use crate::partition::upload::UploadRow;
use crate::rows::{Rows, RowsError, Table};
use crate::typed;

pub use list::list;
pub use old::{garbage_numbers, old_garbage};
pub use scan::scan;
pub use search::search;
pub use uploads::uploads;
pub use versions::versions;
pub use work::{awaits_time, class, outbox, queues, staging, work_status};

/// Maximum number of rows, live or deleted, that a page visits. A page may end short or empty,
/// which bounds its latency regardless of earlier deletions. Only slightly above the page size,
/// because skipping a deleted row takes longer than listing a live one.
pub const VISITED_MAX: usize = 1_500;

/// A page of whole records or queue entries ends once it has this many bytes.
pub(super) const PAGE_BYTES_MAX: usize = 1 << 20;

/// A partition's range, epoch and time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionInfo {
    /// The version of its range.
    pub epoch: Epoch,
    /// The first row key of its range.
    pub start: RowPrefix,
    /// The first row key after its range; none for the last partition.
    pub end: Option<RowPrefix>,
    /// Partition time (PROTOCOLS 3).
    pub time: GroupTime,
    /// Whether the last tick left work that was due, so that the next should follow soon even if
    /// the group is idle.
    pub behind: bool,
}

/// The key is outside the partition's range. Carries the range's epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the route is stale: the partition's epoch is {0}")]
pub struct StaleRoute(pub Epoch);

/// Range, epoch and time of a partition; `None` when it has not been created here.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn info(rows: &dyn Rows, group: PartitionId) -> Result<Option<PartitionInfo>, RowsError> {
    let side = Side::new(group);
    let Some(range) = state::range(rows, side)? else {
        return Ok(None);
    };
    let clock = state::clock(rows, side)?;
    let aborting = !typed::is_empty(rows, Table::Side, &side.all(Kind::Aborting))?;
    Ok(Some(PartitionInfo {
        epoch: range.epoch,
        start: range.start,
        end: range.end,
        time: clock.now,
        behind: aborting || clock.expired < clock.now,
    }))
}

/// Whether a partition has applied [`crate::api::command::PartitionCommand::ShortenResults`].
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn has_short_results(rows: &dyn Rows, group: PartitionId) -> Result<bool, RowsError> {
    Ok(state::shortened(rows, Side::new(group))?.is_some())
}

/// The versioning mode by which a partition applies the commands of a bucket.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn versioning(
    rows: &dyn Rows,
    group: PartitionId,
    bucket: BucketId,
) -> Result<Versioning, RowsError> {
    let key = Side::new(group).bucket(Kind::Bucket, bucket);
    let settings: Option<Settings> = typed::load(rows, Table::Side, &key)?;
    Ok(settings.unwrap_or_default().versioning)
}

/// The latest membership change that a leader acted on; 0 if none.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn replica_change(rows: &dyn Rows, group: PartitionId) -> Result<IntentId, RowsError> {
    let last = state::counter(rows, Side::new(group), Kind::Replicas)?;
    Ok(IntentId::new(last))
}

/// The split in progress: its id, the child, and whether copying is complete.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn division(
    rows: &dyn Rows,
    group: PartitionId,
) -> Result<Option<(IntentId, PartitionId, bool)>, RowsError> {
    let division = state::division(rows, Side::new(group))?;
    Ok(division.map(|one| (one.split, one.child, one.whole)))
}

/// Whether the partition holds the rows that begin with `row` (an [`ObjectKey::row_prefix`]).
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn check_range(
    rows: &dyn Rows,
    group: PartitionId,
    row: &RowPrefix,
) -> Result<Result<(), StaleRoute>, RowsError> {
    Ok(match state::range(rows, Side::new(group))? {
        Some(range) if range.holds(row) => Ok(()),
        Some(range) => Err(StaleRoute(range.epoch)),
        None => Err(StaleRoute(Epoch::new(0))),
    })
}

/// As [`crate::api::MetadataClient::record`].
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn record(
    rows: &dyn Rows,
    at: &ObjectKey,
    version: Option<VersionId>,
) -> Result<Option<ObjectRecord>, RowsError> {
    let row = at.row_prefix();
    let latest: Option<ObjectRecord> = typed::load(rows, Table::Latest, &keys::latest(&row))?;
    let record = match (latest, version) {
        (Some(latest), None) => Some(latest),
        (Some(latest), Some(VersionId::Stamp(stamp))) if latest.stamp == stamp => Some(latest),
        (Some(latest), Some(VersionId::Null)) if latest.null_version => Some(latest),
        (_, Some(VersionId::Stamp(stamp))) => {
            typed::load(rows, Table::Versions, &keys::version(&row, stamp))?
        }
        (_, Some(VersionId::Null)) => older_null(rows, &row)?,
        (None, None) => {
            let newest = typed::collect(rows, Table::Versions, &keys::all_of(&row), 1)?;
            newest.into_iter().next().map(|(_, marker)| marker)
        }
    };
    Ok(record)
}

/// As [`crate::api::MetadataClient::object`].
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn object(
    rows: &dyn Rows,
    at: &ObjectKey,
    version: Option<VersionId>,
) -> Result<Option<FetchedObject>, RowsError> {
    let Some(record) = record(rows, at, version)? else {
        return Ok(None);
    };
    let inline = match record.content.in_record() {
        Some([blob]) if blob.place == Place::Inline => {
            inline(rows, at, blob.id)?.ok_or_else(|| {
                let key = keys::blob(&at.row_prefix(), blob.id);
                typed::broken(Table::Inline, &key, "the object's inline data is missing")
            })?
        }
        _ => Bytes::new(),
    };
    Ok(Some(FetchedObject { record, inline }))
}

/// As [`crate::api::MetadataClient::blobs`].
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn blobs(
    rows: &dyn Rows,
    at: &ObjectKey,
    stamp: Stamp,
    offset: u64,
    limit: usize,
) -> Result<Vec<BlobAt>, RowsError> {
    content::from(rows, &at.row_prefix(), stamp, offset, limit)
}

/// As [`crate::api::MetadataClient::inline`].
///
/// # Errors
/// When rows cannot be read.
pub fn inline(rows: &dyn Rows, at: &ObjectKey, blob: BlobId) -> Result<Option<Bytes>, RowsError> {
    let bytes = rows.get(Table::Inline, &keys::blob(&at.row_prefix(), blob))?;
    Ok(bytes.map(Bytes::from))
}

/// As [`crate::api::MetadataClient::blob`].
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn blob(rows: &dyn Rows, at: &ObjectKey, blob: BlobId) -> Result<Option<Blob>, RowsError> {
    let row = at.row_prefix();
    let reference = keys::blob(&row, blob);
    match typed::load::<state::Owner>(rows, Table::Blobs, &reference)? {
        Some(owner) => content::of_owner(rows, &row, owner, blob),
        None => Ok(None),
    }
}

/// As [`crate::api::MetadataClient::upload`].
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn upload(
    rows: &dyn Rows,
    at: &ObjectKey,
    upload: UploadId,
) -> Result<Option<(UploadRecord, Extensions)>, RowsError> {
    let row = UploadRow::load(rows, &keys::upload(&at.row_prefix(), upload))?;
    Ok(row.map(|row| (row.record, row.extensions)))
}

/// One entry of [`crate::api::MetadataClient::owners`].
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn owner(rows: &dyn Rows, at: &ObjectKey, of: OwnedBy) -> Result<Option<String>, RowsError> {
    let owner = |extensions: &Extensions| extensions.acl().map(|acl| acl.owner.clone());
    Ok(match of {
        OwnedBy::Version(stamp) => content::version(rows, &at.row_prefix(), stamp)?
            .and_then(|record| owner(record.extensions())),
        OwnedBy::Upload(id) => upload(rows, at, id)?.and_then(|(_, extensions)| owner(&extensions)),
    })
}

/// As [`crate::api::MetadataClient::parts`].
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn parts(
    rows: &dyn Rows,
    at: &ObjectKey,
    query: &PartsQuery,
) -> Result<Option<PartsPage>, RowsError> {
    Ok(stored_parts(rows, at, query)?.map(|parts| parts.page))
}

/// As [`crate::api::MetadataClient::stored_parts`].
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn stored_parts(
    rows: &dyn Rows,
    at: &ObjectKey,
    query: &PartsQuery,
) -> Result<Option<StoredParts>, RowsError> {
    let row = at.row_prefix();
    let Some((upload, _)) = upload(rows, at, query.upload)? else {
        return Ok(None);
    };
    let (_, end) = keys::all_parts(&row, query.upload);
    let limit = usize::try_from(query.limit).unwrap_or(usize::MAX);
    let found = match query.after.checked_add(1) {
        Some(first) => {
            let span = (keys::part(&row, query.upload, first), end);
            PartRow::collect(rows, &span, limit.saturating_add(1))?
        }
        None => Vec::new(),
    };
    let more = limit > 0 && found.len() > limit;
    let found = found.into_iter().take(limit);
    let (parts, compressed) = found.map(|(_, row)| (row.record, row.compressed)).unzip();
    let page = PartsPage {
        attributes: upload.attributes,
        checksum: upload.checksum,
        parts,
        more,
    };
    Ok(Some(StoredParts { page, compressed }))
}

/// Whether this partition has no object, version or delete marker of a bucket.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn is_empty(rows: &dyn Rows, group: PartitionId, bucket: BucketId) -> Result<bool, RowsError> {
    let Some(range) = state::range(rows, Side::new(group))? else {
        return Ok(true);
    };
    let span = range.cut(keys::all_of(&RowPrefix::of_bucket(bucket)));
    let latest = typed::is_empty(rows, Table::Latest, &span)?;
    Ok(latest && typed::is_empty(rows, Table::Versions, &span)?)
}

/// This partition's share of a bucket's usage.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn usage(rows: &dyn Rows, group: PartitionId, bucket: BucketId) -> Result<Usage, RowsError> {
    let key = Side::new(group).bucket(Kind::Usage, bucket);
    Ok(typed::load(rows, Table::Side, &key)?.unwrap_or_default())
}

/// This partition's share of every bucket's usage.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn usages(rows: &dyn Rows, group: PartitionId) -> Result<Vec<(BucketId, Usage)>, RowsError> {
    let span = Side::new(group).all(Kind::Usage);
    let all = typed::collect::<Usage>(rows, Table::Side, &span, usize::MAX)?;
    let bucket = |key: &[u8]| key.last_chunk().map(|id| u64::from_be_bytes(*id));
    let named = all
        .into_iter()
        .filter_map(|(key, usage)| Some((BucketId::new(bucket(&key)?), usage)));
    Ok(named.collect())
}

/// A volume's dead blobs that some member has yet to drop, oldest first.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn dead(
    rows: &dyn Rows,
    group: PartitionId,
    volume: VolumeId,
    limit: usize,
) -> Result<Vec<BlobId>, RowsError> {
    let span = Side::new(group).garbage_after(volume, 0);
    let dead = typed::collect::<Garbage>(rows, Table::Side, &span, limit)?;
    Ok(dead.into_iter().map(|(_, garbage)| garbage.blob).collect())
}

/// Dead blobs that are due: older, in partition time, than both `grace_ms`
/// ([`crate::partition::GARBAGE_GRACE_MS`]) and the query's `spare`. Each shard's entries are in
/// sequence order.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn garbage(
    rows: &dyn Rows,
    query: &GarbageQuery,
    grace_ms: u64,
) -> Result<Vec<GarbageEntry>, RowsError> {
    unread_garbage(rows, query, (grace_ms, grace_ms), None)
}

/// As [`garbage`]. With a `retention`, blobs younger than the query's `spare` are also due, unless
/// a read needs them. Migrated blobs wait for `grace_ms`, and the others for `deleted_ms` too.
pub fn unread_garbage(
    rows: &dyn Rows,
    query: &GarbageQuery,
    (grace_ms, deleted_ms): (u64, u64),
    retention: Option<&Retention>,
) -> Result<Vec<GarbageEntry>, RowsError> {
    let side = Side::new(query.partition);
    let now = state::clock(rows, side)?.now;
    let is_needed = |garbage: &Garbage| {
        let age = Duration::from_millis(now.0.saturating_sub(garbage.since.0));
        age < query.spare && retention.is_some_and(|r| r.is_needed(garbage.blob, &garbage.row, age))
    };
    let spare = retention.map_or(query.spare, |retention| retention.spare.min(query.spare));
    let spare_ms = u64::try_from(spare.as_millis()).unwrap_or(u64::MAX);
    // What a move has released waits for the journal (PROTOCOLS 9).
    let grace_ms = grace_ms.max(spare_ms).max(journal::hold_ms(rows, side)?);
    let limit = usize::try_from(query.limit).unwrap_or(usize::MAX);
    let mut due = Vec::new();
    for &(volume, member) in &query.shards {
        if due.len() >= limit {
            break;
        }
        let floor = typed::load(rows, Table::Side, &side.floor(volume, member))?;
        let span = side.garbage_after(volume, floor.unwrap_or_default());
        typed::scan(rows, Table::Side, &span, &mut |key, value| {
            let garbage: Garbage = typed::decode(Table::Side, key, value)?;
            let waits = garbage.since.0.saturating_add(grace_ms) > now.0;
            let Some((_, sequence)) = Side::garbage_id(key).filter(|_| !waits) else {
                tracing::trace!(target: "guard", "garbage is kept during its grace period");
                return Ok(typed::go_on_while(false));
            };
            let is_due =
                garbage.is_migrated() || garbage.since.0.saturating_add(deleted_ms) <= now.0;
            if is_due && garbage.pending & bit(member) != 0 && !is_needed(&garbage) {
                due.push(GarbageEntry {
                    sequence,
                    volume,
                    member,
                    blob: garbage.blob,
                });
            }
            Ok(typed::go_on_while(due.len() < limit))
        })?;
    }
    Ok(due)
}
