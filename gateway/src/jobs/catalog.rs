//! The documents of jobs, and the changes that operators and runners make to them.

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::class::CLASS_KIND;
use enfilade_meta::api::document::TypedDocument as _;
use enfilade_meta::api::document::{Document, DocumentEdit, DocumentKey, Documents};
use enfilade_meta::api::root::{RootCommand, RootOutcome, RootRefusal};
use enfilade_meta::api::work::{JobId, Queue, TaskOp, WorkStatus};
use enfilade_meta::env::Env;
use enfilade_placement::{BucketId, RequestId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::spec::SUBMITTED_END;
use super::state::TaskState;
use super::{Bill, Costs, JobError, JobSpec, Progress, aside, changes, slices};
use crate::path::watermarks::{WATERMARKS, spill_revision};
use crate::store::Store;
use crate::store::nas::DataTiers;
use crate::store::remotes::{self, RemoteKind};
use crate::store::rules::{extraction, inline, lifecycle, tiering};

/// The kind of a job's document. Its name is the id in hex.
const KIND: &str = "job";

/// The state of a job. A job is `done` even if single objects have failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    Running,
    Paused,
    Done,
    Failed,
    Cancelled,
}

impl JobState {
    /// Whether the job will never run again.
    pub const fn has_ended(self) -> bool {
        !matches!(self, Self::Running | Self::Paused)
    }

    /// The name in listings.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }
}

/// The body of a job's document. A standing job has one only while it is paused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct JobRecord {
    pub(super) spec: JobSpec,
    pub(super) state: JobState,
    /// Unix time; 0 for a standing job.
    pub(super) created_ms: u64,
    pub(super) ended_ms: Option<u64>,
    /// The totals, once the job has ended.
    pub(super) progress: Progress,
    /// The cause of [`JobState::Failed`], or of a pause that no operator asked for.
    pub(super) error: Option<String>,
    /// The result of a dry run that concerns tiers, once it has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) bill: Option<Bill>,
    /// Its budget and, once it has ended, its charges.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) costs: Option<Costs>,
}

/// A job, stored or implied by rules and remotes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Job {
    pub(super) id: JobId,
    /// The revision of its document; 0 if it has none.
    pub(super) revision: u64,
    /// For a standing scan, the newest revision among the documents that it executes. For a queue,
    /// that of the latest request to retry its entries.
    pub(super) rules: u64,
    /// The revisions of those documents, if they belong to buckets.
    pub(super) bucket_rules: Vec<(BucketId, u64)>,
    pub(super) record: JobRecord,
}

impl Job {
    pub(super) fn new(id: JobId, spec: JobSpec, created_ms: u64) -> Self {
        let record = JobRecord {
            spec,
            state: JobState::Running,
            created_ms,
            ended_ms: None,
            progress: Progress::default(),
            error: None,
            bill: None,
            costs: None,
        };
        Self {
            id,
            revision: 0,
            rules: 0,
            bucket_rules: Vec::new(),
            record,
        }
    }

    /// `None` for a job of a later release, which is left to the gateways that know it.
    fn parse(name: &str, document: &Document) -> Option<Self> {
        Some(Self {
            id: JobId(u64::from_str_radix(name, 16).ok()?),
            revision: document.revision,
            rules: 0,
            bucket_rules: Vec::new(),
            record: serde_json::from_slice(&document.body).ok()?,
        })
    }

    pub(super) const fn is_standing(&self) -> bool {
        self.id.0 >= 1 << 56
    }

    /// The id of the task that ends the job.
    pub(super) const fn closing_id(&self) -> JobId {
        JobId(self.id.0 | SUBMITTED_END)
    }

    /// The edit that stores the job, unless its document has changed.
    pub(super) fn put(&self) -> DocumentEdit {
        let body = serde_json::to_vec(&self.record).expect("a job has only strings and numbers");
        DocumentEdit::put(key(self.id), body).expecting(self.revision)
    }

    /// The edit that deletes the job's document, unless it has changed.
    pub(super) fn delete(&self) -> DocumentEdit {
        DocumentEdit::delete(key(self.id)).expecting(self.revision)
    }

    /// Its budget, with the charges in the sum of its tasks.
    pub(super) fn costs(&self, total: &TaskState) -> Costs {
        Costs {
            estimated: total.estimate.bill(),
            actual: total.spent.bill(),
            ..self.record.costs.unwrap_or_default()
        }
    }

