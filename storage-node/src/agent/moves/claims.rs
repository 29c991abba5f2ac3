//! Mutual exclusion for work on shards that are moving onto or off a drive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use enfilade_meta::api::damage;
use enfilade_meta::api::moves::{MoveOrder, Reason};
use enfilade_meta::api::record::{Blob, Place};
use enfilade_meta::api::root::{LedgerRange, RootCommand, RootView};
use enfilade_meta::bugs::Bug;
use enfilade_placement::choose::{self, Fill};
use enfilade_placement::{BlobId, DriveId, Topology, Volume, VolumeState};
use parking_lot::{Mutex, MutexGuard};

use super::superseded::is_superseded;
use crate::agent::Context;
use crate::agent::repair::RepairError;
use crate::agent::verify::faults;
use crate::api::Cause;
use crate::api::read::InventoryBlob;
use crate::engine::{Engine, ShardKey};
use crate::rebuild::Original;
use crate::server::doubts::Doubt;

/// Tracks the local shards that are not yet, or no longer, members of their volume.
#[derive(Default)]
pub(in crate::agent) struct Claims(Mutex<ClaimTable>);

#[derive(Default)]
struct ClaimTable {
    /// Claimed shards, and whether each is being built.
    worked: BTreeMap<(DriveId, ShardKey), bool>,
    /// Shards known to have been left behind by a move.
    left: BTreeSet<(DriveId, ShardKey)>,
    /// Sources of moves whose outcome has not been looked up, each with the last revision that
    /// listed its move.
    sources: BTreeMap<(DriveId, ShardKey), u64>,
    /// Shards that this process has seen as members since a restore was finished.
    members: BTreeSet<(DriveId, ShardKey)>,
}

/// Exclusive access to a shard, released on drop.
pub(super) struct Claim<'a> {
    claims: &'a Claims,
    shard: (DriveId, ShardKey),
}

impl Claims {
    fn held(&self) -> MutexGuard<'_, ClaimTable> {
        self.0.lock()
    }

    /// Claims a shard; `None` if it is already claimed.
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

    /// Records whether a shard was left behind by a move.
    pub(in crate::agent) fn note_left(&self, drive: DriveId, key: ShardKey, left: bool) {
        let mut held = self.held();
        if left {
            held.left.insert((drive, key));
        } else {
            held.left.remove(&(drive, key));
        }
    }

    /// Records the sources of a view's moves. Must precede the publication of that view.
    pub(in crate::agent) fn note_sources(&self, view: &RootView) {
        let sources = view.moves.intents.iter().filter_map(|intent| {
            let (volume, member) = (intent.volume, intent.member);
            Some(((intent.from?, ShardKey { volume, member }), view.revision))
        });
        self.held().sources.extend(sources);
    }

    /// Whether a shard is the source of a move whose outcome has not been looked up.
    pub(in crate::agent) fn is_source(&self, drive: DriveId, key: ShardKey) -> bool {
        self.held().sources.contains_key(&(drive, key))
    }

    /// Forgets the sources of the moves that had ended by a revision.
    pub(in crate::agent) fn forget_sources(&self, revision: u64) {
        self.held().sources.retain(|_, listed| *listed >= revision);
    }

    /// Records whether a shard has been a member since a restore was finished.
    pub(in crate::agent) fn note_member(&self, drive: DriveId, key: ShardKey, member: bool) {
        let mut held = self.held();
        if member {
            held.members.insert((drive, key));
        } else {
            held.members.remove(&(drive, key));
        }
    }

    /// Whether a shard is known to have been a member since a restore was finished.
    pub(in crate::agent) fn was_member(&self, drive: DriveId, key: ShardKey) -> bool {
        self.held().members.contains(&(drive, key))
    }

    /// The shards that are marked as left behind by a move.
    pub(in crate::agent) fn left_behind(&self) -> BTreeSet<(DriveId, ShardKey)> {
        self.held().left.clone()
    }

    /// Whether a shard's member is known to be on another drive.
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

