//! The statistics of all shards of a drive, which are gathered again only after a change.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Engine, ShardStats, stats};
use crate::sync::lock;

/// The result of one pass over the shards.
#[derive(Default)]
pub(super) struct Listing {
    /// The number of changes that preceded the pass.
    changes: u64,
    pub(super) shards: Vec<ShardStats>,
    /// The allocated bytes of all logs.
    pub(super) logs: u64,
    /// The part of them that is dead.
    pub(super) dead: u64,
}

impl Engine {
    /// Returns a listing that reflects every finished change.
    pub(super) fn listing(&self) -> Arc<Listing> {
        let changes = self.changes.load(Ordering::SeqCst);
        if let Some(known) = (lock(&self.listing).as_ref()).filter(|one| one.changes == changes) {
            return Arc::clone(known);
        }
        let mut listing = Listing {
            changes,
            ..Listing::default()
        };
        for (key, shard) in lock(&self.shards).iter() {
            let log = lock(&shard.log);
            listing.shards.extend(stats(*key, &log));
            listing.logs += log.tail.saturating_sub(log.row.punched);
            listing.dead += log.row.dead.saturating_sub(log.row.punched);
        }
        Arc::clone(lock(&self.listing).insert(Arc::new(listing)))
    }
}
