//! Compares a shard whose log may be lost or outdated with the other members of its volume.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use enfilade_meta::api::record::{Blob, Place};
use enfilade_placement::{BlobId, Profile, Volume};

use crate::agent::Context;
use crate::agent::repair::RepairError;
use crate::api::Cause;
use crate::api::read::{Completeness, InventoryBlob};
use crate::api::shape::Shape;
use crate::engine::{Engine, ShardKey};
use crate::rebuild::{PeerInventory, Sources, given_up, know_all};

/// Blobs per page, and pages per shard in one round.
const BLOBS: u32 = 256;
const BLOB_PAGES: usize = 8;
/// The most unreferenced blobs tracked per shard.
pub(in crate::agent) const OPEN_MAX: usize = 1000;

/// The progress of the scan over a volume's blobs.
#[derive(Clone, Default)]
pub(in crate::agent) struct ScanProgress {
    /// The last blob scanned.
    after: Option<BlobId>,
    /// Whether the scan is complete.
    all: bool,
    /// Unreferenced blobs with stripes that other members hold and this shard does not. They may
    /// have been written here before the log was lost.
    open: BTreeSet<BlobId>,
    /// Whether `open` overflowed, in which case the scan is repeated.
    overflowed: bool,
    /// Whether at least one full scan has finished.
    narrowed: bool,
    /// Whether a member that is not given up failed to respond.
    partial: bool,
}

impl ScanProgress {
    /// Whether a full scan found no referenced fragment missing.
    pub(in crate::agent) const fn is_narrowed(&self) -> bool {
        self.narrowed
    }

    /// Whether the scan has advanced since `before`.
    pub(in crate::agent) fn is_beyond(&self, before: &Self) -> bool {
        self.after > before.after
    }

    /// Whether a member that is not given up failed to respond.
    pub(in crate::agent) const fn was_partial(&self) -> bool {
        self.partial
    }

    /// Tracks a blob that is not referenced yet.
    fn keep_open(&mut self, blob: BlobId) {
        if self.open.len() < OPEN_MAX {
            self.open.insert(blob);
        }
        self.overflowed |= !self.open.contains(&blob);
    }

    /// Records that the scan reached `end`; `None` means that it finished.
    fn advance(&mut self, end: Option<BlobId>) {
        self.after = end;
        if end.is_none() {
            self.narrowed = true;
            self.all = !std::mem::take(&mut self.overflowed);
        }
    }
}

/// The result of comparing a shard.
pub(in crate::agent) enum Verdict {
    /// The shard is missing data.
    Lost,
    /// The shard is complete, as far as this scan could tell.
    Fine(ScanProgress),
    /// Undecided; resume from this progress.
    Open(ScanProgress),
}

/// A blob of which the shard lacks stripes that other members hold.
enum Finding {
    /// Its record places them in this shard.
    Lost,
    /// It may yet be committed.
    Open,
}

/// The comparison of one shard with the other members.
pub(in crate::agent) struct PeerComparison<'a> {
    context: &'a Context,
    engine: &'a Arc<Engine>,
    key: ShardKey,
    volume: &'a Volume,
    sources: Sources,
}

