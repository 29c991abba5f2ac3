//! Stores a record's blobs in the record, or in separate rows if there are many.

use enfilade_placement::{BlobId, Stamp};

use crate::api::key::RowPrefix;
use crate::api::query::BlobAt;
use crate::api::record::{Blob, CONTENT_IN_RECORD_MAX, Content, ObjectRecord};
use crate::partition::keys::{self, Side};
use crate::partition::part::PartRow;
use crate::partition::state::{self, Owner, RetainedVersion};
use crate::rows::{Rows, RowsError, Table, Txn};
use crate::typed;

/// Stores a version's blobs and returns the record's content field, writing rows if the blobs do
/// not fit in it. A row holds at most [`CONTENT_IN_RECORD_MAX`] extents, or a single blob.
pub(super) fn store(txn: &mut Txn<'_>, row: &RowPrefix, stamp: Stamp, blobs: Vec<Blob>) -> Content {
    let weight: usize = blobs.iter().map(Blob::weight).sum();
    if weight <= CONTENT_IN_RECORD_MAX {
        return Content::Blobs(blobs);
    }
    let count = u32::try_from(blobs.len()).unwrap_or(u32::MAX);
    let mut write = |offset, chunk: &Vec<Blob>| {
        typed::store(
            txn,
            Table::Content,
            keys::content(row, stamp, offset),
            chunk,
        );
    };
    let (mut chunk, mut begins, mut weight, mut offset) = (Vec::new(), 0, 0, 0u64);
    for blob in blobs {
        if !chunk.is_empty() && weight + blob.weight() > CONTENT_IN_RECORD_MAX {
            write(begins, &chunk);
            chunk.clear();
            (begins, weight) = (offset, 0);
        }
        weight += blob.weight();
        offset = offset.saturating_add(blob.len);
        chunk.push(blob);
    }
    write(begins, &chunk);
    Content::Rows { blobs: count }
}

/// All blobs of a record, in order.
pub(super) fn all(
    rows: &dyn Rows,
    row: &RowPrefix,
    record: &ObjectRecord,
) -> Result<Vec<Blob>, RowsError> {
    if let Some(blobs) = record.content.in_record() {
        return Ok(blobs.to_vec());
    }
    let span = keys::all_content(row, record.content_stamp());
    let chunks = typed::collect::<Vec<Blob>>(rows, Table::Content, &span, usize::MAX)?;
    Ok(chunks.into_iter().flat_map(|(_, blobs)| blobs).collect())
}

/// Reads a version's blobs from its content rows, starting with the one that contains `offset`.
pub(super) fn from(
    rows: &dyn Rows,
    row: &RowPrefix,
    stamp: Stamp,
    offset: u64,
    limit: usize,
) -> Result<Vec<BlobAt>, RowsError> {
    let (first, end) = keys::all_content(row, stamp);
    let mut found = Vec::new();
    if limit == 0 {
        return Ok(found);
    }
    // The row that begins at or before the offset.
    let next = offset
        .checked_add(1)
        .map(|next| keys::content(row, stamp, next));
    let Some(to) = next.or_else(|| end.clone()) else {
        return Ok(found);
    };
    let Some((first, _)) = rows.last(Table::Content, &first, &to)? else {
        return Ok(found);
    };
    typed::scan(rows, Table::Content, &(first, end), &mut |key, value| {
        let Some(mut at) = keys::content_offset(key) else {
            return Err(typed::broken(Table::Content, key, "no offset"));
        };
        for blob in typed::decode::<Vec<Blob>>(Table::Content, key, value)? {
            let begins = at;
            at = at.saturating_add(blob.len);
            if at > offset && found.len() < limit {
                found.push(BlobAt {
                    offset: begins,
                    blob,
                });
            }
        }
        Ok(typed::go_on_while(found.len() < limit))
    })?;
    Ok(found)
}

/// Finds the record's blob with this id, which starts at `offset`.
pub(super) fn find(
    rows: &dyn Rows,
    row: &RowPrefix,
    record: &ObjectRecord,
    offset: u64,
    id: BlobId,
) -> Result<Option<Blob>, RowsError> {
    let blobs = match record.content.in_record() {
        Some(blobs) => blobs.to_vec(),
        None => {
            let (first, _) = keys::all_content(row, record.content_stamp());
            let mut to = keys::content(row, record.content_stamp(), offset);
            to.push(0);
            match rows.last(Table::Content, &first, &to)? {
                Some((key, value)) => typed::decode(Table::Content, &key, &value)?,
                None => Vec::new(),
            }
        }
    };
    Ok(blobs.into_iter().find(|blob| blob.id == id))
}

/// Loads a blob from the record or part that references it.
pub(super) fn of_owner(
    rows: &dyn Rows,
    row: &RowPrefix,
    owner: Owner,
    blob: BlobId,
) -> Result<Option<Blob>, RowsError> {
    match owner {
        Owner::Part { upload, number } => {
            let key = keys::part(row, upload, number);
            let part = PartRow::load(rows, &key)?.map(|part| part.record.blob);
            Ok(part.filter(|found| found.id == blob))
        }
        Owner::Record { stamp, offset } => match version(rows, row, stamp)? {
            Some(record) => find(rows, row, &record, offset, blob),
            None => Ok(None),
        },
    }
}

/// Loads a version's record, whether or not it is current.
pub(super) fn version(
    rows: &dyn Rows,
    row: &RowPrefix,
    stamp: Stamp,
) -> Result<Option<ObjectRecord>, RowsError> {
    match typed::load::<ObjectRecord>(rows, Table::Latest, &keys::latest(row))? {
        Some(latest) if latest.stamp == stamp => Ok(Some(latest)),
        _ => typed::load(rows, Table::Versions, &keys::version(row, stamp)),
    }
}

/// If the expiring row `target` is a retained version, deletes its content and inline rows and
/// returns their number. Rows transferred by a split are left to the child, which has a copy of
/// `target`.
pub(super) fn forget(txn: &mut Txn<'_>, side: Side, target: &[u8]) -> Result<usize, RowsError> {
    let Some((row, stamp)) = Side::remains_of(target) else {
        return Ok(0);
    };
    let remains = typed::load::<RetainedVersion>(txn, Table::Side, target)?;
    let range = state::range(txn, side)?;
    let Some(remains) = remains.filter(|_| range.is_some_and(|range| range.holds(&row))) else {
        return Ok(0);
    };
    let rows = typed::keys(
        txn,
        Table::Content,
        &keys::all_content(&row, stamp),
        usize::MAX,
    )?;
    let count = rows.len() + remains.inline.len();
    for key in rows {
        txn.delete(Table::Content, key);
    }
    for blob in remains.inline {
        txn.delete(Table::Inline, keys::blob(&row, blob));
    }
    Ok(count)
}
