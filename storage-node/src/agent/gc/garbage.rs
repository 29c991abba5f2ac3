//! Garbage collection: deletes dead blobs durably, then acknowledges them (PROTOCOLS 20).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use enfilade_meta::api::garbage::{GarbageAck, GarbageEntry, GarbageQuery};
use enfilade_meta::api::pending::{DueGarbage, DueVolumes};
use enfilade_meta::env;
use enfilade_placement::{BlobId, PartitionId, Volume, VolumeId, VolumeState};
use futures::stream::{self, StreamExt};

use crate::agent::Context;
use crate::agent::verify::faults;
use crate::engine::{Engine, ShardKey};

/// Entries per response. They are deleted together to share syncs.
const PAGE: u32 = 1000;
/// Shards per query.
const SHARDS_PER_QUERY: usize = 1000;
/// Concurrent deletes.
const DROPS_AT_ONCE: usize = 128;
/// Rounds between two polls of a partition regardless of the hints. Partitions take turns.
const UNHINTED_ROUNDS: usize = 12;

/// Fetches, deletes and acknowledges the partitions' garbage until the agent stops.
pub(crate) async fn collect(context: Arc<Context>) {
    // A random start covers all partitions even if the node restarts often.
    let mut round = usize::from(context.node.host().env.random.next_u64() as u16);
    while context
        .pause(context.node.host().settings.garbage_interval)
        .await
    {
        round = round.wrapping_add(1);
        context.unless_stopped(collect_once(&context, round)).await;
    }
}

async fn collect_once(context: &Context, round: usize) {
    if context.is_recovering() {
        return;
    }
    // No read watermark has been received yet.
    if context.spare().is_none() {
        return;
    }
    let due = due(context, round).await;
    if due.is_empty() && !round.is_multiple_of(context.stretch() as usize) {
        return;
    }
    let all = (!due.is_empty()).then(|| shards(context));
    for (partition, volumes) in due {
        let shards = all.iter().flatten().copied();
        let shards: Vec<_> = shards.filter(|(id, _)| volumes.contains(*id)).collect();
        for shards in shards.chunks(SHARDS_PER_QUERY) {
            // Entries that cannot be deleted now would be returned again, so they end the round.
            while collect_page(context, partition, shards).await {}
        }
    }
    for drive in context.drives() {
        let Some(engine) = context.engine(drive) else {
            continue;
        };
        if let Err(error) = engine.reclaim_all().await {
            tracing::warn!(%drive, %error, "failed to reclaim free space");
        }
    }
}

/// The partitions and volumes to ask for garbage in a round: those that the root leader names, or
/// all without its hints. In case a hint is wrong, one more partition is asked now and then.
async fn due(context: &Context, round: usize) -> DueGarbage {
    let hints = context.metadata.due_garbage().await;
    let view = context.view();
    let mut all = view.partitions.keys().map(|id| (*id, DueVolumes::Any));
    let Ok(Some(mut due)) = hints else {
        return all.collect();
    };
    if round.is_multiple_of(UNHINTED_ROUNDS) {
        due.extend(all.nth(round / UNHINTED_ROUNDS % view.partitions.len().max(1)));
    }
    due
}

/// Every shard that garbage can be addressed to: members of unsealed volumes, with or without a
/// log, and the logs of sealed volumes.
fn shards(context: &Context) -> Vec<(VolumeId, u8)> {
    let mut shards: BTreeSet<(VolumeId, u8)> = BTreeSet::new();
    for (key, ..) in context.shards_in_view().iter() {
        shards.insert((key.volume, key.member));
    }
    for engine in context.engines().into_values() {
        // Only the node that holds the member deletes and acknowledges.
        let own = engine.shards().into_iter();
        let own = own.filter(|shard| !context.claims.is_others(engine.id(), shard.key));
        shards.extend(own.map(|shard| (shard.key.volume, shard.key.member)));
    }
    shards.into_iter().collect()
}

