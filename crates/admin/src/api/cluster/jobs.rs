//! Background jobs.

use enfilade_gateway::jobs::{self, AsideEntry, Control, JobError, JobSpec};
use enfilade_gateway::remotes;
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::level::Level;
use enfilade_meta::api::work::JobId;
use enfilade_meta::env::Env;
use tokio::time::timeout;

use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, post};
use crate::health::FACTS_TIMEOUT;
use crate::model::jobs::{Job, JobCosts, SetBudget};

pub(in crate::api) fn routes() -> Vec<Route> {
    let control = |change| move |id, cluster| control(id, cluster, change);
    vec![
        get("/jobs", Read, list).about("Lists the jobs (`job list`)."),
        get("/jobs/{id}", Read, show).about("Returns a job (`job show`)."),
        get("/jobs/{id}/entries", Read, entries)
            .about("Lists the first 1,000 entries that a job has set aside (`job entries`)."),
        get("/jobs/{id}/costs", Read, costs)
            .about("Returns a job's actual and estimated charges (`job show`)."),
        post("/jobs/{id}/budget", Write, set_budget)
            .about("Changes a job's budget (`job budget`)."),
        post("/jobs/{id}/retry", Write, retry).about("Tries those entries at once (`job retry`)."),
        post("/jobs/{id}/discard", Write, discard)
            .about("Drops a webhook's set-aside events that fail once more (`job discard`)."),
        post("/jobs/{id}/pause", Write, control(Control::Pause))
            .about("Pauses a job (`job pause`)."),
        post("/jobs/{id}/resume", Write, control(Control::Resume))
            .about("Resumes a job (`job resume`)."),
        post("/jobs/{id}/cancel", Write, control(Control::Cancel))
            .about("Cancels a job (`job cancel`)."),
    ]
}

impl From<JobError> for AdminError {
    fn from(error: JobError) -> Self {
        match error {
            JobError::Failed(_) => Self::conflict(error),
            JobError::Retry(_) | JobError::Waiting(_) => Self::unavailable(error),
            JobError::Interrupted => {
                Self::unavailable("jobs are suspended while the cluster recovers from a restore")
            }
        }
    }
}

/// Submits a job and describes it.
pub(in crate::api) async fn start(cluster: &Cluster, spec: JobSpec) -> Result<Job, AdminError> {
    start_within(cluster, spec, None).await
}

/// Like [`start`], with a budget in millionths.
pub(in crate::api) async fn start_within(
    cluster: &Cluster,
    spec: JobSpec,
    budget: Option<u64>,
) -> Result<Job, AdminError> {
    if budget.is_some() {
        check_budget(cluster, &spec).await?;
    }
    if cluster.view().await?.is_recovering() {
        return Err(JobError::Interrupted.into());
    }
    if let JobSpec::Move {
        bucket,
        prefix,
        action: jobs::MoveAction::Recall,
        dry_run: false,
        ..
    } = &spec
    {
        crate::api::metadata::recovery::settle(cluster, *bucket, prefix).await?;
    }
    let id =
        jobs::submit_within(&*cluster.metadata, &Env::real(), spec, budget, Vec::new()).await?;
    describe(cluster, id).await
}

/// Refuses a budget that could not be kept, because some charges would count as free.
async fn check_budget(cluster: &Cluster, spec: &JobSpec) -> Result<(), AdminError> {
    // Even a job that names a tier may read from another, or copy to one that a rule requires.
    let tiers = remotes::all(&*cluster.documents().await?);
    match tiers
        .iter()
        .find(|it| it.is_cloud() && it.prices.is_empty())
    {
        Some(tier) => Err(AdminError::conflict(format!(
            "cannot give the {} job a budget: tier {} has no prices; set them with `enfilade tier \
             update {1} --price`, if only to `write=0`",
            spec.kind(),
            tier.name
        ))),
        None => Ok(()),
    }
}

async fn costs(Param(name): Param<String>, cluster: Cluster) -> Reply<JobCosts> {
    let documents = cluster.documents().await?;
    let costs = jobs::costs(&*cluster.metadata, &documents, find(&documents, &name)?);
    let costs = timeout(FACTS_TIMEOUT, costs).await??;
    let costs = costs.ok_or_else(|| unknown(&name))?;
    Ok(Json(JobCosts {
        estimated: costs.estimated,
        actual: costs.actual,
        budget_micros: costs.budget_micros,
    }))
}

