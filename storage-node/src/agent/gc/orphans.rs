//! Collects orphans: unreferenced blobs left by writers that crashed (PROTOCOLS 19).
//!
//! A node asks the owning partition to condemn a blob and deletes it only if the partition does.
//! The lowest present member of a volume asks at the orphan age. It cannot notify the other
//! members, so they ask at twice that age and get the same response. In the volumes of a full
//! class, all members ask sooner.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::class::ClassCatalog;
use enfilade_meta::api::command::{KeyOp, KeyReply, WriteRequest};
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::pools::CATALOG_KINDS;
use enfilade_meta::api::record::Extent;
use enfilade_meta::api::space;
use enfilade_meta::client::documents::DocumentCache;
use enfilade_meta::env;
use enfilade_placement::choose::is_below_fill_limit;
use enfilade_placement::{BlobId, Profile, Volume, VolumeId, VolumeKind};
use futures::stream::{self, StreamExt};

use crate::agent::Context;
use crate::agent::repair::RepairError;
use crate::agent::verify::faults;
use crate::engine::{Engine, EngineError, Orphan, ShardKey};

/// Collects orphans until the agent stops.
pub(crate) async fn condemn(context: Arc<Context>) {
    while context
        .pause(context.node.host().settings.orphan_interval)
        .await
    {
        context.unless_stopped(condemn_all(&context, None)).await;
    }
}

/// How often a node checks whether the cluster is full, and how long the writes that were in
/// flight then have to commit; in garbage intervals.
const FULL_CHECK: u32 = 3;
const FULL_GRACE: u32 = 9;

/// Drops the fragments of the uploads that a full class refused midway, until the agent stops. No
/// client can delete them, and one oversized upload would keep the class full for a day.
pub(crate) async fn condemn_when_full(context: Arc<Context>) {
    let settings = &context.node.host().settings;
    let clock = &context.node.host().env.clock;
    let documents = DocumentCache::of_kinds(Arc::clone(&context.metadata), CATALOG_KINDS);
    while context.pause(settings.garbage_interval * FULL_CHECK).await {
        let sweep = async {
            let kinds = full_kinds(&context, &documents).await;
            if kinds.is_empty() {
                return;
            }
            let mut shortage = Shortage {
                kinds,
                began: context.now(),
            };
            clock.sleep(settings.garbage_interval * FULL_GRACE).await;
            // Other nodes may have swept first, which ends the shortage but frees nothing here.
            if has_space(&context) {
                shortage.kinds = &shortage.kinds & &full_kinds(&context, &documents).await;
            }
            if shortage.kinds.is_empty() {
                return;
            }
            let began = context.now();
            condemn_all(&context, Some(&shortage)).await;
            // A sweep may read much of the index: spend a tenth of the time on it at most.
            let took = context.now().saturating_sub(began);
            clock.sleep((took * 10).min(settings.orphan_interval)).await;
        };
        context.unless_stopped(sweep).await;
    }
}

/// The kinds of volumes that were found full, and the time of that.
struct Shortage {
    kinds: BTreeSet<VolumeKind>,
    began: Duration,
}

/// Whether all drives of this node are below the fill limit.
fn has_space(context: &Context) -> bool {
    let mut drives = context.conditions().into_values();
    drives.all(|drive| is_below_fill_limit(drive.used, drive.capacity))
}

/// The kinds that are full (PROTOCOLS 15). A node with space frees nothing that a pool needs, so it
/// looks only if the default class lacks volumes.
async fn full_kinds(context: &Context, documents: &DocumentCache) -> BTreeSet<VolumeKind> {
    let view = context.view();
    let is_relevant = |profile: &Profile| {
        let known = ClassCatalog::new(&documents.current(), *profile);
        space::lacks_volumes_of(&view, known.default_class().kind()) || !has_space(context)
    };
    let Some(profile) = view.profile.filter(is_relevant) else {
        return BTreeSet::new();
    };
    // After a failure, the last known classes are good enough.
    let documents = (documents.refresh().await).unwrap_or_else(|_| documents.current());
    let catalog = ClassCatalog::new(&documents, profile);
    let mut kinds = catalog.kinds();
    kinds.retain(|kind| space::lacks_volumes_of(&view, *kind));
    if !kinds.is_empty() {
        let Ok(reports) = context.metadata.drive_reports().await else {
            return BTreeSet::new();
        };
        kinds.retain(|kind| space::is_full_for(&view, &catalog, *kind, &reports));
    }
    kinds
}

