//! Reconciles drives that returned after they or their enclosure were marked failed (PROTOCOLS 26).
//!
//! The commit that readmits such a drive records each of its shards in the ledger as a whole.
//! Repair compares each shard with the other members, rebuilds what is missing and closes the entry
//! (`repair/partial.rs`). Until then the drive is read-only. This module does the rest: it looks up
//! every blob of the shards that still belong to the drive (PROTOCOLS 20), and reports to the root
//! group once the drive is complete. Shards that now belong to another drive are dropped like any
//! moved shard (`fence.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::record::Place;
use enfilade_meta::api::restore::FIRST_LIFE;
use enfilade_meta::api::root::{LedgerQuery, LedgerRange, RootCommand, RootRefusal};
use enfilade_placement::{BlobId, DriveId, DriveState, Generation, VolumeId, VolumeState};
use futures::stream::{self, StreamExt};

use crate::agent::Context;
use crate::agent::gc::orphans::drop_outside;
use crate::api::read::InventoryBlob;
use crate::engine::{Engine, EngineError, ShardKey};

/// Ledger rows per page.
const ROWS: u32 = 2000;
/// Blobs per inventory page, and concurrent lookups.
const BLOBS: usize = 512;
const AT_ONCE: usize = 32;

/// Why a drive cannot be reconciled yet.
#[derive(Debug, thiserror::Error)]
enum RejoinError {
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error("metadata request failed: {0}")]
    Metadata(#[from] MetadataError),
    #[error("the root group rejected the command: {0}")]
    Refused(#[from] RootRefusal),
    #[error("volume {0} is unknown or not yet sealed")]
    Unsettled(VolumeId),
}

/// The shards checked since their drive was attached.
type CheckedShards = BTreeMap<(DriveId, Generation), BTreeSet<ShardKey>>;

/// Reconciles returned drives until the agent stops.
pub(crate) async fn reconcile(context: Arc<Context>) {
    let mut done = CheckedShards::new();
    while context
        .pause(context.node.host().settings.repair_interval)
        .await
    {
        context
            .unless_stopped(reconcile_all(&context, &mut done))
            .await;
    }
}

async fn reconcile_all(context: &Context, done: &mut CheckedShards) {
    let view = context.view();
    if context.is_recovering() {
        return;
    }
    let enclosure = context.node.identity().enclosure;
    let drives = context.drives().into_iter();
    let returned = drives
        .filter_map(|id| view.topology.drives.get(&id))
        .filter(|drive| drive.state == DriveState::Returned && drive.enclosure == enclosure)
        .map(|drive| (drive.id, drive.generation));
    let returned: BTreeSet<(DriveId, Generation)> = returned.collect();
    done.retain(|drive, _| returned.contains(drive));
    for (drive, generation) in returned {
        let seen = done.entry((drive, generation)).or_default();
        let Some(engine) = context.engine(drive) else {
            continue;
        };
        let work = reconcile_one(context, &engine, generation, seen);
        if let Some(Err(error)) = context.while_served(&engine, work).await {
            tracing::debug!(%drive, %error, "failed to reconcile returned drive; retrying");
        }
    }
}

async fn reconcile_one(
    context: &Context,
    engine: &Arc<Engine>,
    generation: Generation,
    seen: &mut BTreeSet<ShardKey>,
) -> Result<(), RejoinError> {
    let shards = engine.shards();
    let ids: BTreeSet<VolumeId> = shards.iter().map(|shard| shard.key.volume).collect();
    let volumes = match ids.iter().next() {
        Some(first) => context
            .volumes(&ids)
            .await
            .ok_or(RejoinError::Unsettled(*first))?,
        None => BTreeMap::new(),
    };
    for shard in shards {
        let key = shard.key;
        let unsettled = || RejoinError::Unsettled(key.volume);
        let volume = match volumes.get(&key.volume) {
            Some(volume) => volume,
            // It is newer than a restored state, which keeps its shard for a week (PROTOCOLS 9).
            None if context.node.identity().incarnation > FIRST_LIFE => continue,
            None => return Err(unsettled()),
        };
        let ours = volume.members.get(usize::from(key.member)) == Some(&Some(engine.id()));
        match volume.state {
            // `fence.rs` drops these later, even if the volume has been reopened.
            VolumeState::Retired => {}
            _ if !ours => {}
            VolumeState::Sealed => {
                engine.fence(key, volume.epoch).await?;
                if !seen.contains(&key) {
                    look_through(context, engine, key).await?;
                    seen.insert(key);
                }
            }
            _ => return Err(unsettled()),
        }
    }
    if in_doubt(context, engine.id()).await? {
        return Ok(());
    }
    let drive = engine.id();
    let command = RootCommand::ReconcileDrive { drive, generation };
    context.metadata.root(context.request(), command).await??;
    tracing::info!(%drive, "returned drive reconciled");
    Ok(())
}

/// Whether repair has yet to compare any shard of the drive with the other members.
async fn in_doubt(context: &Context, drive: DriveId) -> Result<bool, MetadataError> {
    let mut after = None;
    loop {
        let query = LedgerQuery {
            drives: vec![drive],
            after,
            limit: ROWS,
        };
        let rows = context.metadata.ledger_of(query).await?;
        let Some(last) = rows.last() else {
            return Ok(false);
        };
        if rows.iter().any(|row| row.what == LedgerRange::Whole) {
            return Ok(true);
        }
        after = Some((last.volume, last.member));
    }
}

/// Looks up every blob of a shard and deletes the stripes outside its extents. Unreferenced blobs
/// are left to garbage and orphan collection.
async fn look_through(
    context: &Context,
    engine: &Arc<Engine>,
    key: ShardKey,
) -> Result<(), RejoinError> {
    let mut after: Option<BlobId> = None;
    loop {
        let (blobs, more) = engine.inventory(key, after, BLOBS).await?;
        after = blobs.last().map(|held| held.blob);
        let asked = blobs
            .into_iter()
            .map(|held| look_up(context, engine, key, held));
        let answers: Vec<_> = stream::iter(asked)
            .buffer_unordered(AT_ONCE)
            .collect()
            .await;
        answers.into_iter().collect::<Result<(), RejoinError>>()?;
        if !more || after.is_none() {
            return Ok(());
        }
    }
}

async fn look_up(
    context: &Context,
    engine: &Arc<Engine>,
    key: ShardKey,
    held: InventoryBlob,
) -> Result<(), RejoinError> {
    let Some(owner) = &held.owner else {
        return Ok(());
    };
    let found = context.metadata.blob(&owner.at, held.blob).await?;
    if let Some(Place::Striped { extents, .. }) = found.map(|blob| blob.place) {
        return drop_outside(context, engine, key, held.blob, &extents).await;
    }
    Ok(())
}
