//! The reference check of a newly moved shard (PROTOCOLS 20). Blobs that died during the move were
//! deleted and acknowledged only by the source drive.

use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::key::RowPrefix;
use enfilade_meta::api::record::{Blob, Place};
use enfilade_meta::env;
use enfilade_placement::{BlobId, Volume};
use futures::stream::{self, StreamExt, TryStreamExt};

use crate::agent::Context;
use crate::agent::gc::orphans::drop_outside;
use crate::agent::repair::RepairError;
use crate::agent::verify::faults;
use crate::api::read::InventoryBlob;
use crate::engine::{Engine, ShardKey};

/// Blobs per page, and those that are checked at once. Pages are small because clients wait while
/// one is processed.
const PAGE: usize = 128;
const AT_ONCE: usize = 32;
/// Concurrent deletes.
const DROPS_AT_ONCE: usize = 128;
/// The most dead blobs that one pass collects.
const DEAD_MAX: usize = 100_000;

/// Looks up every blob of a shard. Referenced blobs get their commit mark. Marked blobs that are no
/// longer referenced are deleted unless a read may need them. Unmarked, unreferenced blobs may
/// still be committed, so they are left to orphan collection.
pub(super) async fn look_through(
    context: &Context,
    engine: &Arc<Engine>,
    key: ShardKey,
    volume: &Volume,
) -> Result<(), RepairError> {
    let ours = volume.members.get(usize::from(key.member)) == Some(&Some(engine.id()));
    if !ours || context.is_recovering() {
        return Ok(());
    }
    engine.suspect_unseen(key);
    engine.fence(key, volume.epoch).await?;
    let mut dead = Vec::new();
    let mut after = None;
    loop {
        let _step = context.node.host().share.turn().await;
        let (blobs, more) = engine.inventory(key, after, env::page(PAGE)).await?;
        after = blobs.last().map(|held| held.blob);
        let owned = |held: &InventoryBlob| Some((held.owner.as_ref()?.at.clone(), held.blob));
        let owners = Vec::from_iter(blobs.iter().filter_map(owned));
        let records = context.metadata.references(&owners).await?;
        let blobs = Vec::from_iter(blobs.into_iter().filter(|held| held.owner.is_some()));
        let asked = blobs.into_iter().zip(records);
        let asked = asked.map(|(held, record)| one(context, engine, key, held, record));
        let answers: Vec<_> = stream::iter(asked)
            .buffer_unordered(AT_ONCE)
            .collect()
            .await;
        let mut marks = Vec::new();
        for answer in answers {
            match answer? {
                ReferenceStatus::Fine => {}
                ReferenceStatus::Mark(blob) => marks.push(blob),
                ReferenceStatus::Dead(blob, row) => dead.push((blob, row)),
            }
        }
        if !marks.is_empty() {
            engine.mark(key, marks).await?;
        }
        if !more || after.is_none() || dead.len() >= DEAD_MAX {
            break;
        }
    }
    if dead.is_empty() {
        return Ok(());
    }
    let all = dead.len() < DEAD_MAX;
    let host = context.node.host();
    let retention = context.reads_known(host.settings.move_dead_grace).await;
    // A blob that a read needs is still queued as garbage, so the check need not wait for it.
    dead.retain(|(blob, row)| !retention.is_needed(*blob, row, Duration::ZERO));
    context.moves_recorded(None).await?;
    faults::forget(
        context,
        &dead.iter().map(|(blob, _)| (key.volume, *blob)).collect(),
    )
    .await?;
    // Delete concurrently, to share blocks and syncs.
    let drops = dead.into_iter().map(|(blob, _)| async move {
        engine.delete(key, blob, Vec::new()).await?;
        host.metrics.garbage.inc();
        Ok::<(), RepairError>(())
    });
    let drops = stream::iter(drops).buffer_unordered(DROPS_AT_ONCE);
    drops.try_collect::<()>().await?;
    if all {
        Ok(())
    } else {
        Err(RepairError::MoreDead)
    }
}

/// The result of looking up a blob.
enum ReferenceStatus {
    /// No action is needed.
    Fine,
    /// The blob is referenced but has no commit mark.
    Mark(BlobId),
    /// The blob is no longer referenced by its key.
    Dead(BlobId, RowPrefix),
}

/// Judges one blob by its record.
async fn one(
    context: &Context,
    engine: &Arc<Engine>,
    key: ShardKey,
    held: InventoryBlob,
    record: Option<Blob>,
) -> Result<ReferenceStatus, RepairError> {
    let Some(owner) = &held.owner else {
        return Ok(ReferenceStatus::Fine);
    };
    match record {
        Some(blob) => {
            if let Place::Striped { extents, .. } = &blob.place {
                drop_outside::<RepairError>(context, engine, key, held.blob, extents).await?;
            }
            Ok(match held.committed {
                true => ReferenceStatus::Fine,
                false => ReferenceStatus::Mark(held.blob),
            })
        }
        // The blob may be newer than the backup that the cluster was restored from.
        None if context.keeps_unnamed() => {
            tracing::trace!(target: "guard", "an unreferenced blob is kept after a restore");
            Ok(ReferenceStatus::Fine)
        }
        None if held.committed => Ok(ReferenceStatus::Dead(held.blob, owner.at.row_prefix())),
        None => Ok(ReferenceStatus::Fine),
    }
}