/// Checks the blobs that arrived in the volumes of a `shortage` before it began or, without one,
/// all blobs that are older than the orphan age.
async fn condemn_all(context: &Context, shortage: Option<&Shortage>) {
    if context.keeps_unnamed() {
        tracing::trace!(target: "guard", "orphans are kept after a restore");
        return;
    }
    for drive in context.drives() {
        if let Some(engine) = context.engine(drive) {
            let work = condemn_on(context, &engine, shortage);
            context.while_served(&engine, work).await;
        }
    }
}

async fn condemn_on(context: &Context, engine: &Arc<Engine>, shortage: Option<&Shortage>) {
    let mut shards = Vec::new();
    for shard in engine.shards() {
        let age = match shortage {
            Some(shortage) => context.now().saturating_sub(shortage.began),
            None => env::courtesy(context.node.host().settings.orphan_age),
        };
        // A failure of the index is reported below.
        if engine.has_orphans(shard.key, age).await != Ok(false) {
            shards.push(shard);
        }
    }
    let ids: BTreeSet<VolumeId> = shards.iter().map(|shard| shard.key.volume).collect();
    let Some(volumes) = context.volumes(&ids).await else {
        return;
    };
    let left = context.claims.left_behind();
    for shard in shards {
        let Some(volume) = volumes.get(&shard.key.volume) else {
            continue;
        };
        // A shard that a move left behind may be the last that holds a blob in the ledger.
        let ours = volume.members.get(usize::from(shard.key.member)) == Some(&Some(engine.id()))
            || left.contains(&(engine.id(), shard.key));
        if !ours || shortage.is_some_and(|shortage| !shortage.kinds.contains(&volume.kind())) {
            continue;
        }
        let full_at = shortage.map(|shortage| shortage.began);
        if let Err(error) = condemn_shard(context, engine, shard.key, volume, full_at).await {
            tracing::warn!(drive = %engine.id(), ?shard.key, %error, "failed to delete orphans");
        }
    }
}

/// Concurrent condemn requests, which share Raft commits (PROTOCOLS 19).
const ASKED_AT_ONCE: usize = 32;

async fn condemn_shard(
    context: &Context,
    engine: &Arc<Engine>,
    key: ShardKey,
    volume: &Volume,
    full_at: Option<Duration>,
) -> Result<(), EngineError> {
    let lowest = volume.present().next().map(|(index, _)| index);
    let turns = if lowest == Some(usize::from(key.member)) {
        1
    } else {
        2
    };
    let orphan_age = env::courtesy(context.node.host().settings.orphan_age * turns);
    let mut after = None;
    loop {
        let age = full_at.map_or(orphan_age, |at| context.now().saturating_sub(at));
        let (orphans, next) = engine.orphans(key, age, after).await?;
        let read = context.being_read(&orphans).await;
        let asked = stream::iter(orphans).map(|orphan| {
            let is_read = read.contains(&orphan.blob);
            judge(context, engine, key, orphan, is_read)
        });
        let mut answered = asked.buffered(ASKED_AT_ONCE);
        while let Some(answered) = answered.next().await {
            if !answered? {
                return Ok(());
            }
        }
        match next {
            Some(_) => after = next,
            None => return Ok(()),
        }
    }
}