/// Processes one page. Returns whether to fetch the next one immediately.
async fn collect_page(
    context: &Context,
    partition: PartitionId,
    shards: &[(VolumeId, u8)],
) -> bool {
    // Reread the watermark for each page: a round can outlast the grace period.
    let Some(spare) = context.spare() else {
        return false;
    };
    let query = GarbageQuery {
        partition,
        shards: shards.to_vec(),
        limit: env::page(PAGE),
        spare,
    };
    let entries = match context.metadata.garbage(query).await {
        Ok(entries) => entries,
        Err(error) => {
            tracing::debug!(%partition, %error, "failed to list garbage of partition");
            return false;
        }
    };
    if entries.is_empty() {
        return false;
    }
    let ids: BTreeSet<VolumeId> = entries.iter().map(|entry| entry.volume).collect();
    let Some(volumes) = context.volumes(&ids).await else {
        return false;
    };
    let asked = entries.len();
    let blobs = entries.iter().map(|entry| (entry.volume, entry.blob));
    let blobs: BTreeSet<(VolumeId, BlobId)> = blobs.collect();
    let acks = drop_all(context, &volumes, entries).await;
    let dropped = acks.len();
    if dropped == 0 {
        return false;
    }
    if let Err(error) = faults::forget(context, &blobs).await {
        tracing::debug!(%error, "failed to remove dead blobs from the ledger");
        return false;
    }
    match context.metadata.ack_garbage(partition, acks).await {
        Ok(()) => {
            context.node.host().metrics.garbage.inc_by(dropped as u64);
            dropped == asked && asked >= env::page(PAGE) as usize
        }
        Err(error) => {
            tracing::debug!(%partition, %error, "failed to acknowledge garbage");
            false
        }
    }
}

/// Deletes the entries that this node can, and returns their acknowledgements.
async fn drop_all(
    context: &Context,
    volumes: &BTreeMap<VolumeId, Volume>,
    entries: Vec<GarbageEntry>,
) -> Vec<GarbageAck> {
    let mut fenced: BTreeMap<(VolumeId, u8), bool> = BTreeMap::new();
    let mut work = Vec::new();
    for entry in entries {
        let Some(volume) = volumes.get(&entry.volume) else {
            continue;
        };
        let drive = volume
            .members
            .get(usize::from(entry.member))
            .copied()
            .flatten();
        let Some(engine) = drive.and_then(|drive| context.engine(drive)) else {
            continue;
        };
        let shard = (entry.volume, entry.member);
        let current = match fenced.get(&shard) {
            Some(current) => *current,
            None => {
                let current = is_current(&engine, volume, entry.member).await;
                fenced.insert(shard, current);
                current
            }
        };
        if current {
            let ack = GarbageAck {
                sequence: entry.sequence,
                volume: entry.volume,
                epoch: volume.epoch,
                members: speaks_for(volume, entry.member),
            };
            work.push((entry, ack, engine.id()));
        }
    }
    // Sort so that deletes for one log share blocks; a lone delete takes a whole 4 KiB block.
    work.sort_by_key(|(entry, ..)| (entry.volume, entry.member));
    let drops = work.into_iter().map(|(entry, ack, drive)| async move {
        // Get the engine only now: holding it while queued would keep a failed drive locked.
        let engine = context.engine(drive)?;
        let key = ShardKey {
            volume: entry.volume,
            member: entry.member,
        };
        match engine.delete(key, entry.blob, Vec::new()).await {
            Ok(()) => Some(ack),
            Err(error) => {
                tracing::warn!(drive = %engine.id(), ?key, %error, "failed to delete garbage");
                None
            }
        }
    });
    stream::iter(drops)
        .buffer_unordered(DROPS_AT_ONCE)
        .filter_map(std::future::ready)
        .collect()
        .await
}

/// Whether the shard is at the volume's epoch, fencing it if needed. An acknowledgement for an
/// older epoch would not count, and an unfenced shard could still receive a late append of the
/// blob.
async fn is_current(engine: &Arc<Engine>, volume: &Volume, member: u8) -> bool {
    if matches!(volume.state, VolumeState::Open | VolumeState::Suspended) {
        return true;
    }
    let key = ShardKey {
        volume: volume.id,
        member,
    };
    engine.fence(key, volume.epoch).await.is_ok()
}

/// The members that an acknowledgement covers. The lowest present member covers the vacant ones.
fn speaks_for(volume: &Volume, member: u8) -> Vec<u8> {
    let mut members = vec![member];
    let lowest = volume.present().next().map(|(index, _)| index);
    if lowest == Some(usize::from(member)) {
        let vacant = (0u8..)
            .zip(&volume.members)
            .filter(|(_, drive)| drive.is_none());
        members.extend(vacant.map(|(index, _)| index));
    }
    members
}
