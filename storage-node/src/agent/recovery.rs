//! After a restore (PROTOCOLS 9): the root group is told which shards are here, and nothing is
//! erased until an operator has ended the recovery.

use std::collections::BTreeSet;
use std::sync::Arc;

use enfilade_cluster::api::error::MetadataError;
use enfilade_cluster::api::restore::{FIRST_LIFE, FoundShard, ShardReport};
use enfilade_cluster::api::root::{RootCommand, RootRefusal};
use enfilade_placement::{DriveId, Generation};

use super::Context;
use crate::engine::{Engine, EngineError, ShardKey, ShardStats};

/// Shards of one report.
const SHARDS: usize = 500;
/// Blobs of one page of an inventory.
const BLOBS: usize = 512;

/// Why a drive's shards are not told now.
#[derive(Debug, thiserror::Error)]
enum ReportError {
    #[error("metadata request failed: {0}")]
    Metadata(#[from] MetadataError),
    #[error("the root group rejected the command: {0}")]
    Refused(#[from] RootRefusal),
}

impl Context {
    /// Whether nothing here may be erased, moved or rebuilt: the cluster was restored, and no
    /// operator has ended that yet; or it is not known.
    pub(super) fn is_recovering(&self) -> bool {
        let view = self.view();
        view.revision == 0 || view.is_recovering()
    }

    /// Whether what no record names may be newer than the backup that the cluster was restored
    /// from, and stays.
    pub(super) fn keeps_unnamed(&self) -> bool {
        let view = self.view();
        view.revision == 0 || view.keeps_unnamed()
    }
}

/// Tells the shards of all drives, each time that one is attached, while the cluster recovers.
pub(super) async fn tell(context: Arc<Context>) {
    let mut told: BTreeSet<(DriveId, Generation)> = BTreeSet::new();
    while context.pause(context.node.host().settings.heartbeat).await {
        let view = context.view();
        if !view.is_recovering() {
            told.clear();
            continue;
        }
        for drive in context.drives() {
            // As the root group has it: it refuses what is told of an earlier attachment.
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
    engine: &Engine,
    generation: Generation,
) -> Result<(), ReportError> {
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

/// Drops a shard of a volume that the root group does not know, if that is because the volume is
/// newer than the backup that the cluster was restored from, and nothing in it is referenced.
///
/// A cluster that was never restored knows all its volumes: then the root state is damaged, and
/// nothing is dropped.
pub(super) async fn drop_unknown(
    context: &Context,
    engine: &Arc<Engine>,
    key: ShardKey,
) -> Result<(), EngineError> {
    let drive = engine.id();
    if context.keeps_unnamed() {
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
