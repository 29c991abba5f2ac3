//! Assembles the parts of an upload into an object.

use std::collections::BTreeMap;

use enfilade_placement::UploadId;

use crate::api::command::{
    ChosenPart, Conditions, GroupTime, KeyReply, Outcome, Refusal, Versioning,
};
use crate::api::extension::{Compressed, Extension, Extensions};
use crate::api::record::{Checksum, ObjectRecord, VersionKind};
use crate::partition::keyed::KeyRows;
use crate::partition::part::PartRow;
use crate::partition::state::{self, CompletedUpload, Owner};
use crate::partition::upload::UploadRow;
use crate::partition::{content, keys};
use crate::rows::{RowsError, Table};
use crate::typed;

use super::abort_upload::remove_upload;
use super::fails;
use super::put::make_room;

/// Minimum size of every part but the last, as in S3.
const PART_LEN_MIN: u64 = 5 * 1024 * 1024;

/// How long a completion's result is kept for retries (PROTOCOLS 2), in milliseconds of partition
/// time.
const COMPLETED_KEPT_MS: u64 = 7 * 24 * 60 * 60 * 1000;

/// The command's arguments.
pub(super) struct Completion<'c> {
    pub(super) upload: UploadId,
    pub(super) parts: &'c [ChosenPart],
    pub(super) etag: &'c str,
    pub(super) checksum: Option<&'c Checksum>,
    pub(super) modified_ms: u64,
    pub(super) conditions: &'c Conditions,
    pub(super) extensions: &'c Extensions,
}

pub(super) fn apply(
    rows: &mut KeyRows<'_, '_>,
    complete: &Completion<'_>,
) -> Result<Outcome, RowsError> {
    let upload_key = keys::upload(&rows.row, complete.upload);
    let Some(mut upload) = UploadRow::load(rows.txn, &upload_key)? else {
        let key = rows.side.completed(&rows.row, complete.upload);
        let completed = typed::load::<CompletedUpload>(rows.txn, Table::Side, &key)?;
        return Ok(completed.map_or(Err(Refusal::NoSuchUpload), |done| Ok(done.reply)));
    };
    if upload.extensions.is_staging() {
        return Ok(Err(Refusal::NoSuchUpload));
    }
    if complete.extensions.encryption().is_some() && upload.extensions.encryption().is_none() {
        return Ok(Err(Refusal::InvalidExtension));
    }
    upload.extensions.merge(complete.extensions);
    let span = keys::all_parts(&rows.row, complete.upload);
    let parts = PartRow::collect(rows.txn, &span, usize::MAX)?;
    let mut parts: BTreeMap<u16, PartRow> = parts
        .into_iter()
        .map(|(_, part)| (part.record.number, part))
        .collect();
    for part in parts.values() {
        rows.tally_part(part, &upload.extensions, -1);
    }
    let chosen = match choose(&mut parts, complete.parts, &upload.extensions) {
        Ok(chosen) => chosen,
        Err(refusal) => return Ok(Err(refusal)),
    };
    let latest = rows.latest()?;
    if let Some(refusal) = fails(complete.conditions, latest.as_ref()) {
        return Ok(Err(refusal));
    }
    if let Err(refusal) = make_room(rows, latest.as_ref(), complete.modified_ms)? {
        return Ok(Err(refusal));
    }
    remove_upload(rows, &upload)?;
    for part in parts.values() {
        rows.release(&part.record.blob)?;
    }
    write(rows, upload, chosen, complete).map(Ok)
}

/// Validates the listed parts and removes them from `parts`.
fn choose(
    parts: &mut BTreeMap<u16, PartRow>,
    named: &[ChosenPart],
    extensions: &Extensions,
) -> Result<Vec<PartRow>, Refusal> {
    let ascending = named.windows(2).all(|pair| pair[0].number < pair[1].number);
    let Some((last, _)) = named.split_last().filter(|_| ascending) else {
        return Err(Refusal::InvalidPartOrder);
    };
    let mut chosen = Vec::with_capacity(named.len());
    for name in named {
        let fits = |row: &PartRow| {
            let part = &row.record;
            let value = part.checksum.as_ref().map(|checksum| &checksum.value);
            part.etag == name.etag && (name.checksum.is_none() || name.checksum.as_ref() == value)
        };
        let part = parts.remove(&name.number).filter(fits);
        let part = part.ok_or(Refusal::InvalidPart(name.number))?;
        if name.number != last.number && part.client_len(extensions) < PART_LEN_MIN {
            return Err(Refusal::PartTooSmall(name.number));
        }
        chosen.push(part);
    }
    Ok(chosen)
}

/// Writes the object and the result.
fn write(
    rows: &mut KeyRows<'_, '_>,
    mut upload: UploadRow,
    chosen: Vec<PartRow>,
    complete: &Completion<'_>,
) -> Result<KeyReply, RowsError> {
    let stamp = rows.next_stamp()?;
    let (mut parts, mut len, mut offset) = (Vec::with_capacity(chosen.len()), 0u64, 0u64);
    for row in &chosen {
        let blob = &row.record.blob;
        rows.hand_over(blob, Owner::Record { stamp, offset });
        offset = offset.saturating_add(blob.len);
        let part = row.client_len(&upload.extensions);
        len = len.saturating_add(part);
        parts.push(part);
    }
    if chosen.iter().any(|row| row.compressed.is_some()) {
        let parts = chosen.iter().map(|row| {
            let compressed_len = upload.extensions.decrypted_len(row.record.blob.len);
            row.compressed.is_some().then_some(compressed_len)
        });
        let compressed = Compressed {
            len,
            crc64: None,
            parts: parts.collect(),
        };
        upload.extensions.set(Extension::Compressed(compressed));
    }
    let blobs = chosen.into_iter().map(|row| row.record.blob).collect();
    let content = content::store(rows.txn, &rows.row, stamp, blobs);
    let record = ObjectRecord {
        stamp,
        kind: VersionKind::Object,
        null_version: rows.settings.versioning != Versioning::Enabled,
        len,
        etag: complete.etag.to_owned(),
        modified_ms: complete.modified_ms,
        attributes: upload.record.attributes,
        checksum: complete.checksum.cloned(),
        parts,
        content: content.extended(0, upload.extensions),
    };
    rows.put_latest(&record);
    rows.wrote(&record);
    let reply = KeyReply::Completed {
        stamp,
        versioned: rows.settings.versioning == Versioning::Enabled,
        etag: complete.etag.to_owned(),
        checksum: complete.checksum.cloned(),
        len,
    };
    let until = GroupTime(rows.now.0.saturating_add(COMPLETED_KEPT_MS));
    let completed = CompletedUpload {
        until,
        reply: reply.clone(),
    };
    let key = rows.side.completed(&rows.row, complete.upload);
    state::store_until(rows.txn, rows.side, key, until, &completed)?;
    Ok(reply)
}
