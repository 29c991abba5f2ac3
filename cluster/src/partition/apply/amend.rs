//! Changes a version's metadata in place, by compare-and-set on its revision.

use enfilade_placement::Stamp;

use crate::api::command::{KeyReply, Outcome, Refusal, Versioning};
use crate::api::extension::{Amendment, Extensions};
use crate::api::record::{Lock, ObjectRecord, VersionKind};
use crate::partition::keyed::KeyRows;
use crate::partition::keys;
use crate::rows::{RowsError, Table};
use crate::typed;

use super::{fails, locked};

/// Blobs, lengths and usage are unchanged, so only the record's row is rewritten.
pub(super) fn apply(
    rows: &mut KeyRows<'_, '_>,
    (stamp, revision): (Stamp, u64),
    at_ms: u64,
    change: &Amendment,
) -> Result<Outcome, RowsError> {
    let latest = rows.latest()?.filter(|latest| latest.stamp == stamp);
    let replaceable = latest.is_some() && rows.settings.versioning == Versioning::Off;
    let (table, key, found) = match latest {
        Some(latest) => (Table::Latest, keys::latest(&rows.row), Some(latest)),
        None => {
            let key = keys::version(&rows.row, stamp);
            (Table::Versions, key, rows.older(stamp)?)
        }
    };
    let Some(mut record) = found.filter(|record| record.revision() == revision) else {
        return Ok(Err(Refusal::StaleVersion));
    };
    if record.kind == VersionKind::DeleteMarker {
        return Ok(Err(Refusal::NoSuchKey));
    }
    if matches!(change, Amendment::Replace { .. }) && !replaceable {
        return Ok(Err(Refusal::StaleVersion));
    }
    let extensions = match amend(&mut record, at_ms, change) {
        Ok(extensions) if extensions.same_framing(record.extensions()) => extensions,
        Ok(_) => return Ok(Err(Refusal::InvalidExtension)),
        Err(refusal) => return Ok(Err(refusal)),
    };
    record.content = record.content.extended(revision + 1, extensions);
    typed::store(rows.txn, table, key, &record);
    Ok(Ok(KeyReply::Done))
}

/// Changes the record's own fields and returns its new extensions.
fn amend(record: &mut ObjectRecord, at_ms: u64, change: &Amendment) -> Result<Extensions, Refusal> {
    let mut result = record.extensions().clone();
    match change {
        Amendment::Tags(tags) => record.attributes.tags.clone_from(tags),
        Amendment::LegalHold(on) => record.attributes.lock.legal_hold = *on,
        Amendment::Retention {
            retain_until,
            bypass_governance,
        } => {
            let lock = &mut record.attributes.lock;
            if !may_retain(lock, *retain_until, *bypass_governance, at_ms) {
                return Err(Refusal::Locked);
            }
            lock.retain_until = *retain_until;
        }
        Amendment::Extension(extension) => result.set(extension.clone()),
        Amendment::Replace {
            attributes,
            extensions,
            conditions,
        } => {
            if let Some(refusal) = fails(conditions, Some(record)) {
                return Err(refusal);
            }
            if locked(record, at_ms, false) {
                return Err(Refusal::Locked);
            }
            record.attributes.clone_from(attributes);
            record.modified_ms = at_ms;
            result.clone_from(extensions);
        }
    }
    Ok(result)
}

/// Whether S3's rules allow replacing the retention with `new`.
fn may_retain(lock: &Lock, new: Option<(u64, bool)>, bypass_governance: bool, at_ms: u64) -> bool {
    let Some((until_ms, compliance)) = lock.retain_until.filter(|(until, _)| *until > at_ms) else {
        return true;
    };
    let extends = new.is_some_and(|(new_ms, mode)| new_ms >= until_ms && mode == compliance);
    extends || (bypass_governance && !compliance)
}
