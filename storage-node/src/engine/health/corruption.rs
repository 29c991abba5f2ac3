//! Fragments that hold wrong bytes under right checksums, as the others of their stripes show.

use std::sync::Arc;

use enfilade_placement::BlobId;

use crate::engine::rows::LogId;
use crate::engine::{Engine, EngineError, ShardKey};

impl Engine {
    /// Enters fragments of a blob as corrupt, whatever their checksums say; durable when this
    /// returns. How many of them are here.
    ///
    /// # Errors
    /// When the drive failed.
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
            // Else it was compacted meanwhile, and they are in another place.
            if self.log_id(key) == Some(log) {
                return Ok(entered);
            }
        }
        Ok(0)
    }

    /// Where the fragments of some stripes begin, of those that a log holds.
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
