//! Repairs stripes of unreferenced blobs. Usually the writer crashed, but the blob may still be
//! committed.
//!
//! A stripe with enough fragments on other members is rebuilt as if it were referenced. A stripe
//! that a member with a complete inventory never received was not acknowledged (PROTOCOLS 11), and
//! never will be once the volume is sealed, so it needs no repair. The rest stay in the ledger
//! for a minute. Then the blob is condemned: it must not be committed with too few fragments, and
//! its entry would otherwise keep the cluster unhealthy until it is dropped as an orphan.
//!
//! After a restore, all members are in the ledger at once, so none can prove anything to another,
//! and orphan collection is off for a week. A blob with too few fragments is then condemned here.

use std::collections::{BTreeMap, BTreeSet};

use enfilade_meta::api::command::{KeyOp, KeyReply, WriteRequest};
use enfilade_meta::api::record::Layout;
use enfilade_meta::api::root::LedgerRange;
use enfilade_placement::{BlobId, VolumeState};

use super::{RepairError, ShardRepair};
use crate::agent::Context;
use crate::agent::verify::faults;
use crate::api::Owner;
use crate::api::shape::Shape;
use crate::rebuild::{Holding, Rebuild, RebuildError};

/// The action to take for a stripe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// Rebuild it with this layout and fragment length.
    Rebuild(Layout, u32),
    /// No repair: the stripe was never acknowledged, or this shard stores no fragment of it.
    Nothing,
    /// Not decidable yet.
    Waits,
}

impl ShardRepair {
    /// Repairs the given unreferenced stripes, or condemns their blob if that keeps failing.
    pub(super) async fn repair_unreferenced(
        &self,
        context: &Context,
        rebuild: &Rebuild,
        (id, owner): (BlobId, Box<Owner>),
        runs: &[(u32, u32)],
    ) -> Result<(), RepairError> {
        let outcome = self.rebuild_unreferenced(context, rebuild, (id, owner), runs);
        let outcome = outcome.await;
        if let Err(RepairError::NotYetReferenced(_, owner)) = &outcome
            && context.ledger.is_overdue(id, context.now())
            && condemn(context, id, owner).await?
        {
            tracing::info!(blob = %id, "condemned an uncommitted blob that lacks fragments");
            return Ok(());
        }
        outcome
    }

    /// Rebuilds as many of the stripes as possible.
    async fn rebuild_unreferenced(
        &self,
        context: &Context,
        rebuild: &Rebuild,
        (id, owner): (BlobId, Box<Owner>),
        runs: &[(u32, u32)],
    ) -> Result<(), RepairError> {
        let waits = |owner| Err(RepairError::NotYetReferenced(id, owner));
        if self.volume.state != VolumeState::Sealed {
            return waits(owner);
        }
        // Read the ledger first: fragments that a member loses or regains in between are in doubt.
        let listed = self.listed_of_others(context, id).await?;
        let holdings = self.sources.holdings(id).await;
        if !self.is_as_it_was(context).await? {
            return waits(owner);
        }
        let member = usize::from(self.target.key.member);
        let others = self.volume.present().filter(|(other, _)| *other != member);
        // An absent member may hold what a running upload needs.
        let may_condemn = others.count() == holdings.len() && context.view().keeps_unnamed();
        let judge = StripeClassifier {
            shape: self.shape(id, Layout::Full),
            member,
            holdings,
            listed,
        };
        let (mut full, mut short) = (Vec::new(), Vec::new());
        let mut all = true;
        for stripe in runs.iter().flat_map(|(first, last)| *first..=*last) {
            match judge.judge(stripe) {
                Verdict::Rebuild(Layout::Full, len) => full.push((stripe, len)),
                Verdict::Rebuild(Layout::Shortened, len) => short.push((stripe, len)),
                Verdict::Nothing => {}
                Verdict::Waits => all = false,
            }
        }
        // The remains of a deleted full stripe can look like a shortened one.
        let has_too_few = !all || !short.is_empty();
        if has_too_few && may_condemn && condemn(context, id, &owner).await? {
            return Ok(());
        }
        for (layout, stripes) in [(Layout::Full, full), (Layout::Shortened, short)] {
            let shape = self.shape(id, layout);
            let restored = rebuild
                .restore_listed(&self.target, &self.sources, (shape, &owner), &stripes)
                .await;
            match restored {
                Ok(_) => {}
                Err(RebuildError::TooFew { .. }) => all = false,
                Err(error) => return Err(error.into()),
            }
        }
        if all { Ok(()) } else { waits(owner) }
    }

    fn shape(&self, blob: BlobId, layout: Layout) -> Shape {
        Shape {
            blob,
            profile: self.volume.profile,
            layout,
        }
    }

    /// Whether the volume's epoch and members are unchanged since it was fetched.
    async fn is_as_it_was(&self, context: &Context) -> Result<bool, RepairError> {
        let now = context.metadata.volumes(&[self.volume.id]).await?;
        let same = |now: &enfilade_placement::Volume| {
            now.epoch == self.volume.epoch && now.members == self.volume.members
        };
        Ok(now.first().is_some_and(same))
    }

    /// The ledger entries for a blob, by member.
    async fn listed_of_others(
        &self,
        context: &Context,
        id: BlobId,
    ) -> Result<BTreeMap<usize, LedgerEntries>, RepairError> {
        let mut listed: BTreeMap<usize, LedgerEntries> = BTreeMap::new();
        for row in faults::rows_of(context, &BTreeSet::from([self.volume.id])).await? {
            let of = listed.entry(usize::from(row.member)).or_default();
            match row.what {
                LedgerRange::Whole => of.whole = true,
                LedgerRange::Stripes { blob, first, last } if blob == id => {
                    of.runs.push((first, last));
                }
                LedgerRange::Stripes { .. } => {}
            }
        }
        Ok(listed)
    }
}

