//! Repairs a shard whose losses are unknown, by comparing it with the other members' inventories.

use std::collections::{BTreeMap, BTreeSet};

use enfilade_meta::api::record::Blob;
use enfilade_meta::api::root::{LedgerRange, RootCommand};
use enfilade_meta::env;
use enfilade_placement::BlobId;
use futures::stream::{self, StreamExt};

use super::{RepairError, ShardRepair, tell};
use crate::agent::Context;
use crate::agent::verify::faults;
use crate::api::Owner;
use crate::api::read::{Completeness, InventoryBlob};
use crate::engine::TrafficClass;
use crate::rebuild::{
    BLOBS_AT_ONCE, OwnerLookup, PeerInventory, Rebuild, RebuildError, Target, given_up,
};

/// Blobs per page of a remote inventory, and of the local one. The local page is larger because it
/// must cover the union of the remote pages.
const PAGE: u32 = 512;
const HERE: usize = 1024;
/// With more pending ranges than this, the ledger keeps listing the shard as a whole.
pub(in crate::agent) const WAITING_MAX: usize = 1000;

/// Inclusive runs of stripes, by blob.
pub(super) type Runs = BTreeMap<BlobId, BTreeSet<(u32, u32)>>;

/// A blob that cannot be repaired yet: its id, its owner if known, and runs of its stripes.
type PendingBlob = (BlobId, Option<Box<Owner>>, Vec<(u32, u32)>);

/// Pending blobs. Stops growing once it has more ranges than the ledger accepts.
#[derive(Default)]
pub(super) struct PendingBlobs {
    pub(super) list: Vec<PendingBlob>,
    pub(super) count: usize,
}

/// The result of one pass over a shard.
#[derive(Default)]
pub(super) struct Walk {
    /// Blobs that are not referenced yet, or that no member holds.
    pub(super) waits: PendingBlobs,
    /// Referenced blobs with too few readable fragments.
    pub(super) lacks: PendingBlobs,
    /// The error of the last blob in `lacks`.
    pub(super) lost: Option<RepairError>,
    /// The last error of any other kind.
    left: Option<RepairError>,
    /// The inventories, if they might not name every blob.
    pub(super) unsure: Option<RepairError>,
    /// Whether fewer than k members responded at some point.
    pub(super) had_too_few: bool,
    /// Whether a member that is silent or in doubt may tell more later.
    pub(super) may_learn: bool,
    /// Whether another member may lack a blob that no inventory names. This shard may lack it too.
    pub(super) has_unnamed: bool,
    /// The completeness that the other members stated, once for each distinct answer.
    claims: BTreeSet<BTreeMap<usize, Completeness>>,
}

impl Walk {
    /// Records the outcome of repairing missing stripes. Keeps the owner that the members reported
    /// earlier: they may have deleted the blob since, and only the owner can confirm that it is
    /// dead.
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

/// One page of the local shard's inventory.
pub(in crate::agent) struct LocalInventory {
    blobs: BTreeMap<BlobId, InventoryBlob>,
    /// The last blob that the page covers; `None` if it reaches the end.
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
    /// Finds and rebuilds the fragments that the shard is missing. Fragments of uncommitted blobs
    /// stay in the ledger as individual ranges. So do fragments with too few sources; otherwise
    /// members that lost their logs would wait for each other forever, none knowing what it should
    /// hold.
    pub(super) async fn repair_partial(
        &self,
        context: &Context,
        rebuild: &Rebuild,
    ) -> Result<(), RepairError> {
        let key = self.target.key;
        let damage = self.target.engine.damage(key);
        let shard = (self.target.engine.id(), key);
        let census = context.census.result(shard, damage)?;
        let is_sure = census.is_some();
        let walk = self.walk(context, rebuild, census.unwrap_or_default());
        let walk = walk.await?;
        if let Some(unsure) = walk.unsure.filter(|_| !is_sure) {
            if !walk.may_learn {
                context.census.request(shard);
            }
            return Err(unsure);
        }
        if walk.has_unnamed && !is_sure {
            context.census.request(shard);
            return Err(RepairError::CensusRuns);
        }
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
        tell(context, command).await?;
        context.census.forget(shard);
        Ok(())
    }

