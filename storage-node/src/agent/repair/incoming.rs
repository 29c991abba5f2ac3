//! Completes the shard that a move builds, and decides whether its member may flip (PROTOCOLS 21).
//!
//! A stripe that does not decode now may decode later, because marked fragments can read correctly
//! again. Two things must both hold. No fragment of such a stripe may be left on a drive that is
//! about to be emptied, and one such stripe must not leave all the others without redundancy.

use enfilade_meta::api::root::LedgerRange;
use enfilade_meta::bugs::Bug;
use enfilade_placement::{BlobId, DriveState};

use super::partial::{Runs, WAITING_MAX};
use super::{RepairError, ShardRepair};
use crate::agent::Context;
use crate::rebuild::{Original, Rebuild, RebuildError};

impl ShardRepair {
    /// Rebuilds the fragments that the ledger lists for the member. It precedes the copy, so that a
    /// move which cannot end does not copy the shard at every attempt.
    pub(in crate::agent) async fn rebuild_listed(
        &self,
        context: &Context,
        rebuild: &Rebuild,
        original: &Original,
    ) -> Result<(), RepairError> {
        if context.view().ledger_rows == 0 {
            return Ok(());
        }
        for (blob, runs) in self.listed(context).await? {
            let runs = self.lacking_now(blob, runs).await?;
            if runs.is_empty() {
                continue;
            }
            // Any other failure recurs in `make_whole`, which judges it.
            let outcome = self.repair_blob(context, rebuild, blob, &runs).await;
            if matches!(
                outcome,
                Err(RepairError::Rebuild(RebuildError::TooFew { .. }))
            ) {
                check_not_stranded(original, blob, &runs).await?;
            }
        }
        Ok(())
    }

    /// Rebuilds everything that the other members or the ledger show this shard should hold.
    /// Returns the ledger entries with which the member may flip. `original` is its current shard,
    /// if that drive is present.
    pub(in crate::agent) async fn make_whole(
        &self,
        context: &Context,
        rebuild: &Rebuild,
        original: Option<&Original>,
    ) -> Result<Vec<LedgerRange>, RepairError> {
        let walk = self.walk(context, rebuild, Runs::new()).await?;
        let is_countless = walk.lacks.count > WAITING_MAX;
        if let Some(lost) = walk.lost {
            // Silent members, and not these stripes, are then the likely cause.
            let is_early = walk.had_too_few && (is_countless || !self.is_given_up(context));
            if is_early || (is_countless && original.is_some()) {
                return Err(lost);
            }
        }
        let is_unsure = match walk.unsure {
            Some(unsure) if walk.may_learn || original.is_some() => return Err(unsure),
            Some(_) => true,
            None => walk.has_unnamed && original.is_none(),
        };
        if is_unsure {
            // The shard must not vouch for others until the records have shown what it lacks.
            let (engine, key) = (&self.target.engine, self.target.key);
            engine.distrust(key, self.target.epoch).await?;
            context.census.request((engine.id(), key));
            return Ok(vec![LedgerRange::Whole]);
        }
        let mut lacks = self.still(context, walk.waits).await?;
        for (blob, _, runs) in walk.lacks.list {
            let runs = self.lacking_now(blob, runs.into_iter().collect()).await?;
            if let Some(original) = original {
                check_not_stranded(original, blob, &runs).await?;
            }
            let range = |run: (u32, u32)| LedgerRange::stripes(blob, run.0..=run.1);
            lacks.extend(runs.into_iter().map(range));
        }
        Ok(match is_countless || lacks.len() > WAITING_MAX {
            true => vec![LedgerRange::Whole],
            false => lacks,
        })
    }

    /// Whether the member is vacant, or an operator has failed or replaced its drive.
    fn is_given_up(&self, context: &Context) -> bool {
        let (view, member) = (context.view(), usize::from(self.target.key.member));
        let drive = self.volume.members.get(member).copied().flatten();
        let state = |drive| view.topology.drives.get(&drive).map(|drive| drive.state);
        drive.is_none_or(|drive| state(drive) == Some(DriveState::Replaced))
    }
}

/// Fails if the source of a move holds fragments of stripes that cannot be decoded.
async fn check_not_stranded(
    original: &Original,
    blob: BlobId,
    runs: &[(u32, u32)],
) -> Result<(), RepairError> {
    match original.may_hold(blob, runs).await? && !Bug::DiscardedSources.is_on() {
        true => Err(RepairError::Stranded(blob)),
        false => Ok(()),
    }
}
