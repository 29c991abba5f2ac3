//! Verifies ledger entries whose fragments have valid checksums.
//!
//! Usually the node crashed between rebuilding the fragment and closing its entry. But a decoder
//! may have found silent corruption (PROTOCOLS 18, `verify/sample.rs`), which checksums cannot
//! detect. So the fragment is compared with its stripe before the entry is closed.

use std::time::Duration;

use enfilade_meta::api::record::Blob;
use enfilade_meta::api::root::{LedgerRange, LedgerRow};
use enfilade_placement::BlobId;
use parking_lot::Mutex;

use super::{RepairError, ShardRepair};
use crate::agent::Context;
use crate::agent::verify::{faults, sample};
use crate::engine::Throttle;
use crate::rebuild::{Examination, Finding, Rebuild, RebuildError, SuspectFragments};

/// Lifetime of the cached ledger rows. A node that adds rows in the meantime rechecks the blob
/// after its repair.
const LISTED_AGE: Duration = Duration::from_secs(1);

/// The cached ledger rows of a volume, and when they were fetched.
#[derive(Default)]
pub(in crate::agent) struct LedgerCache(Mutex<Option<(Duration, Vec<LedgerRow>)>>);

impl ShardRepair {
    /// Verifies the fragments among `runs` that have valid checksums. Silently corrupt ones are
    /// marked corrupt in the log, so that they are rebuilt.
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
        // Unthrottled: such fragments are rare, and each keeps a ledger entry open.
        let at = (engine.as_ref(), Throttle::default());
        let examination = sample::examination(context, rebuild, at, blob).await?;
        // Require the suspect fragments: the others may be consistent without them.
        let mut examination = Examination {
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
            // The minimum number of fragments is always consistent, so the record's CRC must
            // decide.
            Err(few @ RebuildError::TooFew { .. }) => Some(few),
            Err(error) => return Err(error.into()),
        };
        let finding = match examination.examine().await {
            Err(RebuildError::TooFew { .. }) => {
                examination.include_marked();
                examination.examine().await
            }
            other => other,
        };
        match finding? {
            Finding::Right => Ok(()),
            Finding::Wrong(wrong) => {
                // Record them before any rebuild, so that none is used as a source.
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
                // More fragments may settle the question, so retry soon.
                if let Some(few) = few {
                    return Err(few.into());
                }
                context.ledger.set_unclear(blob.id, context.now());
                Err(RepairError::Unclear(blob.id))
            }
        }
    }

    /// The fragments of a blob that the ledger lists, as member and inclusive stripe run. They may
    /// be silently corrupt, so they are not used as sources until their entries close. Shards
    /// listed as a whole remain sources, because their readable fragments are normally correct.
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

    pub(super) fn forget_listed(&self) {
        *self.listed.0.lock() = None;
    }
}
