//! Descriptions of jobs for operators.

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::root::RootView;
use enfilade_meta::api::work::{JobId, Queue, Task, WorkStatus};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::aside::Aside;
use super::catalog::{self, Job};
use super::state::{TaskState, printable};
use super::{Bill, Costs, JobSpec, JobState, Shape, aside, schedule, slices, warnings};
use crate::store::remotes;

/// A background job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Job)]
pub struct JobReport {
    /// Twelve hexadecimal digits, or the name of a standing job, such as `garbage-COLD`.
    pub id: String,
    /// Its kind, such as `migrate`.
    pub kind: String,
    /// The bucket, prefix and remote that it works on.
    pub subject: String,
    pub state: JobState,
    /// Whether it exists as long as its rules or its remote, instead of ending.
    pub standing: bool,
    /// Whether it changes nothing.
    pub dry_run: bool,
    /// The Unix time of its submission.
    pub created_ms: Option<u64>,
    /// The Unix time of its end.
    pub ended_ms: Option<u64>,
    /// The versions or queue entries that it examined.
    pub scanned: u64,
    /// An upper estimate of the final value of `scanned`.
    pub total: Option<u64>,
    /// The objects that it acted on.
    pub objects: u64,
    /// The size of those objects.
    pub bytes: u64,
    /// The objects that it left alone.
    pub skipped: u64,
    /// The objects on which it failed.
    pub failed: u64,
    /// The first 20 findings.
    pub notes: Vec<String>,
    /// The cause of its failure or its retries.
    pub error: Option<String>,
    /// The queue that it delivers.
    pub backlog: Option<Backlog>,
    /// Its tasks, until it has ended.
    pub tasks: Vec<TaskReport>,
    /// The objects that wait for a provider to restore them.
    pub waiting: u64,
    /// The charges that a dry run expects, once it has ended.
    pub bill: Option<Bill>,
    /// Effects that its operator may not expect, such as accents that its search expression misses.
    pub warnings: Vec<String>,
}

impl JobReport {
    /// Describes the last scrub of a tier that has ended, unless a later audit is done.
    pub(crate) fn last_scrub(
        root: &RootView,
        documents: &Documents,
        tier: RemoteId,
    ) -> Option<Self> {
        let audits = catalog::stored(documents).filter(|job| match job.record.spec {
            JobSpec::Scrub { tier: id } => id == tier && job.record.state.has_ended(),
            JobSpec::Audit { tier: id, .. } | JobSpec::Sample { tier: id, .. } => {
                id == tier && job.record.state == JobState::Done
            }
            _ => false,
        });
        let last = audits.max_by_key(|job| job.record.created_ms)?;
        (last.record.spec == JobSpec::Scrub { tier }).then(|| describe(&last, root, documents, &[]))
    }
}

/// The state of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum TaskPhase {
    Waiting,
    Running,
    Retrying,
    Done,
}

/// The part of a job in one partition, or a slice of that.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Task)]
pub struct TaskReport {
    pub partition: u32,
    pub state: TaskPhase,
    /// The gateway that runs it.
    pub holder: Option<String>,
    pub scanned: u64,
    /// The cause of its last failed attempt.
    pub error: Option<String>,
}

/// The entries of a queue in all partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Backlog {
    pub entries: u64,
    /// The age of the oldest entry.
    pub oldest_seconds: u64,
    /// The entries that were dropped because the queue was full.
    pub dropped: u64,
    /// The entries that were set aside, and delay no other key.
    pub set_aside: u64,
    /// Those of them that failed. The others wait for a restore, or for an earlier entry.
    pub failing: u64,
}

impl Backlog {
    pub(super) fn of(queue: Queue, partitions: &[WorkStatus]) -> Self {
        let aside = aside::count(queue, partitions);
        let mut backlog = Self {
            set_aside: aside.entries,
            failing: aside.failing,
            ..Self::default()
        };
        for partition in partitions {
            if let Some(status) = partition.queue(queue) {
                let since = status.head.map_or(partition.now, |(_, since)| since);
                let age = partition.now.0.saturating_sub(since.0) / 1000;
                backlog.entries += status.len;
                backlog.dropped += status.dropped;
                backlog.oldest_seconds = backlog.oldest_seconds.max(age);
            }
        }
        backlog
    }
}