/// Bars a blob from being committed (PROTOCOLS 19), and leaves its fragments to orphan collection.
/// `false` if it has been committed meanwhile, or the partition refuses.
async fn condemn(context: &Context, blob: BlobId, owner: &Owner) -> Result<bool, RepairError> {
    let request = WriteRequest {
        request: context.request(),
        bucket: owner.at.bucket,
        // Not checked for this operation.
        revision: 0,
        key: owner.at.key.clone(),
        op: KeyOp::Condemn { blob },
    };
    let outcome = context.metadata.write(request).await?;
    Ok(matches!(outcome, Ok(KeyReply::Condemned)))
}

/// The ledger entries of one shard that concern one blob.
#[derive(Debug, Default)]
struct LedgerEntries {
    whole: bool,
    runs: Vec<(u32, u32)>,
}

impl LedgerEntries {
    fn has(&self, stripe: u32) -> bool {
        self.whole || has(&self.runs, stripe)
    }
}

fn has(runs: &[(u32, u32)], stripe: u32) -> bool {
    runs.iter().any(|run| (run.0..=run.1).contains(&stripe))
}

/// Decides the [`Verdict`] for each stripe of a blob.
struct StripeClassifier {
    shape: Shape,
    /// The member under repair.
    member: usize,
    holdings: Vec<Holding>,
    listed: BTreeMap<usize, LedgerEntries>,
}

impl StripeClassifier {
    fn judge(&self, stripe: u32) -> Verdict {
        let short = Shape {
            layout: Layout::Shortened,
            ..self.shape
        };
        let mut lens: Vec<u32> = Vec::new();
        let (mut core_lacks, mut other_lacks) = (false, false);
        for holding in &self.holdings {
            let held = holding.held.as_ref();
            let there = held.is_some_and(|held| has(&held.stripes, stripe));
            if there {
                let intact = held.filter(|held| !held.bad.contains(&stripe));
                let len = intact.and_then(|held| held.fragments().find(|f| f.0 == stripe));
                lens.extend(len.map(|(_, len)| len));
            } else if holding.complete && !self.is_listed(holding.member, stripe) {
                // This member never received the stripe.
                let in_both = short.stores(holding.member);
                core_lacks |= in_both;
                other_lacks |= !in_both;
            }
        }
        let same = lens.windows(2).all(|pair| pair[0] == pair[1]);
        match lens.first() {
            // A shortened stripe is a full stripe whose other data fragments are zeros.
            Some(len) if same && lens.len() >= self.shape.profile.k() => {
                Verdict::Rebuild(Layout::Full, *len)
            }
            _ if core_lacks => Verdict::Nothing,
            Some(len) if same && other_lacks => match short.stores(self.member) {
                true => Verdict::Rebuild(Layout::Shortened, *len),
                false => Verdict::Nothing,
            },
            _ => Verdict::Waits,
        }
    }

    fn is_listed(&self, member: usize, stripe: u32) -> bool {
        let listed = self.listed.get(&member);
        listed.is_some_and(|listed| listed.has(stripe))
    }
}

#[cfg(test)]
mod tests {
    use enfilade_placement::Profile;

    use super::*;
    use crate::api::read::InventoryBlob;

    /// A judge of blob 0 (its data fragment, if shortened: 0) in a code of 4 + 2, for a member; the
    /// others hold stripe 0, or not, by their word: `h`eld, `b`ad, `n`ot, `l`isted, `d`amaged log,
    /// `s`ilent.
    fn judge(member: usize, others: &str) -> Verdict {
        let blob = BlobId::new(0);
        let held = |bad: bool| InventoryBlob {
            blob,
            owner: None,
            committed: false,
            stripes: vec![(0, 0)],
            lens: vec![(1, 4096)],
            bad: if bad { vec![0] } else { Vec::new() },
        };
        let (mut holdings, mut listed) = (Vec::new(), BTreeMap::new());
        let members = (0..6).filter(|other| *other != member);
        for (member, word) in members.zip(others.chars()) {
            if word == 's' {
                continue;
            }
            if word == 'l' {
                let runs = vec![(0, 3)];
                listed.insert(member, LedgerEntries { whole: false, runs });
            }
            holdings.push(Holding {
                member,
                held: "hb".contains(word).then(|| held(word == 'b')),
                complete: word != 'd',
            });
        }
        let profile = Profile::new(4, 2).unwrap();
        let layout = Layout::Full;
        let judge = StripeClassifier {
            shape: Shape {
                blob,
                profile,
                layout,
            },
            member,
            holdings,
            listed,
        };
        judge.judge(0)
    }

    #[test]
    fn what_k_others_hold_is_rebuilt_and_what_one_was_never_given_is_no_loss() {
        let full = Verdict::Rebuild(Layout::Full, 4096);
        let short = Verdict::Rebuild(Layout::Shortened, 4096);
        let (nothing, waits) = (Verdict::Nothing, Verdict::Waits);
        let cases = [
            (5, "hhhhh", full),
            (1, "hhhhs", full),
            (5, "hhhhn", full),
            // The writer died amid it.
            (5, "hhhnn", nothing),
            (5, "nnnnn", nothing),
            // Shortened: 0, 4 and 5 have it.
            (5, "hnnnh", short),
            (0, "nnnhh", short),
            (2, "hnnhh", nothing),
            // Nobody can tell.
            (5, "hhhss", waits),
            (5, "hllld", waits),
            (5, "hhhll", waits),
            (5, "bbhhh", waits),
            (0, "sssss", waits),
            (5, "lnnnl", waits),
        ];
        for (member, others, expected) in cases {
            assert_eq!(judge(member, others), expected, "{member} {others}");
        }
    }
}
