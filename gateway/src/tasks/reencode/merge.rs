//! The job that empties sparse volumes, which nodes then retire (PROTOCOLS 19).
//!
//! It finds the blobs through the inventories of the shards, so its cost follows what it moves. It
//! never waits: whatever stays is part of a later job.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::VersionsQuery;
use enfilade_placement::{BlobId, Volume, VolumeId, VolumeState};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::version::move_out_of;
use crate::jobs::{Handler, JobError, TaskContext};
use crate::tasks::tiering::{find_bucket, reload};

/// Blobs per page of an inventory, and versions per page of a key.
const BLOBS: u32 = 256;
const VERSIONS: u32 = 16;

/// The most keys that are moved at once.
const KEYS_AT_ONCE: usize = 16;

/// The volumes to empty.
pub(super) struct Merge(pub(super) BTreeSet<VolumeId>);

impl Handler for Merge {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let done = task.checkpoint().first_chunk().copied();
        let done = done.map(|id| VolumeId::new(u64::from_be_bytes(id)));
        for id in Vec::from_iter(self.0.iter().copied().filter(|id| Some(*id) > done)) {
            let found = task.store().metadata.volumes(&[id]).await?;
            // A volume may have been reopened or retired meanwhile.
            if let Some(volume) = found.first().filter(|one| one.state == VolumeState::Sealed) {
                self.empty(task, volume).await?;
            }
            let checkpoint = Bytes::copy_from_slice(&id.get().to_be_bytes());
            task.save(checkpoint).await?;
        }
        Ok(())
    }
}

impl Merge {
    async fn empty(&self, task: &TaskContext, volume: &Volume) -> Result<(), JobError> {
        // A parity member knows every blob. Without one, each member has small blobs of its own.
        let width = volume.members.len();
        let first = if volume.profile.m() > 0 { width - 1 } else { 0 };
        for member in first..width {
            let mut after = None;
            loop {
                let page = task.store().path.inventory(volume, member, after, BLOBS);
                let Ok(page) = page.await else {
                    task.skip("a drive of the volume did not respond");
                    break;
                };
                after = page.blobs.last().map(|held| held.blob);
                let mut keys = BTreeMap::<ObjectKey, Vec<BlobId>>::new();
                for held in page.blobs {
                    if let Some(owner) = held.owner {
                        keys.entry(owner.at).or_default().push(held.blob);
                    }
                }
                let visits = keys.into_iter().map(|(at, ids)| self.visit(task, at, ids));
                let visits = stream::iter(Vec::from_iter(visits)).buffer_unordered(KEYS_AT_ONCE);
                visits.try_collect::<()>().await?;
                if !page.more || after.is_none() {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Moves the versions of a key, from the newest, until none of the blobs is referenced.
    async fn visit(
        &self,
        task: &TaskContext,
        at: ObjectKey,
        blobs: Vec<BlobId>,
    ) -> Result<(), JobError> {
        let store = task.store();
        let Some(bucket) = find_bucket(store, at.bucket).await? else {
            return Ok(());
        };
        let blobs = Vec::from_iter(blobs.into_iter().map(|blob| (at.clone(), blob)));
        let mut after = None;
        while (store.metadata.references(&blobs).await?)
            .iter()
            .any(Option::is_some)
        {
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
                let Some((record, _)) = reload(store, &at, version.object.stamp).await? else {
                    continue;
                };
                let len = record.len;
                match move_out_of(task, &bucket, &at.key, record, &self.0).await {
                    Ok(moved) => task.progress(|done| {
                        done.objects += u64::from(moved);
                        done.bytes += u64::from(moved) * len;
                    }),
                    Err(JobError::Interrupted) => return Err(JobError::Interrupted),
                    Err(JobError::Retry(cause) | JobError::Waiting(cause)) => task.skip(cause),
                    Err(JobError::Failed(cause)) => {
                        task.count_failure(&format!("{}/{}", bucket.name, at.key), &cause);
                    }
                }
            }
            after = page.next.filter(|(key, _)| *key == at.key);
            if after.is_none() {
                break;
            }
        }
        Ok(())
    }
}