    /// Visits every blob that the other members, the ledger or `known` name for the shard, and
    /// repairs what it can.
    pub(super) async fn walk(
        &self,
        context: &Context,
        rebuild: &Rebuild,
        known: Runs,
    ) -> Result<Walk, RepairError> {
        let (mut after, mut walk) = (None, Walk::default());
        let mut listed = self.listed(context).await?;
        for (blob, runs) in known {
            listed.entry(blob).or_default().extend(runs);
        }
        let (profile, member) = (self.volume.profile, usize::from(self.target.key.member));
        let given_up = given_up(&context.view(), &self.volume, self.target.key.member);
        loop {
            if self.target.pace == Some(TrafficClass::Moves) {
                drop(rebuild.host.share.turn().await);
            }
            let heard = self.sources.hear(after, env::page(PAGE)).await;
            walk.had_too_few |= heard.knows.len() < profile.k();
            walk.may_learn |= !heard.is_final(profile, &given_up);
            walk.claims.insert(heard.knows.clone());
            if !heard.names_all(profile, member) {
                walk.unsure = Some(RepairError::TooFewAnswer(heard.knows));
            }
            let end = heard.end;
            let mut stripes = Runs::new();
            let mut owners = BTreeMap::new();
            for held in heard.blobs {
                owners.extend(held.owner.map(|owner| (held.blob, Box::new(owner))));
                stripes.entry(held.blob).or_default().extend(held.stripes);
            }
            // Include ledger ranges that no other member reports.
            let past = end.and_then(|end| end.get().checked_add(1).map(BlobId::new));
            let rest = past.map_or_else(BTreeMap::new, |past| listed.split_off(&past));
            for (blob, runs) in std::mem::replace(&mut listed, rest) {
                stripes.entry(blob).or_default().extend(runs);
            }
            let here = &self.here_after(after, env::page(HERE)).await?;
            let known = &records_of_absent(context, here, &owners).await?;
            let repairs = stripes.into_iter().map(|(blob, runs)| async move {
                let lacking = self.lacking(here, blob, runs).await?;
                let outcome = match (lacking.is_empty(), known.get(&blob)) {
                    (true, _) => Ok(()),
                    (false, Some(known)) => self.add_blob(context, rebuild, known, &lacking).await,
                    (false, None) => self.repair_blob(context, rebuild, blob, &lacking).await,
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
        if let Some(error) = walk.left.take() {
            return Err(error);
        }
        walk.has_unnamed = self.has_unnamed(context, &walk).await?;
        Ok(walk)
    }

    /// A repaired member says that it is complete, although its inventory lacks its losses. Only
    /// afterwards does the ledger list them one by one, so it cannot vouch while it is still listed
    /// as a whole. The ledger is read after the inventories, to include all such losses.
    async fn has_unnamed(&self, context: &Context, walk: &Walk) -> Result<bool, RepairError> {
        let (mut others, mut whole) = (BTreeSet::new(), BTreeSet::new());
        let rows = faults::rows_of(context, &BTreeSet::from([self.volume.id])).await?;
        let own = self.target.key.member;
        for row in rows.into_iter().filter(|row| row.member != own) {
            match row.what {
                LedgerRange::Stripes { blob, .. } => others.insert(blob),
                LedgerRange::Whole => whole.insert(usize::from(row.member)),
            };
        }
        for mut knows in walk.claims.iter().cloned() {
            knows.retain(|member, _| !whole.contains(member));
            let (blobs, end) = (Vec::new(), None);
            if !(PeerInventory { blobs, end, knows }).names_all(self.volume.profile, own.into()) {
                return Ok(true);
            }
        }
        for (blob, ..) in walk.waits.list.iter().chain(&walk.lacks.list) {
            others.remove(blob);
        }
        for blob in others {
            if self.here(blob).await?.is_none()
                && !matches!(self.sources.owner(blob).await, OwnerLookup::Owner(_))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Marks copied fragments for rebuilding because they may be silently corrupt (PROTOCOLS 18).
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

    /// The ranges that are still pending. Blobs may have been deleted during the pass.
    pub(super) async fn still(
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
                if let Some(owner) = owner {
                    context.ledger.keep_owner(blob, *owner);
                }
                let stripes = |run: &(u32, u32)| LedgerRange::stripes(blob, run.0..=run.1);
                waiting.extend(lacking.iter().map(stripes));
            }
        }
        waiting.truncate(WAITING_MAX + 1);
        Ok(waiting)
    }

    /// The shard's stripe ranges in the ledger, by blob.
    pub(super) async fn listed(&self, context: &Context) -> Result<Runs, RepairError> {
        let (volume, member) = (self.volume.id, self.target.key.member);
        let mut listed = Runs::new();
        for row in faults::rows_of(context, &BTreeSet::from([volume])).await? {
            if let LedgerRange::Stripes { blob, first, last } = row.what
                && row.member == member
            {
                listed.entry(blob).or_default().insert((first, last));
            }
        }
        Ok(listed)
    }

    /// The stripes among `runs` that this shard holds and that are not known to be corrupt.
    pub(super) async fn whole(
        &self,
        blob: BlobId,
        runs: BTreeSet<(u32, u32)>,
    ) -> Result<Vec<(u32, u32)>, RepairError> {
        let lacking = self.lacking_now(blob, runs.clone()).await?;
        Ok(without(union(runs), lacking))
    }

    /// Like [`ShardRepair::lacking`], but reads the current inventory.
    pub(super) async fn lacking_now(
        &self,
        blob: BlobId,
        runs: BTreeSet<(u32, u32)>,
    ) -> Result<Vec<(u32, u32)>, RepairError> {
        let before = blob.get().checked_sub(1).map(BlobId::new);
        let here = self.here_after(before, 1).await?;
        self.lacking(&here, blob, runs).await
    }

    /// Reads up to `limit` blobs of the local inventory, starting after `after`.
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

    /// The stripes among `runs` that are missing or corrupt in this shard.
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

/// Looks up, together, the blobs of which a shard holds nothing. Unreferenced ones are left out.
async fn records_of_absent(
    context: &Context,
    here: &LocalInventory,
    owners: &BTreeMap<BlobId, Box<Owner>>,
) -> Result<BTreeMap<BlobId, (Blob, Owner)>, RepairError> {
    let mut absent = Vec::new();
    for (blob, owner) in owners {
        if here.end.is_none_or(|end| *blob <= end) && !here.blobs.contains_key(blob) {
            absent.push((owner.at.clone(), *blob));
        }
    }
    let records = context.metadata.references(&absent).await?;
    let with_owner = |blob: Blob| {
        let owner = Owner::clone(owners.get(&blob.id)?);
        Some((blob.id, (blob, owner)))
    };
    Ok(records
        .into_iter()
        .flatten()
        .filter_map(with_owner)
        .collect())
}

/// Subtracts `gone` from `runs`.
fn without(runs: Vec<(u32, u32)>, gone: impl IntoIterator<Item = (u32, u32)>) -> Vec<(u32, u32)> {
    gone.into_iter().fold(runs, |runs, gone| {
        runs.into_iter().flat_map(|run| cut(run, gone)).collect()
    })
}

/// Merges overlapping and adjacent inclusive runs, in order.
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

/// Subtracts one run from another.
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