/// The id by which operators know a job.
pub(super) fn name(job: &Job, documents: &Documents) -> String {
    let spec = &job.record.spec;
    if !job.is_standing() {
        return catalog::key(job.id).name;
    }
    match spec.remote().and_then(|id| remotes::by_id(documents, id)) {
        Some(remote) => format!("{}-{}", spec.kind(), remote.name),
        None => spec.kind().to_owned(),
    }
}

/// Looks up a job by its [`JobReport::id`].
pub fn id_of(documents: &Documents, text: &str) -> Option<JobId> {
    let mut all = catalog::all(documents).into_iter();
    Some(all.find(|job| name(job, documents) == text)?.id)
}

/// The ids of the jobs that are paused.
pub fn paused(documents: &Documents) -> Vec<String> {
    let all = catalog::all(documents).into_iter();
    let paused = all.filter(|job| job.record.state == JobState::Paused);
    paused.map(|job| name(&job, documents)).collect()
}

/// The reason why a job has paused itself; `None` if an operator has paused it.
pub fn pause_cause(documents: &Documents, id: &str) -> Option<String> {
    let mut all = catalog::stored(documents);
    all.find(|job| name(job, documents) == id)?.record.error
}

/// Describes all jobs: the standing ones, then the submitted ones from the oldest. The jobs that
/// move inline objects and late writes, the safeguards, repacking and the retries of extraction
/// need no rule, so they are omitted until they have something to report.
///
/// # Errors
/// When a partition does not respond.
pub async fn reports(
    metadata: &dyn MetadataClient,
    root: &RootView,
    documents: &Documents,
) -> Result<Vec<JobReport>, MetadataError> {
    let mut all = describe_all(metadata, root, documents, &catalog::all(documents)).await?;
    all.retain(|job| {
        let is_quiet = job.objects + job.skipped + job.failed == 0
            && job.error.is_none()
            && job.backlog.is_none_or(|backlog| backlog.entries == 0);
        let implied = [
            JobSpec::Inline,
            JobSpec::Safeguards,
            JobSpec::Queue(Queue::Reencoding),
            JobSpec::Queue(Queue::ExtractionRetries),
        ];
        let is_implied = implied.iter().any(|spec| job.id == spec.kind()) || job.kind == "repack";
        !(is_implied && job.state == JobState::Running && is_quiet)
    });
    Ok(all)
}

/// Describes one job; `None` if it does not exist.
///
/// # Errors
/// When a partition does not respond.
pub async fn report(
    metadata: &dyn MetadataClient,
    root: &RootView,
    documents: &Documents,
    id: JobId,
) -> Result<Option<JobReport>, MetadataError> {
    let mut jobs = catalog::all(documents);
    jobs.retain(|job| job.id == id);
    let mut report = describe_all(metadata, root, documents, &jobs).await?.pop();
    if let Some((report, job)) = report
        .as_mut()
        .zip(jobs.first().filter(|it| it.record.state.has_ended()))
    {
        let warning = warnings::lack_of_space(metadata, root, documents, job).await?;
        report.warnings.extend(warning);
    }
    Ok(report)
}

/// The charges of one job, or of the latest pass of a standing one; `None` if it does not exist.
///
/// # Errors
/// When a partition does not respond.
pub async fn costs(
    metadata: &dyn MetadataClient,
    documents: &Documents,
    id: JobId,
) -> Result<Option<Costs>, MetadataError> {
    Ok(
        match catalog::all(documents).into_iter().find(|job| job.id == id) {
            Some(job) if job.record.state.has_ended() || job.record.spec.is_dry_run() => {
                Some(job.record.costs.unwrap_or_default())
            }
            Some(job) => Some(job.costs(&catalog::totals(id, &metadata.work().status().await?))),
            None => None,
        },
    )
}

