//! The state that the uploads of a gateway to tiers share.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use enfilade_core::api::residency::RemoteId;
use enfilade_placement::BucketId;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// Bytes that the uploads of a gateway may buffer: four chunks, and room for small objects.
pub const UPLOAD_MEMORY: usize = 68 << 20;

/// The state that the transfers of a gateway share.
pub(crate) struct Transfers {
    /// Bytes of [`UPLOAD_MEMORY`].
    pub(crate) budget: Arc<Semaphore>,
    pub(crate) descriptions: Descriptions,
}

impl Default for Transfers {
    fn default() -> Self {
        Self {
            budget: Arc::new(Semaphore::new(UPLOAD_MEMORY)),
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
