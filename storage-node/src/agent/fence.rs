//! Fences the shards of sealed volumes (PROTOCOLS 12), and drops retired and moved shards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::root::RootCommand;
use enfilade_placement::{DriveId, Volume, VolumeId, VolumeState};

use super::Context;
use crate::engine::{Engine, ShardKey, ShardStats};
use crate::server::doubts::Doubt;

/// Fences shards as soon as their volume starts sealing, and reports each fence to the root group.
pub(super) async fn follow(context: Arc<Context>) {
    let mut views = context.view.subscribe();
    // A view may have arrived before the subscription.
    let mut pending = true;
    loop {
        let again = context.node.host().settings.heartbeat;
        tokio::select! {
            () = context.stop.cancelled() => return,
            changed = views.changed() => if changed.is_err() { return },
            // Retry: the drive or the root group may have failed to respond.
            () = context.node.host().env.clock.sleep(again), if pending => {}
        }
        views.mark_unchanged();
        pending = false;
        for (key, volume, drive) in context.shards_in_view().iter() {
            let sealing = volume.state == VolumeState::Sealing;
            if let Some(engine) = context.engine(*drive).filter(|_| sealing) {
                let fence = async { pending |= !fence(&context, *key, volume, &engine).await };
                context.unless_stopped(fence).await;
            }
        }
        // A volume that is still sealing may be waiting for a drive to return.
        pending |= context
            .view()
            .volumes
            .values()
            .any(|v| v.state == VolumeState::Sealing);
    }
}

/// Fences one shard and reports it. Returns `false` if this must be retried.
async fn fence(context: &Context, key: ShardKey, volume: &Volume, engine: &Arc<Engine>) -> bool {
    let bytes = match engine.fence(key, volume.epoch).await {
        Ok(bytes) => bytes,
        Err(error) => {
            tracing::warn!(drive = %engine.id(), ?key, %error, "failed to fence shard; retrying");
            return false;
        }
    };
    let command = RootCommand::VolumeFenced {
        volume: volume.id,
        epoch: volume.epoch,
        member: key.member,
        bytes,
    };
    match context.metadata.root(context.request(), command).await {
        // A rejection means that another member reported first or the volume has changed.
        Ok(_) => true,
        Err(error) => {
            tracing::debug!(%error, ?key, "failed to report fence; retrying");
            false
        }
    }
}

/// When each sealed shard is next checked.
type RecheckTimes = BTreeMap<(DriveId, ShardKey), Duration>;

/// When each shard was first seen to belong to another drive.
type DepartureTimes = BTreeMap<(DriveId, ShardKey), Duration>;

/// Updates the shards of volumes that were sealed or retired while this node was down.
pub(super) async fn reconcile(context: Arc<Context>) {
    // After a panic, adopt the marks of the previous run so that they are eventually cleared.
    let marked = context.claims.left_behind().into_iter();
    let mut left: DepartureTimes = marked.map(|shard| (shard, context.now())).collect();
    let mut later = RecheckTimes::new();
    while context
        .pause_pass(context.node.host().settings.garbage_interval)
        .await
    {
        context
            .unless_stopped(reconcile_once(&context, &mut later, &mut left))
            .await;
    }
}

async fn reconcile_once(context: &Context, later: &mut RecheckTimes, left: &mut DepartureTimes) {
    let view = context.view();
    if context.is_recovering() {
        return;
    }
    let now = context.node.host().env.clock.now();
    later.retain(|(drive, key), when| *when > now && !context.claims.is_source(*drive, *key));
    left.retain(|(drive, key), _| {
        let here = |engine: Arc<Engine>| engine.shard_stats(*key).is_some();
        let stays = context.engine(*drive).is_some_and(here);
        if !stays {
            context.claims.note_left(*drive, *key, false);
        }
        stays
    });
    let mut due = Vec::new();
    for engine in context.engines().into_values() {
        for shard in engine.shards() {
            // The view lists the volumes that are not sealed.
            let unsealed = view.volumes.get(&shard.key.volume);
            let is_due = unsealed.is_none_or(|volume| is_left(&engine, &shard, volume));
            if is_due && !later.contains_key(&(engine.id(), shard.key)) {
                due.push((engine.id(), shard));
            }
        }
    }
    let ids: BTreeSet<VolumeId> = due.iter().map(|(_, shard)| shard.key.volume).collect();
    let Some(volumes) = context.volumes(&ids).await else {
        return;
    };
    for (drive, shard) in due {
        let Some(engine) = context.engine(drive) else {
            continue;
        };
        let volume = volumes.get(&shard.key.volume);
        if let Some(volume) = volume.filter(|volume| is_left(&engine, &shard, volume)) {
            context.claims.note_left(engine.id(), shard.key, true);
            let since = *left.entry((engine.id(), shard.key)).or_insert(now);
            if now.saturating_sub(since) >= context.node.host().settings.move_grace {
                super::moves::drop_left(context, &engine, shard.key, volume).await;
                // After a restore, each attempt compares whole inventories.
                if context.keeps_unnamed() {
                    left.insert((engine.id(), shard.key), context.now());
                }
            }
            continue;
        }
        let member = volume.is_some_and(|volume| volume.state == VolumeState::Sealed);
        let restored = member && context.keeps_unnamed();
        context.claims.note_member(drive, shard.key, restored);
        context.claims.note_left(engine.id(), shard.key, false);
        left.remove(&(engine.id(), shard.key));
        let node = &context.node;
        node.doubt(drive, shard.key, Doubt::Left, false);
        node.doubt(drive, shard.key, Doubt::UnknownVolume, volume.is_none());
        if settle(context, &engine, &shard, volume).await {
            let again = now + context.node.host().settings.orphan_interval;
            later.insert((engine.id(), shard.key), again);
        }
    }
    context.claims.forget_sources(view.revision);
}

/// Whether the root group assigns the shard's member to another drive: the shard was moved away, or
/// was built for a cancelled move.
fn is_left(engine: &Engine, shard: &ShardStats, volume: &Volume) -> bool {
    let member = volume.members.get(usize::from(shard.key.member));
    match volume.state {
        VolumeState::Retired => false,
        VolumeState::Sealed => member != Some(&Some(engine.id())),
        // The volume was reopened after the move.
        _ => matches!(member, Some(Some(drive)) if *drive != engine.id()),
    }
}

/// Fences or drops a shard as its volume's state requires. Returns whether the shard is settled.
async fn settle(
    context: &Context,
    engine: &Arc<Engine>,
    shard: &ShardStats,
    volume: Option<&Volume>,
) -> bool {
    let key = shard.key;
    let Some(volume) = volume else {
        // An unknown volume alone is no reason to drop a shard: the root state may be stale.
        if let Err(error) = super::recovery::drop_unknown(context, engine, key).await {
            tracing::warn!(drive = %engine.id(), ?key, %error, "failed to drop shard");
        }
        return true;
    };
    let ours = volume.members.get(usize::from(key.member)) == Some(&Some(engine.id()));
    let outcome = match volume.state {
        VolumeState::Retired => {
            return super::moves::drop_retired(context, engine, volume, key).await;
        }
        VolumeState::Sealed if ours && shard.fence < volume.epoch => {
            engine.fence(key, volume.epoch).await.map(|_| ())
        }
        VolumeState::Sealed => Ok(()),
        // The local view is stale; a later one will include this volume.
        VolumeState::Open | VolumeState::Suspended | VolumeState::Sealing => return false,
    };
    if let Err(error) = &outcome {
        tracing::warn!(drive = %engine.id(), ?key, %error, "failed to fence sealed shard");
    }
    outcome.is_ok()
}