async fn set_budget(
    Param(name): Param<String>,
    cluster: Cluster,
    Json(SetBudget { budget_micros }): Json<SetBudget>,
) -> Reply<Job> {
    let documents = cluster.documents().await?;
    let id = find(&documents, &name)?;
    let mut unfinished = jobs::unfinished(&documents).into_iter();
    if let Some((_, spec)) = unfinished.find(|job| job.0 == id && budget_micros.is_some()) {
        check_budget(&cluster, &spec).await?;
    }
    jobs::set_budget(
        &*cluster.metadata,
        &Env::real(),
        &documents,
        (id, budget_micros),
    )
    .await?;
    Ok(Json(describe(&cluster, id).await?))
}

/// The current state of a job.
pub(in crate::api) async fn describe(cluster: &Cluster, id: JobId) -> Result<Job, AdminError> {
    let (documents, root) = (cluster.documents().await?, cluster.view().await?);
    let report = jobs::report(&*cluster.metadata, &root, &documents, id);
    let report = timeout(FACTS_TIMEOUT, report).await??;
    report.ok_or_else(|| AdminError::not_found("the job no longer exists"))
}

async fn list(cluster: Cluster) -> Reply<Vec<Job>> {
    let (documents, root) = (cluster.documents().await?, cluster.view().await?);
    let reports = jobs::reports(&*cluster.metadata, &root, &documents);
    Ok(Json(timeout(FACTS_TIMEOUT, reports).await??))
}

async fn show(Param(name): Param<String>, cluster: Cluster) -> Reply<Job> {
    let id = find(&*cluster.documents().await?, &name)?;
    Ok(Json(describe(&cluster, id).await?))
}

async fn entries(Param(name): Param<String>, cluster: Cluster) -> Reply<Vec<AsideEntry>> {
    let (documents, root) = (cluster.documents().await?, cluster.view().await?);
    let entries = jobs::set_aside(
        &*cluster.metadata,
        &root,
        &documents,
        find(&documents, &name)?,
    );
    Ok(Json(timeout(FACTS_TIMEOUT, entries).await??))
}

async fn retry(Param(name): Param<String>, cluster: Cluster) -> Reply<Job> {
    let documents = cluster.documents().await?;
    let id = find(&documents, &name)?;
    jobs::retry_entries(&*cluster.metadata, &Env::real(), &documents, id).await?;
    Ok(Json(describe(&cluster, id).await?))
}

async fn discard(Param(name): Param<String>, cluster: Cluster) -> Reply<Job> {
    let feature = "discarding events";
    cluster.require_level(Level::FIFTH, feature).await?;
    let documents = cluster.documents().await?;
    let id = find(&documents, &name)?;
    jobs::discard_events(&*cluster.metadata, &Env::real(), &documents, id).await?;
    Ok(Json(describe(&cluster, id).await?))
}

async fn control(Param(name): Param<String>, cluster: Cluster, change: Control) -> Reply<Job> {
    let documents = cluster.documents().await?;
    let id = find(&documents, &name)?;
    let (metadata, root) = (&*cluster.metadata, cluster.view().await?);
    jobs::control(metadata, &Env::real(), &documents, id, change).await?;
    // A standing job without rules ceases to exist when it is resumed.
    let after = cluster.documents().await?;
    if let Some(job) = jobs::report(metadata, &root, &after, id).await? {
        return Ok(Json(job));
    }
    let mut job = jobs::report(metadata, &root, &documents, id).await?;
    job.iter_mut()
        .for_each(|job| job.state = jobs::JobState::Done);
    Ok(Json(job.ok_or_else(|| unknown(&name))?))
}

fn find(documents: &Documents, name: &str) -> Result<JobId, AdminError> {
    jobs::id_of(documents, name).ok_or_else(|| unknown(name))
}

fn unknown(name: &str) -> AdminError {
    AdminError::not_found(format!("there is no job {name:?}; see `enfilade job list`"))
}

/// The warnings of `status`: a shortened day, and paused jobs.
pub(crate) fn warnings(documents: &Documents) -> Vec<String> {
    let day = jobs::day(documents);
    let short = (day < jobs::REAL_DAY).then(|| {
        format!(
            "a day of lifecycle and tiering rules lasts {}, so objects expire early: run \
             `enfilade settings set --lifecycle-day 1d` unless this is a test",
            humantime::format_duration(day)
        )
    });
    let paused = jobs::paused(documents).into_iter();
    let paused = paused.map(|id| {
        if let Some(cause) = jobs::pause_cause(documents, &id) {
            return format!("job {id} is paused: {cause}");
        }
        let advice = match id == JobSpec::Lifecycle.kind() {
            true => "nothing expires; review the lifecycle rules, then run",
            false => "run",
        };
        format!("job {id} is paused: {advice} `enfilade job resume {id}`")
    });
    short.into_iter().chain(paused).collect()
}
