//! Repair of a shard that lost something of which it is not known what it was: the other members
//! tell what it should hold.

use std::collections::{BTreeMap, BTreeSet};

use enfilade_cluster::api::root::{LedgerRange, RootCommand};
use enfilade_placement::{BlobId, DriveState};
use futures::stream::{self, StreamExt};

use super::{RepairError, ShardRepair, tell};
use crate::agent::Context;
use crate::agent::verify::faults;
use crate::api::Owner;
use crate::api::read::InventoryBlob;
use crate::engine::Paced;
use crate::rebuild::{BLOBS_AT_ONCE, Rebuild, RebuildError, Target};

/// Blobs of one page of an inventory, and of what this shard holds beside it: the pages of several
/// members begin at one blob, and have more of them together.
const PAGE: u32 = 512;
const HERE: usize = 1024;
/// Beyond so many entries that must wait, the shard stays entered as a whole.
pub(in crate::agent) const WAITING_MAX: usize = 1000;

/// A blob that waits: whom it was written for, if anybody can tell, and runs of its stripes.
type PendingBlob = (BlobId, Option<Box<Owner>>, Vec<(u32, u32)>);

/// Stripes of blobs that wait for their owners, up to one range more than the ledger takes.
#[derive(Default)]
struct PendingBlobs {
    list: Vec<PendingBlob>,
    count: usize,
}

/// What came of going over a shard.
#[derive(Default)]
struct Walk {
    /// Nothing references it yet, or nobody has it.
    waits: PendingBlobs,
    /// It is referenced, and too few others have it now.
    lacks: PendingBlobs,
    /// Why, of the last of these.
    lost: Option<RepairError>,
    /// Why the last of all others is left.
    left: Option<RepairError>,
}

impl Walk {
    /// Notes what came of stripes that the shard lacked. The owner is the one that others named
    /// before: they may have dropped the blob since, and nobody else would say that it is dead.
    fn note(&mut self, (blob, owner, lacking): PendingBlob, outcome: Result<(), RepairError>) {
        match outcome {
            Ok(()) => {}
            Err(RepairError::NotYetReferenced(_, owner)) => {
                self.waits.push(blob, Some(owner), lacking)
            }
            Err(RepairError::Nowhere(_)) => self.waits.push(blob, owner, lacking),
            Err(lost @ RepairError::Rebuild(RebuildError::TooFew { .. })) => {
                self.lacks.push(blob, None, lacking);
                self.lost = Some(lost);
            }
            Err(error) => self.left = Some(error),
        }
    }
}

/// What a shard holds of the blobs after one, read at once.
pub(in crate::agent) struct LocalInventory {
    blobs: BTreeMap<BlobId, InventoryBlob>,
    /// The last blob that this tells of; none: it tells of all.
    end: Option<BlobId>,
}

impl PendingBlobs {
    fn push(&mut self, blob: BlobId, owner: Option<Box<Owner>>, lacking: Vec<(u32, u32)>) {
        if self.count <= WAITING_MAX {
            self.count += lacking.len();
            self.list.push((blob, owner, lacking));
        }
    }

    fn ranges(self) -> impl Iterator<Item = LedgerRange> {
        let ranges = |(blob, _, runs): PendingBlob| {
            let stripes = move |run: (u32, u32)| LedgerRange::stripes(blob, run.0..=run.1);
            runs.into_iter().map(stripes)
        };
        self.list.into_iter().flat_map(ranges)
    }
}

impl ShardRepair {
    /// Finds what the shard lacks by what the other members hold, and makes it whole. What waits
    /// for its owner (a blob that is not committed) stays in the ledger, fragment by fragment; and
    /// so does what too few others have: else members that lost their logs would wait for each
    /// other for ever, none of them knowing what it should hold.
    pub(super) async fn repair_partial(
        &self,
        context: &Context,
        rebuild: &Rebuild,
    ) -> Result<(), RepairError> {
        let key = self.target.key;
        let damage = self.target.engine.damage(key);
        let walk = self.walk(context, rebuild).await?;
        let mut waiting = self.still(context, walk.waits).await?;
        waiting.extend(walk.lacks.ranges());
        if waiting.len() > WAITING_MAX {
            return Err(RepairError::MuchWaits);
        }
        if !self.target.engine.accounted(key, damage).await? {
            return Err(RepairError::LostAgain);
        }
        tracing::info!(
            ?key,
            waiting = waiting.len(),
            "rebuilt the shard's missing fragments"
        );
        let command = RootCommand::RefineFaults {
            volume: key.volume,
            member: key.member,
            drive: self.target.engine.id(),
            ranges: waiting,
        };
        tell(context, command).await
    }

