//! Examines the current versions of a partition, and returns those that match a filter.

use std::borrow::Cow;

use enfilade_placement::PartitionId;

use crate::api::key::RowPrefix;
use crate::api::query::PAGE_MAX;
use crate::api::search::{Filter, SearchPage, SearchQuery};
use crate::partition::keys::Side;
use crate::partition::state;
use crate::rows::{Rows, RowsError, Table};
use crate::typed;

use super::PAGE_BYTES_MAX;

/// One partition's part of [`crate::api::work::WorkClient::search`]. At the end of its range, the
/// page points to the next partition.
///
/// The page ends early once `is_late` returns true, but always passes at least one row. Deleted
/// rows count towards all bounds. Delete markers, older versions and uploads are in other tables.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn search(
    rows: &dyn Rows,
    group: PartitionId,
    query: &SearchQuery,
    filter: &Filter,
    is_late: &dyn Fn() -> bool,
) -> Result<SearchPage, RowsError> {
    let mut page = SearchPage::default();
    let Some(range) = state::range(rows, Side::new(group))? else {
        return Ok(page);
    };
    let (from, end) = query.span();
    let is_inside = |row: &RowPrefix| end.as_deref().is_none_or(|end| row.as_bytes() < end);
    page.next = range.end.clone().filter(is_inside);
    let span = range.cut((from.as_bytes().to_vec(), end));
    let (limit, mut returned) = (query.limit.clamp(1, PAGE_MAX) as usize, 0);
    typed::survey(rows, Table::Latest, &span, &mut |row, value| {
        let is_full = page.matches.len() >= limit || returned >= PAGE_BYTES_MAX;
        if page.scanned > 0 && (is_full || page.scanned >= query.scanned_max || is_late()) {
            page.next = Some(RowPrefix::from_bytes(row.to_vec()));
            return Ok(typed::go_on_while(false));
        }
        let len = row.len() + value.map_or(0, <[u8]>::len);
        page.scanned += len as u64;
        if let Some(value) = value {
            let key = key_of(row)?;
            let matches = filter.matches_encoded(&key, value);
            if matches.map_err(|error| typed::undecodable(Table::Latest, row, error))? {
                let record = typed::decode(Table::Latest, row, value)?;
                page.matches.push((key.into_owned(), record));
                returned += len;
            }
        }
        Ok(typed::go_on_while(true))
    })?;
    Ok(page)
}

/// The object key of a row. It is borrowed unless it contains an escaped zero byte.
fn key_of(row: &[u8]) -> Result<Cow<'_, str>, RowsError> {
    let escaped = row.get(8..).and_then(|key| key.strip_suffix(&[0, 0]));
    // An escape is not valid UTF-8.
    if let Some(Ok(key)) = escaped.map(str::from_utf8) {
        return Ok(Cow::Borrowed(key));
    }
    let key = RowPrefix::split_row(row).map(|(at, _)| Cow::Owned(at.key));
    key.ok_or_else(|| typed::broken(Table::Latest, row, "no object key"))
}
