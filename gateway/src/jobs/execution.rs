//! Runs one task: claims it, renews its lease, and records how it ended.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::document::{DocumentEdit, DocumentKey};
use enfilade_meta::api::journal;
use enfilade_meta::api::work::TaskOp;
use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::batch::Batches;
use super::catalog::{self, Job};
use super::changes;
use super::room::Rooms;
use super::runner::Shared;
use super::schedule::{self, Claim};
use super::spending::Spending;
use super::state::{TaskState, WAIT_MAX, printable};
use super::task::{LEASE, Lease, Position};
use super::{
    DynHandler, JobError, JobSpec, JobState, MoveAction, Shape, TaskContext, shortfall_key, slices,
};
use crate::store::targets::Targets;
use crate::store::tier::shared::SharedReads;

/// The interval at which a changed cursor or progress is stored, which renews the lease.
const RENEWAL: Duration = Duration::from_secs(1);

/// The interval of renewals without a change.
const RENEWAL_IDLE: Duration = Duration::from_secs(3);

/// A task stops this long after sending its last successful renewal. Its lease lasts at least one
/// tick of partition time (5 s), and other gateways wait another 5 s before they claim the task.
const UNCONFIRMED_MAX: Duration = Duration::from_secs(10);

/// The time that steps in flight get to finish after a pause or at shutdown, so that their work is
/// counted and need not be repeated.
pub(super) const WIND_DOWN: Duration = Duration::from_secs(1);

/// Claims and runs a task until it ends or `stop` is cancelled. Returns whether it is done.
pub(super) async fn run(
    shared: Arc<Shared>,
    job: Job,
    claim: Claim,
    stop: CancellationToken,
) -> bool {
    let (kind, partition) = (job.record.spec.kind(), claim.partition);
    let Some((handler, shape)) = (shared.handlers)(&job.record.spec).zip(job.record.spec.shape())
    else {
        return false;
    };
    let attempt = async {
        let claimed = shared.store.env.clock.now();
        let task = acquire(&shared, job, shape, claim, stop).await?;
        let ended = CancellationToken::new();
        let work = async {
            let work = task.spending.tally.over(perform(&task, &*handler));
            let work = AssertUnwindSafe(work).catch_unwind();
            let stopped = async {
                task.stop.cancelled().await;
                shared.store.env.clock.sleep(WIND_DOWN).await;
            };
            let result = tokio::select! {
                biased;
                () = ended.cancelled() => None,
                result = work => Some(result),
                () = stopped => None,
            };
            ended.cancel();
            let panicked = || JobError::Retry("the task panicked; report this as a bug".to_owned());
            let result = result.ok_or(JobError::Interrupted)?;
            result.map_err(|_| panicked())?
        };
        let (result, ()) = tokio::join!(work, renew(&task, claimed, &ended));
        release(&task, result).await
    };
    attempt.await.unwrap_or_else(|error| {
        tracing::debug!(kind, %partition, %error, "failed to claim or release a task");
        false
    })
}

async fn acquire(
    shared: &Arc<Shared>,
    job: Job,
    shape: Shape,
    claim: Claim,
    stop: CancellationToken,
) -> Result<TaskContext, JobError> {
    let (work, fence) = (shared.store.metadata.work(), claim.fence + 1);
    // A restart erases the state of the previous pass.
    let previous = match claim.restart {
        true => {
            let status = work.partition_status(claim.partition).await?;
            status.task(claim.id).map(TaskState::of)
        }
        false => None,
    };
    let op = TaskOp::Claim {
        holder: shared.holder.clone(),
        lease_ms: LEASE.as_millis() as u64,
        fence: claim.fence,
        restart: claim.restart,
    };
    let outcome = work.task(claim.partition, claim.id, op).await?;
    outcome.map_err(|_| JobError::Interrupted)?;
    // The previous holder may have advanced since the runner read the task.
    let status = work.partition_status(claim.partition).await?;
    let row = status.task(claim.id).filter(|row| row.fence == fence);
    let row = row.ok_or(JobError::Interrupted)?;
    let (cursor, mut state) = (row.cursor.clone(), TaskState::of(row));
    state.forfeit_ceiling();
    state.promised = 0;
    let known_rules = previous.as_ref().unwrap_or(&state).rules;
    match previous {
        Some(pass) if changes::extends_pass(&shared.store, &job.record.spec, &pass, &status) => {
            state.changed_after = Some(pass.rules);
            state.began_ms = pass.began_ms;
            state.progress = pass.progress;
        }
        Some(pass) => state.progress = pass.progress.of_next_pass(),
        None => {}
    }
    let is_slice = claim.id != job.id && slices::job_of(claim.id) == job.id;
    if is_slice {
        state.end = state.end.or_else(|| slices::implied_end(&status, row));
    } else if cursor.is_none() {
        state.rules = job.rules;
        if state.changed_after.is_none() {
            state.began_ms = status.wall_ms;
        }
    }
    Ok(TaskContext {
        shared: Arc::clone(shared),
        job,
        row: claim.id,
        shape,
        partition: claim.partition,
        range: (status.start, status.end),
        fence,
        known_rules,
        stop,
        position: Mutex::new(Position { cursor, state }),
        storing: tokio::sync::Mutex::default(),
        targets: Targets::default(),
        batches: Batches::default(),
        spending: Spending::default(),
        rooms: Rooms::default(),
        reads: SharedReads::new(shape == Shape::Scan),
    })
}

