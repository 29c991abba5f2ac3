//! What samples have shown of the drives that are served here (PROTOCOLS 18).
//!
//! A blob of which no fragment can be blamed is an alarm for as long as something references it:
//! when its object is deleted, or written again, nobody has to be told any more.

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_cluster::api::heartbeat::SampleBeat;
use enfilade_placement::{BlobId, DriveId};
use parking_lot::{Mutex, MutexGuard};

use crate::agent::Context;
use crate::api::Owner;

/// What samples have shown.
#[derive(Default)]
pub(crate) struct SampleHistory(Mutex<BTreeMap<DriveId, DriveSamples>>);

#[derive(Default)]
struct DriveSamples {
    blobs: u64,
    wrong: u64,
    /// Blobs that are not what was written, and when each was looked up last.
    unclear: BTreeMap<BlobId, (Owner, Duration)>,
}

impl SampleHistory {
    fn of_drives(&self) -> MutexGuard<'_, BTreeMap<DriveId, DriveSamples>> {
        self.0.lock()
    }

    /// A blob was compared, and so many fragments of it are wrong.
    pub(crate) fn count(&self, drive: DriveId, blob: BlobId, wrong: u64) {
        let mut drives = self.of_drives();
        let of = drives.entry(drive).or_default();
        of.blobs += 1;
        of.wrong += wrong;
        of.unclear.remove(&blob);
    }

    /// A blob was compared, is not what was written, and no fragment can be blamed.
    pub(super) fn count_unclear(&self, drive: DriveId, blob: (BlobId, Owner), now: Duration) {
        let mut drives = self.of_drives();
        let of = drives.entry(drive).or_default();
        of.blobs += 1;
        of.unclear.insert(blob.0, (blob.1, now));
    }

    /// What samples from a drive have shown.
    pub(crate) fn of(&self, drive: DriveId) -> SampleBeat {
        let drives = self.of_drives();
        let beat = |of: &DriveSamples| SampleBeat {
            blobs: of.blobs,
            wrong: of.wrong,
            unclear: of.unclear.len() as u64,
        };
        drives.get(&drive).map(beat).unwrap_or_default()
    }

    /// An unclear blob that was not looked up for so long; it counts as looked up now.
    fn due(&self, now: Duration, age: Duration) -> Option<(DriveId, BlobId, Owner)> {
        let mut drives = self.of_drives();
        let mut all = drives.iter_mut().flat_map(|(drive, of)| {
            let unclear = of.unclear.iter_mut();
            unclear.map(|(blob, (owner, looked))| (*drive, *blob, owner.clone(), looked))
        });
        let (drive, blob, owner, looked) =
            all.find(|(.., looked)| now.saturating_sub(**looked) >= age)?;
        *looked = now;
        Some((drive, blob, owner))
    }

    fn forget(&self, drive: DriveId, blob: BlobId) {
        if let Some(of) = self.of_drives().get_mut(&drive) {
            of.unclear.remove(&blob);
        }
    }
}

/// Forgets a blob that was unclear, when nothing references it any more.
pub(crate) async fn look_up(context: &Context) {
    let age = context.node.host().settings.orphan_interval;
    let Some((drive, blob, owner)) = context.sampled.due(context.now(), age) else {
        return;
    };
    if matches!(context.metadata.blob(&owner.at, blob).await, Ok(None)) {
        context.sampled.forget(drive, blob);
    }
}
