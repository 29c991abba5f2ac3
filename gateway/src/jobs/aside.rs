//! The entries of a queue that were set aside, so that they delay no other key.
//!
//! They stay in their queue. The task's state holds a *frontier*: every entry that is still there
//! at or below it was set aside, and is tried again in passes of their own.

use std::collections::BTreeMap;
use std::time::Duration;

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::command::GroupTime;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, Documents};
use enfilade_meta::api::root::RootView;
use enfilade_meta::api::work::{JobId, OutboxEntry, Queue, WorkStatus};
use enfilade_meta::env::Env;
use enfilade_placement::BucketId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::state::{BACKOFF_MAX, BACKOFF_MIN, TaskState, WAIT_MAX, printable};
use super::{JobError, JobSpec, catalog, report};

/// The kind of the document whose change asks for a pass at once. Its name is the job's id.
const RETRY: &str = "queue-retry";

/// The body of that document if the pass drops the events that fail again. Requires level 5.
const DISCARD: &str = "discard";

/// The most entries whose cause is kept.
const CAUSES_MAX: usize = 32;

/// The least pause between two passes, for each entry: 100 futile attempts per second.
const REST_PER_ENTRY_MS: u64 = 10;

/// The most entries of one listing.
const LISTED_MAX: u32 = 1000;

/// A number of entries, and how many of them failed. The others wait for a provider's restore or
/// for an earlier entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Count {
    pub(super) entries: u64,
    pub(super) failing: u64,
}

impl std::ops::AddAssign for Count {
    fn add_assign(&mut self, more: Self) {
        self.entries += more.entries;
        self.failing += more.failing;
    }
}

/// A pass over the entries that were set aside.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Pass {
    /// The last entry that it has tried.
    pub(super) after: u64,
    pub(super) delivered: u64,
    pub(super) left: Count,
    /// It drops the entries up to this one that fail again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) discards_to: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Aside {
    pub(super) frontier: u64,
    /// No entry above the frontier is older than this.
    pub(super) since: u64,
    /// Each pass counts them again, because a crash or an operator may remove entries unnoticed.
    pub(super) count: Count,
    pub(super) pass: Option<Pass>,
    /// The Unix time of the next pass, and the pause before it.
    pub(super) due_ms: u64,
    pub(super) pause_ms: u64,
    /// The revision of the last request for a pass that was followed.
    pub(super) requested: u64,
    /// By sequence number.
    pub(super) causes: BTreeMap<u64, String>,
    /// The object and the cause of the latest failure.
    pub(super) latest: Option<String>,
}

impl Aside {
    /// The state of a queue that holds entries that were set aside.
    pub(super) fn of(queue: Queue, partition: &WorkStatus) -> Option<Self> {
        let (head, _) = partition.queue(queue)?.head?;
        let task = partition.task(JobSpec::Queue(queue).standing_id()?)?;
        let aside = TaskState::of(task).aside?;
        (head <= aside.frontier).then_some(aside)
    }

    /// The time until the next pass, given the revision of the latest request for one.
    pub(super) fn rest(&self, requested: u64, now_ms: u64) -> Duration {
        let rest = Duration::from_millis(self.due_ms.saturating_sub(now_ms));
        // A longer wait is the error of a clock.
        match self.pass.is_some() || requested > self.requested || rest > 2 * WAIT_MAX {
            true => Duration::ZERO,
            false => rest,
        }
    }

    pub(super) fn note(&mut self, sequence: u64, cause: &str) {
        self.causes.insert(sequence, printable(cause));
        if self.causes.len() > CAUSES_MAX {
            self.causes.pop_last();
        }
    }

    /// Adds entries, and brings the next pass forward.
    pub(super) fn add(&mut self, more: Count, now_ms: u64) {
        let due_ms = now_ms + self.pause(Duration::ZERO, WAIT_MAX);
        self.due_ms = match self.count.entries {
            0 => due_ms,
            _ => due_ms.min(self.due_ms),
        };
        self.count += more;
    }

    /// Ends a pass, and schedules the next.
    pub(super) fn conclude(&mut self, pass: Pass, now_ms: u64) {
        let (last, longest) = match (pass.delivered, pass.left.failing) {
            (0, 0) => (Duration::from_millis(self.pause_ms), WAIT_MAX),
            (0, _) => (Duration::from_millis(self.pause_ms), BACKOFF_MAX),
            _ => (Duration::ZERO, BACKOFF_MAX),
        };
        (self.count, self.pass) = (pass.left, None);
        self.due_ms = now_ms + self.pause(last, longest);
    }

    fn pause(&mut self, last: Duration, longest: Duration) -> u64 {
        self.pause_ms = (2 * last).clamp(BACKOFF_MIN, longest).as_millis() as u64;
        let rest = self.count.entries.saturating_mul(REST_PER_ENTRY_MS);
        self.pause_ms.max(rest.min(WAIT_MAX.as_millis() as u64))
    }
}

/// Lower bounds for the sequence number and the time of the first entry that has not been tried.
pub(super) fn first_untried(queue: Queue, partition: &WorkStatus) -> Option<(u64, GroupTime)> {
    let status = partition.queue(queue)?;
    let (sequence, since) = status.head?;
    match Aside::of(queue, partition) {
        None => Some((sequence, since)),
        Some(aside) => (status.len > aside.count.entries)
            .then(|| (aside.frontier + 1, GroupTime(aside.since.max(since.0)))),
    }
}