    /// The edit that ends the job.
    pub(super) fn end(
        &self,
        state: JobState,
        error: Option<String>,
        partitions: &[WorkStatus],
        now_ms: u64,
    ) -> DocumentEdit {
        let mut job = self.clone();
        let total = totals(self.id, partitions);
        match job.record.spec.is_dry_run() {
            true => job.record.bill = total.estimate.bill(),
            false => {
                job.record.costs = Some(self.costs(&total)).filter(|it| *it != Costs::default())
            }
        }
        job.record.progress = total.progress;
        (job.record.state, job.record.error) = (state, error);
        job.record.ended_ms = Some(now_ms);
        job.put()
    }
}

pub(super) fn key(id: JobId) -> DocumentKey {
    DocumentKey::cluster(KIND, &submitted_name(id))
}

/// The id by which operators know a submitted job.
pub fn submitted_name(id: JobId) -> String {
    format!("{:012x}", id.0)
}

/// The sums of a job's tasks.
pub(super) fn totals(id: JobId, partitions: &[WorkStatus]) -> TaskState {
    let mut total = TaskState::default();
    for partition in partitions {
        let began_ms = partition.task(id).map(|task| TaskState::of(task).began_ms);
        for task in slices::rows(partition, id) {
            let state = TaskState::of(task);
            let is_past = id.0 >> 56 != 0 && task.done && Some(state.began_ms) != began_ms;
            total.progress.add(&match is_past {
                true => state.progress.of_next_pass(),
                false => state.progress,
            });
            total.waiting += state.waiting;
            if !is_past {
                total.estimate.add(&state.estimate);
                total.spent.add(&state.spent);
            }
        }
    }
    total
}

/// The jobs that have a document.
pub(super) fn stored(documents: &Documents) -> impl Iterator<Item = Job> {
    let all = documents.of_kind(KIND);
    all.filter_map(|(name, document)| Job::parse(name, document))
}

/// The submitted jobs that are running or paused.
pub fn unfinished(documents: &Documents) -> Vec<(JobId, JobSpec)> {
    let all = stored(documents).filter(|job| !job.is_standing() && !job.record.state.has_ended());
    all.map(|job| (job.id, job.record.spec)).collect()
}

/// All jobs: the standing ones, then the submitted ones from the oldest.
pub(super) fn all(documents: &Documents) -> Vec<Job> {
    let (paused, mut submitted): (Vec<_>, Vec<_>) = stored(documents).partition(Job::is_standing);
    submitted.sort_by_key(|job| (job.record.created_ms, job.id.0));
    let imports = submitted
        .iter()
        .any(|job| job.record.spec.kind() == "import");
    let mut jobs = Vec::new();
    for (spec, rules) in standing(documents, imports) {
        if let Some(id) = spec.standing_id() {
            let stored = paused.iter().find(|job| job.id == id).cloned();
            let job = stored.unwrap_or_else(|| Job::new(id, spec, 0));
            jobs.push(Job {
                rules,
                bucket_rules: changes::revisions(&job.record.spec, documents),
                ..job
            });
        }
    }
    // A pause outlasts the rules, so that it stays visible and applies to new ones.
    for job in paused {
        if jobs.iter().all(|other| other.id != job.id) && job.record.spec.remote().is_none() {
            jobs.push(job);
        }
    }
    jobs.extend(submitted);
    jobs
}

