//! Sampling results of the local drives (PROTOCOLS 18).
//!
//! A corrupt blob whose bad fragments cannot be identified raises an alarm for as long as it is
//! referenced. Deleting or overwriting its object clears the alarm.

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_meta::api::heartbeat::SampleSummary;
use enfilade_placement::{BlobId, DriveId};
use parking_lot::{Mutex, MutexGuard};

use crate::agent::Context;
use crate::api::Owner;

/// Sampling results by drive.
#[derive(Default)]
pub(crate) struct SampleHistory(Mutex<BTreeMap<DriveId, DriveSamples>>);

#[derive(Default)]
struct DriveSamples {
    blobs: u64,
    wrong: u64,
    /// Corrupt blobs without an identified fragment, and when each was last looked up.
    unclear: BTreeMap<BlobId, (Owner, Duration)>,
}

impl SampleHistory {
    fn of_drives(&self) -> MutexGuard<'_, BTreeMap<DriveId, DriveSamples>> {
        self.0.lock()
    }

    /// Records a sampled blob and its number of corrupt fragments.
    pub(crate) fn count(&self, drive: DriveId, blob: BlobId, wrong: u64) {
        let mut drives = self.of_drives();
        let of = drives.entry(drive).or_default();
        of.blobs += 1;
        of.wrong += wrong;
        of.unclear.remove(&blob);
    }

    /// Records a corrupt blob whose bad fragments could not be identified.
    pub(super) fn count_unclear(&self, drive: DriveId, blob: (BlobId, Owner), now: Duration) {
        let mut drives = self.of_drives();
        let of = drives.entry(drive).or_default();
        of.blobs += 1;
        of.unclear.insert(blob.0, (blob.1, now));
    }

    /// A drive's results, for heartbeats.
    pub(crate) fn of(&self, drive: DriveId) -> SampleSummary {
        let drives = self.of_drives();
        let beat = |of: &DriveSamples| SampleSummary {
            blobs: of.blobs,
            wrong: of.wrong,
            unclear: of.unclear.len() as u64,
        };
        drives.get(&drive).map(beat).unwrap_or_default()
    }

    /// Picks an unclear blob that has not been looked up for `age`, and updates its lookup time.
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

/// Looks up one unclear blob and forgets it if it is no longer referenced.
pub(crate) async fn look_up(context: &Context) {
    let age = context.node.host().settings.orphan_interval;
    let Some((drive, blob, owner)) = context.sampled.due(context.now(), age) else {
        return;
    };
    if matches!(context.metadata.blob(&owner.at, blob).await, Ok(None)) {
        context.sampled.forget(drive, blob);
    }
}
