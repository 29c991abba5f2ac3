//! Writes or replaces a part of an upload.

use bytes::Bytes;
use enfilade_placement::UploadId;

use crate::api::command::{KeyReply, Outcome, Refusal};
use crate::api::record::PartRecord;
use crate::partition::keyed::KeyRows;
use crate::partition::keys;
use crate::partition::state::Owner;
use crate::partition::upload::UploadRow;
use crate::rows::{RowsError, Table};
use crate::typed;

/// The highest part number, as in S3.
const PART_MAX: u16 = 10_000;

pub(super) fn apply(
    rows: &mut KeyRows<'_, '_>,
    upload: UploadId,
    part: &PartRecord,
    inline: &Bytes,
) -> Result<Outcome, RowsError> {
    let number = part.number;
    let Some(row) = UploadRow::load(rows.txn, &keys::upload(&rows.row, upload))? else {
        return Ok(Err(Refusal::NoSuchUpload));
    };
    if number == 0 || number > PART_MAX {
        return Ok(Err(Refusal::InvalidPart(number)));
    }
    if let Some(refusal) = rows.refuses(&part.blob)? {
        return Ok(Err(refusal));
    }
    let key = keys::part(&rows.row, upload, number);
    if let Some(old) = typed::load::<PartRecord>(rows.txn, Table::Parts, &key)? {
        rows.tally_part(&old, &row.extensions, -1);
        rows.release(&old.blob)?;
    }
    rows.tally_part(part, &row.extensions, 1);
    typed::store(rows.txn, Table::Parts, key, part);
    rows.reference(&part.blob, inline, Owner::Part { upload, number });
    Ok(Ok(KeyReply::PartPut))
}