/// The standing jobs that may have work, each with the revision of its rules.
fn standing(documents: &Documents, imports: bool) -> Vec<(JobSpec, u64)> {
    let newest = |kind: &str| {
        let of_cluster = documents.of_kind(kind).map(|(_, document)| document);
        let all = of_cluster.chain(documents.of_buckets(kind).map(|(_, document)| document));
        all.map(|document| document.revision).max()
    };
    let remotes = remotes::all(documents);
    let mut jobs = Vec::new();
    jobs.extend(newest(lifecycle::KIND).map(|rules| (JobSpec::Lifecycle, rules)));
    // Rules may name storage classes, and then need no tier.
    let tiering = newest(tiering::KIND);
    if imports || tiering.is_some() || remotes.iter().any(|one| one.kind == RemoteKind::Tier) {
        // A NAS volume's catalogs follow its data at once.
        let rules = tiering.max(newest(DataTiers::KIND));
        jobs.push((JobSpec::Tiering, rules.unwrap_or(0)));
    }
    if remotes.iter().any(|one| one.kind == RemoteKind::Tier) {
        jobs.push((JobSpec::Safeguards, 0));
    }
    jobs.extend(newest(WATERMARKS).map(|rules| (JobSpec::Watermarks, rules)));
    jobs.extend(spill_revision(documents).map(|revision| (JobSpec::Spill, revision)));
    if inline::cold_days(documents) != Ok(None) {
        jobs.push((JobSpec::Inline, newest(inline::KIND).unwrap_or(0)));
    }
    let mut queues = Vec::new();
    queues.extend(newest(CLASS_KIND).map(|_| Queue::Reencoding));
    if newest(extraction::KIND).is_some() {
        queues.extend([Queue::Extraction, Queue::ExtractionRetries]);
    }
    if tiering.is_some() || remotes.iter().any(|one| one.kind != RemoteKind::Webhook) {
        queues.extend([Queue::Placement, Queue::Recalls]);
    }
    for remote in remotes {
        let id = remote.id;
        match remote.kind {
            RemoteKind::Tier => {
                queues.extend([Queue::Manifests(id), Queue::Garbage(id)]);
                jobs.extend(
                    remote
                        .is_cloud()
                        .then_some((JobSpec::Repack { tier: id }, 0)),
                );
            }
            RemoteKind::Bucket => queues.push(Queue::Replication(id)),
            RemoteKind::Webhook => queues.push(Queue::Notifications(id)),
        }
    }
    let drain = |queue| (JobSpec::Queue(queue), aside::requested(documents, queue));
    jobs.extend(queues.into_iter().map(drain));
    jobs
}

pub(crate) async fn edit(
    metadata: &dyn MetadataClient,
    env: &Env,
    edits: Vec<DocumentEdit>,
) -> Result<RootOutcome, JobError> {
    let request = RequestId::new(env.random.next_u128());
    let expected = None;
    let command = RootCommand::EditDocuments { edits, expected };
    Ok(metadata.root(request, command).await?)
}

/// Stores a new job, which the gateways start within a second.
///
/// # Errors
/// `Failed` for a standing job, or when the root group refuses the document. After `Retry`, the job
/// may exist.
pub async fn submit(
    metadata: &dyn MetadataClient,
    env: &Env,
    spec: JobSpec,
) -> Result<JobId, JobError> {
    submit_with(metadata, env, spec, Vec::new()).await
}

/// Like [`submit`], atomically with other edits. A conditional edit makes it happen at most once.
///
/// # Errors
/// As for [`submit`].
pub async fn submit_with(
    metadata: &dyn MetadataClient,
    env: &Env,
    spec: JobSpec,
    edits: Vec<DocumentEdit>,
) -> Result<JobId, JobError> {
    submit_within(metadata, env, spec, None, edits).await
}

/// Like [`submit_with`], with a [budget](Costs::budget_micros).
///
/// # Errors
/// As for [`submit`].
pub async fn submit_within(
    metadata: &dyn MetadataClient,
    env: &Env,
    spec: JobSpec,
    budget_micros: Option<u64>,
    mut edits: Vec<DocumentEdit>,
) -> Result<JobId, JobError> {
    let kind = spec.kind();
    let failed = |cause| JobError::Failed(format!("cannot submit the {kind} job: {cause}"));
    if spec.standing_id().is_some() {
        return Err(failed("it starts by itself".to_owned()));
    }
    // Random, because a counter would repeat ids after a restore.
    let id = JobId(env.random.next_u64() % SUBMITTED_END);
    let mut job = Job::new(id, spec, env.clock.wall_ms());
    job.record.costs = budget_micros.map(|_| Costs {
        budget_micros,
        ..Costs::default()
    });
    edits.push(job.put());
    let outcome = edit(metadata, env, edits).await?;
    outcome.map_err(|refusal| failed(refusal.to_string()))?;
    Ok(id)
}

/// An operator's change to a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Control {
    /// Stops its tasks at their cursors.
    Pause,
    /// Continues after a pause.
    Resume,
    /// Ends it. Completed work is not undone.
    Cancel,
}

