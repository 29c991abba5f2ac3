//! Retires the volumes that a restored cluster has lost with all their drives (PROTOCOLS 19).
//!
//! No member of such a volume is left to report that it is empty. This reports for them, once it
//! has read every record and none names the volume. Until then, `status` counts it as unreadable.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::query::PAGE_MAX;
use enfilade_meta::api::restore::FIRST_LIFE;
use enfilade_meta::api::root::{RootCommand, RootView};
use enfilade_meta::env::Env;
use enfilade_placement::{BucketId, DriveId, DriveState, RequestId, Volume, VolumeId, VolumeState};

use crate::model::extents::{BlobPlace, Cursor, ExtentsRequest};
use crate::{Services, extents};

/// Volumes per page.
const VOLUMES: usize = 1000;

/// The lost volumes that no record has named so far.
type Unnamed = BTreeMap<VolumeId, Volume>;

/// Whether an operator has declared a drive lost.
pub(crate) fn is_given_up(view: &RootView, drive: DriveId) -> bool {
    (view.topology.drives.get(&drive)).is_some_and(|drive| drive.state == DriveState::Replaced)
}

/// Whether there may be volumes to retire. None is retired while a restore retains its data.
pub fn may_exist(view: &RootView) -> bool {
    let mut drives = view.topology.drives.keys();
    view.incarnation > FIRST_LIFE
        && view.recovery.is_none()
        && view.moves.plan.unreadable > 0
        && drives.any(|drive| is_given_up(view, *drive))
}

/// Retires the lost volumes that no record names.
///
/// # Errors
/// When the metadata service is unavailable. It can be repeated.
pub async fn retire(services: &Services, env: &Env) -> Result<()> {
    let (view, metadata) = (services.view().await?, &*services.metadata);
    if !may_exist(&view) {
        return Ok(());
    }
    let mut unnamed = lost(metadata, &view).await?;
    for bucket in view.buckets.values() {
        // Blobs pass from uploads to versions, never back, so this order misses none.
        strike_staged(metadata, (&view, bucket.id), &mut unnamed).await?;
        for first in [Cursor::Uploads(None), Cursor::Versions(None)] {
            let mut after = Some(first);
            while after.is_some() && !unnamed.is_empty() {
                let (page, _) =
                    extents::page(metadata, bucket.id, ExtentsRequest { after }).await?;
                strike(&page.blobs, &mut unnamed);
                after = page.next;
            }
        }
    }
    let view = services.view().await?;
    for volume in unnamed.values().filter(|volume| is_lost(&view, volume)) {
        for (member, _) in volume.present() {
            let command = RootCommand::VolumeEmptied {
                volume: volume.id,
                epoch: volume.epoch,
                member: u8::try_from(member)?,
            };
            let request = RequestId::new(env.random.next_u128());
            metadata.root(request, command).await??;
        }
    }
    Ok(())
}

fn is_lost(view: &RootView, volume: &Volume) -> bool {
    volume.state == VolumeState::Sealed
        && volume.present().all(|(_, drive)| is_given_up(view, drive))
}

async fn lost(metadata: &dyn MetadataClient, view: &RootView) -> Result<Unnamed> {
    let (mut lost, mut after) = (Unnamed::new(), None);
    loop {
        let page = metadata.all_volumes(after, VOLUMES).await?;
        let Some(last) = page.last() else {
            return Ok(lost);
        };
        after = Some(last.id);
        let found = page.into_iter().filter(|volume| is_lost(view, volume));
        lost.extend(found.map(|volume| (volume.id, volume)));
    }
}

fn strike(blobs: &[BlobPlace], unnamed: &mut Unnamed) {
    for extent in blobs.iter().flat_map(|blob| &blob.extents) {
        if unnamed.remove(&VolumeId::new(extent.volume)).is_some() {
            tracing::trace!(target: "guard", "a lost volume that a record names is kept");
        }
    }
}

/// Strikes the volumes of the parts that recalls have staged, which no listing shows.
async fn strike_staged(
    metadata: &dyn MetadataClient,
    (view, bucket): (&RootView, BucketId),
    unnamed: &mut Unnamed,
) -> Result<()> {
    for partition in view.partitions.keys() {
        if unnamed.is_empty() {
            break;
        }
        let uploads = metadata
            .work()
            .staging(*partition, bucket, PAGE_MAX)
            .await?;
        ensure!(
            uploads.len() < PAGE_MAX as usize,
            "partition {partition} has too many staging uploads to list"
        );
        for upload in &uploads {
            strike(&extents::parts(metadata, bucket, upload).await?, unnamed);
        }
    }
    Ok(())
}
