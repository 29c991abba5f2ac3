//! Writes the stored bytes of a remote version to new blobs and attaches them to its record.

use std::sync::Arc;

use enfilade_meta::api::command::KeyOp;
use enfilade_meta::api::extension::{Amendment, Extension, NewContent};
use enfilade_meta::api::query::FetchedObject;
use enfilade_meta::api::record::{Attributes, ObjectRecord, PartRecord};
use enfilade_meta::api::residency::CopyState;
use enfilade_placement::{RequestId, UploadId, VolumeKind};

use super::archive::{await_online, needs_restore};
use super::estimate;
use super::members::{Payment, download_together};
use super::place::{Version, refused};
use crate::jobs::JobError;
use crate::jobs::relocation::{
    BLOB_MIN, PARTS_MAX, Redundancy, Relocation, relocation_failed, staged_parts,
};
use crate::path::settings::PathSettings;
use crate::path::types::{ReadStream, TierError};
use crate::store::targets::Route;
use crate::store::tier::format::crc64;
use crate::store::tier::pack;
use crate::store::tier::patience::PATIENCE;
use crate::store::tier::read::{first_copy, open_member, read_patiently, report};
use crate::store::tier::shared::Members;
use crate::store::{StoreError, class};

/// The longest blob: the largest PUT, with room for its frames.
const BLOB_MAX: u64 = 6 << 30;

/// Longer parts are divided, because a crash loses the blob that is being written.
const BLOB_STEP: u64 = 64 << 20;

/// Gives a version local data, until `until_ms` or for good. `false` if the version was deleted or
/// recalled by another job meanwhile, or if it needed another class first.
pub(super) async fn recall(
    version: &Version<'_>,
    found: FetchedObject,
    until_ms: Option<u64>,
) -> Result<bool, JobError> {
    let store = version.task.store();
    let extensions = found.record.extensions();
    let storage = class::of_rewrite(store, version.bucket, extensions)?;
    if storage.class.name != extensions.class_name() {
        // The class is recorded first, so that local data is never in another one.
        let change = Amendment::Extension(Extension::Class(storage.class));
        version.amend(&found.record, change).await?;
        return Ok(false);
    }
    let copies = found.record.residency().copies.iter();
    let skipped = copies.filter(|copy| copy.state != CopyState::Pending);
    let skipped: Option<Vec<_>> = skipped.map(|copy| version.skips(copy.remote)).collect();
    if let Some(error) = skipped.and_then(|mut errors| errors.pop()) {
        return Err(error);
    }
    let (lens, len) = (blob_lens(&found.record), found.record.stored_len());
    let redundancy = redundancy(version, &found.record, storage.kind)?;
    let upload = upload_id(version, &found.record, redundancy);
    let staged = staged_parts(version.task, &version.at, upload, &lens).await?;
    let start: u64 = lens[..staged].iter().sum();
    let (task, record) = (version.task, &found.record);
    let kind = storage
        .kind
        .unwrap_or(task.catalog()?.default_class().kind());
    let on_drives = if is_inline(record) { 0 } else { len - start };
    let room = task
        .find_room(kind, on_drives, needs_restore(task, record))
        .await?;
    match await_online(task, record).await {
        Err(error @ JobError::Waiting(_)) => {
            room.keep();
            return Err(error);
        }
        result => result?,
    }
    let blobs = (lens, staged);
    let is_attached = download(version, found, (redundancy, upload), blobs, until_ms).await?;
    room.fill();
    Ok(is_attached)
}

/// Writes the blobs with these lengths, apart from those that are staged, and attaches them.
async fn download(
    version: &Version<'_>,
    found: FetchedObject,
    (redundancy, upload): (Redundancy, UploadId),
    (lens, staged): (Vec<u64>, usize),
    until_ms: Option<u64>,
) -> Result<bool, JobError> {
    let (start, len) = (lens[..staged].iter().sum(), found.record.stored_len());
    let relocation = Relocation::begin(version.task, &version.at, redundancy, len - start).await;
    let mut relocation = relocation.map_err(failed)?;
    let resumes = !is_adopted(&found.record);
    let mut hold = None;
    let (mut source, _memory) = match read_member(version, &found.record).await? {
        Some((source, member)) => (source, Some(member)),
        None => {
            let (store, patience) = (version.task.store(), Some(PATIENCE));
            if let Some(copy) = first_copy(store, &found.record) {
                let charge = |_: &_| estimate::download(&copy, len - start);
                hold = Some(version.task.afford(copy.remote, charge).await?);
            }
            (
                read_patiently(store, &version.at, found, start..len, patience).await?,
                None,
            )
        }
    };
    let result = if lens.len() <= 1 {
        let (blob, inline) = (relocation.write(&mut source, len, None).await).map_err(failed)?;
        attach(version, NewContent::Blob { blob, inline }, until_ms).await
    } else {
        match stage(version, relocation, source, upload, (&lens, staged)).await {
            Ok(()) => attach(version, NewContent::Staged(upload), until_ms).await,
            Err(error) => Err(error),
        }
    };
    let is_abandoned = match &result {
        Ok(is_attached) => !is_attached,
        Err(JobError::Failed(_)) => true,
        Err(JobError::Interrupted) => false,
        // The next attempt continues with the parts, if it can.
        Err(_) => !resumes,
    };
    if lens.len() > 1 && is_abandoned {
        // Refused if the attachment took effect after all.
        let _outcome = version.write(None, KeyOp::AbortUpload { upload }).await?;
    }
    if let (Ok(_), Some(hold)) = (&result, hold) {
        hold.finish();
    }
    result
}

