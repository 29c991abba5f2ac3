//! Silent corruption: fragments with valid checksums that decoding has shown to be wrong.

use std::sync::Arc;

use enfilade_placement::BlobId;

use crate::engine::rows::LogId;
use crate::engine::{Engine, EngineError, ShardKey};

impl Engine {
    /// Durably marks fragments as corrupt, regardless of their checksums. Returns how many of them
    /// the shard holds.
    ///
    /// # Errors
    /// If the drive has failed.
    pub(crate) async fn enter_wrong(
        self: &Arc<Self>,
        key: ShardKey,
        blob: BlobId,
        stripes: &[u32],
    ) -> Result<usize, EngineError> {
        while let Some(log) = self.log_id(key) {
            let stripes = stripes.to_vec();
            let places = move |engine: &Self| engine.places(log, blob, &stripes);
            let found = self.blocking(places).await?;
            let entered = match found.is_empty() {
                true => 0,
                false => self.enter_rot(log, blob, found).await?,
            };
            // Otherwise compaction moved the fragments meanwhile, so retry.
            if self.log_id(key) == Some(log) {
                return Ok(entered);
            }
        }
        Ok(0)
    }

    /// Returns (stripe, offset) for each of `stripes` that the log holds.
    fn places(
        &self,
        log: LogId,
        blob: BlobId,
        stripes: &[u32],
    ) -> Result<Vec<(u32, u64)>, EngineError> {
        let mut places = Vec::new();
        for stripe in stripes {
            let runs = self.told(self.rows().runs(log, blob, (*stripe, *stripe)))?;
            let run = runs.first();
            let place = run.and_then(|(first, run)| run.fragment(stripe.checked_sub(*first)?));
            places.extend(place.map(|(at, _)| (*stripe, at)));
        }
        Ok(places)
    }
}
