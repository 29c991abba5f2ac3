//! The read watermark from the root leader: which dead blobs in-flight reads may still need
//! (PROTOCOLS 20).

use std::collections::BTreeSet;
use std::time::Duration;

use enfilade_meta::api::reads::Retention;
use enfilade_placement::BlobId;

use crate::agent::Context;
use crate::engine::Orphan;

/// The longest that a dead blob is kept for reads.
const SPARE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Blobs that had been dead for less than `age` at time `at` must be kept.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadWatermark {
    at: Duration,
    age: Duration,
}

impl Context {
    /// Records the root leader's response to a heartbeat sent at `at`.
    pub(crate) fn set_spare(&self, at: Duration, age: Duration) {
        let mut spare = self.spare.lock();
        *spare = Some(ReadWatermark { at, age });
    }

    /// Blobs that have been dead for less than this must be kept; `None` before the first response.
    /// The value grows between responses, because reads may have started since and still be
    /// running.
    pub(crate) fn spare(&self) -> Option<Duration> {
        let spare = *self.spare.lock();
        let ReadWatermark { at, age } = spare?;
        let since = self.now().saturating_sub(at);
        Some(age.saturating_add(since).min(SPARE_MAX))
    }

    /// Waits until the grace period of blobs that are dead now has passed, and all earlier reads
    /// have ended or named their data. Returns the data that must still be kept.
    pub(crate) async fn reads_known(&self, grace: Duration) -> Retention {
        let (host, dead) = (self.node.host(), self.now());
        host.env.clock.sleep(grace).await;
        let age = || self.now().saturating_sub(dead);
        while self.spare().is_none_or(|spare| spare > age()) && age() < SPARE_MAX {
            let asked = age();
            if let Ok(retention) = self.metadata.retention().await
                && retention.spare <= asked
            {
                return retention;
            }
            host.env.clock.sleep(host.settings.garbage_interval).await;
        }
        Retention::default()
    }

    /// The candidates that running reads may need: all of them while some reads are unknown, as
    /// after a change of the root leader. A blob that never got its commit mark looks like an
    /// orphan once its object is deleted.
    pub(crate) async fn being_read(&self, orphans: &[Orphan]) -> BTreeSet<BlobId> {
        if orphans.is_empty() {
            return BTreeSet::new();
        }
        let retention = self.metadata.retention().await;
        let retention = retention.ok();
        let known = retention.filter(|retention| retention.spare.is_zero());
        let read = orphans.iter().filter(|orphan| {
            let row = orphan.owner.at.row_prefix();
            (known.as_ref()).is_none_or(|known| known.is_needed(orphan.blob, &row, Duration::ZERO))
        });
        read.map(|orphan| orphan.blob).collect()
    }
}