/// Reads a member of a pack together with the others that the task recalls. `None` if the version
/// is to be read alone, which also tries its other copies and reports damage.
async fn read_member(
    version: &Version<'_>,
    record: &ObjectRecord,
) -> Result<Option<(ReadStream, Arc<Members>)>, JobError> {
    let (store, len) = (version.task.store(), record.stored_len());
    // An empty version needs no download, so nothing has restored its pack from an archive.
    let copy = first_copy(store, record).filter(|it| it.state == CopyState::Verified && len > 0);
    let Some((copy, (pack, slot))) = copy
        .as_ref()
        .and_then(|it| Some((it, pack::member(&it.name)?)))
    else {
        return Ok(None);
    };
    match download_together(version.task, copy.remote, (pack, slot), Payment::Due).await? {
        Ok(members) => {
            let chunk = members.chunks.get(&slot).cloned();
            let source = chunk.and_then(|chunk| open_member(store, &copy.name, len, chunk));
            Ok(source.map(|source| (source, members)))
        }
        Err(TierError::Damaged(_)) => Ok(None),
        Err(error) if record.residency().copies.len() == 1 => {
            Err(report(store, copy.remote, &version.at, error).into())
        }
        Err(_) => Ok(None),
    }
}

fn is_inline(record: &ObjectRecord) -> bool {
    record.stored_len() <= PathSettings::default().inline_limit
}

fn is_adopted(record: &ObjectRecord) -> bool {
    record.residency().in_state(CopyState::Source).count() > 0
}

/// The id of the staging upload. It is the same in each attempt of a job, unless the data comes
/// from an adopted bucket: only the end of a whole read shows that its first parts were right.
fn upload_id(version: &Version<'_>, record: &ObjectRecord, redundancy: Redundancy) -> UploadId {
    if is_adopted(record) {
        return UploadId::new(version.task.store().env.random.next_u128());
    }
    let (class, is_full) = (
        record.extensions().class_name(),
        matches!(redundancy, Redundancy::Full(_)),
    );
    let purpose = crc64(&[
        &version.task.id().0.to_be_bytes(),
        class.as_bytes(),
        &[is_full.into()],
    ]);
    UploadId::new(u128::from(purpose) << 64 | u128::from(record.stamp.get()))
}

/// A recall after which a remote copy is released needs full redundancy, unless the data is stored
/// with its record.
fn redundancy(
    version: &Version<'_>,
    record: &ObjectRecord,
    kind: Option<VolumeKind>,
) -> Result<Redundancy, JobError> {
    if is_inline(record) || !(is_adopted(record) || version.leaves_tier) {
        return Ok(Redundancy::Ordinary(kind));
    }
    let to = kind.unwrap_or(version.task.catalog()?.default_class().kind());
    Ok(Redundancy::Full(Route { from: None, to }))
}

fn failed(error: StoreError) -> JobError {
    relocation_failed("failed to recall", error)
}

/// The lengths of the new blobs: one for each part, for several that are short, or for a piece of a
/// long one. Only an adopted object can be too large for one blob per part.
fn blob_lens(record: &ObjectRecord) -> Vec<u64> {
    let (mut lens, total) = (record.stored_parts(), record.stored_len());
    lens.retain(|len| *len > 0);
    lens.dedup_by(|next, blob| {
        let is_short = *blob < BLOB_MIN;
        if is_short {
            *blob += *next;
        }
        is_short
    });
    let count = |len: u64| len.div_ceil(BLOB_STEP);
    if lens.iter().map(|len| count(*len)).sum::<u64>() <= PARTS_MAX {
        let pieces = |len| (0..count(len)).map(move |index| (len + index) / count(len));
        return lens.into_iter().flat_map(pieces).collect();
    }
    if lens.iter().all(|len| *len <= BLOB_MAX) {
        return lens;
    }
    let step = total.div_ceil(PARTS_MAX).max(1 << 30);
    let starts = (0..total.div_ceil(step)).map(|index| index * step);
    starts.map(|start| step.min(total - start)).collect()
}

/// Writes the blobs as the parts of an internal upload, so that each is referenced as soon as
/// it is complete (PROTOCOLS 19).
async fn stage(
    version: &Version<'_>,
    mut relocation: Relocation<'_>,
    mut source: ReadStream,
    upload: UploadId,
    (lens, staged): (&[u64], usize),
) -> Result<(), JobError> {
    let create = KeyOp::CreateUpload {
        upload,
        created_ms: version.task.now_ms(),
        attributes: Attributes::default(),
        checksum: None,
    };
    let create = create.with([Extension::Staging].into_iter().collect());
    version.write(None, create).await?.map_err(refused)?;
    for (number, len) in (1..=u16::MAX).zip(lens).skip(staged) {
        let written = relocation.write(&mut source, *len, Some((upload, number)));
        let (blob, inline) = written.await.map_err(failed)?;
        let part = PartRecord {
            number,
            etag: String::new(),
            modified_ms: version.task.now_ms(),
            checksum: None,
            blob: blob.clone(),
        };
        let put = KeyOp::PutPart {
            upload,
            part,
            inline,
        };
        let request = Some(RequestId::new(blob.id.get()));
        version.write(request, put).await?.map_err(refused)?;
        version.task.store().path.committed(&blob);
    }
    Ok(())
}

/// Attaches the content to the latest revision of the version, unless that has local data.
async fn attach(
    version: &Version<'_>,
    content: NewContent,
    until_ms: Option<u64>,
) -> Result<bool, JobError> {
    let op = |record: &ObjectRecord| {
        (!record.is_local()).then(|| Amendment::Attach {
            content: content.clone(),
            until_ms: until_ms.filter(|_| record.residency().class.is_some()),
        })
    };
    version.install(&content, None, op).await
}
