//! The state that the transfers of a gateway to and from tiers share.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::residency::RemoteId;
use enfilade_placement::BucketId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::path::settings::{PathSettings, TIER_MEMORY};
use crate::path::types::TierError;

/// The lowest value of [`PathSettings::tier_write_memory`].
pub const UPLOAD_MEMORY: usize = TIER_MEMORY as usize;

/// The most chunks of one copy that are in transit. At 90 MB/s each, they fill a link of 25 Gb/s.
pub(crate) const STREAMS_MAX: usize = 32;

/// The smallest piece that a failing remote gets only one of.
const LARGE: u32 = 1 << 20;

/// The state that the transfers of a gateway share.
pub(crate) struct Transfers {
    /// Bytes for uploads to tiers and replicas.
    budget: Arc<Semaphore>,
    /// The part of that which each remote may hold, so that one that is silent leaves some.
    share: u32,
    shares: Mutex<HashMap<RemoteId, Arc<Semaphore>>>,
    /// Bytes for chunks that are read ahead. Nothing waits for them, since slow clients hold them.
    pub(crate) ahead: Arc<Semaphore>,
    pub(crate) descriptions: Descriptions,
}

impl Transfers {
    pub(crate) fn new(settings: &PathSettings) -> Self {
        let budget = |bytes| Semaphore::new(usize::try_from(bytes).unwrap_or(UPLOAD_MEMORY));
        Self {
            budget: Arc::new(budget(settings.tier_write_memory())),
            share: u32::try_from(settings.tier_write_memory() / 4 * 3).unwrap_or(u32::MAX),
            shares: Mutex::default(),
            ahead: Arc::new(budget(settings.tier_read_memory())),
            descriptions: Descriptions::default(),
        }
    }

    /// Waits for the memory of an upload. A remote that is failing gets one large piece at a time.
    pub(crate) async fn reserve(&self, remote: RemoteId, len: u64, is_failing: bool) -> Memory {
        let len = u32::try_from(len).map_or(self.share, |len| len.min(self.share));
        let own = match is_failing && len >= LARGE {
            true => self.share,
            false => len,
        };
        let share = {
            let mut shares = self.shares.lock();
            shares.retain(|_, share| Arc::strong_count(share) > 1);
            let new = || Arc::new(Semaphore::new(self.share as usize));
            Arc::clone(shares.entry(remote).or_insert_with(new))
        };
        let own = share.acquire_many_owned(own).await.ok();
        let shared = Arc::clone(&self.budget).acquire_many_owned(len).await.ok();
        Memory {
            _permits: [own, shared],
        }
    }
}

/// The memory of an upload, until it is dropped.
pub(crate) struct Memory {
    _permits: [Option<OwnedSemaphorePermit>; 2],
}

/// The most descriptions that a gateway remembers, at about 100 bytes each.
const REMEMBERED_MAX: usize = 10_000;

/// The descriptions that this gateway has seen on tiers.
#[derive(Default)]
pub(crate) struct Descriptions(Mutex<HashMap<(RemoteId, BucketId), Slot>>);

pub(crate) type Slot = Arc<tokio::sync::Mutex<Sighting>>;

#[derive(Default)]
pub(crate) enum Sighting {
    #[default]
    Unknown,
    /// The tier held the description with this CRC at this time.
    Seen { crc: u64, at: Duration },
    /// The last upload to the tier failed.
    Failed,
    /// An attempt to describe the bucket failed at this time.
    Refused { error: TierError, at: Duration },
}

impl Descriptions {
    pub(crate) fn slot(&self, tier: RemoteId, bucket: BucketId) -> Slot {
        let mut slots = self.0.lock();
        if slots.len() >= REMEMBERED_MAX {
            slots.clear();
        }
        Arc::clone(slots.entry((tier, bucket)).or_default())
    }

    /// Makes the next upload write the description first. A tier that refuses writes then costs no
    /// intent and no garbage for each further version.
    pub(crate) async fn upload_failed(&self, tier: RemoteId, bucket: BucketId) {
        *self.slot(tier, bucket).lock().await = Sighting::Failed;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn remotes_that_do_not_respond_leave_memory_for_the_others() {
        let transfers = Transfers::new(&PathSettings::default());
        let take_all = |remote, is_failing| {
            let chunk = || transfers.reserve(RemoteId(remote), 16 << 20, is_failing);
            Vec::from_iter(std::iter::from_fn(|| chunk().now_or_never()))
        };
        let unnoticed = take_all(1, false);
        assert!(unnoticed.len() > 1 && !take_all(2, false).is_empty());
        drop(unnoticed);
        let failing = [1, 2, 3].map(|remote| take_all(remote, true));
        assert!(failing.iter().all(|held| held.len() == 1));
        assert!(!take_all(4, false).is_empty());
    }
}
