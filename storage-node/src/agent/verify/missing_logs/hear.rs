//! What the other members of a volume tell about a shard whose log may be gone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use enfilade_cluster::api::record::{Blob, Place};
use enfilade_placement::{BlobId, DriveId, DriveState, EnclosureState, Profile, Volume};

use crate::agent::Context;
use crate::agent::repair::RepairError;
use crate::api::Cause;
use crate::api::read::{Completeness, InventoryBlob};
use crate::api::shape::Shape;
use crate::engine::{Engine, ShardKey};
use crate::rebuild::{PeerInventory, Sources, know_all};

/// Blobs of one page, and pages of one shard that are read in one look.
const BLOBS: u32 = 256;
const BLOB_PAGES: usize = 8;
/// Blobs that are remembered because nothing references them yet.
pub(in crate::agent) const OPEN_MAX: usize = 1000;

/// How far the blobs of a volume were looked at.
#[derive(Clone, Default)]
pub(super) struct ScanProgress {
    /// The last one.
    after: Option<BlobId>,
    /// Whether there are no more.
    all: bool,
    /// Those that nothing references yet, and of which others hold what the shard does not: it may
    /// have been written here before the log was lost.
    open: BTreeSet<BlobId>,
    /// Whether there were more of those than are remembered: then all are looked at again.
    overflowed: bool,
    /// Whether all were looked at once.
    narrowed: bool,
}

impl ScanProgress {
    /// Whether the shard lacked nothing that was referenced when it was looked at.
    pub(super) const fn is_narrowed(&self) -> bool {
        self.narrowed
    }

    /// Notes a blob that nothing references yet.
    fn keep_open(&mut self, blob: BlobId) {
        if self.open.len() < OPEN_MAX {
            self.open.insert(blob);
        }
        self.overflowed |= !self.open.contains(&blob);
    }

    /// Notes that blobs were looked at up to this one; none: to the last.
    fn advance(&mut self, end: Option<BlobId>) {
        self.after = end;
        if end.is_none() {
            self.narrowed = true;
            self.all = !std::mem::take(&mut self.overflowed);
        }
    }
}

/// What is known of the shard now.
pub(super) enum Verdict {
    /// It should hold something that it does not.
    Lost,
    /// It has all that it should hold.
    Fine,
    /// Not all was heard: to be gone on with.
    Open(ScanProgress),
}

/// What is known of one blob.
enum Finding {
    Lost,
    Fine,
    Open,
}

/// A shard that others are asked about.
pub(super) struct PeerComparison<'a> {
    context: &'a Context,
    engine: &'a Arc<Engine>,
    key: ShardKey,
    volume: &'a Volume,
    sources: Sources,
}

impl<'a> PeerComparison<'a> {
    pub(super) fn new(
        context: &'a Context,
        engine: &'a Arc<Engine>,
        key: ShardKey,
        volume: &'a Volume,
    ) -> Self {
        let (view, nodes) = (context.view(), context.nodes.as_ref());
        Self {
            context,
            engine,
            key,
            volume,
            sources: Sources::of(&view, nodes, volume, key.member, Cause::Repair),
        }
    }

    /// Goes on looking for a blob of which the shard lacks what it should hold.
    pub(super) async fn hear(&self, mut asked: ScanProgress) -> Verdict {
        match self.look(&mut asked).await {
            Ok(true) => Verdict::Lost,
            Ok(false) if asked.all && asked.open.is_empty() => Verdict::Fine,
            Ok(false) => Verdict::Open(asked),
            Err(error) => {
                tracing::info!(key = ?self.key, %error, "failed to check shard for a lost log");
                Verdict::Open(asked)
            }
        }
    }

    /// Looks at some blobs of the other members; whether one shows that something was lost.
    async fn look(&self, asked: &mut ScanProgress) -> Result<bool, RepairError> {
        for blob in asked.open.clone() {
            let after = blob.get().checked_sub(1).map(BlobId::new);
            let heard = self.sources.hear(after, 1).await;
            let enough = self.is_enough(&heard);
            let held = heard.blobs.into_iter().filter(|held| held.blob == blob);
            match self.weigh(blob, held.collect()).await? {
                Finding::Lost => return Ok(true),
                Finding::Fine if enough => {
                    asked.open.remove(&blob);
                }
                Finding::Fine | Finding::Open => {}
            }
        }
        for _ in 0..BLOB_PAGES {
            if asked.all {
                break;
            }
            let heard = self.sources.hear(asked.after, BLOBS).await;
            let (enough, end) = (self.is_enough(&heard), heard.end);
            let mut blobs: BTreeMap<BlobId, Vec<InventoryBlob>> = BTreeMap::new();
            for held in heard.blobs {
                blobs.entry(held.blob).or_default().push(held);
            }
            for (blob, held) in blobs {
                match self.weigh(blob, held).await? {
                    Finding::Lost => return Ok(true),
                    Finding::Fine => {}
                    Finding::Open => asked.keep_open(blob),
                }
            }
            if !enough {
                break;
            }
            asked.advance(end);
        }
        Ok(false)
    }

    fn is_enough(&self, heard: &PeerInventory) -> bool {
        let profile = self.volume.profile;
        is_enough(profile, usize::from(self.key.member), heard)
            || is_all_that_is_left(profile, heard, &self.given_up())
    }