/// Asks to condemn one blob and applies the response. Returns `false` if a metadata request fails.
async fn judge(
    context: &Context,
    engine: &Arc<Engine>,
    key: ShardKey,
    Orphan { blob, owner }: Orphan,
    is_read: bool,
) -> Result<bool, EngineError> {
    let request = WriteRequest {
        request: context.request(),
        bucket: owner.at.bucket,
        // Condemning does not write to the bucket, so its revision is not checked.
        revision: 0,
        key: owner.at.key.clone(),
        op: KeyOp::Condemn { blob },
    };
    match context.metadata.write(request).await {
        // A later round or garbage collection drops it (PROTOCOLS 20).
        Ok(Ok(KeyReply::Condemned)) if is_read => {
            tracing::trace!(target: "guard", "an orphan that a read needs is kept");
        }
        Ok(Ok(KeyReply::Condemned)) => {
            if let Err(error) = context.moves_recorded(Some(&owner.at)).await {
                tracing::trace!(target: "guard", "an orphan is kept for the move journal");
                tracing::debug!(%error, %blob, "failed to wait for the move journal");
                return Ok(false);
            }
            if let Err(error) = faults::forget(context, &BTreeSet::from([(key.volume, blob)])).await
            {
                tracing::debug!(%error, %blob, "failed to remove dead blob from the ledger");
                return Ok(false);
            }
            engine.delete(key, blob, Vec::new()).await?;
            context.node.host().metrics.orphans.inc();
        }
        Ok(Ok(KeyReply::Referenced(extents))) => {
            engine.mark(key, vec![blob]).await?;
            match drop_outside(context, engine, key, blob, &extents).await {
                Ok(()) => {}
                Err(RepairError::Engine(error)) => return Err(error),
                Err(error) => {
                    tracing::debug!(%error, %blob, "failed to drop stray stripes");
                    return Ok(false);
                }
            }
        }
        Ok(Ok(other)) => tracing::error!(?other, "unexpected response to Condemn"),
        Ok(Err(refusal)) => tracing::debug!(%refusal, %blob, "failed to condemn blob"),
        Err(error) => {
            tracing::debug!(%error, %blob, "failed to condemn blob");
            return Ok(false);
        }
    }
    Ok(true)
}

/// Deletes the shard's stripes of a blob that lie outside all its extents (PROTOCOLS 13).
///
/// If the volume has no extent of it, its ledger rows go first: once the stripes are gone, no
/// member may know the owner that can tell that the rows are void.
pub(in crate::agent) async fn drop_outside<E: From<EngineError> + From<MetadataError>>(
    context: &Context,
    engine: &Arc<Engine>,
    key: ShardKey,
    blob: BlobId,
    extents: &[Extent],
) -> Result<(), E> {
    let needless = outside(engine, key, blob, extents).await?;
    if needless.is_empty() {
        return Ok(());
    }
    if extents.iter().all(|extent| extent.volume != key.volume) {
        faults::forget(context, &BTreeSet::from([(key.volume, blob)])).await?;
    }
    engine.delete(key, blob, needless).await?;
    Ok(())
}

async fn outside(
    engine: &Arc<Engine>,
    key: ShardKey,
    blob: BlobId,
    extents: &[Extent],
) -> Result<Vec<(u32, u32)>, EngineError> {
    let mut held = engine.stripes(key, blob).await?;
    for extent in extents.iter().filter(|extent| extent.volume == key.volume) {
        let (first, end) = (
            u64::from(extent.first_stripe),
            u64::from(extent.first_stripe) + u64::from(extent.stripes),
        );
        held = held
            .into_iter()
            .flat_map(|run| subtract(run, first, end))
            .collect();
    }
    Ok(held)
}

/// Removes `first..end` from an inclusive run of stripes.
fn subtract((a, b): (u32, u32), first: u64, end: u64) -> impl Iterator<Item = (u32, u32)> {
    let (a, b) = (u64::from(a), u64::from(b));
    let before = (a < first).then(|| (a, b.min(first.saturating_sub(1))));
    let after = (b >= end).then(|| (a.max(end), b));
    let whole = first >= end;
    let parts = if whole {
        [Some((a, b)), None]
    } else {
        [before, after]
    };
    let narrow = |(a, b)| Some((u32::try_from(a).ok()?, u32::try_from(b).ok()?));
    parts.into_iter().flatten().filter_map(narrow)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stripes_outside_an_extent_are_what_is_left_of_the_run() {
        let left = |run, first, end| subtract(run, first, end).collect::<Vec<_>>();
        assert_eq!(left((3, 9), 5, 7), [(3, 4), (7, 9)]);
        assert_eq!(left((3, 9), 0, 5), [(5, 9)]);
        assert_eq!(left((3, 9), 5, 20), [(3, 4)]);
        assert_eq!(left((3, 9), 0, 20), []);
        assert_eq!(left((3, 9), 20, 30), [(3, 9)]);
        assert_eq!(left((3, 9), 0, 3), [(3, 9)]);
        assert_eq!(left((3, 9), 5, 5), [(3, 9)]);
    }
}
