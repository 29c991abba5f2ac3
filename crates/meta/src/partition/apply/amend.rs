//! Changes a version in place, by compare-and-set on its revision.

use enfilade_placement::Stamp;

use crate::api::command::{KeyReply, Outcome, Refusal, Versioning};
use crate::api::extension::{Amendment, Extension, Extensions, KeySource};
use crate::api::extracted::{EXTRACTED_MAX, Extracted};
use crate::api::record::{Lock, ObjectRecord, VersionKind};
use crate::api::residency::{CopyState, RemoteCopy, Residency};
use crate::partition::keyed::KeyRows;
use crate::rows::RowsError;

use super::residency::{self as moves, attach, drop_local, relocate};
use super::{fails, locked};

pub(super) fn apply(
    rows: &mut KeyRows<'_, '_>,
    (stamp, revision): (Stamp, u64),
    at_ms: u64,
    change: &Amendment,
) -> Result<Outcome, RowsError> {
    let latest = rows.latest()?.filter(|latest| latest.stamp == stamp);
    let in_latest = latest.is_some();
    let found = match latest {
        Some(latest) => Some(latest),
        None => rows.older(stamp)?,
    };
    let Some(old) = found.filter(|record| record.revision() == revision) else {
        return Ok(Err(Refusal::StaleVersion));
    };
    let for_markers = matches!(
        change,
        Amendment::Replication { .. } | Amendment::DropCopy { .. }
    );
    if old.kind == VersionKind::DeleteMarker && !for_markers {
        return Ok(Err(Refusal::NoSuchKey));
    }
    let in_position = match change {
        Amendment::Replace { .. } => in_latest && rows.settings.versioning == Versioning::Off,
        Amendment::ConfirmCopy { current, .. } => *current == in_latest,
        _ => true,
    };
    if !in_position {
        return Ok(Err(Refusal::StaleVersion));
    }
    let (mut new, mut residency) = (old.clone(), old.residency().clone());
    let extensions = match amend(&mut new, &mut residency, at_ms, change) {
        Ok(set) if set.same_framing(old.extensions()) && !set.is_staging() => set,
        Ok(_) => return Ok(Err(Refusal::InvalidExtension)),
        Err(refusal) => return Ok(Err(refusal)),
    };
    let content = match change {
        Amendment::DropLocal { class, keep } => {
            drop_local(rows, &mut residency, &old, *class, keep)?
        }
        Amendment::Migrate { class, keep } => {
            rows.is_migration = true;
            drop_local(rows, &mut residency, &old, *class, keep)?
        }
        Amendment::ChangeTier { class, keep } => {
            let left = residency.class;
            let left = left.filter(|left| left != class && !keep.contains(left));
            let copies = &mut residency.copies;
            copies.retain(|copy| Some(copy.remote) != left || !copy.state.is_confirmed());
            drop_local(rows, &mut residency, &old, *class, keep)?
        }
        Amendment::Attach { content, until_ms } => {
            attach(rows, &mut residency, &old, content, *until_ms)?
        }
        Amendment::Relocate { offset, content }
        | Amendment::Reclassify {
            offset, content, ..
        } => relocate(rows, &mut residency, &old, *offset, content)?,
        _ => Ok(new.content),
    };
    let revision = revision + u64::from(!matches!(change, Amendment::Extracted(_)));
    new.content = match content {
        Ok(content) => content.resident(revision, extensions, residency),
        Err(refusal) => return Ok(Err(refusal)),
    };
    rows.rewrite(&old, &new, in_latest)?;
    rows.wrote(&new);
    Ok(Ok(KeyReply::Done))
}

/// Changes the record's own fields and its residency, and returns its new extensions.
fn amend(
    record: &mut ObjectRecord,
    residency: &mut Residency,
    at_ms: u64,
    change: &Amendment,
) -> Result<Extensions, Refusal> {
    let mut result = record.extensions().clone();
    match change {
        Amendment::Tags(tags) => record.attributes.tags.clone_from(tags),
        Amendment::DatedTags { tags, changed_ms } => {
            record.attributes.tags.clone_from(tags);
            result.set_tagged_ms(Some(*changed_ms));
        }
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
        Amendment::Extension(Extension::Extracted(_)) => return Err(Refusal::InvalidExtension),
        Amendment::Extracted(Some(extracted)) if !may_extract(record, extracted) => {
            return Err(Refusal::InvalidExtension);
        }
        Amendment::Extracted(extracted) => result.set_extracted(extracted.clone()),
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
            result.set_extracted(record.extensions().extracted().cloned());
            if let Some(compressed) = record.extensions().compressed() {
                result.set(Extension::Compressed(compressed.clone()));
            }
        }
        Amendment::BeginCopy { remote, name } => {
            let copy = RemoteCopy {
                remote: *remote,
                name: name.clone(),
                state: CopyState::Pending,
                since_ms: at_ms,
            };
            moves::begin_copy(residency, copy)?;
        }
        Amendment::ConfirmCopy { name, .. } => moves::confirm_copy(residency, name, at_ms)?,
        Amendment::MarkCopy { name, damaged } => {
            moves::mark_copy(residency, name, *damaged, at_ms)?;
        }
        Amendment::DropCopy { remote, name, keep } => {
            moves::drop_copy(residency, record, (*remote, name), keep)?;
        }
        Amendment::Restore(restore) => moves::restore(residency, record, *restore)?,
        Amendment::Accessed => residency.accessed_ms = residency.accessed_ms.max(at_ms),
        Amendment::Replication { remote, state } => residency.set_replication(*remote, *state),
        Amendment::Reclassify { class, .. } => result.set_class(class.clone()),
        // The caller applies these, because they change other rows too.
        Amendment::DropLocal { .. }
        | Amendment::Migrate { .. }
        | Amendment::ChangeTier { .. }
        | Amendment::Attach { .. }
        | Amendment::Relocate { .. } => {}
    }
    Ok(result)
}

/// Whether the fields are within their size limit, and reveal nothing about an SSE-C version.
fn may_extract(record: &ObjectRecord, extracted: &Extracted) -> bool {
    let encryption = record.extensions().encryption();
    extracted.weight() <= EXTRACTED_MAX
        && encryption.is_none_or(|encryption| encryption.source != KeySource::Customer)
}

/// Whether S3's rules allow replacing the retention with `new`.
fn may_retain(lock: &Lock, new: Option<(u64, bool)>, bypass_governance: bool, at_ms: u64) -> bool {
    let Some((until_ms, compliance)) = lock.retain_until.filter(|(until, _)| *until > at_ms) else {
        return true;
    };
    let extends = new.is_some_and(|(new_ms, mode)| new_ms >= until_ms && mode == compliance);
    extends || (bypass_governance && !compliance)
}