async fn perform(task: &TaskContext, handler: &dyn DynHandler) -> Result<(), JobError> {
    match task.row == task.job.id || task.is_slice() {
        true => handler.run_boxed(task).await,
        false => end_job(task, handler).await,
    }
}

/// Closes the tasks of a job that is complete or has failed, and stores its result.
async fn end_job(task: &TaskContext, handler: &dyn DynHandler) -> Result<(), JobError> {
    let (store, id) = (task.store(), task.job.id);
    let metadata = &*store.metadata;
    let current = async || {
        store.view.refresh().await?;
        let documents = store.view.documents();
        let job = catalog::stored(&documents).find(|job| job.id == id);
        let job = job.filter(|job| job.record.state == JobState::Running);
        job.ok_or(JobError::Interrupted)
    };
    let partitions = metadata.work().status().await?;
    // Read second, because cancelling a job also marks its tasks as done.
    current().await?;
    let mut failure = schedule::failure(id, &partitions);
    if failure.is_none() && !schedule::is_complete(id, task.shape, &partitions) {
        return Err(JobError::Interrupted);
    }
    catalog::close(metadata, id, &partitions).await?;
    if matches!(task.job.record.spec, JobSpec::Move { .. }) {
        // The end of a recall tells the operator that the source of an import may be emptied.
        journal::await_recorded(metadata.work(), &*store.env.clock, None).await?;
    }
    if failure.is_none() {
        match handler.finish_boxed(store).await {
            Err(JobError::Failed(cause)) => failure = Some(printable(&cause)),
            result => result?,
        }
    }
    let (known, mut edits) = (shortfall(task), Vec::new());
    if let Some((key, text)) = known {
        failure.get_or_insert(text);
        edits.push(DocumentEdit::delete(key));
    }
    let state = match failure {
        Some(_) => JobState::Failed,
        None => JobState::Done,
    };
    let job = current().await?;
    let (name, kind) = (catalog::key(id).name, job.record.spec.kind());
    edits.push(job.end(state, failure.clone(), &partitions, task.now_ms()));
    let outcome = catalog::edit(metadata, &store.env, edits).await?;
    outcome.map_err(|refusal| JobError::Retry(refusal.to_string()))?;
    tracing::info!(
        job = name,
        kind,
        state = state.name(),
        ?failure,
        "a job has ended"
    );
    store.view.refresh().await?;
    Ok(())
}

/// The document of [`shortfall_key`] that applies to a job, and its text.
fn shortfall(task: &TaskContext) -> Option<(DocumentKey, String)> {
    let (JobSpec::Move {
        bucket,
        prefix,
        action: MoveAction::Recall,
        dry_run: false,
        ..
    }
    | JobSpec::Rules {
        bucket,
        prefix,
        dry_run: false,
        ..
    }) = &task.job.record.spec
    else {
        return None;
    };
    let (key, documents) = (
        shortfall_key(*bucket, prefix),
        task.store().view.documents(),
    );
    let text = printable(&String::from_utf8_lossy(&documents.get(&key)?.body));
    Some((key, text))
}

/// Renews the lease until the work has `ended`. Ends the work when the lease may be lost.
async fn renew(task: &TaskContext, mut confirmed: Duration, ended: &CancellationToken) {
    let clock = &task.store().env.clock;
    let mut stored = None;
    while ended
        .run_until_cancelled(clock.sleep(RENEWAL))
        .await
        .is_some()
    {
        let (sent, position) = (clock.now(), Some(task.position.lock().clone()));
        if position == stored && sent < confirmed + RENEWAL_IDLE {
            continue;
        }
        let left = (confirmed + UNCONFIRMED_MAX).saturating_sub(sent);
        let result = tokio::select! {
            result = task.persist(Lease::Renew, None) => result,
            () = clock.sleep(left) => Err(JobError::Interrupted),
        };
        match result {
            Ok(()) => (confirmed, stored) = (sent, position),
            Err(JobError::Retry(_)) if !left.is_zero() => {}
            Err(_) => return ended.cancel(),
        }
    }
}

/// Stores the result of the work and gives up the lease. Returns whether the task is done.
async fn release(task: &TaskContext, result: Result<(), JobError>) -> Result<bool, JobError> {
    let is_drain = matches!(task.shape, Shape::Drain(_));
    let kind = task.job.record.spec.kind();
    if let Err(JobError::Retry(cause) | JobError::Failed(cause)) = &result {
        tracing::warn!(kind, partition = %task.partition, ?cause, "a task of a job failed");
        let retries = &task.shared.metrics.retries;
        retries.with_label_values(&[kind]).inc();
    }
    task.release_ceiling(matches!(result, Ok(()) | Err(JobError::Waiting(_))));
    let done = {
        let state = &mut task.position.lock().state;
        state.released = task.fence;
        match result {
            Ok(()) => {
                state.clear_error();
                // A task that is done refuses the job's writes, and a queue never ends.
                !is_drain
            }
            Err(JobError::Interrupted) => false,
            Err(JobError::Waiting(_)) => {
                state.error = None;
                state.delay(WAIT_MAX, task.now_ms());
                false
            }
            Err(JobError::Failed(cause)) if !is_drain => {
                state.error = Some(printable(&cause));
                true
            }
            Err(JobError::Retry(cause) | JobError::Failed(cause)) => {
                state.back_off(&cause, task.now_ms());
                false
            }
        }
    };
    let lease = if done {
        Lease::Complete
    } else {
        Lease::Release
    };
    task.persist(lease, None).await.map(|()| done)
}