    /// Makes what the other members hold whole in this shard, and what the ledger lists of it; what
    /// it goes on to lack, since nothing references it yet, or too little is left of it. With more
    /// ranges than the ledger takes of a shard these are not all.
    ///
    /// A stripe that cannot be rebuilt must not keep all others thin. But it is done without only
    /// where the member's drive cannot give it either: else that drive is its last hope.
    pub(in crate::agent) async fn make_whole(
        &self,
        context: &Context,
        rebuild: &Rebuild,
    ) -> Result<Vec<LedgerRange>, RepairError> {
        let walk = self.walk(context, rebuild).await?;
        let mut lacks = self.still(context, walk.waits).await?;
        let Some(lost) = walk.lost else {
            return Ok(lacks);
        };
        // So many are rather of members that did not answer.
        if walk.lacks.count > WAITING_MAX {
            return Err(lost);
        }
        let mut listed = self.listed(context).await?;
        for (blob, _, runs) in walk.lacks.list {
            let runs = self.lacking_now(blob, runs.into_iter().collect()).await?;
            let faulty = listed.remove(&blob).unwrap_or_default();
            // What was copied, and is only distrusted, can be read where it came from.
            let copied = self
                .here(blob)
                .await?
                .is_some_and(|here| !here.bad.is_empty());
            let hope = copied || !without(runs.clone(), faulty).is_empty();
            if hope && !self.is_given_up(context) {
                return Err(lost);
            }
            let range = |run: (u32, u32)| LedgerRange::stripes(blob, run.0..=run.1);
            lacks.extend(runs.into_iter().map(range));
        }
        Ok(lacks)
    }

    /// Whether the member is vacant, or an operator has failed or replaced its drive.
    fn is_given_up(&self, context: &Context) -> bool {
        let (view, member) = (context.view(), usize::from(self.target.key.member));
        let drive = self.volume.members.get(member).copied().flatten();
        let state = |drive| view.topology.drives.get(&drive).map(|drive| drive.state);
        drive.is_none_or(|drive| state(drive) == Some(DriveState::Replaced))
    }

    /// Goes over all that the shard should hold and makes it whole where it can.
    ///
    /// When the others that know all that they were given may not know of every blob, what is known
    /// is rebuilt, and the shard does not count as whole.
    async fn walk(&self, context: &Context, rebuild: &Rebuild) -> Result<Walk, RepairError> {
        let (mut after, mut walk) = (None, Walk::default());
        let mut listed = self.listed(context).await?;
        let (profile, member) = (self.volume.profile, usize::from(self.target.key.member));
        let mut unsure = None;
        loop {
            if self.target.pace == Some(Paced::Moves) {
                drop(rebuild.host.share.turn().await);
            }
            let heard = self.sources.hear(after, PAGE).await;
            if !heard.names_all(profile, member) {
                unsure = Some(RepairError::TooFewAnswer(heard.knows));
            }
            let end = heard.end;
            let mut stripes: BTreeMap<BlobId, BTreeSet<(u32, u32)>> = BTreeMap::new();
            let mut owners = BTreeMap::new();
            for held in heard.blobs {
                owners.extend(held.owner.map(|owner| (held.blob, Box::new(owner))));
                stripes.entry(held.blob).or_default().extend(held.stripes);
            }
            // What none of the others knows is listed all the same.
            let past = end.and_then(|end| end.get().checked_add(1).map(BlobId::new));
            let rest = past.map_or_else(BTreeMap::new, |past| listed.split_off(&past));
            for (blob, runs) in std::mem::replace(&mut listed, rest) {
                stripes.entry(blob).or_default().extend(runs);
            }
            let here = &self.here_after(after, HERE).await?;
            let repairs = stripes.into_iter().map(|(blob, runs)| async move {
                let lacking = self.lacking(here, blob, runs).await?;
                let outcome = match lacking.is_empty() {
                    true => Ok(()),
                    false => self.repair_blob(context, rebuild, blob, &lacking).await,
                };
                Ok::<_, RepairError>((blob, lacking, outcome))
            });
            let mut repairs = stream::iter(repairs).buffered(BLOBS_AT_ONCE);
            while let Some(done) = repairs.next().await {
                let (blob, lacking, outcome) = done?;
                walk.note((blob, owners.remove(&blob), lacking), outcome);
            }
            match end {
                Some(_) => after = end,
                None => break,
            }
        }
        walk.left.take().or(unsure).map_or(Ok(walk), Err)
    }

    /// Has fragments made anew that were copied, and may hold wrong bytes under right checksums
    /// (PROTOCOLS 18).
    pub(in crate::agent) async fn distrust(
        &self,
        suspects: &[LedgerRange],
    ) -> Result<(), RepairError> {
        let Target { engine, key, .. } = &self.target;
        for range in suspects {
            let LedgerRange::Stripes { blob, first, last } = range else {
                continue;
            };
            let copied = self.whole(*blob, [(*first, *last)].into()).await?;
            let copied = copied.into_iter().flat_map(|(first, last)| first..=last);
            let copied: Vec<u32> = copied.collect();
            engine.enter_wrong(*key, *blob, &copied).await?;
        }
        Ok(())
    }

    /// What of all that was found to wait still does: finding it took its time.
    async fn still(
        &self,
        context: &Context,
        waits: PendingBlobs,
    ) -> Result<Vec<LedgerRange>, RepairError> {
        let mut waiting = Vec::new();
        let many = waits.count > WAITING_MAX;
        for (blob, owner, lacking) in waits.list {
            let gone = match &owner {
                Some(owner) if !many => self.is_gone(context, blob, owner).await?,
                _ => false,
            };
            if !gone {
                let stripes = |run: &(u32, u32)| LedgerRange::stripes(blob, run.0..=run.1);
                waiting.extend(lacking.iter().map(stripes));
            }
        }
        waiting.truncate(WAITING_MAX + 1);
        Ok(waiting)
    }

