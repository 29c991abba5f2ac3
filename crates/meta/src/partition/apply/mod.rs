//! Partition command handlers, one file per command.

pub(super) mod abort_upload;
pub(super) mod ack_garbage;
pub(super) mod amend;
pub(super) mod bucket;
pub(super) mod complete_upload;
pub(super) mod condemn;
pub(super) mod create_upload;
pub(super) mod delete;
mod expire;
mod import;
mod publish;
pub(super) mod put;
pub(super) mod put_part;
mod residency;
pub(super) mod skip_stamps;
pub(super) mod split;
pub(super) mod tick;

use crate::api::command::{Conditions, ETags, KeyOp, Outcome, Refusal};
use crate::api::extension::Extensions;
use crate::api::record::{ObjectRecord, UploadRecord};
use crate::partition::keyed::KeyRows;
use crate::partition::tasks;
use crate::rows::RowsError;

/// Dispatches a single-key operation. After a refusal the caller discards all writes.
pub(super) fn key(rows: &mut KeyRows<'_, '_>, op: &KeyOp) -> Result<Outcome, RowsError> {
    let op = match op {
        KeyOp::Fenced { job, fence, .. } if !tasks::holds(rows.txn, rows.side, *job, *fence)? => {
            return Ok(Err(Refusal::LeaseLost));
        }
        KeyOp::Fenced { op, .. } => op,
        op => op,
    };
    if let Some(stamp) = op.expected_newest() {
        let is_newest = match rows.latest()? {
            Some(latest) => latest.stamp == stamp,
            None => rows.older(stamp)?.is_some() && rows.is_newest(stamp)?,
        };
        if !is_newest {
            return Ok(Err(Refusal::PreconditionFailed));
        }
    }
    let KeyOp::Publish { op, messages } = op else {
        return change(rows, op);
    };
    let outcome = change(rows, op)?;
    if outcome.is_ok() {
        publish::apply(rows, messages)?;
    }
    Ok(outcome)
}

/// Dispatches an operation without its fence and messages.
fn change(rows: &mut KeyRows<'_, '_>, op: &KeyOp) -> Result<Outcome, RowsError> {
    match op {
        KeyOp::Fenced { .. } | KeyOp::Publish { .. } => Ok(Err(Refusal::InvalidExtension)),
        KeyOp::Extended { op, extensions } => write(rows, op, extensions),
        KeyOp::Put { .. }
        | KeyOp::CreateUpload { .. }
        | KeyOp::PutPart { .. }
        | KeyOp::CompleteUpload { .. }
        | KeyOp::Delete { version: None, .. } => write(rows, op, Extensions::none()),
        KeyOp::Delete {
            version: Some(version),
            conditions,
            modified_ms,
        } => delete::version(rows, *version, conditions, *modified_ms, false),
        KeyOp::DeleteBypassingGovernance {
            version,
            conditions,
            modified_ms,
        } => delete::version(rows, *version, conditions, *modified_ms, true),
        KeyOp::AbortUpload { upload } => abort_upload::apply(rows, *upload),
        KeyOp::Condemn { blob } => condemn::apply(rows, *blob),
        KeyOp::Amend {
            stamp,
            revision,
            at_ms,
            change,
        } => amend::apply(rows, (*stamp, *revision), *at_ms, change),
        KeyOp::Expire {
            stamp,
            revision,
            at_ms,
            position,
        } => expire::apply(rows, (*stamp, *revision), *at_ms, *position),
        KeyOp::Import { record, placement } => import::apply(rows, record, *placement),
    }
}

/// Dispatches the operations that take extensions.
fn write(
    rows: &mut KeyRows<'_, '_>,
    op: &KeyOp,
    extensions: &Extensions,
) -> Result<Outcome, RowsError> {
    let compressed = extensions.compressed();
    let writes_blob = matches!(op, KeyOp::Put { .. } | KeyOp::PutPart { .. });
    if (extensions.is_staging() && !matches!(op, KeyOp::CreateUpload { .. }))
        || (compressed.is_some() && !writes_blob)
        || extensions.extracted().is_some()
    {
        return Ok(Err(Refusal::InvalidExtension));
    }
    match op {
        KeyOp::Delete {
            version: None,
            conditions,
            modified_ms,
        } if extensions.encryption().is_none() && extensions.acl().is_none() => {
            delete::key(rows, conditions, *modified_ms, extensions)
        }
        KeyOp::Put { object, conditions } => put::apply(rows, object, conditions, extensions),
        KeyOp::CreateUpload {
            upload,
            created_ms,
            attributes,
            checksum,
        } => {
            let record = UploadRecord {
                id: *upload,
                created_ms: *created_ms,
                attributes: attributes.clone(),
                checksum: *checksum,
            };
            create_upload::apply(rows, record, extensions.clone())
        }
        KeyOp::PutPart {
            upload,
            part,
            inline,
        } if extensions.has_only_compression() => {
            put_part::apply(rows, *upload, part, inline, compressed)
        }
        KeyOp::CompleteUpload {
            upload,
            parts,
            etag,
            checksum,
            modified_ms,
            conditions,
        } => {
            let complete = complete_upload::Completion {
                upload: *upload,
                parts,
                etag,
                checksum: checksum.as_ref(),
                modified_ms: *modified_ms,
                conditions,
                extensions,
            };
            complete_upload::apply(rows, &complete)
        }
        _ => Ok(Err(Refusal::InvalidExtension)),
    }
}

/// Evaluates preconditions against the current object. Returns the refusal if they fail.
fn fails(conditions: &Conditions, current: Option<&ObjectRecord>) -> Option<Refusal> {
    let names = |etags: &ETags, current: &ObjectRecord| match etags {
        ETags::Any => true,
        ETags::Newest(stamp) => *stamp == current.stamp,
        ETags::These(etags) => etags.contains(&current.etag),
    };
    match (&conditions.if_match, current) {
        // The dispatcher has checked it.
        (Some(ETags::Newest(_)), _) => {}
        (Some(_), None) => return Some(Refusal::NoSuchKey),
        (Some(etags), Some(current)) if !names(etags, current) => {
            return Some(Refusal::PreconditionFailed);
        }
        _ => {}
    }
    match (&conditions.if_none_match, current) {
        (Some(etags), Some(current)) if names(etags, current) => Some(Refusal::PreconditionFailed),
        _ => None,
    }
}

/// Whether object lock protects a version at `at_ms`, the gateway's wall time in milliseconds of
/// Unix time.
const fn locked(record: &ObjectRecord, at_ms: u64, bypass_governance: bool) -> bool {
    let lock = &record.attributes.lock;
    let retained = match lock.retain_until {
        Some((until_ms, compliance)) => until_ms > at_ms && (compliance || !bypass_governance),
        None => false,
    };
    retained || lock.legal_hold
}
