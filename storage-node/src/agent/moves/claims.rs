//! Who works on a shard that is not, or not yet, its drive's: never two at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use enfilade_cluster::api::damage;
use enfilade_cluster::api::root::LedgerRange;
use enfilade_placement::{BlobId, DriveId, Volume, VolumeState};
use parking_lot::{Mutex, MutexGuard};

use crate::agent::Context;
use crate::agent::repair::RepairError;
use crate::api::read::InventoryBlob;
use crate::engine::{Engine, ShardKey};

/// The shards of this node that are not, or not yet, their drives' members.
#[derive(Default)]
pub(in crate::agent) struct Claims(Mutex<ClaimTable>);

#[derive(Default)]
struct ClaimTable {
    /// Somebody works on these; whether they are being made.
    worked: BTreeMap<(DriveId, ShardKey), bool>,
    /// These were left behind by a move, as far as was seen.
    left: BTreeSet<(DriveId, ShardKey)>,
}

/// A shard that nobody else works on until this is dropped.
pub(super) struct Claim<'a> {
    claims: &'a Claims,
    shard: (DriveId, ShardKey),
}

impl Claims {
    fn held(&self) -> MutexGuard<'_, ClaimTable> {
        self.0.lock()
    }

    /// Claims a shard; none while somebody else does.
    pub(super) fn claim(&self, drive: DriveId, key: ShardKey, making: bool) -> Option<Claim<'_>> {
        let shard = (drive, key);
        let mut held = self.held();
        if held.worked.contains_key(&shard) {
            return None;
        }
        held.worked.insert(shard, making);
        Some(Claim {
            claims: self,
            shard,
        })
    }

    /// Notes whether a shard was left behind by a move.
    pub(in crate::agent) fn note_left(&self, drive: DriveId, key: ShardKey, left: bool) {
        let mut held = self.held();
        if left {
            held.left.insert((drive, key));
        } else {
            held.left.remove(&(drive, key));
        }
    }

    /// The shards that are marked as left behind by a move.
    pub(in crate::agent) fn left_behind(&self) -> BTreeSet<(DriveId, ShardKey)> {
        self.held().left.clone()
    }

    /// Whether a shard's member is known to be another drive's.
    pub(in crate::agent) fn is_others(&self, drive: DriveId, key: ShardKey) -> bool {
        let (held, shard) = (self.held(), (drive, key));
        held.worked.get(&shard) == Some(&true) || held.left.contains(&shard)
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.claims.held().worked.remove(&self.shard);
    }
}

/// Drops a shard whose member is another drive's, unless it is being made for a move. Root is asked
/// once more, now that nothing can be made here: the volume that it was judged by may be old.
pub(in crate::agent) async fn drop_left(
    context: &Context,
    engine: &Arc<Engine>,
    key: ShardKey,
    volume: &Volume,
) {
    let Some(_claim) = context.claims.claim(engine.id(), key, false) else {
        return;
    };
    // Not before the new one was looked through, either: until then this is a spare copy.
    let view = context.view();
    if view.moves.intent(key.volume, key.member).is_some() {
        return;
    }
    let Ok(volumes) = context.metadata.volumes(&[volume.id]).await else {
        return;
    };
    let Some(volume) = volumes.into_iter().find(|now| now.id == volume.id) else {
        return;
    };
    let member = volume.members.get(usize::from(key.member));
    let elsewhere = matches!(member, Some(Some(drive)) if *drive != engine.id());
    let there = matches!(member, Some(Some(drive)) if view.topology.is_present(*drive));
    if volume.state != VolumeState::Sealed || !elsewhere || !there {
        return;
    }
    match is_needed(context, engine, key, &volume).await {
        Ok(false) => {}
        Ok(true) => return,
        Err(error) => {
            let drive = engine.id();
            return tracing::warn!(%drive, ?key, %error, "failed to check moved shard; keeping it");
        }
    }
    // Who reads here by an old epoch is told so, not that fragments are missing.
    context.node.learn_volume(volume);
    match engine.drop_shard(key).await {
        Ok(()) => tracing::info!(drive = %engine.id(), ?key, "dropped old copy of moved shard"),
        Err(error) => {
            tracing::warn!(drive = %engine.id(), ?key, %error, "failed to drop shard");
        }
    }
}

/// Whether a shard that was left behind may hold what the member lacks by the ledger: that may be
/// nowhere else.
async fn is_needed(
    context: &Context,
    engine: &Arc<Engine>,
    key: ShardKey,
    volume: &Volume,
) -> Result<bool, RepairError> {
    let rows = damage::rows_of(context.metadata.as_ref(), &[volume]).await?;
    for row in rows.iter().filter(|row| row.member == key.member) {
        let LedgerRange::Stripes { blob, first, last } = row.what else {
            return Ok(true);
        };
        let before = blob.get().checked_sub(1).map(BlobId::new);
        let (held, _) = engine.inventory(key, before, 1).await?;
        let has = |held: &InventoryBlob| {
            let mut stripes = held.fragments().map(|(stripe, _)| stripe);
            stripes.any(|stripe| (first..=last).contains(&stripe) && !held.bad.contains(&stripe))
        };
        if held.iter().any(|held| held.blob == blob && has(held)) {
            return Ok(true);
        }
    }
    // Rows are found by the drives of members: a flip meanwhile would have hidden some.
    let now = context.metadata.volumes(&[volume.id]).await?;
    Ok(now.iter().all(|now| now.epoch != volume.epoch))
}

/// Drops a shard of a volume that is retired (PROTOCOLS 19), unless somebody is at work on it;
/// whether it is gone.
pub(in crate::agent) async fn drop_retired(
    context: &Context,
    engine: &Arc<Engine>,
    volume: &Volume,
    key: ShardKey,
) -> bool {
    let Some(_claim) = context.claims.claim(engine.id(), key, false) else {
        return false;
    };
    // The fence goes with the log: late appends meet this.
    context.node.learn_volume(volume.clone());
    let dropped = engine.drop_shard(key).await;
    match &dropped {
        Ok(()) => tracing::info!(drive = %engine.id(), ?key, "dropped shard of retired volume"),
        Err(error) => {
            tracing::warn!(drive = %engine.id(), ?key, %error, "failed to drop shard");
        }
    }
    dropped.is_ok()
}
