//! Serves read requests from a snapshot of the rows, without side effects.

use std::time::Duration;

use enfilade_placement::{BucketId, Epoch, PartitionId};

use crate::api::error::MetadataError;
use crate::api::key::{ObjectKey, RowPrefix};
use crate::api::query::{PAGE_MAX, Usage};
use crate::api::search::{Filter, SearchPage, SearchQuery};
use crate::call::{Answer, Call, WorkAnswer, WorkCall};
use crate::partition::read::PartitionInfo;
use crate::rows::{Rows, RowsError};
use crate::{partition, root};

/// Maximum number of volumes or ledger rows per response.
const ROOT_PAGE_MAX: usize = 10_000;

/// Settings that affect read results.
#[derive(Debug, Clone, Copy)]
pub struct ReadSettings {
    /// Milliseconds of partition time before a dead blob may be collected.
    pub garbage_grace_ms: u64,
}

/// Serves a read-only request. Returns `None` for any other request.
///
/// # Errors
/// When the route is stale, or rows cannot be read or decoded.
pub fn answer(
    rows: &dyn Rows,
    settings: ReadSettings,
    call: &Call,
) -> Result<Option<Answer>, MetadataError> {
    if let Some(answer) = answer_key(rows, call)? {
        return Ok(Some(answer));
    }
    if let Some(answer) = answer_bucket(rows, call)? {
        return Ok(Some(answer));
    }
    let answer = match call {
        Call::Time {
            group: PartitionId::ROOT,
        } => Answer::Time(root::read::time(rows).map_err(failed)?),
        Call::Time { group } => {
            let info = partition::read::info(rows, *group).map_err(failed)?;
            Answer::Time(info.ok_or_else(|| absent(*group))?.time)
        }
        Call::Garbage(query) => {
            let grace = settings.garbage_grace_ms;
            Answer::Garbage(partition::read::garbage(rows, query, grace).map_err(failed)?)
        }
        Call::Volumes(ids) => Answer::Volumes(root::read::volumes(rows, ids).map_err(failed)?),
        Call::AllVolumes { after, limit } => {
            let limit = limited(*limit);
            Answer::Volumes(root::read::all_volumes(rows, *after, limit).map_err(failed)?)
        }
        Call::Ledger { limit } => {
            Answer::Ledger(root::read::ledger(rows, limited(*limit)).map_err(failed)?)
        }
        Call::LedgerOf(query) => {
            Answer::Ledger(root::read::ledger_of(rows, query).map_err(failed)?)
        }
        Call::FoundShards(query) => {
            let limit = limited(query.limit);
            Answer::FoundShards(root::read::found_shards(rows, query, limit).map_err(failed)?)
        }
        Call::Dead {
            partition,
            volume,
            limit,
        } => {
            let dead = partition::read::dead(rows, *partition, *volume, limited(*limit));
            Answer::Dead(dead.map_err(failed)?)
        }
        Call::DeadVolumes { partition } => {
            let volumes = crate::reports::pending::due_volumes(rows, *partition, Duration::ZERO);
            Answer::DeadVolumes(volumes.map_err(failed)?)
        }
        Call::Loading => Answer::Loading(root::read::loading(rows).map_err(failed)?),
        Call::LoadedEntries => Answer::LoadedEntries(root::read::loaded(rows).map_err(failed)?),
        Call::Documents(query) => {
            Answer::Documents(root::documents::page(rows, query).map_err(failed)?)
        }
        Call::Owners {
            partition,
            bucket,
            entries,
        } => {
            check_page(u32::try_from(entries.len()).unwrap_or(u32::MAX))?;
            let owner = |(key, of): &(String, _)| {
                let at = ObjectKey::new(*bucket, key.as_str());
                check(rows, *partition, &at)?;
                partition::read::owner(rows, &at, *of).map_err(failed)
            };
            Answer::Owners(entries.iter().map(owner).collect::<Result<_, _>>()?)
        }
        Call::Work { partition, call } => Answer::Work(answer_work(rows, *partition, call)?),
        _ => return Ok(None),
    };
    Ok(Some(answer))
}

