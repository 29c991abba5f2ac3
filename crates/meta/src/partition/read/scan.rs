//! Scans the full records of a bucket's versions, for background jobs.

use enfilade_placement::{PartitionId, Stamp};

use crate::api::key::{ObjectKey, RowPrefix};
use crate::api::query::PAGE_MAX;
use crate::api::record::ObjectRecord;
use crate::api::work::{ScanCursor, ScanPage, ScanQuery, ScannedVersion};
use crate::partition::keys::{self, Side};
use crate::partition::state;
use crate::rows::{Rows, RowsError, Table};
use crate::typed::{self, Span};

use super::merge::Merge;
use super::{PAGE_BYTES_MAX, VISITED_MAX};

/// Implements [`crate::api::work::WorkClient::scan`].
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn scan(rows: &dyn Rows, group: PartitionId, query: &ScanQuery) -> Result<ScanPage, RowsError> {
    let Some(range) = state::range(rows, Side::new(group))? else {
        return Ok(ScanPage::default());
    };
    let prefix = RowPrefix::of_keys_from(query.bucket, &query.prefix);
    let (mut from, end) = range.cut(keys::all_of(&prefix));
    let mut page = PageBuilder {
        at: ScanCursor::before(query.bucket, ""),
        versions: Vec::new(),
        bytes: 0,
    };
    if query.inline_min > 0 {
        let resumed = query.after.as_ref().map(|at| keys::latest(&row_of(at)));
        let span = (from.max(resumed.unwrap_or_default()), end.clone());
        let Some(first) = first_inline(rows, &span, query.inline_min)? else {
            return Ok(ScanPage::default());
        };
        from = first;
    }
    if let Some(after) = &query.after {
        let row = row_of(after);
        if end.as_deref().is_some_and(|end| row.as_bytes() >= end) {
            return Ok(ScanPage::default());
        }
        if row.as_bytes() >= from.as_slice() {
            from = after_version(&row, after.stamp);
            page.resume(rows, &row, after)?;
        }
    }
    let limit = query.limit.clamp(1, PAGE_MAX) as usize;
    let mut merge = Merge::new(rows, &[Table::Latest, Table::Versions], (from, end));
    let mut visited = 0;
    while let Some(row) = merge.next()? {
        if page.versions.len() >= limit || page.bytes >= PAGE_BYTES_MAX || visited >= VISITED_MAX {
            return page.interrupt(rows);
        }
        visited += 1;
        let Some((at, rest)) = RowPrefix::split_row(&row.key) else {
            return Err(typed::broken(row.table, &row.key, "no object key"));
        };
        if at.key != page.at.key {
            page.at = ScanCursor::before(at.bucket, at.key);
        }
        match (row.value, keys::stamp(rest)) {
            (Some(value), _) => {
                page.bytes += row.key.len() + value.len();
                page.push(typed::decode(row.table, &row.key, &value)?);
            }
            // A promoted version leaves a tombstone, and newer deleted versions precede it.
            (None, Some(stamp)) => page.at.stamp = page.at.stamp.min(stamp),
            (None, None) => {}
        }
    }
    Ok(ScanPage {
        versions: page.versions,
        next: None,
    })
}

/// The position in a span before which no key has an inline blob of `len_min` bytes or more; `None`
/// if the span has no such key. The search stops early after [`VISITED_MAX`] smaller blobs, and at
/// a long run of tombstones.
fn first_inline(
    rows: &dyn Rows,
    (from, end): &Span,
    len_min: u64,
) -> Result<Option<Vec<u8>>, RowsError> {
    if end.as_ref().is_some_and(|end| from >= end) {
        return Ok(None);
    }
    let (mut first, mut visited) = (None, 0);
    let is_complete = rows.probe(Table::Inline, from, end.as_deref(), &mut |key, value| {
        visited += 1;
        if value.len() as u64 >= len_min || visited > VISITED_MAX {
            first = Some(key.to_vec());
        }
        typed::go_on_while(first.is_none())
    })?;
    let Some(key) = first else {
        return Ok((!is_complete).then(|| from.clone()));
    };
    match RowPrefix::split_row(&key) {
        Some((at, _)) => Ok(Some(keys::latest(&at.row_prefix()))),
        None => Err(typed::broken(Table::Inline, &key, "no object key")),
    }
}

fn row_of(cursor: &ScanCursor) -> RowPrefix {
    ObjectKey::new(cursor.bucket, cursor.key.as_str()).row_prefix()
}

/// The first row of `Versions` after a version.
fn after_version(row: &RowPrefix, stamp: Stamp) -> Vec<u8> {
    let mut key = keys::version(row, stamp);
    key.push(0);
    key
}

/// A page under construction.
struct PageBuilder {
    /// The position after the last visited row.
    at: ScanCursor,
    versions: Vec<ScannedVersion>,
    bytes: usize,
}

impl PageBuilder {
    /// Continues within a key. A version that the scan has not passed may have become the current
    /// one since the last page, and has then moved to `Latest`, which sorts before the cursor.
    fn resume(
        &mut self,
        rows: &dyn Rows,
        row: &RowPrefix,
        after: &ScanCursor,
    ) -> Result<(), RowsError> {
        self.at = after.clone();
        let latest: Option<ObjectRecord> = typed::load(rows, Table::Latest, &keys::latest(row))?;
        if let Some(record) = latest.filter(|record| record.stamp < after.stamp) {
            self.at = ScanCursor::before(after.bucket, after.key.as_str());
            self.push(record);
        }
        Ok(())
    }

    /// Adds the next version of the key at the cursor.
    fn push(&mut self, record: ObjectRecord) {
        let at = &mut self.at;
        if at.passed > 0
            && let Some(successor) = self.versions.last_mut()
        {
            successor.oldest = false;
        }
        let (stamp, modified_ms) = (record.stamp, record.modified_ms);
        self.versions.push(ScannedVersion {
            key: at.key.clone(),
            record,
            current: at.passed == 0,
            newer: at.passed.saturating_sub(1),
            superseded_ms: at.modified_ms,
            oldest: true,
        });
        at.stamp = stamp;
        at.passed = at.passed.saturating_add(1);
        at.modified_ms = Some(modified_ms);
    }

    /// Ends the page before the end of the range. Older versions of the last key may follow.
    fn interrupt(mut self, rows: &dyn Rows) -> Result<ScanPage, RowsError> {
        if let Some(last) = self.versions.last_mut()
            && last.key == self.at.key
        {
            let row = row_of(&self.at);
            let older = (after_version(&row, self.at.stamp), row.after());
            last.oldest = typed::is_empty(rows, Table::Versions, &older)?;
        }
        Ok(ScanPage {
            versions: self.versions,
            next: Some(self.at),
        })
    }
}
