//! Divides the scan of a partition into slices of equal bytes, which any gateway can claim.
//!
//! A slice is a task row of its own, with a cursor and an end. The job's own row moves its cursor
//! past the slices only after all exist, so an interrupted division repeats work but misses none.

use enfilade_meta::api::work::{JobId, ScanCursor, Task, TaskOp, WorkStatus};

use super::state::TaskState;
use super::task::{LEASE, Lease};
use super::{JobError, Progress, TaskContext};

/// The fewest bytes of a slice. With two slices, a gateway has eight chunks in transit.
pub(super) const SLICE_MIN: u64 = 64 << 20;

/// The most parts of a scan, counting the one that stays with the job's own row.
const PARTS_MAX: u64 = 64;

/// The position of a slice's number in its id, above the bit of a closing task.
const SHIFT: u32 = 49;

/// The most candidates for boundaries that a division holds.
const MARKS_MAX: usize = 1024;

/// The job that a row works for. The ids of the standing jobs of remotes have no spare bits.
pub(crate) const fn job_of(row: JobId) -> JobId {
    match row.0 >> 56 {
        0..=2 => JobId(row.0 & !((PARTS_MAX - 1) << SHIFT)),
        _ => row,
    }
}

/// A job's own row and its slices.
pub(super) fn rows(status: &WorkStatus, job: JobId) -> impl Iterator<Item = &Task> {
    let tasks = status.tasks.iter();
    tasks.filter(move |task| job_of(task.job) == job)
}

/// The slices of a job that are not done.
pub(super) fn unfinished(status: &WorkStatus, job: JobId) -> impl Iterator<Item = &Task> {
    rows(status, job).filter(move |task| task.job != job && !task.done)
}

/// The end of a slice that a split has left without its state. The next unfinished row covers
/// everything from its cursor on.
pub(super) fn implied_end(status: &WorkStatus, slice: &Task) -> Option<ScanCursor> {
    let open = rows(status, job_of(slice.job)).filter(|task| !task.done);
    let later = open.filter(|task| task.cursor > slice.cursor);
    later.filter_map(|task| task.cursor.clone()).min()
}

/// The distribution of a scan's work over its keys.
#[derive(Default)]
pub(super) struct Survey {
    /// Positions before keys, each with the bytes that precede it.
    marks: Vec<(ScanCursor, u64)>,
    /// The fewest bytes between two marks.
    stride: u64,
    total: u64,
    last: Option<ScanCursor>,
}

impl Survey {
    /// Adds the work for a version of the key that follows `before`.
    pub(super) fn add(&mut self, before: ScanCursor, bytes: u64) {
        let marked = self.marks.last().map_or(0, |(_, bytes)| *bytes);
        if self.total - marked > self.stride && self.last.as_ref() != Some(&before) {
            self.marks.push((before.clone(), self.total));
        }
        if self.marks.len() == MARKS_MAX {
            self.stride = self.total / (MARKS_MAX as u64 / 2);
            let mut kept = 0;
            self.marks.retain(|(_, bytes)| {
                let is_kept = bytes - kept > self.stride;
                kept = if is_kept { *bytes } else { kept };
                is_kept
            });
        }
        (self.total, self.last) = (self.total.saturating_add(bytes), Some(before));
    }

    /// The positions at which the second and later parts begin.
    fn boundaries(self) -> Vec<ScanCursor> {
        let parts = PARTS_MAX.min(self.total / SLICE_MIN);
        let nearest = |part: u64| {
            let wanted = self.total / parts * part;
            let marks = self.marks.iter();
            Some(marks.min_by_key(|(_, at)| at.abs_diff(wanted))?.0.clone())
        };
        let mut boundaries: Vec<_> = (1..parts).filter_map(nearest).collect();
        boundaries.dedup();
        boundaries
    }
}

impl TaskContext {
    /// Whether the task is a slice. It leaves the work around the scan to the job's own task.
    pub(crate) fn is_slice(&self) -> bool {
        self.row != self.job.id && job_of(self.row) == self.job.id
    }

