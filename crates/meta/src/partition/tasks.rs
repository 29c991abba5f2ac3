//! Tasks: each job's lease, fencing number and cursor in one partition.

use bytes::Bytes;

use crate::api::command::{GroupTime, KeyReply, Outcome, Refusal};
use crate::api::work::{JobId, Task, TaskOp};
use crate::bugs::Bug;
use crate::partition::keys::{Kind, Side};
use crate::partition::outbox;
use crate::rows::{Rows, RowsError, Table, Txn};
use crate::typed;

/// A job's task. An absent task has fencing number 0, which no holder has.
fn load(rows: &dyn Rows, side: Side, job: JobId) -> Result<Task, RowsError> {
    let task = typed::load(rows, Table::Side, &side.task(job))?;
    Ok(task.unwrap_or_else(|| Task {
        job,
        ..Task::default()
    }))
}

/// All tasks, by job.
pub(super) fn all(rows: &dyn Rows, side: Side) -> Result<Vec<Task>, RowsError> {
    let all = typed::collect(rows, Table::Side, &side.all(Kind::Task), usize::MAX)?;
    Ok(all.into_iter().map(|(_, task)| task).collect())
}

/// Whether a job may write here: its task is not done, and has the fencing number if one is given.
/// An expired lease still holds until another worker claims it.
pub(super) fn holds(
    rows: &dyn Rows,
    side: Side,
    job: JobId,
    fence: Option<u64>,
) -> Result<bool, RowsError> {
    Ok(admits(&load(rows, side, job)?, fence) || Bug::IgnoredJobFence.is_on())
}

fn admits(task: &Task, fence: Option<u64>) -> bool {
    !task.done && fence.is_none_or(|fence| fence > 0 && fence == task.fence)
}

/// Applies a change to a job's task.
pub(super) fn apply(
    txn: &mut Txn<'_>,
    side: Side,
    now: GroupTime,
    job: JobId,
    op: &TaskOp,
) -> Result<Outcome, RowsError> {
    let mut task = load(txn, side, job)?;
    let lease = |ms: u64| GroupTime(now.0.saturating_add(ms));
    match op {
        TaskOp::Claim {
            holder,
            lease_ms,
            fence,
            restart,
        } => {
            if task.fence != *fence || task.is_leased(now) || (task.done && !restart) {
                return Ok(Err(Refusal::LeaseLost));
            }
            if task.done {
                (task.done, task.cursor, task.state) = (false, None, Bytes::new());
            }
            task.fence += 1;
            task.holder.clone_from(holder);
            task.lease_until = lease(*lease_ms);
        }
        TaskOp::Advance {
            fence,
            lease_ms,
            cursor,
            state,
            done,
            ack,
        } => {
            if !admits(&task, Some(*fence)) {
                return Ok(Err(Refusal::LeaseLost));
            }
            if let Some((queue, last)) = ack {
                outbox::acknowledge(txn, side, *queue, *last)?;
            }
            task.lease_until = if *done { now } else { lease(*lease_ms) };
            (task.done, task.cursor, task.state) = (*done, cursor.clone(), state.clone());
        }
        TaskOp::Close if task.done => return Ok(Ok(KeyReply::Done)),
        TaskOp::Close => {
            task = revoked(task);
            (task.done, task.lease_until) = (true, now);
        }
        TaskOp::Remove => {
            txn.delete(Table::Side, side.task(job));
            return Ok(Ok(KeyReply::Done));
        }
        TaskOp::ClearDropped { queue, count } => {
            outbox::clear_dropped(txn, side, *queue, *count)?;
            return Ok(Ok(KeyReply::Done));
        }
        TaskOp::Acknowledge {
            fence,
            queue,
            sequences,
        } => {
            if !admits(&task, Some(*fence)) {
                return Ok(Err(Refusal::LeaseLost));
            }
            outbox::acknowledge_each(txn, side, *queue, sequences)?;
            return Ok(Ok(KeyReply::Done));
        }
    }
    typed::store(txn, Table::Side, side.task(job), &task);
    Ok(Ok(KeyReply::Done))
}

/// Ends a task's lease, so that its holder can no longer write or report progress.
pub(super) fn revoked(mut task: Task) -> Task {
    task.fence += 1;
    if !task.done {
        task.lease_until = GroupTime(0);
    }
    task
}

/// Copies the tasks to a split child and ends all leases: a holder's scan would otherwise stop at
/// the new boundary unnoticed. The state stays with the parent, so that progress is counted once.
pub(super) fn divide(txn: &mut Txn<'_>, side: Side, child: Side) -> Result<(), RowsError> {
    for task in all(txn, side)? {
        let mut task = revoked(task);
        typed::store(txn, Table::Side, side.task(task.job), &task);
        task.state = Bytes::new();
        typed::store(txn, Table::Side, child.task(task.job), &task);
    }
    Ok(())
}
