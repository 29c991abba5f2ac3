//! Writes an object.

use crate::api::command::{Conditions, KeyReply, NewObject, Outcome, Refusal, Versioning};
use crate::api::extension::Extensions;
use crate::api::record::{ObjectRecord, VersionKind};
use crate::partition::content;
use crate::partition::keyed::KeyRows;
use crate::partition::state::Owner;
use crate::rows::RowsError;

use super::{fails, locked};

pub(super) fn apply(
    rows: &mut KeyRows<'_, '_>,
    object: &NewObject,
    conditions: &Conditions,
    extensions: &Extensions,
) -> Result<Outcome, RowsError> {
    let len = match (
        extensions.compressed(),
        extensions.decrypted_len(object.blob.len),
    ) {
        (None, len) => len,
        (Some(compressed), len) if compressed.describes_blob(len) => compressed.len,
        (Some(_), _) => return Ok(Err(Refusal::InvalidExtension)),
    };
    let latest = rows.latest()?;
    if let Some(refusal) = fails(conditions, latest.as_ref()) {
        return Ok(Err(refusal));
    }
    if let Some(refusal) = rows.refuses(&object.blob)? {
        return Ok(Err(refusal));
    }
    if let Err(refusal) = make_room(rows, latest.as_ref(), object.modified_ms)? {
        return Ok(Err(refusal));
    }
    let stamp = rows.next_stamp()?;
    let owner = Owner::Record { stamp, offset: 0 };
    rows.reference(&object.blob, &object.inline, owner);
    let content = content::store(rows.txn, &rows.row, stamp, vec![object.blob.clone()]);
    let record = ObjectRecord {
        stamp,
        kind: VersionKind::Object,
        null_version: rows.settings.versioning != Versioning::Enabled,
        len,
        etag: object.etag.clone(),
        modified_ms: object.modified_ms,
        attributes: object.attributes.clone(),
        checksum: object.checksum.clone(),
        parts: Vec::new(),
        content: content.extended(0, extensions.clone()),
    };
    rows.put_latest(&record);
    rows.wrote(&record);
    let versioned = rows.settings.versioning == Versioning::Enabled;
    Ok(Ok(KeyReply::Put { stamp, versioned }))
}

/// Prepares for a new current version. Depending on the versioning mode, the current version
/// becomes noncurrent or the `null` version is deleted.
pub(super) fn make_room(
    rows: &mut KeyRows<'_, '_>,
    latest: Option<&ObjectRecord>,
    at_ms: u64,
) -> Result<Result<(), Refusal>, RowsError> {
    let replaces = rows.settings.versioning != Versioning::Enabled;
    match latest {
        Some(latest) if replaces && latest.null_version => {
            if locked(latest, at_ms, false) {
                tracing::trace!(target: "guard", "a locked version is not overwritten");
                return Ok(Err(Refusal::Locked));
            }
            rows.remove_latest(latest)?;
            return Ok(Ok(()));
        }
        Some(latest) => rows.shelve(latest)?,
        None => {}
    }
    if replaces && let Some(null) = rows.older_null()? {
        if locked(&null, at_ms, false) {
            return Ok(Err(Refusal::Locked));
        }
        rows.remove_older(&null)?;
    }
    Ok(Ok(()))
}
