//! The state that the transfers of a gateway to and from tiers share.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use enfilade_core::api::residency::RemoteId;
use enfilade_placement::BucketId;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::path::settings::{PathSettings, TIER_MEMORY};

/// The lowest value of [`PathSettings::tier_write_memory`].
pub const UPLOAD_MEMORY: usize = TIER_MEMORY as usize;

/// The most chunks of one copy that are in transit. At 90 MB/s each, they fill a link of 25 Gb/s.
pub(crate) const STREAMS_MAX: usize = 32;

/// The state that the transfers of a gateway share.
pub(crate) struct Transfers {
    /// Bytes for uploads.
    pub(crate) budget: Arc<Semaphore>,
    /// Bytes for chunks that are read ahead. Nothing waits for them, since slow clients hold them.
    pub(crate) ahead: Arc<Semaphore>,
    pub(crate) descriptions: Descriptions,
}

impl Transfers {
    pub(crate) fn new(settings: &PathSettings) -> Self {
        let budget = |bytes| Semaphore::new(usize::try_from(bytes).unwrap_or(UPLOAD_MEMORY));
        Self {
            budget: Arc::new(budget(settings.tier_write_memory())),
            ahead: Arc::new(budget(settings.tier_read_memory())),
            descriptions: Descriptions::default(),
        }
    }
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
