//! The job that replaces blobs which are corrupt beyond their parity from a tier.
//!
//! The version keeps its local data throughout, so locks and pins are no obstacle, and only the
//! bytes of those blobs are downloaded. Nodes close the ledger's rows once the old blobs are dead.

use std::collections::BTreeSet;

use enfilade_meta::api::damage::{rows_of, unreadable_blobs};
use enfilade_meta::api::extension::{Amendment, NewContent};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::level::Level;
use enfilade_meta::api::query::{BlobAt, VersionsQuery};
use enfilade_meta::api::record::{Blob, ObjectRecord};
use enfilade_meta::api::residency::{CopyState, RemoteCopy};
use enfilade_meta::api::root::{LedgerQuery, LedgerRange};
use enfilade_placement::{BlobId, Volume, VolumeId};

use super::{Version, archive, contended, find_bucket, reload};
use crate::jobs::relocation::{Redundancy, Relocation, relocation_failed};
use crate::jobs::{self, Handler, JobError, JobSpec, TaskContext};
use crate::path::types::{ReadError, TierError};
use crate::store::targets::Route;
use crate::store::tier::patience::PATIENCE;
use crate::store::tier::read::read_copy;
use crate::store::tier::{is_archive, name_of};
use crate::store::{Store, StoreError, class};
use crate::tasks::reencode::{blobs_of, kind_of};

/// Rows per page of the ledger, and versions per page of a key.
const ROWS: u32 = 2000;
const VERSIONS: u32 = 100;

/// The most blobs of one job, with keys of up to 1 KiB each. The next job takes the rest.
const BLOBS_MAX: usize = 10_000;

/// Submits the job if it would have work.
pub(super) async fn submit_if_due(task: &TaskContext) -> Result<(), JobError> {
    let store = task.store();
    let root = store.view.root();
    if root.ledger_rows == 0 || Level::new(root.level) < Level::FIFTH {
        return Ok(());
    }
    let unfinished = jobs::unfinished(&store.view.documents());
    let is_running = unfinished.iter().any(|(_, spec)| *spec == JobSpec::Repair);
    if !is_running && !repairable(task, 1).await?.is_empty() {
        jobs::submit(&*store.metadata, &store.env, JobSpec::Repair).await?;
        store.view.refresh().await?;
    }
    Ok(())
}

pub(super) struct Repair;

impl Handler for Repair {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        // A blob that has to wait delays no other. An outage has the shorter backoff.
        let mut result = Ok(());
        for (at, blob) in repairable(task, BLOBS_MAX).await? {
            match task.unless_stopped(visit(task, &at, blob)).await {
                Ok(()) => {}
                Err(JobError::Interrupted) => return Err(JobError::Interrupted),
                Err(error @ JobError::Waiting(_)) => result = result.and(Err(error)),
                Err(error) => result = Err(error),
            }
        }
        result
    }
}

/// Up to `limit` blobs that the ledger shows to be unreadable, and that a verified copy holds.
async fn repairable(
    task: &TaskContext,
    limit: usize,
) -> Result<Vec<(ObjectKey, BlobId)>, JobError> {
    let store = task.store();
    let mut found = Vec::new();
    for id in volumes_with_faults(task).await? {
        task.pace(0).await;
        let Some(volume) = store.metadata.volumes(&[id]).await?.pop() else {
            continue;
        };
        let rows = rows_of(&*store.metadata, &[&volume]).await?;
        let root = store.view.wait_fresh().await?;
        for blob in unreadable_blobs(&root.topology, &volume, &rows) {
            task.pace(0).await;
            if let Some(at) = owner_of(store, &volume, blob).await
                && store.view.bucket(at.bucket).is_some()
                && store.metadata.blob(&at, blob).await?.is_some()
                && find_source(task, &at, blob).await?.is_some()
            {
                found.push((at, blob));
            }
            if found.len() == limit {
                return Ok(found);
            }
        }
    }
    Ok(found)
}

/// The volumes in which the ledger lists single blobs. It is read to its end, because the first
/// rows may be those of objects that no tier has.
async fn volumes_with_faults(task: &TaskContext) -> Result<BTreeSet<VolumeId>, JobError> {
    let store = task.store();
    let drives = Vec::from_iter(store.view.root().topology.drives.keys().copied());
    let mut volumes = BTreeSet::new();
    let mut after = None;
    loop {
        task.pace(0).await;
        let query = LedgerQuery {
            drives: drives.clone(),
            after,
            limit: ROWS,
        };
        let rows = store.metadata.ledger_of(query).await?;
        let Some(last) = rows.last() else {
            return Ok(volumes);
        };
        after = Some((last.volume, last.member));
        let of_blobs = rows.iter().filter(|row| row.what != LedgerRange::Whole);
        volumes.extend(of_blobs.map(|row| row.volume));
    }
}

/// The key that a blob was written for, if a member of its volume tells it.
async fn owner_of(store: &Store, volume: &Volume, blob: BlobId) -> Option<ObjectKey> {
    let before = blob.get().checked_sub(1).map(BlobId::new);
    // The parity members come last, and know every blob.
    for member in (0..volume.members.len()).rev() {
        let page = store.path.inventory(volume, member, before, 1).await;
        let mut listed = page.into_iter().flat_map(|page| page.blobs);
        if let Some(owner) = listed.find(|it| it.blob == blob).and_then(|it| it.owner) {
            return Some(owner.at);
        }
    }
    None
}