    /// Other members that are not waited for: vacant, out, replaced, or being rebuilt.
    fn given_up(&self) -> BTreeSet<usize> {
        let view = self.context.view();
        let gone = |member: u8, id: DriveId| {
            let (drive, enclosure) = (
                view.topology.drives.get(&id),
                view.topology.enclosure_of(id),
            );
            let rebuilt = view.moves.intent(self.volume.id, member).is_some();
            enclosure.is_some_and(|one| one.state == EnclosureState::Out)
                || drive.is_some_and(|drive| drive.state == DriveState::Replaced)
                || (rebuilt && drive.is_some_and(|drive| !drive.state.is_served()))
        };
        let members = (0..=u8::MAX).zip(&self.volume.members);
        let others = members.filter(|(member, _)| *member != self.key.member);
        let gone = others.filter(|(member, drive)| drive.is_none_or(|id| gone(*member, id)));
        gone.map(|(member, _)| usize::from(member)).collect()
    }

    /// Whether the shard lacks something of a blob that others hold.
    async fn weigh(&self, id: BlobId, held: Vec<InventoryBlob>) -> Result<Finding, RepairError> {
        let here = self.engine.stripes(self.key, id).await?;
        let mut runs = held.iter().flat_map(|held| &held.stripes);
        if runs.all(|run| covers(&here, *run)) {
            return Ok(Finding::Fine);
        }
        let committed = held.iter().any(|held| held.committed);
        let Some(owner) = held.into_iter().find_map(|held| held.owner) else {
            return Ok(Finding::Fine);
        };
        match self.context.metadata.blob(&owner.at, id).await? {
            Some(blob) if self.lacks(&blob).await? => {
                // Unless it has died meanwhile, and was dropped here first.
                let still = self.context.metadata.blob(&owner.at, id).await?;
                Ok(still.map_or(Finding::Fine, |_| Finding::Lost))
            }
            Some(_) => Ok(Finding::Fine),
            // It is dead.
            None if committed => Ok(Finding::Fine),
            None => Ok(Finding::Open),
        }
    }

    /// Whether the shard lacks fragments that the extents of a committed blob name.
    async fn lacks(&self, blob: &Blob) -> Result<bool, RepairError> {
        let Place::Striped { extents, .. } = &blob.place else {
            return Ok(false);
        };
        let member = usize::from(self.key.member);
        if !Shape::of(blob).is_some_and(|shape| shape.stores(member)) {
            return Ok(false);
        }
        let here = self.engine.stripes(self.key, blob.id).await?;
        let mut extents = extents
            .iter()
            .filter(|extent| extent.volume == self.volume.id);
        Ok(extents.any(|extent| {
            let last = extent.first_stripe.saturating_add(extent.stripes);
            let last = last.checked_sub(1).filter(|_| extent.stripes > 0);
            last.is_some_and(|last| !covers(&here, (extent.first_stripe, last)))
        }))
    }
}

/// Whether members that answered would know of all that was lost here. Those that are in doubt
/// themselves count when they are as many as a stripe can do without: then they cannot all have
/// lost what could still be restored. Else members that were all made anew, as after the first
/// start of a cluster, would be in doubt for ever.
fn is_enough(profile: Profile, member: usize, heard: &PeerInventory) -> bool {
    let all = heard.at_least(Completeness::InDoubt);
    know_all(profile, member, &heard.at_least(Completeness::All))
        || all.len() >= profile.m() && know_all(profile, member, &all)
}

/// Whether all other members have answered but at most m that are given up. Of small blobs that
/// only those shared with this one nobody will ever tell; and while this one is in doubt, those
/// cannot be rebuilt.
fn is_all_that_is_left(
    profile: Profile,
    heard: &PeerInventory,
    given_up: &BTreeSet<usize>,
) -> bool {
    let others = &heard.at_least(Completeness::InDoubt) | given_up;
    given_up.len() <= profile.m() && others.len() + 1 == profile.width()
}

/// Whether runs of stripes that do not touch hold all of another.
fn covers(held: &[(u32, u32)], (first, last): (u32, u32)) -> bool {
    held.iter().any(|run| run.0 <= first && last <= run.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_in_doubt_are_enough_when_they_are_as_many_as_may_be_lost() {
        let profile = Profile::new(4, 2).unwrap();
        let enough = |complete: &[usize], doubtful: &[usize]| {
            is_enough(
                profile,
                0,
                &PeerInventory::of(complete, Completeness::InDoubt, doubtful),
            )
        };
        assert!(enough(&[5], &[]));
        assert!(!enough(&[], &[5]) && !enough(&[1], &[2]));
        assert!(enough(&[], &[1, 5]) && enough(&[1], &[5]));
    }

    #[test]
    fn the_last_parity_member_does_not_wait_for_members_that_are_given_up() {
        let profile = Profile::new(4, 2).unwrap();
        let mut heard = PeerInventory::of(&[1, 2], Completeness::InDoubt, &[3]);
        assert!(!is_enough(profile, 5, &heard));
        assert!(is_all_that_is_left(profile, &heard, &[0, 4].into()));
        assert!(
            !is_all_that_is_left(profile, &heard, &[0].into()),
            "4 may come back"
        );
        heard.knows.remove(&3);
        assert!(
            !is_all_that_is_left(profile, &heard, &[0, 3, 4].into()),
            "more than m"
        );
    }

    #[test]
    fn a_run_is_held_when_all_of_it_is() {
        let held = [(0, 3), (5, 9)];
        assert!(covers(&held, (0, 3)) && covers(&held, (6, 6)));
        assert!(!covers(&held, (3, 5)) && !covers(&held, (9, 10)) && !covers(&[], (0, 0)));
    }
}
