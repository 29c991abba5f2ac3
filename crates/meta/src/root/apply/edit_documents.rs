//! Creates, replaces and deletes documents.

use bytes::Bytes;
use enfilade_placement::BucketId;

use crate::api::command::Versioning;
use crate::api::document::{
    BODY_MAX, CLUSTER_RESERVE, Document, DocumentEdit, DocumentKey, NAME_MAX, NAS_ATTACHMENT,
    OBJECT_LOCK, Scope, TOTAL_MAX,
};
use crate::api::root::{Bucket, RootRefusal, RootReply};
use crate::root::documents::{self, DocumentRow, HISTORY_MAX, size};
use crate::root::keys::{self, Kind};
use crate::root::state::{ApplyError, State, not_found};
use crate::rows::{RowsError, Table};
use crate::typed;

/// All conditions refer to the state before the command.
pub(super) fn apply(
    state: &mut State<'_, '_>,
    edits: &[DocumentEdit],
    expected: Option<u64>,
) -> Result<RootReply, ApplyError> {
    let before = documents::totals(state.rows())?;
    if expected.is_some_and(|expected| expected != before.revision) {
        return Err(RootRefusal::StaleDocument.into());
    }
    for edit in edits {
        check_revision(state, edit)?;
        check_bucket(state, edit)?;
    }
    write_all(state, edits)?;
    Ok(RootReply::Done)
}

/// Writes documents within the size limits. An edit that frees space is always within the total.
pub(super) fn write_all(
    state: &mut State<'_, '_>,
    edits: &[DocumentEdit],
) -> Result<(), ApplyError> {
    let limit = |text: String| Err(RootRefusal::DocumentLimit(text).into());
    let before = documents::totals(state.rows())?.bytes;
    for DocumentEdit { key, body, .. } in edits {
        if key.kind.len().max(key.name.len()) > NAME_MAX {
            return limit(format!("a name is longer than {NAME_MAX} bytes"));
        }
        if body.as_ref().is_some_and(|body| body.len() > BODY_MAX) {
            let kind = &key.kind;
            return limit(format!("the {kind} is larger than {BODY_MAX} bytes"));
        }
        write(state, key, body.clone())?;
    }
    let max = match edits.iter().all(|edit| edit.key.scope == Scope::Cluster) {
        true => TOTAL_MAX,
        false => TOTAL_MAX - CLUSTER_RESERVE,
    };
    if documents::totals(state.rows())?.bytes > max.max(before) {
        return limit(format!(
            "all users, policies and bucket settings together would exceed {max} bytes"
        ));
    }
    Ok(())
}

/// Deletes all documents of a bucket.
pub(super) fn delete_of_bucket(state: &mut State<'_, '_>, id: BucketId) -> Result<(), RowsError> {
    let span = keys::documents_of(Scope::Bucket(id));
    for (_, row) in typed::collect::<DocumentRow>(state.rows(), Table::Root, &span, usize::MAX)? {
        write(state, &row.key, None)?;
    }
    Ok(())
}

/// Refuses if a document of the bucket requires versioning.
pub(super) fn check_may_suspend(state: &State<'_, '_>, id: BucketId) -> Result<(), ApplyError> {
    for kind in [OBJECT_LOCK, NAS_ATTACHMENT] {
        if documents::get(state.rows(), &DocumentKey::bucket(id, kind))?.is_some() {
            return Err(needs_versioning(kind));
        }
    }
    Ok(())
}

fn needs_versioning(kind: &str) -> ApplyError {
    match kind {
        OBJECT_LOCK => RootRefusal::ObjectLockNeedsVersioning.into(),
        _ => RootRefusal::Unfit("the bucket of a NAS volume needs versioning".to_owned()).into(),
    }
}

fn check_revision(state: &State<'_, '_>, edit: &DocumentEdit) -> Result<(), ApplyError> {
    let Some(expected) = edit.expected else {
        return Ok(());
    };
    let current = documents::get(state.rows(), &edit.key)?;
    if current.map_or(0, |document| document.revision) != expected {
        return Err(RootRefusal::StaleDocument.into());
    }
    Ok(())
}

fn check_bucket(state: &State<'_, '_>, edit: &DocumentEdit) -> Result<(), ApplyError> {
    let Scope::Bucket(id) = edit.key.scope else {
        return Ok(());
    };
    let bucket = state.load::<Bucket>(&keys::bucket(id))?;
    let bucket = bucket.ok_or_else(|| not_found(format!("bucket: {id}")))?;
    let is_versioned = bucket.versioning == Versioning::Enabled && bucket.pending.is_none();
    match (edit.key.kind.as_str(), &edit.body) {
        (OBJECT_LOCK, None) => {
            Err(RootRefusal::Unfit("object lock cannot be disabled".to_owned()).into())
        }
        (kind @ (OBJECT_LOCK | NAS_ATTACHMENT), Some(_)) if !is_versioned => {
            Err(needs_versioning(kind))
        }
        _ => Ok(()),
    }
}

/// Writes or deletes one document under the next revision, and records the change.
fn write(
    state: &mut State<'_, '_>,
    key: &DocumentKey,
    body: Option<Bytes>,
) -> Result<(), RowsError> {
    let old = documents::get(state.rows(), key)?;
    if old.is_none() && body.is_none() {
        return Ok(());
    }
    let mut totals = documents::totals(state.rows())?;
    let revision = totals.revision + 1;
    totals.revision = revision;
    totals.bytes -= old.map_or(0, |old| size(key, &old.body));
    match body {
        Some(body) => {
            totals.bytes += size(key, &body);
            let row = DocumentRow {
                key: key.clone(),
                document: Document { revision, body },
            };
            state.set(keys::document(key), &row)?;
        }
        None => state.unset(keys::document(key))?,
    }
    state.set(keys::document_change(revision), key)?;
    state.unset(keys::document_change(revision.saturating_sub(HISTORY_MAX)))?;
    state.set(keys::single(Kind::DocumentTotals), &totals)
}