/// Repairs one blob, and counts the result.
async fn visit(task: &TaskContext, at: &ObjectKey, blob: BlobId) -> Result<(), JobError> {
    let store = task.store();
    let bucket = find_bucket(store, at.bucket).await?;
    let Some((bucket, (record, old, copy))) = bucket.zip(find_source(task, at, blob).await?) else {
        return Ok(());
    };
    let version = Version::new(task, &bucket, &at.key, record.stamp);
    let object = format!("{}/{}", bucket.name, at.key);
    match Box::pin(replace(&version, &record, &old, &copy)).await {
        Ok(()) => {
            let tier = name_of(store, copy.remote);
            tracing::warn!(?object, tier, "repaired corrupt local data from a tier");
            task.progress(|progress| {
                progress.objects += 1;
                progress.bytes += old.blob.len;
            });
        }
        Err(JobError::Failed(cause)) => task.count_failure(&object, &cause),
        Err(JobError::Retry(cause)) => return Err(JobError::Retry(format!("{object}: {cause}"))),
        Err(error) => return Err(error),
    }
    Ok(())
}

/// The version of a key that references a blob, the place of the blob in it, and its most promising
/// copy. `None` if it has no verified one.
async fn find_source(
    task: &TaskContext,
    at: &ObjectKey,
    blob: BlobId,
) -> Result<Option<(ObjectRecord, BlobAt, RemoteCopy)>, JobError> {
    let store = task.store();
    let mut after = None;
    loop {
        let query = VersionsQuery {
            prefix: at.key.clone(),
            delimiter: None,
            after,
            limit: VERSIONS,
        };
        let page = store.metadata.versions(at.bucket, query).await?;
        for version in page.versions {
            if version.object.key != at.key {
                break;
            }
            let found = reload(store, at, version.object.stamp).await?;
            let Some((record, _)) = found.filter(|(record, _)| record.is_local()) else {
                continue;
            };
            let Some(copy) = best_copy(store, &record) else {
                continue;
            };
            let mut blobs = blobs_of(task, at, &record).await?.into_iter();
            if let Some(old) = blobs.find(|it| it.blob.id == blob) {
                return Ok(Some((record, old, copy)));
            }
        }
        after = page.next.filter(|(key, _)| *key == at.key);
        if after.is_none() {
            return Ok(None);
        }
    }
}

/// An archive comes last, because a restore takes hours and is billed.
fn best_copy(store: &Store, record: &ObjectRecord) -> Option<RemoteCopy> {
    let rank = |copy: &&RemoteCopy| {
        let outage = store.remotes.outage(copy.remote);
        let is_gone = outage.is_some_and(|it| it >= jobs::day(&store.view.documents()));
        (is_gone, is_archive(store, copy.remote), outage.is_some())
    };
    let verified = record.residency().in_state(CopyState::Verified);
    verified.min_by_key(rank).cloned()
}

/// Replaces a blob by the same bytes from a copy. A copy that lacks them is marked as damaged, so
/// that the next job tries another, and does not pay for the same download.
async fn replace(
    version: &Version<'_>,
    record: &ObjectRecord,
    old: &BlobAt,
    copy: &RemoteCopy,
) -> Result<(), JobError> {
    let cause = match download(version, record, old, copy).await {
        Ok(new) if new.crc64 == old.blob.crc64 => {
            let content = NewContent::Blobs(vec![new]);
            let op = |latest: &ObjectRecord| {
                let is_same = latest.is_local() && latest.content_stamp() == record.content_stamp();
                is_same.then(|| Amendment::Relocate {
                    offset: old.offset,
                    content: content.clone(),
                })
            };
            return match version.install(&content, None, op).await? {
                true => Ok(()),
                false => Err(contended(&version.at.key)),
            };
        }
        Ok(_) => format!(
            "its copy does not match the checksum of blob {}",
            old.blob.id
        ),
        Err(StoreError::Read(ReadError::Tier(TierError::Damaged(cause)))) => cause,
        Err(error @ StoreError::Read(ReadError::Tier(TierError::Offline(_)))) => {
            archive::restore(version.task, record, copy).await?;
            return Err(error.into());
        }
        Err(error) => return Err(relocation_failed("failed to repair", error)),
    };
    let mark = Amendment::MarkCopy {
        name: copy.name.clone(),
        damaged: true,
    };
    version.amend(record, mark).await?;
    Err(JobError::Failed(cause))
}

/// Writes the bytes of a blob from a copy to a new one.
async fn download(
    version: &Version<'_>,
    record: &ObjectRecord,
    old: &BlobAt,
    copy: &RemoteCopy,
) -> Result<Blob, StoreError> {
    let Version { task, at, .. } = version;
    let store = task.store();
    let len = old.blob.len;
    let wanted = class::of_rewrite(store, version.bucket, record.extensions())?.kind;
    let default = store.view.catalog().map(|all| all.default_class().kind());
    let unknown = || StoreError::Unavailable("the storage classes are not known yet".to_owned());
    let route = Route {
        from: kind_of(&old.blob),
        to: wanted.or(default).ok_or_else(unknown)?,
    };
    let mut relocation = Relocation::begin(task, at, Redundancy::Full(route), len).await?;
    let range = old.offset..old.offset + len;
    let source = read_copy(store, at, record, copy, (range, Some(PATIENCE))).await;
    let mut source = source.map_err(ReadError::Tier)?;
    let (new, _) = relocation.write(&mut source, len, None).await?;
    Ok(new)
}