    /// What the ledger lists of the shard, by fragment.
    async fn listed(
        &self,
        context: &Context,
    ) -> Result<BTreeMap<BlobId, BTreeSet<(u32, u32)>>, RepairError> {
        let (volume, member) = (self.volume.id, self.target.key.member);
        let mut listed: BTreeMap<BlobId, BTreeSet<(u32, u32)>> = BTreeMap::new();
        for row in faults::rows_of(context, &BTreeSet::from([volume])).await? {
            if let LedgerRange::Stripes { blob, first, last } = row.what
                && row.member == member
            {
                listed.entry(blob).or_default().insert((first, last));
            }
        }
        Ok(listed)
    }

    /// The stripes of some runs that this shard holds, intact as far as is known.
    pub(super) async fn whole(
        &self,
        blob: BlobId,
        runs: BTreeSet<(u32, u32)>,
    ) -> Result<Vec<(u32, u32)>, RepairError> {
        let lacking = self.lacking_now(blob, runs.clone()).await?;
        Ok(without(union(runs), lacking))
    }

    /// As [`Patient::lacking`], by what the shard holds at this moment.
    async fn lacking_now(
        &self,
        blob: BlobId,
        runs: BTreeSet<(u32, u32)>,
    ) -> Result<Vec<(u32, u32)>, RepairError> {
        let before = blob.get().checked_sub(1).map(BlobId::new);
        let here = self.here_after(before, 1).await?;
        self.lacking(&here, blob, runs).await
    }

    /// What this shard holds of the blobs after one, of so many at most.
    pub(in crate::agent) async fn here_after(
        &self,
        after: Option<BlobId>,
        limit: usize,
    ) -> Result<LocalInventory, RepairError> {
        let Target { engine, key, .. } = &self.target;
        let (blobs, more) = engine.inventory(*key, after, limit).await?;
        Ok(LocalInventory {
            end: blobs.last().map(|held| held.blob).filter(|_| more),
            blobs: blobs.into_iter().map(|held| (held.blob, held)).collect(),
        })
    }

    /// The stripes of some runs that this shard does not hold, or not intact.
    pub(in crate::agent) async fn lacking(
        &self,
        here: &LocalInventory,
        blob: BlobId,
        runs: BTreeSet<(u32, u32)>,
    ) -> Result<Vec<(u32, u32)>, RepairError> {
        let here = match here.end {
            Some(end) if end < blob => self.here(blob).await?,
            _ => here.blobs.get(&blob).cloned(),
        };
        let (held, bad) = here.map_or((Vec::new(), Vec::new()), |here| (here.stripes, here.bad));
        let whole = without(held, bad.into_iter().map(|stripe| (stripe, stripe)));
        Ok(without(union(runs), whole))
    }
}

/// What is left of runs without others.
fn without(runs: Vec<(u32, u32)>, gone: impl IntoIterator<Item = (u32, u32)>) -> Vec<(u32, u32)> {
    gone.into_iter().fold(runs, |runs, gone| {
        runs.into_iter().flat_map(|run| cut(run, gone)).collect()
    })
}

/// Runs (first and last) that overlap or touch as one, in order.
fn union(runs: BTreeSet<(u32, u32)>) -> Vec<(u32, u32)> {
    let mut all: Vec<(u32, u32)> = Vec::new();
    for (first, last) in runs {
        match all.last_mut() {
            Some((_, end)) if first <= end.saturating_add(1) => *end = (*end).max(last),
            _ => all.push((first, last)),
        }
    }
    all
}

/// What is left of a run without another.
fn cut((a, b): (u32, u32), (first, last): (u32, u32)) -> Vec<(u32, u32)> {
    if last < a || b < first {
        return vec![(a, b)];
    }
    let before = first
        .checked_sub(1)
        .filter(|end| *end >= a)
        .map(|end| (a, end));
    let after = last
        .checked_add(1)
        .filter(|start| *start <= b)
        .map(|start| (start, b));
    before.into_iter().chain(after).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_are_joined_and_cut() {
        let runs = |list: &[(u32, u32)]| union(list.iter().copied().collect());
        assert_eq!(runs(&[(5, 7), (0, 2), (3, 3), (6, 9)]), [(0, 3), (5, 9)]);
        assert_eq!(cut((2, 8), (4, 5)), [(2, 3), (6, 8)]);
        assert_eq!(cut((2, 8), (0, 2)), [(3, 8)]);
        assert_eq!(cut((2, 8), (8, 9)), [(2, 7)]);
        assert_eq!(cut((2, 8), (0, 9)), []);
        assert_eq!(cut((2, 8), (9, 9)), [(2, 8)]);
        assert_eq!(cut((0, u32::MAX), (0, u32::MAX)), []);
    }
}
