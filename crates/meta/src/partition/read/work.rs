//! Reads of tasks, queues, staging uploads and storage classes.

use enfilade_placement::{BucketId, PartitionId};

use crate::api::extension::{Extensions, OwnedBy};
use crate::api::key::{ObjectKey, RowPrefix};
use crate::api::query::{ListedUpload, PAGE_MAX};
use crate::api::residency::Residency;
use crate::api::work::{ClassAndRestore, OutboxEntry, Queue, QueueStatus, WorkStatus};
use crate::partition::keys::{self, Side};
use crate::partition::upload::UploadRow;
use crate::partition::{content, outbox, state, tasks};
use crate::rows::{Rows, RowsError, Table};
use crate::typed;

/// A partition's background work, with a wall time of 0; `None` when it has not been created here.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn work_status(rows: &dyn Rows, group: PartitionId) -> Result<Option<WorkStatus>, RowsError> {
    let side = Side::new(group);
    let Some(range) = state::range(rows, side)? else {
        return Ok(None);
    };
    Ok(Some(WorkStatus {
        partition: group,
        start: range.start,
        end: range.end,
        now: state::clock(rows, side)?.now,
        wall_ms: 0,
        tasks: tasks::all(rows, side)?,
        queues: outbox::queues(rows, side)?,
        remotes: outbox::remotes(rows, side)?,
    }))
}

/// The queues that have entries or dropped some.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn queues(rows: &dyn Rows, group: PartitionId) -> Result<Vec<QueueStatus>, RowsError> {
    outbox::queues(rows, Side::new(group))
}

/// Whether a worker depends on the partition's time: a task is leased, or a queue's oldest entry is
/// younger than `young_ms` and may be waiting to become due.
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn awaits_time(rows: &dyn Rows, group: PartitionId, young_ms: u64) -> Result<bool, RowsError> {
    let side = Side::new(group);
    let now = state::clock(rows, side)?.now;
    let queues = outbox::queues(rows, side)?;
    let mut heads = queues.iter().filter_map(|queue| queue.head);
    let young = heads.any(|(_, since)| now.0.saturating_sub(since.0) < young_ms);
    let tasks = tasks::all(rows, side)?;
    Ok(young || tasks.iter().any(|task| task.is_leased(now)))
}

/// As [`crate::api::work::WorkClient::outbox`].
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn outbox(
    rows: &dyn Rows,
    group: PartitionId,
    queue: Queue,
    after: u64,
    limit: u32,
) -> Result<Vec<OutboxEntry>, RowsError> {
    outbox::entries(rows, Side::new(group), queue, after, limit)
}

/// As [`crate::api::work::WorkClient::staging`].
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn staging(
    rows: &dyn Rows,
    group: PartitionId,
    bucket: BucketId,
    limit: u32,
) -> Result<Vec<ListedUpload>, RowsError> {
    let mut found = Vec::new();
    let Some(range) = state::range(rows, Side::new(group))? else {
        return Ok(found);
    };
    let span = range.cut(keys::all_of(&RowPrefix::of_bucket(bucket)));
    let limit = limit.clamp(1, PAGE_MAX) as usize;
    typed::scan(rows, Table::Uploads, &span, &mut |key, value| {
        let upload = UploadRow::decode(key, value)?;
        if upload.extensions.is_staging() {
            let Some((at, _)) = RowPrefix::split_row(key) else {
                return Err(typed::broken(Table::Uploads, key, "no object key"));
            };
            found.push(ListedUpload {
                key: at.key,
                upload: upload.record.id,
                created_ms: upload.record.created_ms,
                checksum: upload.record.checksum,
            });
        }
        Ok(typed::go_on_while(found.len() < limit))
    })?;
    Ok(found)
}

/// One entry of [`crate::api::work::WorkClient::classes`].
///
/// # Errors
/// When rows cannot be read or decoded.
pub fn class(rows: &dyn Rows, at: &ObjectKey, of: OwnedBy) -> Result<ClassAndRestore, RowsError> {
    let class = |extensions: &Extensions, residency: &Residency| ClassAndRestore {
        tier: residency.class,
        restore: residency.restore,
        local: extensions.class().map(|class| class.name.clone()),
    };
    let found = match of {
        OwnedBy::Version(stamp) => content::version(rows, &at.row_prefix(), stamp)?
            .map(|record| class(record.extensions(), record.residency())),
        OwnedBy::Upload(id) => super::upload(rows, at, id)?
            .map(|(_, extensions)| class(&extensions, Residency::none())),
    };
    Ok(found.unwrap_or_default())
}
