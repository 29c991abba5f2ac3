//! Checks that the local data of a version has full redundancy, before a remote copy is released.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::{BlobAt, PAGE_MAX};
use enfilade_meta::api::record::{ObjectRecord, Place};
use enfilade_meta::api::root::{LedgerQuery, LedgerRange};
use enfilade_placement::spread::violations;
use enfilade_placement::tolerance::Tolerance;
use enfilade_placement::{BlobId, DriveId, EnclosureState, Volume, VolumeId};
use enfilade_storage_node::api::shape::Shape;

use crate::jobs::{JobError, TaskContext};
use crate::store::tolerance;

/// The most ledger rows that are examined. Those of the volume in question come first.
const LEDGER_ROWS: u32 = 1000;

/// Checks every volume of a version's blobs. A version without local data passes.
///
/// # Errors
/// `Retry` while fragments are missing, which repair ends by itself; `Failed` for a volume that is
/// spread over too few enclosures.
pub(crate) async fn check_redundancy(
    task: &TaskContext,
    at: &ObjectKey,
    record: &ObjectRecord,
) -> Result<(), JobError> {
    if !record.is_local() {
        return Ok(());
    }
    let (mut blobs, mut volumes) = (BTreeSet::new(), BTreeMap::new());
    for BlobAt { blob, .. } in blobs_of(task, at, record).await? {
        if let Place::Striped { extents, .. } = &blob.place
            && let Some(shape) = Shape::of(&blob)
        {
            blobs.insert(blob.id);
            for extent in extents {
                volumes.insert(extent.volume, (shape, extent.first_stripe));
            }
        }
    }
    for (id, stripe) in volumes {
        // Not from the view, which does not follow the members of sealed volumes.
        let found = task.store().metadata.volumes(&[id]).await?;
        let volume = found.iter().find(|volume| volume.id == id);
        let volume = volume.ok_or_else(|| incomplete(id))?;
        check_members(task, volume).await?;
        check_ledger(task, volume, &blobs).await?;
        // An enclosure that has stopped counts as up until its heartbeat is late.
        let path = &task.store().path;
        if !path.is_complete(at, Arc::new(volume.clone()), stripe).await {
            return Err(incomplete(id));
        }
    }
    Ok(())
}

/// All blobs of a version that has local data.
pub(crate) async fn blobs_of(
    task: &TaskContext,
    at: &ObjectKey,
    record: &ObjectRecord,
) -> Result<Vec<BlobAt>, JobError> {
    let (mut all, mut offset) = (Vec::new(), 0);
    if let Some(blobs) = record.content.in_record() {
        for blob in blobs.iter().cloned() {
            let start = offset;
            offset += blob.len;
            all.push(BlobAt {
                offset: start,
                blob,
            });
        }
    }
    let metadata = &task.store().metadata;
    while offset < record.stored_len() {
        let page = metadata.blobs(at, record.content_stamp(), offset, PAGE_MAX as usize);
        let page = page.await?;
        let missing = || JobError::Retry("the location of its blobs has changed".to_owned());
        let last = page.last().ok_or_else(missing)?;
        offset = last.offset + last.blob.len;
        all.extend(page);
    }
    Ok(all)
}

async fn check_members(task: &TaskContext, volume: &Volume) -> Result<(), JobError> {
    let root = task.store().view.wait_fresh().await?;
    let (topology, members) = (&root.topology, &volume.members);
    let is_up = |drive: DriveId| {
        let state = topology.enclosure_of(drive).map(|it| it.state);
        topology.is_present(drive) && state == Some(EnclosureState::Up)
    };
    if volume.vacant() > 0 || !volume.present().all(|(_, drive)| is_up(drive)) {
        return Err(incomplete(volume.id));
    }
    if violations(topology, volume.profile, members).is_empty() {
        return Ok(());
    }
    // The hardware may allow nothing better.
    let best = tolerance::of_kind(&root, &*task.catalog()?, volume.kind()).unwrap_or_default();
    match Tolerance::of(topology, volume.profile, members).covers(best) {
        true => Ok(()),
        false => Err(JobError::Failed(format!(
            "the remote copy stays, because volume {} with the local data spans too few failure \
             domains; see `enfilade rebalance --help`, then repeat the recall",
            volume.id
        ))),
    }
}

/// Checks that no fragment of the blobs is known to be missing or corrupt (PROTOCOLS 22).
async fn check_ledger(
    task: &TaskContext,
    volume: &Volume,
    blobs: &BTreeSet<BlobId>,
) -> Result<(), JobError> {
    let previous = volume.id.get().checked_sub(1);
    let query = LedgerQuery {
        drives: volume.present().map(|(_, drive)| drive).collect(),
        after: previous.map(|id| (VolumeId::new(id), u8::MAX)),
        limit: LEDGER_ROWS,
    };
    let rows = task.store().metadata.ledger_of(query).await?;
    let mut rows = rows.iter().filter(|row| row.volume == volume.id);
    let is_damaged = rows.any(|row| match &row.what {
        LedgerRange::Whole => true,
        LedgerRange::Stripes { blob, .. } => blobs.contains(blob),
    });
    match is_damaged {
        true => Err(incomplete(volume.id)),
        false => Ok(()),
    }
}

fn incomplete(volume: VolumeId) -> JobError {
    JobError::Retry(format!(
        "the remote copy stays until volume {volume} with the local data has all its fragments; \
         see `enfilade status`"
    ))
}