impl<'a> PeerComparison<'a> {
    pub(in crate::agent) fn new(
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

    /// Resumes the search for a blob with fragments missing from the shard.
    pub(in crate::agent) async fn hear(&self, mut asked: ScanProgress) -> Verdict {
        match self.look(&mut asked).await {
            Ok(true) => Verdict::Lost,
            Ok(false) if asked.all && asked.open.is_empty() => Verdict::Fine(asked),
            Ok(false) => Verdict::Open(asked),
            Err(error) => {
                tracing::info!(key = ?self.key, %error, "failed to check shard for a lost log");
                Verdict::Open(asked)
            }
        }
    }

    /// Checks a batch of the other members' blobs. Returns whether one proves a loss.
    async fn look(&self, asked: &mut ScanProgress) -> Result<bool, RepairError> {
        for blob in asked.open.clone() {
            let after = blob.get().checked_sub(1).map(BlobId::new);
            let heard = self.sources.hear(after, 1).await;
            let enough = self.is_enough(&heard);
            let held = heard.blobs.into_iter().filter(|held| held.blob == blob);
            match self.weigh(held).await?.remove(&blob) {
                Some(Finding::Lost) => return Ok(true),
                None if enough => {
                    asked.open.remove(&blob);
                }
                None | Some(Finding::Open) => {}
            }
        }
        for _ in 0..BLOB_PAGES {
            if asked.all {
                break;
            }
            let heard = self.sources.hear(asked.after, BLOBS).await;
            let (enough, end) = (self.is_enough(&heard), heard.end);
            let has_all = heard.has_all_but(self.volume.profile, &self.given_up());
            for (blob, finding) in self.weigh(heard.blobs.into_iter()).await? {
                match finding {
                    Finding::Lost => return Ok(true),
                    Finding::Open => asked.keep_open(blob),
                }
            }
            if !enough {
                break;
            }
            asked.partial |= !has_all;
            asked.advance(end);
        }
        Ok(false)
    }

    fn is_enough(&self, heard: &PeerInventory) -> bool {
        let profile = self.volume.profile;
        is_enough(profile, usize::from(self.key.member), heard)
            || is_all_that_is_left(profile, heard, &self.given_up())
    }

    fn given_up(&self) -> BTreeSet<usize> {
        given_up(&self.context.view(), self.volume, self.key.member)
    }

    /// Finds the blobs, among those that other members hold, of which the shard is missing a part.
    async fn weigh(
        &self,
        held: impl Iterator<Item = InventoryBlob>,
    ) -> Result<BTreeMap<BlobId, Finding>, RepairError> {
        let mut blobs: BTreeMap<BlobId, Vec<InventoryBlob>> = BTreeMap::new();
        for held in held {
            blobs.entry(held.blob).or_default().push(held);
        }
        // Most small blobs are among these, so their records are read together.
        let mut unmatched = Vec::new();
        for (id, held) in &blobs {
            let here = self.engine.stripes(self.key, *id).await?;
            let mut runs = held.iter().flat_map(|held| &held.stripes);
            if !runs.all(|run| covers(&here, *run)) {
                let owner = held.iter().find_map(|held| held.owner.as_ref());
                unmatched.extend(owner.map(|owner| (owner.at.clone(), *id)));
            }
        }
        let metadata = &self.context.metadata;
        let records = metadata.references(&unmatched).await?;
        let mut findings = BTreeMap::new();
        for ((at, id), record) in unmatched.into_iter().zip(records) {
            match record {
                // Look it up again: the blob may have died and been deleted here first.
                Some(blob) if self.lacks(&blob).await? => {
                    if metadata.blob(&at, id).await?.is_some() {
                        findings.insert(id, Finding::Lost);
                        break;
                    }
                }
                Some(_) => {}
                // The blob is dead.
                None if blobs[&id].iter().any(|held| held.committed) => {}
                None => _ = findings.insert(id, Finding::Open),
            }
        }
        Ok(findings)
    }

    /// Whether the shard is missing fragments within the extents of a committed blob.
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

/// Whether the members that responded would reveal every loss in this shard. Members that are in
/// doubt themselves count once at least m have responded, because they cannot all have lost data
/// that is still recoverable. Otherwise members that are all new, as after a cluster's first start,
/// would stay in doubt forever.
fn is_enough(profile: Profile, member: usize, heard: &PeerInventory) -> bool {
    let all = heard.at_least(Completeness::InDoubt);
    know_all(profile, member, &heard.at_least(Completeness::All))
        || all.len() >= profile.m() && know_all(profile, member, &all)
}

/// Whether every other member responded in full, except at most m failed or damaged ones. Small
/// blobs shared only with those can never be listed, and they cannot be rebuilt while this shard is
/// in doubt.
fn is_all_that_is_left(
    profile: Profile,
    heard: &PeerInventory,
    given_up: &BTreeSet<usize>,
) -> bool {
    let responded = heard.at_least(Completeness::Part);
    let damaged = &responded - &heard.at_least(Completeness::InDoubt);
    (&damaged | given_up).len() <= profile.m() && heard.has_all_but(profile, given_up)
}

/// Whether one of the non-adjacent runs in `held` contains the given run.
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
    fn damaged_members_count_among_the_m_that_are_not_waited_for() {
        let is_left = |(k, m), complete: &[usize], damaged: &[usize], given_up: &[usize]| {
            let heard = PeerInventory::of(complete, Completeness::Part, damaged);
            let given_up = given_up.iter().copied().collect();
            is_all_that_is_left(Profile::new(k, m).unwrap(), &heard, &given_up)
        };
        assert!(is_left((1, 1), &[], &[1], &[]));
        assert!(is_left((4, 2), &[1, 2, 3], &[0], &[4]));
        assert!(!is_left((4, 2), &[1, 2, 3], &[0], &[]), "4 may come back");
        assert!(!is_left((4, 2), &[1, 2], &[0, 3], &[4]), "more than m");
    }

    #[test]
    fn a_run_is_held_when_all_of_it_is() {
        let held = [(0, 3), (5, 9)];
        assert!(covers(&held, (0, 3)) && covers(&held, (6, 6)));
        assert!(!covers(&held, (3, 5)) && !covers(&held, (9, 10)) && !covers(&[], (0, 0)));
    }
}