/// Serves single-key reads.
fn answer_key(rows: &dyn Rows, call: &Call) -> Result<Option<Answer>, MetadataError> {
    let answer = match call {
        Call::Object {
            partition,
            at,
            version,
        } => {
            check(rows, *partition, at)?;
            Answer::Object(partition::read::object(rows, at, *version).map_err(failed)?)
        }
        Call::Record {
            partition,
            at,
            version,
        } => {
            check(rows, *partition, at)?;
            Answer::Record(partition::read::record(rows, at, *version).map_err(failed)?)
        }
        Call::Blobs {
            partition,
            at,
            stamp,
            offset,
            limit,
        } => {
            check(rows, *partition, at)?;
            let limit = limited(*limit);
            let blobs = partition::read::blobs(rows, at, *stamp, *offset, limit);
            Answer::Blobs(blobs.map_err(failed)?)
        }
        Call::Inline {
            partition,
            at,
            blob,
        } => {
            check(rows, *partition, at)?;
            Answer::Inline(partition::read::inline(rows, at, *blob).map_err(failed)?)
        }
        Call::Blob {
            partition,
            at,
            blob,
        } => {
            check(rows, *partition, at)?;
            Answer::Blob(partition::read::blob(rows, at, *blob).map_err(failed)?)
        }
        Call::References {
            partition,
            bucket,
            entries,
        } => {
            check_page(u32::try_from(entries.len()).unwrap_or(u32::MAX))?;
            let blob = |(key, id): &(String, _)| {
                let at = ObjectKey::new(*bucket, key.as_str());
                check(rows, *partition, &at)?;
                partition::read::blob(rows, &at, *id).map_err(failed)
            };
            Answer::References(entries.iter().map(blob).collect::<Result<_, _>>()?)
        }
        _ => return answer_upload(rows, call),
    };
    Ok(Some(answer))
}

/// Serves reads of one open upload.
fn answer_upload(rows: &dyn Rows, call: &Call) -> Result<Option<Answer>, MetadataError> {
    let answer = match call {
        Call::Parts {
            partition,
            at,
            query,
        } => {
            check(rows, *partition, at)?;
            Answer::Parts(partition::read::parts(rows, at, query).map_err(failed)?)
        }
        Call::StoredParts {
            partition,
            at,
            query,
        } => {
            check(rows, *partition, at)?;
            Answer::StoredParts(partition::read::stored_parts(rows, at, query).map_err(failed)?)
        }
        Call::Upload {
            partition,
            at,
            upload,
        } => {
            check(rows, *partition, at)?;
            Answer::Upload(partition::read::upload(rows, at, *upload).map_err(failed)?)
        }
        _ => return Ok(None),
    };
    Ok(Some(answer))
}

/// Serves bucket-wide reads.
fn answer_bucket(rows: &dyn Rows, call: &Call) -> Result<Option<Answer>, MetadataError> {
    let answer = match call {
        Call::List {
            partition,
            epoch,
            bucket,
            query,
        } => {
            check_bucket(rows, (*partition, *epoch), *bucket)?;
            check_page(query.limit)?;
            Answer::List(partition::read::list(rows, *partition, *bucket, query).map_err(failed)?)
        }
        Call::Versions {
            partition,
            epoch,
            bucket,
            query,
        } => {
            check_bucket(rows, (*partition, *epoch), *bucket)?;
            check_page(query.limit)?;
            let page = partition::read::versions(rows, *partition, *bucket, query);
            Answer::Versions(page.map_err(failed)?)
        }
        Call::Usage {
            partition,
            epoch,
            bucket,
        } => {
            // Skip the range check: the counters may include keys that have since been split off.
            at_epoch(rows, *partition, *epoch)?;
            Answer::Usage(partition::read::usage(rows, *partition, *bucket).map_err(failed)?)
        }
        Call::Usages {
            partition,
            epoch,
            buckets,
        } => Answer::Usages(usages(rows, (*partition, *epoch), buckets)?),
        Call::Uploads {
            partition,
            epoch,
            bucket,
            query,
        } => {
            check_bucket(rows, (*partition, *epoch), *bucket)?;
            check_page(query.limit)?;
            let page = partition::read::uploads(rows, *partition, *bucket, query);
            Answer::Uploads(page.map_err(failed)?)
        }
        Call::IsEmpty {
            partition,
            epoch,
            bucket,
        } => {
            check_bucket(rows, (*partition, *epoch), *bucket)?;
            Answer::IsEmpty(partition::read::is_empty(rows, *partition, *bucket).map_err(failed)?)
        }
        _ => return Ok(None),
    };
    Ok(Some(answer))
}

/// Serves the reads of background jobs.
fn answer_work(
    rows: &dyn Rows,
    group: PartitionId,
    call: &WorkCall,
) -> Result<WorkAnswer, MetadataError> {
    // An empty page from a partition that does not exist here would pass for the end of the work.
    if partition::read::info(rows, group)
        .map_err(failed)?
        .is_none()
    {
        return Err(absent(group));
    }
    let answer = match call {
        WorkCall::Status => {
            let status = partition::read::work_status(rows, group).map_err(failed)?;
            Ok(WorkAnswer::Status(status.ok_or_else(|| absent(group))?))
        }
        WorkCall::Outbox {
            queue,
            after,
            limit,
        } => partition::read::outbox(rows, group, *queue, *after, *limit).map(WorkAnswer::Outbox),
        WorkCall::Scan(query) => partition::read::scan(rows, group, query).map(WorkAnswer::Scan),
        WorkCall::Search(query) => {
            let page = search(rows, group, query, &compile(query)?, &|| false)?;
            Ok(WorkAnswer::Search(page))
        }
        WorkCall::Staging { bucket, limit } => {
            partition::read::staging(rows, group, *bucket, *limit).map(WorkAnswer::Staging)
        }
        WorkCall::Classes { bucket, versions } => {
            check_page(u32::try_from(versions.len()).unwrap_or(u32::MAX))?;
            let class = |(key, of): &(String, _)| {
                let at = ObjectKey::new(*bucket, key.as_str());
                check(rows, group, &at)?;
                partition::read::class(rows, &at, *of).map_err(failed)
            };
            let classes = versions.iter().map(class).collect::<Result<_, _>>()?;
            Ok(WorkAnswer::Classes(classes))
        }
    };
    answer.map_err(failed)
}

