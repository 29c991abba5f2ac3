//! Finds repair sources for a stripe of which more than m fragments are marked (PROTOCOLS 22).
//!
//! A transient fault, such as a bad cable, marks fragments whose stored bytes are intact. Silent
//! corruption leaves the same mark and also passes its checksums, so only the CRC-64 in the blob's
//! record can tell the two apart.

use enfilade_meta::api::record::Blob;

use super::{RepairError, ShardRepair};
use crate::agent::Context;
use crate::agent::verify::sample;
use crate::api::read::{FragmentFault, FragmentRange};
use crate::api::shape::Shape;
use crate::engine::Throttle;
use crate::rebuild::{Rebuild, Sources, Target};

impl ShardRepair {
    /// The fragments of a blob, marked or not, that agree with a decoding which has the record's
    /// CRC. `None` if there is no such decoding.
    pub(super) async fn proven_sources(
        &self,
        context: &Context,
        rebuild: &Rebuild,
        blob: &Blob,
        wanted: &[(u32, u32)],
        marked: &[u32],
    ) -> Result<Option<Sources>, RepairError> {
        if context.ledger.is_unclear(blob.id, context.now()) {
            return Ok(None);
        }
        let listed = self.listed_of(context, blob.id).await?;
        let own = usize::from(self.target.key.member);
        let of_own = listed.iter().filter(|(member, _)| *member == own).count();
        let is_move = self.volume.members.get(own) != Some(&Some(self.target.engine.id()));
        let may_succeed = match marked.is_empty() {
            // The source of a move keeps its marks, and is dropped after the flip.
            true => is_move && of_own > 0,
            false => of_own < listed.len() || self.reads_again(rebuild, blob, marked).await,
        };
        if !may_succeed {
            return Ok(None);
        }
        let at = (self.target.engine.as_ref(), Throttle::default());
        let mut examination = sample::examination(context, rebuild, at, blob).await?;
        examination.include_marked();
        // While the damage lasts, a retry reads the damaged stripes and not the whole blob.
        let mut damaged = wanted.to_vec();
        damaged.extend(listed.iter().map(|(_, run)| run));
        examination.check_readable(&damaged).await?;
        let Some(proof) = examination.prove().await? else {
            context.ledger.set_unclear(blob.id, context.now());
            return Ok(None);
        };
        sample::enter(context, blob.id, &proof.wrong).await?;
        self.forget_listed();
        let mut parts = examination.parts.iter();
        let here = parts.find(|(extent, _)| extent.volume == self.volume.id);
        Ok(here.map(|(_, sources)| sources.avoiding(proof.unproven)))
    }

    /// Whether any of this shard's marked fragments now matches its checksums.
    async fn reads_again(&self, rebuild: &Rebuild, blob: &Blob, marked: &[u32]) -> bool {
        let Some(shape) = Shape::of(blob) else {
            return false;
        };
        let Target { engine, key, .. } = &self.target;
        for &stripe in marked {
            let len = shape.unit_at(stripe, blob.len);
            let _memory = rebuild.host.repairs.lease(len.into()).await;
            let range = [FragmentRange {
                stripe,
                offset: 0,
                len,
            }];
            let mut answer = [Err(FragmentFault::Corrupt)];
            engine
                .reread_marked(*key, blob.id, &range, &mut answer)
                .await;
            if answer[0].is_ok() {
                return true;
            }
        }
        false
    }
}
