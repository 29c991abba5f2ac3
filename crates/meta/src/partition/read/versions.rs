//! Lists the versions and delete markers of a bucket.

use enfilade_placement::{BucketId, PartitionId, Stamp};

use crate::api::key::{ObjectKey, RowPrefix};
use crate::api::query::{ListedVersion, PAGE_MAX, VersionsPage, VersionsQuery};
use crate::api::record::ObjectRecord;
use crate::partition::keys::{self, Side};
use crate::partition::state;
use crate::rows::{Rows, RowsError, Table};
use crate::typed;

use super::VISITED_MAX;
use super::fold::ListScope;
use super::list::listed;
use super::merge::{Merge, MergedRow};

/// Implements [`crate::api::MetadataClient::versions`] for this partition's keys.
///
/// Current objects are in one table, noncurrent versions and markers in another with the same
/// order. The listing is their merge.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn versions(
    rows: &dyn Rows,
    group: PartitionId,
    bucket: BucketId,
    query: &VersionsQuery,
) -> Result<VersionsPage, RowsError> {
    let folding = ListScope::new(bucket, &query.prefix, query.delimiter.as_deref());
    let limit = usize::try_from(query.limit.min(PAGE_MAX)).unwrap_or(usize::MAX);
    let mut page = VersionsPage::default();
    let from = match &query.after {
        Some((key, Some(stamp))) => Some(after_version(&folding, bucket, key, *stamp)),
        Some((key, None)) => folding.first_after(key),
        None => Some(folding.first()),
    };
    let range = state::range(rows, Side::new(group))?.filter(|_| limit > 0);
    let (Some(range), Some(from)) = (range, from) else {
        return Ok(page);
    };
    let tables = [Table::Latest, Table::Versions];
    let mut merge = Merge::new(rows, &tables, range.cut((from, folding.end())));
    let mut last = None;
    // The key whose newest version has already been listed.
    let mut begun = match &query.after {
        Some((key, Some(stamp))) if has_newer(rows, bucket, key, *stamp)? => Some(key.clone()),
        _ => None,
    };
    let mut visited = 0;
    while let Some(MergedRow { table, key, value }) = merge.next()? {
        if page.versions.len() + page.prefixes.len() >= limit || visited >= VISITED_MAX {
            page.next = last;
            break;
        }
        visited += 1;
        let (at, stamp) = place(table, &key)?;
        let Some(value) = value else {
            last = Some((at.key, Some(stamp)));
            continue;
        };
        if let Some(folded) = folding.folded(&at.key) {
            page.prefixes.push(folded.to_owned());
            last = Some((folded.to_owned(), None));
            match folding.past_folded(folded) {
                Some(next) => merge.skip_to(&next),
                None => break,
            }
            continue;
        }
        let record: ObjectRecord = typed::decode(table, &key, &value)?;
        let current = begun.as_ref() != Some(&at.key);
        begun = Some(at.key.clone());
        last = Some((at.key.clone(), Some(record.stamp)));
        page.versions.push(ListedVersion {
            null_version: record.null_version,
            current,
            kind: record.kind,
            object: listed(at.key, record),
        });
    }
    Ok(page)
}

/// A row's object key, and the stamp from which a listing resumes after the row.
fn place(table: Table, row: &[u8]) -> Result<(ObjectKey, Stamp), RowsError> {
    let (at, rest) =
        RowPrefix::split_row(row).ok_or_else(|| typed::broken(table, row, "no object key"))?;
    let stamp = match table {
        Table::Latest => Some(Stamp::new(u64::MAX)),
        _ => keys::stamp(rest),
    };
    let stamp = stamp.ok_or_else(|| typed::broken(table, row, "no stamp"))?;
    Ok((at, stamp))
}

/// Whether a key has the given version or a newer one. A page may also end at a deleted row, before
/// any live version.
fn has_newer(
    rows: &dyn Rows,
    bucket: BucketId,
    key: &str,
    stamp: Stamp,
) -> Result<bool, RowsError> {
    let row = ObjectKey::new(bucket, key).row_prefix();
    if rows.get(Table::Latest, &keys::latest(&row))?.is_some() {
        return Ok(true);
    }
    let (from, mut end) = (row.with(&[]), keys::version(&row, stamp));
    end.push(0);
    Ok(!typed::is_empty(rows, Table::Versions, &(from, Some(end)))?)
}

/// The first row after one version of a key.
fn after_version(folding: &ListScope<'_>, bucket: BucketId, key: &str, stamp: Stamp) -> Vec<u8> {
    let mut row = keys::version(&ObjectKey::new(bucket, key).row_prefix(), stamp);
    row.push(0);
    row.max(folding.first())
}