/// Compiles the condition of a search.
pub fn compile(query: &SearchQuery) -> Result<Filter, MetadataError> {
    Filter::new(&query.condition).map_err(|error| MetadataError::Invalid(error.to_string()))
}

/// Serves a page of a search. A partition that has given away the first row would skip keys.
pub fn search(
    rows: &dyn Rows,
    group: PartitionId,
    query: &SearchQuery,
    filter: &Filter,
    is_late: &dyn Fn() -> bool,
) -> Result<SearchPage, MetadataError> {
    let checked = partition::read::check_range(rows, group, &query.span().0).map_err(failed)?;
    checked.map_err(|stale| MetadataError::StaleRoute(stale.to_string()))?;
    partition::read::search(rows, group, query, filter, is_late).map_err(failed)
}

/// A partition's shares of the usage of `buckets`, without those that are zero.
fn usages(
    rows: &dyn Rows,
    (group, epoch): (PartitionId, Epoch),
    buckets: &[BucketId],
) -> Result<Vec<(BucketId, Usage)>, MetadataError> {
    at_epoch(rows, group, epoch)?;
    let mut shares = Vec::new();
    for bucket in buckets {
        let share = partition::read::usage(rows, group, *bucket).map_err(failed)?;
        if share != Usage::default() {
            shares.push((*bucket, share));
        }
    }
    Ok(shares)
}

/// Converts a storage or decoding failure into a metadata error.
pub fn failed(error: RowsError) -> MetadataError {
    match &error {
        RowsError::Storage { .. } => MetadataError::Unavailable(report(&error)),
        RowsError::Undecodable { .. } => MetadataError::Undecodable(report(&error)),
    }
}

/// Formats an error and its causes on one line.
pub fn report(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
}

fn absent(group: PartitionId) -> MetadataError {
    MetadataError::Unavailable(format!("partition {group} is not initialized here yet"))
}

fn limited(limit: u32) -> usize {
    usize::try_from(limit).map_or(ROOT_PAGE_MAX, |limit| limit.min(ROOT_PAGE_MAX))
}

fn check(rows: &dyn Rows, group: PartitionId, at: &ObjectKey) -> Result<(), MetadataError> {
    let checked = partition::read::check_range(rows, group, &at.row_prefix()).map_err(failed)?;
    checked.map_err(|stale| MetadataError::StaleRoute(stale.to_string()))
}

/// Returns the partition's info if it is at the epoch that the caller expects.
fn at_epoch(
    rows: &dyn Rows,
    group: PartitionId,
    epoch: Epoch,
) -> Result<PartitionInfo, MetadataError> {
    let info = partition::read::info(rows, group).map_err(failed)?;
    let info = info.ok_or_else(|| absent(group))?;
    if info.epoch != epoch {
        let text = format!("the epoch of partition {group} is now {}", info.epoch);
        return Err(MetadataError::StaleRoute(text));
    }
    Ok(info)
}

/// Checks that the partition is at the expected epoch and overlaps the bucket. Otherwise part of
/// the bucket could be skipped silently (PROTOCOLS 5).
fn check_bucket(
    rows: &dyn Rows,
    (group, epoch): (PartitionId, Epoch),
    bucket: BucketId,
) -> Result<(), MetadataError> {
    let info = at_epoch(rows, group, epoch)?;
    let first = RowPrefix::of_bucket(bucket);
    let begins_after = first
        .after()
        .is_some_and(|after| info.start.as_bytes() >= &after[..]);
    let ends_before = info
        .end
        .as_ref()
        .is_some_and(|end| end.as_bytes() <= first.as_bytes());
    if begins_after || ends_before {
        let text = format!("partition {group} does not overlap bucket {bucket}");
        return Err(MetadataError::StaleRoute(text));
    }
    Ok(())
}

fn check_page(limit: u32) -> Result<(), MetadataError> {
    if limit > PAGE_MAX {
        return Err(MetadataError::Invalid(format!(
            "page size {limit} exceeds the maximum of {PAGE_MAX}"
        )));
    }
    Ok(())
}
