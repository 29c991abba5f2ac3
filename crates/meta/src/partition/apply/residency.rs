//! Amendments that move a version's data: between its local blobs, and to and from remote copies.
//!
//! These functions change the record only. The caller compares it with the old one, and releases
//! the copies that it no longer lists.

use std::collections::BTreeMap;

use enfilade_placement::{Stamp, UploadId};

use crate::api::command::Refusal;
use crate::api::record::{Blob, Content, ObjectRecord, Place};
use crate::api::residency::{
    COPIES_MAX, CopyState, NewContent, RemoteCopy, RemoteId, Residency, Restore,
};
use crate::partition::keyed::KeyRows;
use crate::partition::part::PartRow;
use crate::partition::state::Owner;
use crate::partition::upload::UploadRow;
use crate::partition::{content, keys};
use crate::rows::RowsError;

use super::abort_upload::remove_upload;

pub(super) fn begin_copy(residency: &mut Residency, new: RemoteCopy) -> Result<(), Refusal> {
    let copies = &mut residency.copies;
    let taken = copies.iter().any(|copy| copy.name == new.name);
    copies.retain(|copy| copy.remote != new.remote || copy.state != CopyState::Pending);
    if taken || new.name.is_empty() || copies.len() >= COPIES_MAX {
        return Err(Refusal::InvalidExtension);
    }
    copies.push(new);
    Ok(())
}

pub(super) fn confirm_copy(
    residency: &mut Residency,
    name: &str,
    at_ms: u64,
) -> Result<(), Refusal> {
    let mut copies = residency.copies.iter_mut();
    let copy = copies.find(|copy| copy.name == name && copy.state == CopyState::Pending);
    let copy = copy.ok_or(Refusal::StaleVersion)?;
    (copy.state, copy.since_ms) = (CopyState::Verified, at_ms);
    let remote = copy.remote;
    let replaced = |copy: &RemoteCopy| copy.remote == remote && copy.state == CopyState::Damaged;
    residency.copies.retain(|copy| !replaced(copy));
    Ok(())
}

pub(super) fn mark_copy(
    residency: &mut Residency,
    name: &str,
    damaged: bool,
    at_ms: u64,
) -> Result<(), Refusal> {
    let mut copies = residency.copies.iter_mut();
    let copy = copies.find(|copy| copy.name == name && copy.state.is_confirmed());
    let copy = copy.ok_or(Refusal::StaleVersion)?;
    let state = match damaged {
        true => CopyState::Damaged,
        false => CopyState::Verified,
    };
    if copy.state != state {
        (copy.state, copy.since_ms) = (state, at_ms);
    }
    Ok(())
}

/// If the storage class loses its last copy, the class becomes that of the remaining data.
pub(super) fn drop_copy(
    residency: &mut Residency,
    record: &ObjectRecord,
    (remote, name): (RemoteId, &str),
    keep: &[RemoteId],
) -> Result<(), Refusal> {
    let mut copies = residency.copies.iter();
    let index = copies.position(|copy| copy.remote == remote && copy.name == name);
    let dropped = residency.copies.remove(index.ok_or(Refusal::StaleVersion)?);
    if dropped.state == CopyState::Pending {
        return Ok(());
    }
    let mut verified = residency.in_state(CopyState::Verified);
    let other = verified.next().map(|copy| copy.remote);
    drop(verified);
    let required = dropped.state == CopyState::Verified && keep.contains(&remote);
    if (other.is_none() && !record.is_local())
        || (required && residency.verified_on(remote).is_none())
    {
        tracing::trace!(target: "guard", "a last or required copy is kept");
        return Err(Refusal::LastCopy);
    }
    let remains = |copy: &RemoteCopy| copy.remote == remote && copy.state.is_confirmed();
    if residency.class == Some(remote) && !residency.copies.iter().any(remains) {
        match record.is_local() {
            true => (residency.class, residency.restore) = (None, None),
            false => residency.class = other,
        }
    }
    Ok(())
}

pub(super) fn restore(
    residency: &mut Residency,
    record: &ObjectRecord,
    restore: Option<Restore>,
) -> Result<(), Refusal> {
    match (record.is_local(), restore) {
        (true, None) => residency.class = None,
        (true, Some(_)) if residency.class.is_none() => return Err(Refusal::InvalidExtension),
        (false, Some(Restore::Until(_))) => return Err(Refusal::InvalidExtension),
        _ => {}
    }
    residency.restore = restore;
    Ok(())
}

/// Releases the local bytes of `old`, and returns the new content.
pub(super) fn drop_local(
    rows: &mut KeyRows<'_, '_>,
    residency: &mut Residency,
    old: &ObjectRecord,
    class: RemoteId,
    keep: &[RemoteId],
) -> Result<Result<Content, Refusal>, RowsError> {
    let mut needed = keep.iter().chain([&class]);
    if needed.any(|remote| residency.verified_on(*remote).is_none()) {
        tracing::trace!(target: "guard", "local data without verified copies is kept");
        return Ok(Err(Refusal::LastCopy));
    }
    rows.remove_content(old)?;
    (residency.class, residency.restore) = (Some(class), None);
    residency.generation = None;
    Ok(Ok(Content::Remote))
}

