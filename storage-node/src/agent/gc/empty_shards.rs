//! Reports empty shards to the root group, so that it can retire volumes without referenced data
//! (PROTOCOLS 19).
//!
//! A fenced, empty shard of a sealed volume stays empty: it accepts no appends, and its contents
//! were deleted because they were dead, condemned or outside every extent. Once all members report
//! this, nothing in the volume can be referenced. A node queries all members before it reports. The
//! query fences them, which gives a log to members that never had one, so they report as well.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::root::{RootCommand, RootReply};
use enfilade_placement::{DriveId, Epoch, Volume, VolumeId, VolumeState};

use crate::agent::{Context, moves};
use crate::api::Cause;
use crate::engine::{Engine, EngineError, ShardKey};
use crate::rebuild::Sources;

/// Shards checked per round.
const AT_ONCE: usize = 256;

#[derive(Clone, Copy)]
struct EmptyShard {
    /// When to check the shard next.
    next: Duration,
    /// The epoch and time of the last report.
    told: Option<(Epoch, Duration)>,
}

/// Reports empty shards and drops those of retired volumes, until the agent stops.
pub(crate) async fn tell(context: Arc<Context>) {
    let mut empty = BTreeMap::new();
    while context
        .pause_pass(context.node.host().settings.garbage_interval)
        .await
    {
        context.unless_stopped(tell_all(&context, &mut empty)).await;
    }
}

async fn tell_all(context: &Context, empty: &mut BTreeMap<(DriveId, ShardKey), EmptyShard>) {
    let view = context.view();
    if view.revision == 0 {
        return;
    }
    let (now, grace) = (context.now(), context.node.host().settings.move_grace);
    let known = std::mem::take(empty);
    for engine in context.engines().into_values() {
        let shards = engine.shards().into_iter().filter(|shard| {
            let sealed = !view.volumes.contains_key(&shard.key.volume);
            sealed && shard.is_empty() && !context.claims.is_others(engine.id(), shard.key)
        });
        // Wait first: other members are still deleting, and a barely used volume may be reopened
        // (PROTOCOLS 14).
        let new = EmptyShard {
            next: now + grace,
            told: None,
        };
        let shards = shards.map(|shard| (engine.id(), shard.key));
        empty.extend(shards.map(|id| (id, known.get(&id).copied().unwrap_or(new))));
    }
    let due = empty.iter_mut().filter(|(_, one)| one.next <= now);
    let mut due: Vec<_> = due.collect();
    // Oldest first, so that no shard starves.
    due.sort_by_key(|(_, one)| one.next);
    due.truncate(AT_ONCE);
    let ids: BTreeSet<VolumeId> = due.iter().map(|((_, key), _)| key.volume).collect();
    if ids.is_empty() {
        return;
    }
    let Some(volumes) = context.volumes(&ids).await else {
        return;
    };
    for ((drive, key), one) in due {
        one.next = now + grace;
        let (Some(volume), Some(engine)) = (volumes.get(&key.volume), context.engine(*drive))
        else {
            continue;
        };
        let again = context.node.host().settings.orphan_interval;
        let told = one.told.filter(|(_, at)| now.saturating_sub(*at) < again);
        if told.is_some_and(|(epoch, _)| epoch == volume.epoch) {
            continue;
        }
        let work = tell_one(context, &engine, volume, *key);
        match context.while_served(&engine, work).await {
            Some(Ok(true)) => one.told = Some((volume.epoch, now)),
            Some(Err(error)) => {
                tracing::warn!(%drive, ?key, %error, "failed to check whether shard is empty");
            }
            Some(Ok(false)) | None => {}
        }
    }
}

/// Reports one shard if its volume appears empty. Returns whether the root group recorded the
/// report.
async fn tell_one(
    context: &Context,
    engine: &Arc<Engine>,
    volume: &Volume,
    key: ShardKey,
) -> Result<bool, EngineError> {
    if volume.state == VolumeState::Retired {
        moves::drop_retired(context, engine, volume, key).await;
        return Ok(false);
    }
    let ours = volume.members.get(usize::from(key.member)) == Some(&Some(engine.id()));
    if volume.state != VolumeState::Sealed || !ours {
        return Ok(false);
    }
    // Fence first, so that the result of the following checks stays true.
    engine.fence(key, volume.epoch).await?;
    let (blobs, _) = engine.inventory(key, None, 1).await?;
    // A log that may have replaced a lost one must be verified first (PROTOCOLS 22).
    let knows_all = engine
        .shard_stats(key)
        .is_some_and(|shard| shard.is_empty() && !shard.doubtful);
    if !blobs.is_empty() || !knows_all {
        return Ok(false);
    }
    let (view, nodes) = (context.view(), context.nodes.as_ref());
    let others = Sources::of(&view, nodes, volume, key.member, Cause::Repair);
    let held = others.hear(None, 1).await.blobs;
    if !held.is_empty() {
        return Ok(false);
    }
    let command = RootCommand::VolumeEmptied {
        volume: volume.id,
        epoch: volume.epoch,
        member: key.member,
    };
    match context.metadata.root(context.request(), command).await {
        Ok(Ok(RootReply::Volume(now))) if now.state == VolumeState::Retired => {
            tracing::debug!(volume = %now.id, "retired empty volume");
            moves::drop_retired(context, engine, &now, key).await;
            Ok(false)
        }
        Ok(Ok(_)) => Ok(true),
        Ok(Err(refusal)) => {
            tracing::debug!(%refusal, ?key, "empty-shard report rejected: the volume changed");
            Ok(false)
        }
        Err(error) => {
            tracing::debug!(%error, ?key, "failed to report empty shard");
            Ok(false)
        }
    }
}
