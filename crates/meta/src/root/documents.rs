//! The rows of documents, and paged reads of them.
//!
//! Every change takes the next revision and is listed in a bounded history, from which caches
//! learn what changed. A cache that is older than the history scans all documents instead.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::api::document::{Document, DocumentKey, DocumentPage, DocumentQuery, Documents};
use crate::root::keys::{self, Kind};
use crate::rows::{Rows, RowsError, Table};
use crate::typed;

/// Number of changes in the history.
pub(super) const HISTORY_MAX: u64 = 4096;

/// A page ends once its documents have this total [`size`].
const PAGE_BYTES: u64 = 2 << 20;

/// Counted for each document besides its key and body, which bounds their number.
const OVERHEAD: usize = 128;

/// The singleton row of document counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct DocumentTotals {
    /// The revision of the last change.
    pub(super) revision: u64,
    /// The total [`size`] of all documents.
    pub(super) bytes: u64,
}

/// The value of a document's row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DocumentRow {
    pub(super) key: DocumentKey,
    pub(super) document: Document,
}

/// The size that a document counts towards the total limit, in bytes.
pub(super) fn size(key: &DocumentKey, body: &[u8]) -> u64 {
    (OVERHEAD + key.kind.len() + key.name.len() + body.len()) as u64
}

pub(super) fn totals(rows: &dyn Rows) -> Result<DocumentTotals, RowsError> {
    let totals = typed::load(rows, Table::Root, &keys::single(Kind::DocumentTotals))?;
    Ok(totals.unwrap_or_default())
}

/// One document.
pub fn get(rows: &dyn Rows, key: &DocumentKey) -> Result<Option<Document>, RowsError> {
    let row = typed::load::<DocumentRow>(rows, Table::Root, &keys::document(key))?;
    Ok(row.map(|row| row.document))
}

/// The revision of the last change to any document.
pub fn revision(rows: &dyn Rows) -> Result<u64, RowsError> {
    Ok(totals(rows)?.revision)
}

/// The cluster-wide documents of some kinds.
pub fn of_kinds(rows: &dyn Rows, kinds: &[&str]) -> Result<Documents, RowsError> {
    let mut found = Vec::new();
    for kind in kinds {
        let span = typed::starting_with(keys::document(&DocumentKey::cluster(kind, "")));
        let rows = typed::collect::<DocumentRow>(rows, Table::Root, &span, usize::MAX)?;
        found.extend(rows.into_iter().map(|(_, row)| (row.key, row.document)));
    }
    Ok(found.into_iter().collect())
}

/// As [`crate::api::MetadataClient::documents`].
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn page(rows: &dyn Rows, query: &DocumentQuery) -> Result<DocumentPage, RowsError> {
    let mut page = DocumentPage {
        revision: totals(rows)?.revision,
        ..DocumentPage::default()
    };
    match query {
        DocumentQuery::Since(since) => changes(rows, *since, &mut page)?,
        DocumentQuery::Scan(after) => scan(rows, after.as_ref(), &mut page)?,
        DocumentQuery::Get(key) => {
            let found = get(rows, key)?.map(|document| (key.clone(), Some(document)));
            page.entries.extend(found);
        }
    }
    Ok(page)
}

fn changes(rows: &dyn Rows, since: u64, page: &mut DocumentPage) -> Result<(), RowsError> {
    let (mut reached, mut bytes, mut seen) = (since, 0, BTreeSet::new());
    while reached != page.revision {
        if bytes >= PAGE_BYTES {
            page.next = Some(DocumentQuery::Since(reached));
            break;
        }
        reached = reached.saturating_add(1);
        let change = keys::document_change(reached);
        let Some(key) = typed::load::<DocumentKey>(rows, Table::Root, &change)? else {
            page.next = Some(DocumentQuery::Scan(None));
            break;
        };
        if seen.insert(key.clone()) {
            let document = get(rows, &key)?;
            bytes += size(&key, document.as_ref().map_or(&[], |one| &one.body));
            page.entries.push((key, document));
        }
    }
    Ok(())
}

fn scan(
    rows: &dyn Rows,
    after: Option<&DocumentKey>,
    page: &mut DocumentPage,
) -> Result<(), RowsError> {
    let (first, end) = keys::all(Kind::Document);
    let first = after.map_or(first, |after| [keys::document(after), vec![0]].concat());
    let mut bytes = 0;
    typed::scan(rows, Table::Root, &(first, end), &mut |key, value| {
        let DocumentRow { key, document } = typed::decode(Table::Root, key, value)?;
        bytes += size(&key, &document.body);
        if bytes >= PAGE_BYTES {
            page.next = Some(DocumentQuery::Scan(Some(key.clone())));
        }
        page.entries.push((key, Some(document)));
        Ok(typed::go_on_while(page.next.is_none()))
    })
}