/// References recalled blobs, and returns the new content. The content gets a new generation,
/// because the rows of an earlier one may still be retained for reads and will then expire.
pub(super) fn attach(
    rows: &mut KeyRows<'_, '_>,
    residency: &mut Residency,
    old: &ObjectRecord,
    new: &NewContent,
    until_ms: Option<u64>,
) -> Result<Result<Content, Refusal>, RowsError> {
    if old.is_local() {
        return Ok(Err(Refusal::InvalidExtension));
    }
    let (blobs, end) = match reference(rows, old.stamp, 0, new)? {
        Ok(referenced) => referenced,
        Err(refusal) => return Ok(Err(refusal)),
    };
    if end != old.stored_len() {
        return Ok(Err(Refusal::InvalidExtension));
    }
    let generation = rows.next_stamp()?;
    residency.generation = Some(generation);
    residency.class = residency.class.filter(|_| until_ms.is_some());
    residency.restore = residency.class.and(until_ms).map(Restore::Until);
    Ok(Ok(content::store(rows.txn, &rows.row, generation, blobs)))
}

/// Replaces the blobs from `offset` on that `new` covers, and returns the new content. It gets a
/// new generation, because reads in flight still use the rows of the old one.
pub(super) fn relocate(
    rows: &mut KeyRows<'_, '_>,
    residency: &mut Residency,
    old: &ObjectRecord,
    offset: u64,
    new: &NewContent,
) -> Result<Result<Content, Refusal>, RowsError> {
    let (added, end) = match reference(rows, old.stamp, offset, new)? {
        Ok(referenced) => referenced,
        Err(refusal) => return Ok(Err(refusal)),
    };
    let mut blobs = content::all(rows.txn, &rows.row, old)?;
    let (Some(first), Some(last)) = (boundary(&blobs, offset), boundary(&blobs, end)) else {
        return Ok(Err(Refusal::InvalidExtension));
    };
    let is_hollow = added.is_empty() || added.iter().any(|blob| blob.len == 0);
    if is_hollow || !crcs_agree(&blobs[first..last], &added) {
        tracing::trace!(target: "guard", "blobs are kept if their replacements differ");
        return Ok(Err(Refusal::InvalidExtension));
    }
    let released: Vec<Blob> = blobs.splice(first..last, added).collect();
    rows.end_generation(old, &released)?;
    let generation = rows.next_stamp()?;
    residency.generation = Some(generation);
    Ok(Ok(content::store(rows.txn, &rows.row, generation, blobs)))
}

/// The position at which each of consecutive blobs ends.
fn ends(blobs: &[Blob]) -> impl Iterator<Item = u64> {
    blobs.iter().scan(0u64, |end, blob| {
        *end = end.saturating_add(blob.len);
        Some(*end)
    })
}

/// The number of blobs before `offset`; `None` if it lies within a blob or beyond the last.
fn boundary(blobs: &[Blob], offset: u64) -> Option<usize> {
    let mut boundaries = std::iter::once(0).chain(ends(blobs));
    boundaries.position(|at| at == offset)
}

/// Whether all old and new blobs that cover the same bytes have the same CRC.
fn crcs_agree(old: &[Blob], new: &[Blob]) -> bool {
    let entry = |(end, blob): (u64, &Blob)| ((end, blob.len), blob.crc64);
    let known: BTreeMap<_, _> = ends(old).zip(old).map(entry).collect();
    let mut new = ends(new).zip(new).map(entry);
    new.all(|(range, crc)| known.get(&range).is_none_or(|old| *old == crc))
}

/// Makes a version the owner of new blobs that begin at `offset`. Returns them and their end.
fn reference(
    rows: &mut KeyRows<'_, '_>,
    stamp: Stamp,
    mut offset: u64,
    new: &NewContent,
) -> Result<Result<(Vec<Blob>, u64), Refusal>, RowsError> {
    let blobs = match new {
        NewContent::Blob { blob, inline } => {
            if blob.place == Place::Inline && inline.len() as u64 != blob.len {
                return Ok(Err(Refusal::InvalidExtension));
            }
            if let Some(refusal) = rows.refuses(blob)? {
                return Ok(Err(refusal));
            }
            rows.reference(blob, inline, Owner::Record { stamp, offset });
            vec![blob.clone()]
        }
        NewContent::Staged(upload) => match take_staged(rows, *upload)? {
            Some(blobs) => blobs,
            None => return Ok(Err(Refusal::NoSuchUpload)),
        },
        NewContent::Blobs(blobs) => {
            for blob in blobs {
                if blob.place == Place::Inline {
                    return Ok(Err(Refusal::InvalidExtension));
                }
                if let Some(refusal) = rows.refuses(blob)? {
                    return Ok(Err(refusal));
                }
                // Referenced at once, so that a blob that is listed twice is refused.
                rows.hand_over(blob, Owner::Record { stamp, offset });
            }
            blobs.clone()
        }
    };
    for blob in &blobs {
        rows.hand_over(blob, Owner::Record { stamp, offset });
        offset = offset.saturating_add(blob.len);
    }
    Ok(Ok((blobs, offset)))
}

/// Removes a staging upload and returns its blobs, which are still referenced.
fn take_staged(
    rows: &mut KeyRows<'_, '_>,
    upload: UploadId,
) -> Result<Option<Vec<Blob>>, RowsError> {
    let row = UploadRow::load(rows.txn, &keys::upload(&rows.row, upload))?;
    let Some(row) = row.filter(|row| row.extensions.is_staging()) else {
        return Ok(None);
    };
    let span = keys::all_parts(&rows.row, upload);
    let parts = PartRow::collect(rows.txn, &span, usize::MAX)?;
    remove_upload(rows, &row)?;
    let blobs = parts.into_iter().map(|(_, part)| part.record.blob);
    Ok(Some(blobs.collect()))
}