    /// Returns the state of the rows, if the task may divide the rest of its scan.
    pub(super) async fn may_divide(&self) -> Result<Option<WorkStatus>, JobError> {
        if self.is_slice() || !self.job.record.spec.divides() {
            return Ok(None);
        }
        let work = self.store().metadata.work();
        let status = work.partition_status(self.partition).await?;
        // The fences were read under the lease, so a later holder's slices refuse these claims.
        self.persist(Lease::Renew, None).await?;
        let is_free = unfinished(&status, self.job.id).next().is_none();
        Ok(is_free.then_some(status))
    }

    /// Makes slices of all but the last part of the surveyed rest, and moves the cursor to that.
    pub(super) async fn divide(&self, status: &WorkStatus, survey: Survey) -> Result<(), JobError> {
        let own = self.position.lock().clone();
        let (mut cursor, work) = (own.cursor, self.store().metadata.work());
        for (number, end) in (1u64..).zip(survey.boundaries()) {
            let row = JobId(self.job.id.0 | number << SHIFT);
            let old = status.task(row).map(TaskState::of).unwrap_or_default();
            let fence = status.task(row).map_or(0, |task| task.fence);
            // A row that is used again keeps its counters and its charges.
            let kept = match !self.job.is_standing() || old.began_ms == own.state.began_ms {
                true => old,
                false => TaskState {
                    progress: old.progress.of_next_pass(),
                    ..TaskState::default()
                },
            };
            let state = TaskState {
                progress: kept.progress,
                estimate: kept.estimate,
                spent: kept.spent,
                forfeited: kept.forfeited,
                checkpoint: own.state.checkpoint.clone(),
                began_ms: own.state.began_ms,
                rules: own.state.rules,
                changed_after: own.state.changed_after,
                released: fence + 1,
                end: Some(end.clone()),
                ..TaskState::default()
            };
            let claim = TaskOp::Claim {
                holder: self.shared.holder.clone(),
                lease_ms: LEASE.as_millis() as u64,
                fence,
                restart: true,
            };
            let offer = TaskOp::Advance {
                fence: fence + 1,
                lease_ms: 0,
                cursor: cursor.replace(end),
                state: state.encode(),
                done: false,
                ack: None,
            };
            for op in [claim, offer] {
                let outcome = work.task(self.partition, row, op).await?;
                outcome.map_err(|_| JobError::Interrupted)?;
            }
        }
        self.position.lock().cursor = cursor;
        self.persist(Lease::Renew, None).await
    }
}

impl Progress {
    /// The objects and bytes of a standing job add up over its passes; the rest starts again.
    pub(super) fn of_next_pass(&self) -> Self {
        Self {
            objects: self.objects,
            bytes: self.bytes,
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use enfilade_placement::BucketId;

    use super::*;

    /// The bytes of each part, for versions that are given as key and length.
    fn parts(versions: &[(u32, u64)]) -> Vec<u64> {
        let before = |key: u32| ScanCursor::before(BucketId::new(1), format!("{key:09}"));
        let mut survey = Survey::default();
        for (key, len) in versions {
            survey.add(before(*key), *len);
        }
        let boundaries = survey.boundaries();
        let mut parts = vec![0; boundaries.len() + 1];
        for (key, len) in versions {
            parts[boundaries.partition_point(|end| *end <= before(*key))] += len;
        }
        parts
    }

    #[test]
    fn parts_have_equal_bytes_and_whole_keys() {
        let few = Vec::from_iter((0..12).map(|key| (key, 16 << 20)));
        assert_eq!(parts(&few), [SLICE_MIN; 3]);
        assert_eq!(parts(&few[..7]), [7 * (16 << 20)]);
        assert_eq!(parts(&[(0, 1 << 40), (0, 1 << 40), (1, 1)]), [2 << 40, 1]);
        // Half of the bytes are in a hundredth of the keys.
        let len = |key| if key < 1000 { 100 << 30 } else { 1 << 30 };
        let skewed = parts(&Vec::from_iter((0..101_000).map(|key| (key, len(key)))));
        let mean = (200_000u64 << 30) / PARTS_MAX;
        assert_eq!(skewed.len() as u64, PARTS_MAX);
        assert!(skewed.iter().all(|part| part.abs_diff(mean) < mean / 4));
    }
}
