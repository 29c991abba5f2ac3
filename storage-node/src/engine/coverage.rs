//! Scrub coverage of a drive.

use std::time::Duration;

use super::{Engine, EngineError};

/// Scrub coverage, with ages measured in the drive's service time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Coverage {
    /// Age of the last complete scrub. `None` if there was none, or there are no shards.
    pub(crate) complete: Option<Duration>,
    /// Time since the least recently scrubbed shard was scrubbed.
    pub(crate) oldest: Duration,
    /// Percentage of the drive's data scrubbed within the requested period.
    pub(crate) percent: u8,
}

impl Engine {
    /// Returns how much was scrubbed within the period, and the age of the rest.
    ///
    /// # Errors
    /// If the index fails.
    pub(crate) fn scrub_coverage(&self, within: Duration) -> Result<Coverage, EngineError> {
        let now = self.clock_ms();
        let (mut all, mut fresh) = (0u128, 0u128);
        let (mut oldest, mut every) = (None::<u64>, true);
        for shard in self.shards() {
            // A shard that was never scrubbed counts from time zero.
            let at = self.told(self.rows().scrubbed(shard.key))?;
            every &= at.is_some();
            let at = at.unwrap_or(0);
            let bytes = u128::from(shard.log_bytes);
            all += bytes;
            if Duration::from_millis(now.saturating_sub(at)) < within {
                fresh += bytes;
            }
            oldest = Some(oldest.map_or(at, |least| least.min(at)));
        }
        let age = |at: u64| Duration::from_millis(now.saturating_sub(at));
        Ok(Coverage {
            complete: oldest.filter(|_| every).map(age),
            oldest: oldest.map_or(Duration::ZERO, age),
            percent: (fresh * 100)
                .checked_div(all)
                .map_or(100, |part| u8::try_from(part).unwrap_or(100)),
        })
    }
}
