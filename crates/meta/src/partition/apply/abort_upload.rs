//! Drops an upload and its parts.

use enfilade_placement::UploadId;

use crate::api::command::{KeyReply, Outcome, Refusal};
use crate::partition::keyed::KeyRows;
use crate::partition::keys;
use crate::partition::part::PartRow;
use crate::partition::upload::UploadRow;
use crate::rows::{RowsError, Table};
use crate::typed;

pub(super) fn apply(rows: &mut KeyRows<'_, '_>, upload: UploadId) -> Result<Outcome, RowsError> {
    let Some(row) = UploadRow::load(rows.txn, &keys::upload(&rows.row, upload))? else {
        return Ok(Err(Refusal::NoSuchUpload));
    };
    abort(rows, &row)?;
    Ok(Ok(KeyReply::UploadAborted))
}

/// Removes an upload with its parts; returns how many parts there were.
pub(super) fn abort(rows: &mut KeyRows<'_, '_>, row: &UploadRow) -> Result<usize, RowsError> {
    let upload = row.record.id;
    let span = keys::all_parts(&rows.row, upload);
    let parts = PartRow::collect(rows.txn, &span, usize::MAX)?;
    for (_, part) in &parts {
        rows.tally_part(part, &row.extensions, -1);
        rows.release(&part.record.blob)?;
    }
    remove_upload(rows, row)?;
    Ok(parts.len())
}

/// Removes the rows of an upload and its parts. The caller handles their blobs.
pub(super) fn remove_upload(rows: &mut KeyRows<'_, '_>, row: &UploadRow) -> Result<(), RowsError> {
    let upload = row.record.id;
    rows.tally_upload(&row.extensions, -1);
    rows.txn
        .delete(Table::Uploads, keys::upload(&rows.row, upload));
    let span = keys::all_parts(&rows.row, upload);
    for key in typed::keys(rows.txn, Table::Parts, &span, usize::MAX)? {
        rows.txn.delete(Table::Parts, key);
    }
    Ok(())
}
