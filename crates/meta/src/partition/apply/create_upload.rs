//! Opens a multipart upload.

use crate::api::command::{KeyReply, Outcome, Refusal};
use crate::api::extension::Extensions;
use crate::api::record::UploadRecord;
use crate::partition::keyed::KeyRows;
use crate::partition::keys;
use crate::partition::upload::UploadRow;
use crate::rows::{Rows, RowsError, Table};

/// Ids are random and never reused, so an open upload with this id means a retry. A completed
/// upload is not reopened.
pub(super) fn apply(
    rows: &mut KeyRows<'_, '_>,
    record: UploadRecord,
    extensions: Extensions,
) -> Result<Outcome, RowsError> {
    let completed = rows.side.completed(&rows.row, record.id);
    if rows.txn.get(Table::Side, &completed)?.is_some() {
        return Ok(Err(Refusal::NoSuchUpload));
    }
    let key = keys::upload(&rows.row, record.id);
    if rows.txn.get(Table::Uploads, &key)?.is_none() {
        rows.tally_upload(&extensions, 1);
        let row = UploadRow { record, extensions };
        rows.txn.put(Table::Uploads, key, row.encode());
    }
    Ok(Ok(KeyReply::UploadCreated))
}
