//! A cache of the locations and checksums of large records that were recently read in part. A hit
//! skips the index lookup and header read, which dominate the cost of a small read.
//!
//! Entries are keyed by log position, so any new record invalidates them without involving writers.
//! Data is still verified. A header that is corrupted while cached is found by scrub, as it would
//! be with the page cache.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use enfilade_placement::BlobId;

use super::fetch::Fetch;
use super::plan::{LocatedRun, PlannedRead};
use crate::api::read::FragmentRange;
use crate::engine::record::Lookup;
use crate::engine::rows::LogId;
use crate::sync::lock;

/// Size of each drive's header cache in bytes. A mebibyte of data needs 1.4 KiB.
pub const RECENT_MEMORY: usize = 1 << 20;

/// Overhead of an entry, besides its header and lengths.
const ENTRY_BYTES: usize = 256;

/// Log, log position, blob and first stripe.
type Key = (LogId, u64, BlobId, u32);

/// The header cache of one drive.
#[derive(Default)]
pub(in crate::engine) struct HeaderCache(Mutex<Generations>);

/// Two generations. When the newer one is full, the older one is discarded.
#[derive(Default)]
struct Generations {
    newer: BTreeMap<Key, Arc<LocatedRun>>,
    bytes: usize,
    older: BTreeMap<Key, Arc<LocatedRun>>,
}

impl HeaderCache {
    /// Plans a read from the cache, if it covers every range.
    pub(super) fn plan(
        &self,
        (log, position): (LogId, u64),
        blob: BlobId,
        ranges: &[FragmentRange],
    ) -> Option<Fetch> {
        let halves = lock(&self.0);
        let plan = |range: &FragmentRange| {
            let run = [&halves.newer, &halves.older]
                .into_iter()
                .find_map(|half| {
                    let (key, run) = half
                        .range(..=(log, position, blob, range.stripe))
                        .next_back()?;
                    let ours = *key == (log, position, blob, run.first);
                    (ours && run.holds(range.stripe)).then_some(run)
                })?;
            Some(PlannedRead::new(Arc::clone(run), range))
        };
        ranges.iter().map(plan).collect::<Option<_>>().map(Fetch)
    }

    /// Caches a run. `position` must have been sampled before the index lookup.
    pub(super) fn keep(&self, position: u64, run: &Arc<LocatedRun>) {
        let header = run.header.get().map_or(0, Lookup::len);
        let bytes = ENTRY_BYTES + header + size_of_val(&run.run.lens[..]);
        let mut halves = lock(&self.0);
        if halves.bytes + bytes > RECENT_MEMORY / 2 {
            halves.older = std::mem::take(&mut halves.newer);
            halves.bytes = 0;
        }
        let key = (run.log, position, run.blob, run.first);
        if halves.newer.insert(key, Arc::clone(run)).is_none() {
            halves.bytes += bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::read::fetch::tests::run;

    fn knows(recent: &HeaderCache, at: (LogId, u64), blob: u128, stripe: u32) -> bool {
        let range = FragmentRange {
            stripe,
            offset: 0,
            len: 1,
        };
        recent.plan(at, BlobId::new(blob), &[range]).is_some()
    }

    #[test]
    fn a_run_is_known_for_its_stripes_while_its_log_is_as_it_was() {
        let (recent, log) = (HeaderCache::default(), run(0).log);
        recent.keep(9, &run(4));
        let stripes = [3, 4, 5, 6].map(|stripe| knows(&recent, (log, 9), 2, stripe));
        assert_eq!(stripes, [false, true, true, false]);
        assert!(!knows(&recent, (log, 10), 2, 4), "a record came");
        assert!(!knows(&recent, (log.key.log(8), 9), 2, 4), "compacted");
        assert!(!knows(&recent, (log, 9), 3, 4), "another blob");
    }

    #[test]
    fn the_oldest_are_forgotten() {
        let (recent, log) = (HeaderCache::default(), run(0).log);
        let most = (RECENT_MEMORY / ENTRY_BYTES) as u32;
        (0..=most).for_each(|number| recent.keep(9, &run(2 * number)));
        assert!(!knows(&recent, (log, 9), 2, 0) && knows(&recent, (log, 9), 2, 2 * most));
    }
}
