//! Entries of fragments that are whole by their checksums.
//!
//! Most often a crash came between the rebuilt fragment and the end of its entry. But somebody may
//! have found by decoding that the fragment holds wrong bytes (PROTOCOLS 18, `sample.rs`), and then
//! its checksums say nothing. So nothing is closed by them alone: the stripe is compared first.

use std::time::Duration;

use enfilade_cluster::api::record::Blob;
use enfilade_cluster::api::root::{LedgerRange, LedgerRow};
use enfilade_placement::BlobId;
use parking_lot::Mutex;

use super::{RepairError, ShardRepair};
use crate::agent::Context;
use crate::agent::verify::{faults, sample};
use crate::engine::Throttle;
use crate::rebuild::{Examination, Finding, Rebuild, RebuildError, SuspectFragments};

/// For how long what the ledger lists of a volume is good enough. What is entered meanwhile is
/// looked at again by whoever found it.
const LISTED_AGE: Duration = Duration::from_secs(1);

/// What the ledger lists of a volume, and since when that is known.
#[derive(Default)]
pub(in crate::agent) struct LedgerCache(Mutex<Option<(Duration, Vec<LedgerRow>)>>);

impl ShardRepair {
    /// Finds out about those fragments among some runs that are whole by their checksums. Wrong
    /// ones are corrupt from then on, by the log, and so to be rebuilt.
    pub(super) async fn prove(
        &self,
        context: &Context,
        rebuild: &Rebuild,
        blob: &Blob,
        runs: &[(u32, u32)],
    ) -> Result<(), RepairError> {
        let runs = runs.iter().copied().collect();
        let whole = self.whole(blob.id, runs).await?;
        if whole.is_empty() {
            return Ok(());
        }
        if context.ledger.is_unclear(blob.id, context.now()) {
            return Err(RepairError::Unclear(blob.id));
        }
        let (engine, key) = (&self.target.engine, self.target.key);
        // Without limit: there are few such fragments, and each keeps an entry open.
        let at = (engine.as_ref(), Throttle::default());
        let examination = sample::examination(context, rebuild, at, blob).await?;
        // Others may fit to each other without the fragment that is in question.
        let examination = Examination {
            about: Some(SuspectFragments {
                volume: key.volume,
                member: usize::from(key.member),
                runs: whole.clone(),
            }),
            ..examination
        };
        let few = match examination.fit(&whole).await {
            Ok(true) => return Ok(()),
            Ok(false) => None,
            // As many as the code needs fit to anything: then the record tells.
            Err(few @ RebuildError::TooFew { .. }) => Some(few),
            Err(error) => return Err(error.into()),
        };
        match examination.examine().await? {
            Finding::Right => Ok(()),
            Finding::Wrong(wrong) => {
                // Before anything is rebuilt: none of them is to be a source.
                sample::enter(context, blob.id, &wrong).await?;
                self.forget_listed();
                let here = |one: &&crate::rebuild::CorruptFragment| {
                    (one.volume, one.member) == (key.volume, key.member)
                };
                let here: Vec<u32> = wrong.iter().filter(here).map(|one| one.stripe).collect();
                engine.enter_wrong(key, blob.id, &here).await?;
                Ok(())
            }
            Finding::Unclear => {
                // With more of them it may be clear: they are asked again soon.
                if let Some(few) = few {
                    return Err(few.into());
                }
                context.ledger.set_unclear(blob.id, context.now());
                Err(RepairError::Unclear(blob.id))
            }
        }
    }

    /// Fragments of a blob that the ledger lists: member, and first and last stripe. They may be
    /// wrong under right checksums: until they are rebuilt, and their entries closed, they are no
    /// sources. Shards that are listed as a whole are: what can be read of them is right as a rule.
    pub(super) async fn listed_of(
        &self,
        context: &Context,
        id: BlobId,
    ) -> Result<Vec<(usize, (u32, u32))>, RepairError> {
        if context.view().ledger_rows == 0 {
            return Ok(Vec::new());
        }
        let now = context.now();
        let of_blob = |rows: &[LedgerRow]| {
            let runs = rows.iter().filter_map(|row| match row.what {
                LedgerRange::Stripes { blob, first, last } if blob == id => {
                    Some((usize::from(row.member), (first, last)))
                }
                LedgerRange::Stripes { .. } | LedgerRange::Whole => None,
            });
            runs.collect()
        };
        {
            let listed = self.listed.0.lock();
            let fresh = listed
                .as_ref()
                .filter(|(at, _)| now.saturating_sub(*at) < LISTED_AGE);
            if let Some((_, rows)) = fresh {
                return Ok(of_blob(rows));
            }
        }
        let rows = faults::rows_of(context, &[self.volume.id].into()).await?;
        let found = of_blob(&rows);
        *self.listed.0.lock() = Some((now, rows));
        Ok(found)
    }

    fn forget_listed(&self) {
        *self.listed.0.lock() = None;
    }
}
