//! Writes or replaces a part of an upload.

use bytes::Bytes;
use enfilade_placement::UploadId;

use crate::api::command::{KeyReply, Outcome, Refusal};
use crate::api::extension::Compressed;
use crate::api::record::PartRecord;
use crate::partition::keyed::KeyRows;
use crate::partition::keys;
use crate::partition::part::PartRow;
use crate::partition::state::Owner;
use crate::partition::upload::UploadRow;
use crate::rows::{RowsError, Table};

/// The highest part number, as in S3.
const PART_MAX: u16 = 10_000;

pub(super) fn apply(
    rows: &mut KeyRows<'_, '_>,
    upload: UploadId,
    part: &PartRecord,
    inline: &Bytes,
    compressed: Option<&Compressed>,
) -> Result<Outcome, RowsError> {
    let number = part.number;
    let Some(row) = UploadRow::load(rows.txn, &keys::upload(&rows.row, upload))? else {
        return Ok(Err(Refusal::NoSuchUpload));
    };
    if number == 0 || number > PART_MAX {
        return Ok(Err(Refusal::InvalidPart(number)));
    }
    let decrypted_len = row.extensions.decrypted_len(part.blob.len);
    if compressed
        .is_some_and(|one| row.extensions.is_staging() || !one.describes_blob(decrypted_len))
    {
        return Ok(Err(Refusal::InvalidExtension));
    }
    if let Some(refusal) = rows.refuses(&part.blob)? {
        return Ok(Err(refusal));
    }
    let key = keys::part(&rows.row, upload, number);
    if let Some(old) = PartRow::load(rows.txn, &key)? {
        rows.tally_part(&old, &row.extensions, -1);
        rows.release(&old.record.blob)?;
    }
    let new = PartRow {
        record: part.clone(),
        compressed: compressed.cloned(),
    };
    rows.tally_part(&new, &row.extensions, 1);
    rows.txn.put(Table::Parts, key, new.encode());
    rows.reference(&part.blob, inline, Owner::Part { upload, number });
    Ok(Ok(KeyReply::PartPut))
}