async fn describe_all(
    metadata: &dyn MetadataClient,
    root: &RootView,
    documents: &Documents,
    jobs: &[Job],
) -> Result<Vec<JobReport>, MetadataError> {
    let partitions = match jobs.iter().all(|job| job.record.state.has_ended()) {
        true => Vec::new(),
        false => metadata.work().status().await?,
    };
    let mut reports = Vec::new();
    for job in jobs {
        let mut report = describe(job, root, documents, &partitions);
        if !report.standing && !report.state.has_ended() {
            report.total = total(metadata, root, &job.record.spec).await?;
        }
        reports.push(report);
    }
    Ok(reports)
}

/// The number of versions in the buckets that a job scans.
async fn total(
    metadata: &dyn MetadataClient,
    root: &RootView,
    spec: &JobSpec,
) -> Result<Option<u64>, MetadataError> {
    if spec.shape() != Some(Shape::Scan) {
        return Ok(None);
    }
    let exists = |id: &_| root.buckets.values().any(|bucket| bucket.id == *id);
    let Some(bucket) = spec.bucket().filter(exists) else {
        return Ok(None);
    };
    let usage = metadata.usage(bucket).await?;
    Ok(u64::try_from(usage.objects + usage.older + usage.markers).ok())
}

fn describe(
    job: &Job,
    root: &RootView,
    documents: &Documents,
    partitions: &[WorkStatus],
) -> JobReport {
    let (record, spec) = (&job.record, &job.record.spec);
    let total = catalog::totals(job.id, partitions);
    let (progress, waiting, tasks) = match record.state.has_ended() {
        true => (record.progress.clone(), 0, Vec::new()),
        false => (total.progress, total.waiting, tasks(job, partitions)),
    };
    let closing = partitions.first();
    let closing = closing.and_then(|first| first.task(job.closing_id()));
    let closing = closing.filter(|_| !job.is_standing() && !record.state.has_ended());
    let error = (record.error.clone())
        .or_else(|| tasks.iter().find_map(|task| task.error.clone()))
        .or_else(|| TaskState::of(closing?).error);
    JobReport {
        id: name(job, documents),
        kind: spec.kind().to_owned(),
        subject: printable(&spec.subject(root, documents)),
        state: record.state,
        standing: job.is_standing(),
        dry_run: spec.is_dry_run(),
        created_ms: (!job.is_standing()).then_some(record.created_ms),
        ended_ms: record.ended_ms,
        scanned: progress.scanned,
        total: None,
        objects: progress.objects,
        bytes: progress.bytes,
        skipped: progress.skipped,
        failed: progress.failed,
        notes: progress.lines(),
        error,
        backlog: match spec {
            JobSpec::Queue(queue) => Some(Backlog::of(*queue, partitions)),
            _ => None,
        },
        tasks,
        waiting,
        bill: record.bill,
        warnings: warnings::of_spec(spec, documents),
    }
}

fn tasks(job: &Job, partitions: &[WorkStatus]) -> Vec<TaskReport> {
    let shape = job.record.spec.shape().unwrap_or(Shape::Scan);
    let describe = |partition: &WorkStatus, task: Option<&Task>| {
        let mut state = task.map(TaskState::of).unwrap_or_default();
        if let Shape::Drain(queue) = shape {
            let aside = Aside::of(queue, partition).filter(|aside| aside.count.failing > 0);
            state.error = state.error.or_else(|| aside?.latest);
        }
        let held = task.filter(|task| task.is_leased(partition.now));
        let is_done = match shape {
            Shape::Drain(queue) => partition.queue(queue).is_none_or(|q| q.len == 0),
            Shape::Scan | Shape::Single => task.is_some_and(|task| task.done),
        };
        let phase = match held {
            Some(_) => TaskPhase::Running,
            None if is_done => TaskPhase::Done,
            None if state.error.is_some() => TaskPhase::Retrying,
            None => TaskPhase::Waiting,
        };
        TaskReport {
            partition: partition.partition.get(),
            state: phase,
            holder: held.map(|task| task.holder.clone()),
            scanned: state.progress.scanned,
            error: state.error,
        }
    };
    let partitions = schedule::partitions_of(shape, partitions);
    let mut tasks = Vec::new();
    for partition in partitions {
        tasks.push(describe(partition, partition.task(job.id)));
        tasks.extend(slices::unfinished(partition, job.id).map(|it| describe(partition, Some(it))));
    }
    tasks
}
