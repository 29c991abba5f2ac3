//! Decides which tasks are due. Pure.

use std::time::Duration;

use enfilade_meta::api::command::GroupTime;
use enfilade_meta::api::work::{JobId, Queue, Task, WorkStatus};
use enfilade_placement::PartitionId;

use super::aside::{Aside, first_untried};
use super::catalog::Job;
use super::state::{BACKOFF_MAX, TaskState, WAIT_MAX};
use super::{JobSpec, JobState, Shape, changes, slices};

/// The number of passes of a standing scan per day.
const PASSES_PER_DAY: u32 = 24;

/// The number of passes over inline objects per day while a metadata device is tight.
const TIGHT_PASSES_PER_DAY: u32 = 24 * 60;

/// The shortest interval between passes.
const PERIOD_MIN: Duration = Duration::from_millis(500);

/// The longest interval between checks of the watermarks.
const WATERMARKS_PERIOD: Duration = Duration::from_secs(5);

/// The longest interval between checks of the safeguards.
const SAFEGUARDS_PERIOD: Duration = Duration::from_secs(10);

/// The interval between looks at a partition that still has the rows of an ended job.
const ENDED_PERIOD: Duration = Duration::from_secs(60);

/// A task to claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Claim {
    pub(super) partition: PartitionId,
    /// The job's id, that of a slice, or its [`Job::closing_id`].
    pub(super) id: JobId,
    /// The fence as it was read.
    pub(super) fence: u64,
    /// Whether a standing scan begins its next pass.
    pub(super) restart: bool,
    /// The end of a lease that its holder has not given up.
    pub(super) expired: Option<GroupTime>,
}

/// The settings that the decision depends on.
#[derive(Debug, Clone, Copy)]
pub(super) struct Timing {
    /// The length of a day.
    pub(super) day: Duration,
    /// The age at which the entries of the job's queue are due.
    pub(super) min_age: Duration,
    /// Whether a metadata device is nearly full.
    pub(super) tight: bool,
}

/// The partitions in which a job has tasks.
pub(super) fn partitions_of(shape: Shape, partitions: &[WorkStatus]) -> &[WorkStatus] {
    match shape {
        Shape::Single => &partitions[..partitions.len().min(1)],
        Shape::Scan | Shape::Drain(_) => partitions,
    }
}

/// The interval between the passes of a standing scan.
pub(super) fn period(spec: &JobSpec, day: Duration, tight: bool) -> Duration {
    let period = (day / PASSES_PER_DAY).max(PERIOD_MIN);
    match spec {
        JobSpec::Watermarks => period.min(WATERMARKS_PERIOD),
        JobSpec::Safeguards => period.min(SAFEGUARDS_PERIOD),
        // A pass follows each decision of the watermarks.
        JobSpec::Spill => Duration::MAX,
        JobSpec::Inline if tight => (day / TIGHT_PASSES_PER_DAY).max(PERIOD_MIN),
        JobSpec::Inline | JobSpec::Repack { .. } => day,
        _ => period,
    }
}

/// The error with which a task has failed its job.
pub(super) fn failure(id: JobId, partitions: &[WorkStatus]) -> Option<String> {
    let tasks = partitions.iter().flat_map(|one| slices::rows(one, id));
    let mut done = tasks.filter(|task| task.done);
    done.find_map(|task| TaskState::of(task).error)
}

/// Whether all tasks of a job are done.
pub(super) fn is_complete(id: JobId, shape: Shape, partitions: &[WorkStatus]) -> bool {
    let mut own = partitions_of(shape, partitions).iter();
    own.all(|one| one.task(id).is_some() && slices::rows(one, id).all(|task| task.done))
}

/// The tasks of a running job that nobody holds and that have work.
pub(super) fn due(job: &Job, shape: Shape, timing: Timing, all: &[WorkStatus]) -> Vec<Claim> {
    if !job.is_standing() && (is_complete(job.id, shape, all) || failure(job.id, all).is_some()) {
        let claim = all.first().and_then(|first| free(first, job.closing_id()));
        return claim.into_iter().collect();
    }
    let is_due = |partition: &WorkStatus| match (shape, partition.task(job.id)) {
        (Shape::Drain(queue), _) => {
            has_due_entry(queue, timing.min_age, partition, all)
                || until_retry(job, queue, partition).is_zero()
        }
        (_, Some(task)) if task.done && is_divided(job, partition) => false,
        (_, Some(task)) if task.done => {
            job.is_standing() && until_next_pass(job, task, timing, partition).is_zero()
        }
        _ => true,
    };
    let due = partitions_of(shape, all).iter().filter(|one| is_due(one));
    let slices = all.iter().flat_map(|one| {
        slices::unfinished(one, job.id).filter_map(move |slice| free(one, slice.job))
    });
    due.filter_map(|one| free(one, job.id))
        .chain(slices)
        .collect()
}

