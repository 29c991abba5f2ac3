//! Finds local space for a version before a job pays for its restore and its download.
//!
//! Heartbeats show a write late, so the tasks of a gateway also count what they have taken. They do
//! not see the transfers of other gateways, which the space above the fill limit absorbs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::class::ClassCatalog;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::root::RootView;
use enfilade_placement::choose::FILL_LIMIT_PERCENT;
use enfilade_placement::units::ByteSize;
use enfilade_placement::{PoolId, VolumeKind};
use parking_lot::Mutex;

use super::{JobError, Shape, TaskContext};

/// The time for which a measurement of the free space is used. It exceeds the lag of heartbeats.
const MEASURED_FOR: Duration = Duration::from_secs(5);

/// The space that all tasks of a gateway have taken, by pool.
#[derive(Default)]
pub(super) struct TakenSpace(Mutex<BTreeMap<PoolId, Arc<Mutex<Taken>>>>);

#[derive(Default)]
struct Taken {
    /// By versions that are being written, or that wait for a restore.
    pending: u64,
    /// By writes that a measurement may have missed, by the time at which they ended.
    written: BTreeMap<Duration, u64>,
}

/// Pending bytes, which are given back when this is dropped.
struct Reservation {
    taken: Arc<Mutex<Taken>>,
    len: u64,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.taken.lock().pending -= self.len;
    }
}

/// The measurements and the kept reservations of one attempt of a task.
#[derive(Default)]
pub(super) struct Rooms {
    /// The free bytes, and when they expire. The flag tells that the promises of the job's other
    /// tasks are deducted.
    measured: tokio::sync::Mutex<BTreeMap<(VolumeKind, bool), (u64, Duration)>>,
    kept: Mutex<BTreeMap<PoolId, Reservation>>,
}

/// The space for one version. It is given back when it is dropped.
pub(crate) struct Room<'a> {
    task: &'a TaskContext,
    pool: PoolId,
    reservation: Reservation,
}

impl Room<'_> {
    /// Records that the version was written.
    pub(crate) fn fill(self) {
        let second = Duration::from_secs(self.task.store().env.clock.now().as_secs());
        let Reservation { taken, len } = &self.reservation;
        *taken.lock().written.entry(second).or_default() += len;
    }

    /// Keeps the space until the end of the attempt, for a version that is being restored. A queue
    /// repeats its entries within one attempt, so it keeps nothing.
    pub(crate) fn keep(mut self) {
        if self.task.shape != Shape::Scan {
            return;
        }
        self.task.position.lock().state.promised += self.reservation.len;
        let mut kept = self.task.rooms.kept.lock();
        if let Some(mut earlier) = kept.remove(&self.pool) {
            self.reservation.len += std::mem::take(&mut earlier.len);
        }
        kept.insert(self.pool, self.reservation);
    }
}

impl TaskContext {
    /// Takes space for `len` bytes. If the version `needs_restore`, it competes with those for
    /// which the job's other tasks wait.
    ///
    /// # Errors
    /// `Retry` while the space is lacking.
    pub(crate) async fn find_room(
        &self,
        kind: VolumeKind,
        len: u64,
        needs_restore: bool,
    ) -> Result<Room<'_>, JobError> {
        let (store, mut measured) = (self.store(), self.rooms.measured.lock().await);
        let (free, until) = measured.entry((kind, needs_restore)).or_default();
        let now = store.env.clock.now();
        if now >= *until {
            let (root, catalog) = (store.view.root(), self.catalog()?);
            let mut bytes = free_bytes(&*store.metadata, (&root, &catalog), kind).await?;
            if needs_restore {
                let others = self.states_of_others().await?;
                bytes = bytes.saturating_sub(others.iter().map(|state| state.promised).sum());
            }
            (*free, *until) = (bytes, now + MEASURED_FOR);
        }
        let pool = kind.pool;
        let of_pool = Arc::clone(self.shared.space.0.lock().entry(pool).or_default());
        let mut taken = of_pool.lock();
        // Another task's measurement may be older than ours.
        (taken.written).retain(|ended, _| *ended + 2 * MEASURED_FOR >= now);
        let unseen = taken
            .written
            .range(until.saturating_sub(2 * MEASURED_FOR)..);
        let left = free.saturating_sub(taken.pending + unseen.map(|(_, len)| len).sum::<u64>());
        if len > left {
            let [len, left] = [len, left].map(ByteSize::bytes);
            return Err(JobError::Retry(format!(
                "waiting for space: it needs {len}, and {left} are left below the fill limit; \
                 free space or add drives"
            )));
        }
        taken.pending += len;
        let taken = Arc::clone(&of_pool);
        Ok(Room {
            task: self,
            pool,
            reservation: Reservation { taken, len },
        })
    }
}

/// The object bytes that volumes of a kind can take below the fill limit (PROTOCOLS 15).
pub(super) async fn free_bytes(
    metadata: &dyn MetadataClient,
    (root, catalog): (&RootView, &ClassCatalog),
    kind: VolumeKind,
) -> Result<u64, MetadataError> {
    let (reports, leaving) = (
        metadata.drive_reports().await?,
        root.moves.leaving(&root.topology),
    );
    let beats = reports.into_iter().map(|report| report.beat);
    let beats =
        beats.filter(|it| catalog.admits(kind.pool, it.drive) && !leaving.contains(&it.drive));
    let rooms = beats.map(|it| (it.capacity / 100 * FILL_LIMIT_PERCENT).saturating_sub(it.used));
    let per_member = fullest_member(rooms.collect(), kind.profile.width());
    // Without reports, only the write can tell.
    Ok(per_member.map_or(u64::MAX, |it| it.saturating_mul(kind.profile.k() as u64)))
}

/// The bytes for each member of a stripe, which has at most one member on a drive.
fn fullest_member(mut rooms: Vec<u64>, width: usize) -> Option<u64> {
    rooms.sort_unstable_by(|a, b| b.cmp(a));
    let width = width.min(rooms.len());
    let share = |large: usize| rooms[large..].iter().sum::<u64>() / (width - large) as u64;
    (0..width).map(share).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_that_no_stripe_can_use_does_not_count() {
        assert_eq!(fullest_member(vec![10; 6], 3), Some(20));
        assert_eq!(fullest_member(vec![1000, 10, 10, 10], 3), Some(15));
        assert_eq!(fullest_member(vec![1000, 1000, 0, 0], 3), Some(0));
        assert_eq!(fullest_member(vec![7, 9], 3), Some(7));
        assert_eq!(fullest_member(Vec::new(), 3), None);
    }
}