/// Pauses, resumes or cancels a job. Repeating a change succeeds.
///
/// # Errors
/// `Failed` when the job's state does not allow the change; `Retry` when `documents` is stale.
pub async fn control(
    metadata: &dyn MetadataClient,
    env: &Env,
    documents: &Documents,
    id: JobId,
    change: Control,
) -> Result<(), JobError> {
    let failed = |text: &str| Err(JobError::Failed(text.to_owned()));
    let Some(mut job) = all(documents).into_iter().find(|job| job.id == id) else {
        return failed("the job does not exist");
    };
    let mut partitions = Vec::new();
    let change = match (change, job.record.state) {
        (Control::Pause, JobState::Paused)
        | (Control::Resume, JobState::Running)
        | (Control::Cancel, JobState::Cancelled) => return Ok(()),
        (_, state) if state.has_ended() => {
            return failed(&format!("the job has already ended: {}", state.name()));
        }
        (Control::Cancel, _) if job.is_standing() => {
            return failed("a standing job cannot be cancelled: pause it, or remove its rules");
        }
        (Control::Cancel, _) => {
            partitions = metadata.work().status().await?;
            job.end(JobState::Cancelled, None, &partitions, env.clock.wall_ms())
        }
        (Control::Resume, _) if job.is_standing() => job.delete(),
        (Control::Resume, _) => {
            (job.record.state, job.record.error) = (JobState::Running, None);
            job.put()
        }
        (Control::Pause, _) => {
            job.record.state = JobState::Paused;
            job.put()
        }
    };
    match edit(metadata, env, vec![change]).await? {
        Ok(_) => close(metadata, id, &partitions).await,
        Err(RootRefusal::StaleDocument) => Err(JobError::Retry(
            "the job changed during the request; retry".to_owned(),
        )),
        Err(refusal) => failed(&refusal.to_string()),
    }
}

fn find(documents: &Documents, id: JobId) -> Option<Job> {
    Job::parse(&submitted_name(id), documents.get(&key(id))?)
}

/// The budget of a job, in millionths.
pub(super) fn budget(documents: &Documents, id: JobId) -> Option<u64> {
    find(documents, id)?.record.costs?.budget_micros
}

/// Pauses a job that would exceed its budget, unless its document has changed since `revision`.
pub(super) async fn pause_for_budget(
    store: &Store,
    (id, revision): (JobId, u64),
    cause: &str,
) -> Result<(), JobError> {
    let job = find(&store.view.documents(), id).filter(|job| job.revision == revision);
    if let Some(mut job) = job.filter(|job| job.record.state == JobState::Running) {
        let name = submitted_name(id);
        job.record.state = JobState::Paused;
        job.record.error = Some(format!("{cause} with `enfilade job budget {name} AMOUNT`"));
        let _stale = edit(&*store.metadata, &store.env, vec![job.put()]).await?;
    }
    store.view.refresh().await?;
    Ok(())
}

/// Sets or removes the budget of a move or of a pass of rules, and resumes the job if its budget
/// had paused it.
///
/// # Errors
/// As for [`control`].
pub async fn set_budget(
    metadata: &dyn MetadataClient,
    env: &Env,
    documents: &Documents,
    (id, budget_micros): (JobId, Option<u64>),
) -> Result<(), JobError> {
    let moves = |job: &Job| {
        matches!(
            job.record.spec,
            JobSpec::Move { .. } | JobSpec::Rules { .. }
        )
    };
    let job = find(documents, id).filter(|job| moves(job) && !job.record.state.has_ended());
    let Some(mut job) = job else {
        let text =
            "only an unfinished premigration, migration, recall or pass of rules has a budget";
        return Err(JobError::Failed(text.to_owned()));
    };
    job.record.costs.get_or_insert_default().budget_micros = budget_micros;
    if job.record.error.take().is_some() {
        job.record.state = JobState::Running;
    }
    let outcome = edit(metadata, env, vec![job.put()]).await?;
    let changed = |_| JobError::Retry("the job changed during the request; retry".to_owned());
    outcome.map(drop).map_err(changed)
}

/// Marks a job's task as done in every partition, which refuses its further writes there.
pub(super) async fn close(
    metadata: &dyn MetadataClient,
    id: JobId,
    partitions: &[WorkStatus],
) -> Result<(), JobError> {
    for status in partitions {
        let own = status.task(id).is_none_or(|task| !task.done).then_some(id);
        let slices = slices::unfinished(status, id).map(|task| task.job);
        for row in Vec::from_iter(own.into_iter().chain(slices)) {
            let closed = metadata.work().task(status.partition, row, TaskOp::Close);
            let closed = closed.await?;
            closed.map_err(|refusal| JobError::Retry(refusal.to_string()))?;
        }
    }
    Ok(())
}