/// Drops a shard whose member is on another drive, unless a move is building it. Fetches the volume
/// again under the claim, because the caller's copy may be stale.
pub(in crate::agent) async fn drop_left(
    context: &Context,
    engine: &Arc<Engine>,
    key: ShardKey,
    volume: &Volume,
) {
    let Some(_claim) = context.claims.claim(engine.id(), key, false) else {
        return;
    };
    // Keep this spare copy until the new shard has passed its reference check.
    let view = context.view();
    if view.moves.intent(key.volume, key.member).is_some() {
        tracing::trace!(target: "guard", "a moved shard is kept until its move ends");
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
    if volume.state == VolumeState::Retired || !elsewhere || !there {
        return;
    }
    let need = need(context, engine, key, &volume).await;
    let is_needed = !matches!(need, Ok(Need::None));
    context.node.doubt(engine.id(), key, Doubt::Left, is_needed);
    match need {
        Ok(Need::None) => {}
        Ok(Need::Keep) => {
            tracing::trace!(target: "guard", "a moved shard that is still needed is kept");
            return;
        }
        Ok(Need::Member) => return take_back(context, engine, key, &volume).await,
        Err(error) => {
            let drive = engine.id();
            return tracing::warn!(%drive, ?key, %error, "failed to check moved shard; keeping it");
        }
    }
    // Readers with an old epoch must get `Moved`, not `Missing`.
    context.node.learn_volume(volume);
    match engine.drop_shard(key).await {
        Ok(()) => {
            context.claims.note_member(engine.id(), key, false);
            tracing::info!(drive = %engine.id(), ?key, "dropped old copy of moved shard");
        }
        Err(error) => {
            tracing::warn!(drive = %engine.id(), ?key, %error, "failed to drop shard");
        }
    }
}

/// The use that a shard left behind may still have.
enum Need {
    None,
    /// It may hold fragments that exist nowhere else.
    Keep,
    /// It holds fragments that its member lacks, and that the other members cannot replace.
    Member,
}

/// Makes a shard that was left behind the member again, by an ordinary move: only members are read.
/// That happens when a drive returns after it was rebuilt without some of its stripes.
async fn take_back(context: &Context, engine: &Arc<Engine>, key: ShardKey, volume: &Volume) {
    let (drive, view) = (engine.id(), context.view());
    // The root group would skip the order at every round.
    if view.moves.paused {
        return;
    }
    let seed = context.node.host().env.random.next_u64();
    let Some(order) = next_move_back(&view.topology, volume, (key.member, drive), seed) else {
        return tracing::error!(
            %drive, ?key,
            "cannot move a shard back to its last fragments: the drive holds another member of \
             the volume, for which no drive is free; add a drive"
        );
    };
    match super::tell(context, RootCommand::BeginMoves(vec![order])).await {
        Ok(()) => tracing::info!(%drive, ?key, "asked to move a shard back to its last fragments"),
        Err(error) => tracing::warn!(%drive, ?key, %error, "failed to move a shard back"),
    }
}

/// The next move that brings `member` back to `drive`. A drive holds one member of a volume, so
/// another that has moved there meanwhile leaves first.
fn next_move_back(
    topology: &Topology,
    volume: &Volume,
    (member, drive): (u8, DriveId),
    seed: u64,
) -> Option<MoveOrder> {
    let (member, to) = match volume.member_of(drive) {
        None => (usize::from(member), drive),
        Some(occupant) => {
            let mut others = topology.clone();
            others.drives.remove(&drive);
            let mut members = Vec::from_iter(volume.present().map(|(_, one)| Some(one)));
            members.push(None);
            let choice = choose::complete(&others, &Fill::default(), volume.profile, members, seed);
            (occupant, choice.members.last().copied()??)
        }
    };
    Some(MoveOrder {
        volume: volume.id,
        member: u8::try_from(member).ok()?,
        from: volume.members.get(member).copied()?,
        to,
        reason: Reason::Spread,
    })
}

/// Looks for the fragments that the ledger lists for the shard's member, marked or not, and after a
/// restore for any that the member lacks (PROTOCOLS 9).
async fn need(
    context: &Context,
    engine: &Arc<Engine>,
    key: ShardKey,
    volume: &Volume,
) -> Result<Need, RepairError> {
    let rows = damage::rows_of(context.metadata.as_ref(), &[volume]).await?;
    let (view, nodes) = (context.view(), context.nodes.as_ref());
    let member = Original::of(&view, nodes, volume, key.member, Cause::Repair);
    let unreadable = damage::unreadable_blobs(&view.topology, volume, &rows);
    let mut need = Need::None;
    for row in rows.iter().filter(|row| row.member == key.member) {
        let LedgerRange::Stripes { blob, first, last } = row.what else {
            return Ok(Need::Keep);
        };
        let before = blob.get().checked_sub(1).map(BlobId::new);
        let (held, _) = engine.inventory(key, before, 1).await?;
        let has = |held: &InventoryBlob| {
            let is_discarded = Bug::DiscardedSources.is_on() && !held.bad.is_empty();
            let mut runs = held.stripes.iter();
            runs.any(|run| run.0 <= last && first <= run.1) && !is_discarded
        };
        let Some(held) = held.iter().find(|held| held.blob == blob) else {
            continue;
        };
        // No member may be left that knows the owner, and could tell that the blob is dead.
        let owner = held.owner.as_ref().filter(|_| !context.keeps_unnamed());
        let record = match owner {
            Some(owner) => Some(context.metadata.blob(&owner.at, blob).await?),
            None => None,
        };
        match record {
            // A failed append has left these stripes, and the write went on in another volume.
            Some(Some(record)) if !has_extent_in(&record, volume) => {
                faults::forget(context, &BTreeSet::from([(volume.id, blob)])).await?;
            }
            Some(None) => {
                // Orphan collection decides, and removes the entry.
                if !held.committed {
                    need = Need::Keep;
                    continue;
                }
                faults::forget(context, &BTreeSet::from([(volume.id, blob)])).await?;
            }
            _ if has(held) => {
                if let Some(member) = member.as_ref().filter(|_| unreadable.contains(&blob))
                    && !member.may_hold(blob, &[(first, last)]).await?
                {
                    return Ok(Need::Member);
                }
                need = Need::Keep;
            }
            _ => {}
        }
    }
    if matches!(need, Need::Keep) {
        return Ok(need);
    }
    if context.keeps_unnamed() {
        let in_doubt = rows.iter().any(|row| row.what == LedgerRange::Whole);
        if in_doubt || !is_superseded(context, engine, key, volume).await? {
            return Ok(Need::Keep);
        }
    }
    // Ledger rows are looked up by member drive, so a concurrent flip could have hidden some.
    let now = context.metadata.volumes(&[volume.id]).await?;
    Ok(match now.iter().any(|now| now.epoch == volume.epoch) {
        true => Need::None,
        false => Need::Keep,
    })
}

fn has_extent_in(blob: &Blob, volume: &Volume) -> bool {
    match &blob.place {
        Place::Striped { extents, .. } => extents.iter().any(|one| one.volume == volume.id),
        Place::Inline => false,
    }
}

/// Drops a shard of a retired volume unless it is claimed (PROTOCOLS 19). Returns whether it was
/// dropped.
pub(in crate::agent) async fn drop_retired(
    context: &Context,
    engine: &Arc<Engine>,
    volume: &Volume,
    key: ShardKey,
) -> bool {
    let Some(_claim) = context.claims.claim(engine.id(), key, false) else {
        return false;
    };
    // The fence is deleted with the log, so the cached volume must reject late appends.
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