/// The entries of a queue that were set aside in all partitions.
pub(super) fn count(queue: Queue, partitions: &[WorkStatus]) -> Count {
    let mut count = Count::default();
    for aside in partitions.iter().filter_map(|it| Aside::of(queue, it)) {
        count += aside.count;
    }
    count
}

fn retry_key(job: JobId) -> DocumentKey {
    DocumentKey::cluster(RETRY, &catalog::submitted_name(job))
}

/// The revision of the latest request to retry the entries of a queue.
pub(super) fn requested(documents: &Documents, queue: Queue) -> u64 {
    let job = JobSpec::Queue(queue).standing_id();
    let document = job.and_then(|job| documents.get(&retry_key(job)));
    document.map_or(0, |document| document.revision)
}

/// Whether that request asks to drop the entries that fail again.
pub(super) fn is_discard_requested(documents: &Documents, job: JobId) -> bool {
    let document = documents.get(&retry_key(job));
    document.is_some_and(|document| document.body == DISCARD)
}

/// A queue entry that was set aside.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AsideEntry {
    pub bucket: String,
    pub key: String,
    /// The time since it was queued.
    pub age_seconds: u64,
    /// The cause of its last failure or wait. Only the oldest entries keep one.
    pub cause: Option<String>,
}

pub(super) fn bucket_name(root: &RootView, id: BucketId) -> &str {
    let found = root.buckets.values().find(|bucket| bucket.id == id);
    found.map_or("(deleted bucket)", |bucket| &bucket.name)
}

fn queue_of(documents: &Documents, id: JobId) -> Option<Queue> {
    let job = catalog::all(documents).into_iter().find(|job| job.id == id);
    match job?.record.spec {
        JobSpec::Queue(queue) => Some(queue),
        _ => None,
    }
}

/// Lists the first 1,000 entries that a job has set aside.
///
/// # Errors
/// `Retry` when a partition does not respond.
pub async fn set_aside(
    metadata: &dyn MetadataClient,
    root: &RootView,
    documents: &Documents,
    id: JobId,
) -> Result<Vec<AsideEntry>, JobError> {
    let (work, mut listed) = (metadata.work(), Vec::new());
    let Some(queue) = queue_of(documents, id) else {
        return Ok(listed);
    };
    for status in work.status().await? {
        let room = LISTED_MAX - listed.len() as u32;
        let Some(mut aside) = Aside::of(queue, &status).filter(|_| room > 0) else {
            continue;
        };
        let mut entries = work.outbox(status.partition, queue, 0, room).await?;
        entries.retain(|entry| entry.sequence <= aside.frontier);
        listed.extend(entries.into_iter().map(|entry: OutboxEntry| AsideEntry {
            bucket: bucket_name(root, entry.bucket).to_owned(),
            age_seconds: status.now.0.saturating_sub(entry.since.0) / 1000,
            cause: aside.causes.remove(&entry.sequence),
            key: entry.key,
        }));
    }
    Ok(listed)
}

/// Makes a job try the entries that it has set aside at once.
///
/// # Errors
/// `Failed` if the job has no queue; `Retry` when a partition does not respond.
pub async fn retry_entries(
    metadata: &dyn MetadataClient,
    env: &Env,
    documents: &Documents,
    id: JobId,
) -> Result<(), JobError> {
    let text = "cannot retry the job's entries: it has no queue, and repeats its work by itself";
    let queue = queue_of(documents, id).ok_or_else(|| JobError::Failed(text.to_owned()))?;
    let request = DocumentEdit::put(retry_key(id), env.clock.wall_ms().to_string());
    request_pass(metadata, env, queue, request).await
}

/// Makes a webhook's job try the events that it has set aside once more, and drop those that fail
/// again. Requires level 5.
///
/// # Errors
/// `Failed` for any other job; `Retry` when a partition does not respond.
pub async fn discard_events(
    metadata: &dyn MetadataClient,
    env: &Env,
    documents: &Documents,
    id: JobId,
) -> Result<(), JobError> {
    let Some(queue @ Queue::Notifications(_)) = queue_of(documents, id) else {
        let text = "cannot discard the job's entries: only the events of a webhook can be \
                    discarded; correct the cause, and run `enfilade job retry`";
        return Err(JobError::Failed(text.to_owned()));
    };
    let request = DocumentEdit::put(retry_key(id), DISCARD);
    request_pass(metadata, env, queue, request).await
}

async fn request_pass(
    metadata: &dyn MetadataClient,
    env: &Env,
    queue: Queue,
    request: DocumentEdit,
) -> Result<(), JobError> {
    if count(queue, &metadata.work().status().await?).entries == 0 {
        return Ok(());
    }
    let outcome = catalog::edit(metadata, env, vec![request]).await?;
    (outcome.map(drop)).map_err(|refusal| JobError::Retry(refusal.to_string()))
}

/// The jobs whose queues hold entries that fail, each with their number.
pub fn failing_queues(documents: &Documents, partitions: &[WorkStatus]) -> Vec<(String, u64)> {
    let failing = |job: catalog::Job| {
        let JobSpec::Queue(queue) = job.record.spec else {
            return None;
        };
        let failing = count(queue, partitions).failing;
        (failing > 0).then(|| (report::name(&job, documents), failing))
    };
    catalog::all(documents)
        .into_iter()
        .filter_map(failing)
        .collect()
}
