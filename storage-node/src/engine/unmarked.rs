//! Tells which shards can hold orphans, so that the others are not read (PROTOCOLS 19).

use std::sync::Arc;
use std::time::Duration;

use super::rows::{ShardKey, ShardRow};
use super::{Engine, EngineError, lock};

/// Blobs per call of the index.
const PAGE: usize = 1024;

/// A pass over the blobs of a shard. Times are milliseconds of drive service time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Search {
    /// The [`intake`] before the pass.
    intake: (u64, u64),
    began_ms: u64,
    /// The arrival of the oldest blob that has an owner and no commit mark.
    oldest_ms: Option<u64>,
}

/// Changes whenever a log gains a fragment, but not when it loses one.
const fn intake(row: &ShardRow) -> (u64, u64) {
    (row.incarnation, row.live.wrapping_add(row.dead))
}

impl Search {
    /// The earliest arrival that an unmarked blob can have now.
    fn earliest_ms(self, row: &ShardRow) -> Option<u64> {
        match intake(row) {
            now if now == self.intake => self.oldest_ms,
            // Another log.
            (incarnation, _) if incarnation != self.intake.0 => Some(0),
            _ => Some(self.oldest_ms.unwrap_or(u64::MAX).min(self.began_ms)),
        }
    }
}

impl Engine {
    /// Whether [`Self::orphans`] would find a blob. The index is read only if the last pass left
    /// one that is old enough by now, or if the shard has grown and that pass is as old as `age`.
    pub(crate) async fn has_orphans(
        self: &Arc<Self>,
        key: ShardKey,
        age: Duration,
    ) -> Result<bool, EngineError> {
        let Some(shard) = self.shard(key, false) else {
            return Ok(false);
        };
        let (row, now) = (shard.log().row, self.clock_ms());
        let is_due = |ms: u64| Duration::from_millis(now.saturating_sub(ms)) >= age;
        let last = *lock(&shard.unmarked);
        let earliest = last.map_or(Some(0), |last| last.earliest_ms(&row));
        if !earliest.is_some_and(is_due) {
            return Ok(false);
        }
        let (mut oldest_ms, mut after) = (None, None);
        loop {
            let page = self.blocking(move |engine| {
                let page = |log| engine.told(engine.rows().blobs(log, after, PAGE));
                engine.while_compacted(key, page).transpose()
            });
            let page = page.await?.unwrap_or_default();
            let rows = page.iter().map(|(_, row)| row);
            let unmarked = rows.filter(|row| !row.committed && row.owner.is_some());
            oldest_ms = unmarked.map(|row| row.seen_ms).chain(oldest_ms).min();
            if page.len() < PAGE {
                break;
            }
            after = page.last().map(|(blob, _)| *blob);
        }
        *lock(&shard.unmarked) = Some(Search {
            intake: intake(&row),
            began_ms: now,
            oldest_ms,
        });
        Ok(oldest_ms.is_some_and(is_due))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_fragments_or_known_unmarked_blobs_call_for_another_pass() {
        let row = |incarnation, live, dead| ShardRow {
            incarnation,
            live,
            dead,
            ..ShardRow::default()
        };
        let earliest = |oldest_ms, now: &ShardRow| {
            let search = Search {
                intake: intake(&row(1, 100, 0)),
                began_ms: 50,
                oldest_ms,
            };
            search.earliest_ms(now)
        };
        let (deleted, grown, compacted) = (row(1, 40, 60), row(1, 100, 60), row(2, 100, 0));
        assert_eq!(earliest(None, &deleted), None);
        assert_eq!(earliest(Some(7), &deleted), Some(7));
        assert_eq!(earliest(None, &grown), Some(50));
        assert_eq!(earliest(Some(7), &grown), Some(7));
        assert_eq!(earliest(None, &compacted), Some(0));
    }
}