/// Whether a job has unfinished slices in the partition.
pub(super) fn is_divided(job: &Job, partition: &WorkStatus) -> bool {
    slices::unfinished(partition, job.id).next().is_some()
}

/// The time until the entries that a queue has set aside are tried again.
fn until_retry(job: &Job, queue: Queue, partition: &WorkStatus) -> Duration {
    let aside = Aside::of(queue, partition);
    aside.map_or(Duration::MAX, |it| it.rest(job.rules, partition.wall_ms))
}

/// The time after which a job may have a due task in a partition whose queues stay unchanged.
/// `first` tells whether it is the first partition.
pub(super) fn rest(
    job: &Job,
    (shape, timing): (Shape, Timing),
    partition: &WorkStatus,
    first: bool,
) -> Duration {
    let task = partition.task(job.id);
    if job.record.state.has_ended() {
        let rows = task.or_else(|| partition.task(job.closing_id()));
        return rows.map_or(Duration::MAX, |_| ENDED_PERIOD);
    }
    match (shape, task) {
        // A paused queue counts too, so that its metrics stay current.
        (Shape::Drain(queue), _) => {
            let rest = first_untried(queue, partition).map_or(Duration::MAX, |(_, since)| {
                let age = Duration::from_millis(partition.now.0.saturating_sub(since.0));
                timing.min_age.saturating_sub(age)
            });
            rest.min(until_retry(job, queue, partition))
        }
        _ if job.record.state == JobState::Paused => Duration::MAX,
        _ if !job.is_standing() || is_divided(job, partition) => Duration::ZERO,
        (Shape::Single, _) if !first => Duration::MAX,
        (_, Some(task)) if task.done => until_next_pass(job, task, timing, partition),
        _ => Duration::ZERO,
    }
}

/// The time until a standing scan whose task is done begins its next pass.
fn until_next_pass(job: &Job, task: &Task, timing: Timing, partition: &WorkStatus) -> Duration {
    let state = TaskState::of(task);
    if changes::are_pending(job, state.rules, partition) {
        return Duration::ZERO;
    }
    let elapsed = state.age(partition.wall_ms);
    period(&job.record.spec, timing.day, timing.tight).saturating_sub(elapsed)
}

/// A claim for a task, unless it is leased or backing off.
fn free(partition: &WorkStatus, id: JobId) -> Option<Claim> {
    let task = partition.task(id);
    let is_busy = task.is_some_and(|task| {
        let state = TaskState::of(task);
        let wait = state.retry_at_ms.saturating_sub(partition.wall_ms);
        let longest = if state.waiting > 0 {
            WAIT_MAX
        } else {
            BACKOFF_MAX
        };
        // A longer wait is the error of a clock.
        task.is_leased(partition.now) || (1..=2 * longest.as_millis()).contains(&wait.into())
    });
    (!is_busy).then(|| Claim {
        partition: partition.partition,
        id,
        fence: task.map_or(0, |task| task.fence),
        restart: task.is_some_and(|task| task.done),
        expired: task
            .filter(|task| !task.done && TaskState::of(task).released != task.fence)
            .map(|task| task.lease_until),
    })
}

fn has_due_entry(queue: Queue, age: Duration, partition: &WorkStatus, all: &[WorkStatus]) -> bool {
    let is_due = |(_, since): (u64, _)| is_entry_due(queue, since, age, partition);
    first_untried(queue, partition).is_some_and(is_due) && !awaits_ancestor(queue, partition, all)
}

/// Whether the partition that this one was split from has yet to try earlier entries. Those that
/// it has set aside hold up only their own keys.
fn awaits_ancestor(queue: Queue, partition: &WorkStatus, all: &[WorkStatus]) -> bool {
    let after = partition.queue(queue).and_then(|status| status.after);
    after.is_some_and(|(ancestor, last)| {
        let ancestor = all.iter().find(|status| status.partition == ancestor);
        let first = ancestor.and_then(|status| first_untried(queue, status));
        first.is_some_and(|(sequence, _)| sequence <= last)
    })
}

/// Whether an entry is old enough. Garbage also waits for the manifest changes queued with it or
/// before it, so that a deleted copy has its tombstone before it loses its data. Both wait for the
/// journal of the moves that released them (PROTOCOLS 9).
pub(super) fn is_entry_due(
    queue: Queue,
    since: GroupTime,
    min_age: Duration,
    partition: &WorkStatus,
) -> bool {
    let earlier = match queue {
        Queue::Garbage(remote) => [Some(Queue::Moves), Some(Queue::Manifests(remote))],
        Queue::Manifests(_) => [Some(Queue::Moves), None],
        _ => [None, None],
    };
    let earlier = earlier.into_iter().flatten();
    let mut pending = earlier.filter_map(|queue| first_untried(queue, partition));
    Duration::from_millis(partition.now.0.saturating_sub(since.0)) >= min_age
        && pending.all(|(_, oldest)| since < oldest)
}

#[cfg(test)]
mod tests;
