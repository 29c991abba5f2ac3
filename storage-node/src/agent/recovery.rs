//! Recovery after a restore (PROTOCOLS 9): reports the local shards to the root group, and blocks
//! deletion until an operator ends the recovery.

use std::collections::BTreeSet;
use std::sync::Arc;

use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::journal;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::restore::{FIRST_LIFE, FoundShard, ShardReport};
use enfilade_meta::api::root::{RootCommand, RootRefusal};
use enfilade_meta::backup::journal::Journal;
use enfilade_meta::env;
use enfilade_placement::{DriveId, Generation};

use super::Context;
use crate::engine::{Engine, EngineError, ShardKey, ShardStats};

/// Shards per report.
const SHARDS: usize = 500;
/// Blobs per inventory page.
const BLOBS: usize = 512;

/// Why a drive's shards could not be reported.
#[derive(Debug, thiserror::Error)]
enum ReportError {
    #[error("metadata request failed: {0}")]
    Metadata(#[from] MetadataError),
    #[error("the root group rejected the command: {0}")]
    Refused(#[from] RootRefusal),
    #[error("the drive's move journal has not been replayed yet")]
    Journal,
}

impl Context {
    /// Whether deletes, moves and rebuilds are blocked: the cluster is recovering from a restore,
    /// or no root view has arrived yet.
    pub(super) fn is_recovering(&self) -> bool {
        let view = self.view();
        view.revision == 0 || view.is_recovering()
    }

    /// Waits until the journal has the moves so far, of one key or of all. A blob that was found
    /// unreferenced may have been released by one of them.
    pub(super) async fn moves_recorded(&self, of: Option<&ObjectKey>) -> Result<(), MetadataError> {
        let view = self.view();
        let partition = of.and_then(|at| view.partition_of(at.row_prefix().as_bytes()));
        let (partition, clock) = (partition.map(|one| one.id), &*self.node.host().env.clock);
        journal::await_recorded(self.metadata.work(), clock, partition).await
    }

    /// Whether unreferenced data must be kept because it may be newer than the restored backup.
    pub(super) fn keeps_unnamed(&self) -> bool {
        let view = self.view();
        view.revision == 0 || view.keeps_unnamed()
    }
}

/// Reports each drive's shards once per attachment while the cluster is recovering.
pub(super) async fn tell(context: Arc<Context>) {
    let mut told: BTreeSet<(DriveId, Generation)> = BTreeSet::new();
    while context.pause(context.node.host().settings.heartbeat).await {
        let view = context.view();
        if !view.is_recovering() {
            told.clear();
            continue;
        }
        for drive in context.drives() {
            // Use the root group's generation: it rejects reports for earlier attachments.
            let known = view.topology.drives.get(&drive);
            let Some(generation) = known.map(|known| known.generation) else {
                continue;
            };
            let Some(engine) = context.engine(drive) else {
                continue;
            };
            if told.contains(&(drive, generation)) {
                continue;
            }
            let tell = async {
                match tell_drive(&context, &engine, generation).await {
                    Ok(()) => {
                        told.insert((drive, generation));
                    }
                    Err(error) => {
                        tracing::debug!(%drive, %error, "failed to report shards; retrying")
                    }
                }
            };
            context.unless_stopped(tell).await;
        }
    }
}

async fn tell_drive(
    context: &Context,
    engine: &Arc<Engine>,
    generation: Generation,
) -> Result<(), ReportError> {
    // The recovery cannot end without the report, and must not end without the journal.
    if let Some(folder) = engine.backup_folder() {
        let (incarnation, engine) = (context.node.identity().incarnation, Arc::clone(engine));
        let waits = env::spawn_blocking(move || {
            let _keeps_folder_valid = engine;
            Journal::within(&folder).awaits_replay(incarnation)
        });
        if waits.await.unwrap_or(true) {
            return Err(ReportError::Journal);
        }
    }
    let drive = engine.id();
    let found = |shard: &ShardStats| FoundShard {
        volume: shard.key.volume,
        member: shard.key.member,
        epoch: shard.epoch,
        bytes: shard.live,
    };
    let shards: Vec<FoundShard> = engine.shards().iter().map(found).collect();
    let mut left = shards.len();
    let mut pages: Vec<&[FoundShard]> = shards.chunks(SHARDS).collect();
    if pages.is_empty() {
        pages.push(&[]);
    }
    for page in pages {
        left -= page.len();
        let report = ShardReport {
            drive,
            generation,
            shards: page.to_vec(),
            complete: left == 0,
        };
        let command = RootCommand::ReportShards(report);
        context.metadata.root(context.request(), command).await??;
    }
    tracing::info!(%drive, shards = shards.len(), "reported drive's shards for recovery");
    Ok(())
}

/// Drops a shard of an unknown volume if the volume is newer than the restored backup and nothing
/// in the shard is referenced.
///
/// A cluster that was never restored knows all its volumes. There, an unknown volume means that the
/// root state is damaged, and nothing is dropped.
pub(super) async fn drop_unknown(
    context: &Context,
    engine: &Arc<Engine>,
    key: ShardKey,
) -> Result<(), EngineError> {
    let drive = engine.id();
    if context.keeps_unnamed() {
        tracing::trace!(target: "guard", "an unknown shard is kept after a restore");
        return Ok(());
    }
    if context.node.identity().incarnation == FIRST_LIFE {
        tracing::error!(%drive, ?key, "shard of unknown volume kept; check the root state");
        return Ok(());
    }
    let mut after = None;
    loop {
        let (blobs, more) = engine.inventory(key, after, BLOBS).await?;
        after = blobs.last().map(|held| held.blob);
        for held in blobs {
            let Some(owner) = held.owner else { continue };
            match context.metadata.blob(&owner.at, held.blob).await {
                Ok(None) => {}
                Ok(Some(_)) => {
                    tracing::trace!(target: "guard", "a referenced unknown shard is kept");
                    tracing::error!(%drive, ?key, "referenced shard has an unknown volume");
                    return Ok(());
                }
                Err(error) => {
                    tracing::debug!(%error, "failed to look up blob");
                    return Ok(());
                }
            }
        }
        if !more || after.is_none() {
            break;
        }
    }
    engine.drop_shard(key).await?;
    tracing::info!(%drive, ?key, "dropped shard created after the restored backup");
    Ok(())
}
