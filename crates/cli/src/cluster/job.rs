//! `enfilade job`, and the output of all commands that start a job.

use std::fmt::Write as _;
use std::io::{IsTerminal as _, Write as _};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail, ensure};
use clap::{Args, Subcommand};
use enfilade_admin::model::jobs::{Job, JobCosts, SetBudget};
use enfilade_admin::status::word;
use enfilade_gateway::jobs::TaskPhase;
use enfilade_gateway::jobs::{AsideEntry, JobState};
use enfilade_host::plural::counted;
use enfilade_meta::env::Env;
use enfilade_placement::units::ByteSize;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::costs::{self, bill, comparison};
use crate::AdminArgs;
use crate::commands::{client, print, show, warn};
use crate::hardware::rebalance::time;
use crate::remote::replication;
use crate::render::{printable, table};

/// The interval at which a command that waits asks for the progress.
const POLL: Duration = Duration::from_millis(200);

/// The interval between lines of progress when standard error is not a terminal.
const LOG_PERIOD: Duration = Duration::from_secs(5);

/// A command that waits outlasts a restart of the admin API of up to this duration.
const OUTAGE_MAX: Duration = Duration::from_secs(60);

/// The width of the progress bar, in characters.
const BAR: u64 = 20;

/// Subcommands of `job`.
#[derive(Debug, Subcommand)]
pub enum JobCommand {
    /// Lists standing jobs, and the jobs submitted in the last week.
    List(AdminArgs),
    /// Shows a job's progress, tasks and errors.
    Show {
        #[command(flatten)]
        job: JobArgs,
        /// Shows a progress bar until the job ends, and exits with 1 unless it succeeded.
        #[arg(long)]
        wait: bool,
    },
    /// Lists the queue entries that a job has set aside, because they failed or wait for a restore.
    Entries(JobArgs),
    /// Tries those entries now, instead of after their backoff.
    Retry(JobArgs),
    /// Tries the events that a webhook's job has set aside once more, and drops those that fail.
    Discard(JobArgs),
    /// Stops a job until it is resumed.
    Pause(JobArgs),
    /// Continues a paused job.
    Resume(JobArgs),
    /// Changes the budget of a move, and continues the job if its budget had paused it.
    Budget {
        #[command(flatten)]
        job: JobArgs,
        /// The most that the whole job may cost, in the currency of the tiers' prices; or
        /// `unlimited`.
        #[arg(value_parser = budget)]
        amount: Budget,
    },
    /// Ends a job. Its completed work is not undone.
    Cancel(JobArgs),
}

/// The arguments that name a job.
#[derive(Debug, Clone, Args)]
pub struct JobArgs {
    /// The job, as in `enfilade job list`.
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    id: String,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Millionths, or no limit. With an alias, clap does not take the argument for optional.
type Budget = Option<u64>;

fn budget(text: &str) -> Result<Budget, String> {
    match text.eq_ignore_ascii_case("unlimited") {
        true => Ok(None),
        false => costs::amount(text).map(Some),
    }
}

/// A job with its charges.
#[derive(serde::Serialize)]
struct Priced<'a> {
    #[serde(flatten)]
    job: &'a Job,
    costs: JobCosts,
}

impl<'a> Priced<'a> {
    async fn fetch(args: &AdminArgs, job: &'a Job) -> Result<Self> {
        let costs = client(args)?
            .get(&format!("{}/costs", path(&job.id)))
            .await?;
        Ok(Self { job, costs })
    }
}

/// Runs `enfilade job`.
pub(crate) async fn run(command: &JobCommand) -> Result<()> {
    let (JobArgs { id, admin }, action) = match command {
        JobCommand::List(args) => return show(args, "jobs", |all: &Vec<Job>| list(all)).await,
        JobCommand::Show { job, wait: false } => {
            let found: Job = client(&job.admin)?.get(&path(&job.id)).await?;
            let priced = Priced::fetch(&job.admin, &found).await?;
            return print(&job.admin, &priced, || details(&found, &priced.costs));
        }
        JobCommand::Budget { job, amount } => {
            let (route, budget_micros) = (format!("{}/budget", path(&job.id)), *amount);
            let client = client(&job.admin)?;
            let found: Job = client.post(&route, &SetBudget { budget_micros }).await?;
            let priced = Priced::fetch(&job.admin, &found).await?;
            return print(&job.admin, &priced, || details(&found, &priced.costs));
        }
        JobCommand::Show { job: args, .. } => {
            let job: Job = client(&args.admin)?.get(&path(&args.id)).await?;
            ensure!(
                !job.standing,
                "cannot wait for job {}: it never ends",
                job.id
            );
            if job.kind == "backfill" && !job.dry_run {
                return replication::await_backfill(&args.admin, job).await;
            }
            return follow(&args.admin, job, true).await;
        }
        JobCommand::Entries(JobArgs { id, admin }) => {
            let route = format!("{}/entries", path(id));
            return show(admin, &route, |all: &Vec<_>| entries(all)).await;
        }
        JobCommand::Retry(job) => (job, "retry"),
        JobCommand::Discard(job) => (job, "discard"),
        JobCommand::Pause(job) => (job, "pause"),
        JobCommand::Resume(job) => (job, "resume"),
        JobCommand::Cancel(job) => (job, "cancel"),
    };
    let route = format!("{}/{action}", path(id));
    let job: Job = client(admin)?.post(&route, &serde_json::json!({})).await?;
    let (id, state) = (&job.id, job.state.name());
    print(admin, &job, || match job.backlog {
        Some(backlog) if action == "retry" && job.state == JobState::Running => {
            let entries = counted(backlog.set_aside, "entry", "entries");
            format!("job {id} tries {entries} again; see `enfilade job entries {id}`\n")
        }
        Some(backlog) if action == "discard" && job.state == JobState::Running => {
            let events = counted(backlog.set_aside, "event", "events");
            format!("job {id} tries {events} once more, and drops those that fail\n")
        }
        _ => format!("job {id} is {state}\n"),
    })
}

fn entries(all: &[AsideEntry]) -> String {
    if all.is_empty() {
        return "no entries are set aside\n".to_owned();
    }
    let mut rows = vec![["OBJECT", "AGE", "CAUSE"].map(str::to_owned).to_vec()];
    rows.extend(all.iter().map(|entry| {
        let object = printable(&format!("{}/{}", entry.bucket, entry.key));
        let cause = entry.cause.clone().unwrap_or_else(|| "-".to_owned());
        vec![object, time(entry.age_seconds), cause]
    }));
    table(&rows)
}

fn path(id: &str) -> String {
    format!("jobs/{}", utf8_percent_encode(id, NON_ALPHANUMERIC))
}

/// Reports a job that a command has started. With `wait`, or for a dry run, reports its result.
///
/// # Errors
/// As for [`wait`] and [`conclude`].
pub(crate) async fn follow(args: &AdminArgs, job: Job, waits: bool) -> Result<()> {
    warn(&job.warnings);
    if waits || job.dry_run {
        let (known, ended) = (job.warnings.clone(), wait(args, job).await?);
        let mut later = ended.warnings.clone();
        later.retain(|warning| !known.contains(warning));
        warn(&later);
        return conclude(args, &ended).await;
    }
    print(args, &job, || {
        let (id, title) = (&job.id, title(&job));
        format!("started job {id}: {title}\nfollow it with `enfilade job show {id} --wait`\n")
    })
}

/// Shows a job's progress on standard error until it has ended, and returns its last state.
///
/// # Errors
/// When the admin API stays unreachable. The job continues.
pub(crate) async fn wait(args: &AdminArgs, mut job: Job) -> Result<Job> {
    let (client, clock) = (client(args)?, Env::real().clock);
    let terminal = std::io::stderr().is_terminal();
    let (began, first) = (clock.now(), job.bytes);
    let (mut answered, mut logged) = (began, began);
    // Progress is optional, so a closed standard error is ignored.
    let draw = |text: &str| drop(std::io::stderr().write_all(text.as_bytes()));
    while !job.state.has_ended() {
        if let Some(cause) = job.error.as_ref().filter(|_| is_stopped(&job)) {
            bail!("job {} is paused: {cause}", job.id);
        }
        let now = clock.now();
        let line = bar(&job, job.bytes.saturating_sub(first), now - began);
        if terminal {
            // Without line wrapping, so that the next line replaces this one.
            draw(&format!("\r\x1b[?7l{line}\x1b[K\x1b[?7h"));
        } else if now - logged >= LOG_PERIOD && !args.json {
            draw(&format!("{line}\n"));
            logged = now;
        }
        clock.sleep(POLL).await;
        match client.get(&path(&job.id)).await {
            Ok(next) => (job, answered) = (next, clock.now()),
            Err(_) if clock.now() - answered < OUTAGE_MAX => clock.sleep(POLL * 4).await,
            Err(error) => {
                return Err(error).context(format!("stopped waiting; job {} continues", job.id));
            }
        }
    }
    if terminal {
        draw("\r\x1b[K");
    }
    Ok(job)
}

/// Whether a job is paused, and none of its tasks has the error.
fn is_stopped(job: &Job) -> bool {
    job.state == JobState::Paused && job.tasks.iter().all(|task| task.error != job.error)
}

/// Prints the result of a job that has ended.
///
/// # Errors
/// Unless the job has succeeded on every object.
pub(crate) async fn conclude(args: &AdminArgs, job: &Job) -> Result<()> {
    let priced = Priced::fetch(args, job).await?;
    print(args, &priced, || {
        let lines = job
            .bill
            .iter()
            .flat_map(bill)
            .chain(comparison(&priced.costs));
        let bill: String = lines
            .map(|(name, text)| format!("  {name:<10}{text}\n"))
            .collect();
        summary(job, &bill)
    })?;
    verdict(job)
}

/// The counts and the notes of a job that has ended, around the lines of its `bill`.
pub(crate) fn summary(job: &Job, bill: &str) -> String {
    let notes: String = job.notes.iter().map(|note| format!("  {note}\n")).collect();
    format!("{}: {}\n{bill}{notes}", title(job), counts(job))
}

/// Fails unless a job that has ended has succeeded on every object.
pub(crate) fn verdict(job: &Job) -> Result<()> {
    match (job.state, &job.error) {
        (JobState::Done, _) if job.failed == 0 => Ok(()),
        (JobState::Done, _) => bail!("job {} failed on {}", job.id, objects(job.failed)),
        (_, Some(error)) => bail!("job {} failed: {error}", job.id),
        (state, None) => bail!("job {} was {}", job.id, state.name()),
    }
}

fn title(job: &Job) -> String {
    let dry_run = if job.dry_run { " (dry run)" } else { "" };
    format!(
        "{}{dry_run}",
        format!("{} {}", job.kind, printable(&job.subject)).trim_end()
    )
}

fn objects(count: u64) -> String {
    counted(count, "object", "objects")
}

fn counts(job: &Job) -> String {
    let mut text = format!("{}, {}", objects(job.objects), ByteSize::bytes(job.bytes));
    let rest = [
        (job.scanned, "scanned"),
        (job.skipped, "skipped"),
        (job.failed, "failed"),
        (job.waiting, "waiting for the provider's restore"),
    ];
    for (count, name) in rest.into_iter().filter(|(count, _)| *count > 0) {
        let _ = write!(text, ", {count} {name}");
    }
    text
}

/// The share of a submitted job that is complete, in percent, if it is known.
fn percent(job: &Job) -> Option<u64> {
    let done = job
        .tasks
        .iter()
        .filter(|task| task.state == TaskPhase::Done)
        .count();
    let by_tasks = (job.tasks.len() > 1).then(|| (done * 100 / job.tasks.len()) as u64);
    let by_versions = (job.total).and_then(|total| (job.scanned * 100).checked_div(total));
    match job.state {
        _ if job.standing => None,
        JobState::Done => Some(100),
        _ => by_versions.or(by_tasks).map(|share| share.min(99)),
    }
}

fn gauge(percent: u64) -> String {
    let filled = (percent * BAR / 100) as usize;
    let rest = ".".repeat(BAR as usize - filled);
    format!("[{}{rest}] {percent:>3} %", "#".repeat(filled))
}

/// One line of progress. The job has processed `bytes` during `elapsed`.
fn bar(job: &Job, bytes: u64, elapsed: Duration) -> String {
    let mut line = percent(job).map_or_else(String::new, |share| gauge(share) + " ");
    let _ = write!(line, "{}, {}", time(elapsed.as_secs()), counts(job));
    if let Some(rate) = bytes
        .checked_div(elapsed.as_secs())
        .filter(|_| !job.dry_run)
    {
        let _ = write!(line, ", {}/s", ByteSize::bytes(rate));
    }
    match &job.error {
        _ if job.state == JobState::Paused => line + ", PAUSED",
        Some(error) => format!("{line}; retrying: {error}"),
        None => line,
    }
}

/// The state, with a running job's activity.
fn activity(job: &Job) -> &'static str {
    let any = |state| job.tasks.iter().any(|task| task.state == state);
    match job.state {
        JobState::Running if job.error.is_some() => "retrying",
        JobState::Running if any(TaskPhase::Running) => "running",
        JobState::Running if job.standing && !any(TaskPhase::Waiting) => "idle",
        JobState::Running if any(TaskPhase::Waiting) => "waiting",
        state => state.name(),
    }
}

fn progress(job: &Job) -> String {
    match (job.backlog, percent(job)) {
        (Some(backlog), _) if backlog.entries > 0 => {
            let age = time(backlog.oldest_seconds);
            match backlog.set_aside {
                0 => format!("{} queued, oldest {age}", backlog.entries),
                aside => format!(
                    "{} queued, {aside} set aside, oldest {age}",
                    backlog.entries
                ),
            }
        }
        (_, Some(share)) => gauge(share),
        _ => "-".to_owned(),
    }
}

fn list(jobs: &[Job]) -> String {
    if jobs.is_empty() {
        return "no jobs\n".to_owned();
    }
    let head = [
        "ID", "JOB", "STATE", "PROGRESS", "OBJECTS", "BYTES", "FAILED",
    ];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    rows.extend(jobs.iter().map(|job| {
        vec![
            job.id.clone(),
            title(job),
            activity(job).to_owned(),
            progress(job),
            job.objects.to_string(),
            ByteSize::bytes(job.bytes).to_string(),
            job.failed.to_string(),
        ]
    }));
    table(&rows)
}

fn details(job: &Job, costs: &JobCosts) -> String {
    let date = |ms| {
        let at = UNIX_EPOCH + Duration::from_millis(ms);
        humantime::format_rfc3339_seconds(at).to_string()
    };
    let dropped = job.backlog.map(|backlog| backlog.dropped);
    let lines = [
        ("id", Some(job.id.clone())),
        ("job", Some(title(job))),
        ("state", Some(activity(job).to_owned())),
        ("submitted", job.created_ms.map(date)),
        ("ended", job.ended_ms.map(date)),
        ("progress", Some(progress(job)).filter(|text| text != "-")),
        ("work", Some(counts(job))),
        ("dropped", dropped.filter(|n| *n > 0).map(|n| n.to_string())),
        ("error", job.error.clone()),
    ];
    let notes = job.notes.iter().map(|note| ("note", Some(note.clone())));
    let bill = job
        .bill
        .iter()
        .flat_map(bill)
        .chain(comparison(costs))
        .map(|(name, text)| (name, Some(text)));
    let lines = lines.into_iter().chain(bill).chain(notes);
    let lines = lines.chain(
        job.warnings
            .iter()
            .map(|it| ("warning", Some(printable(it)))),
    );
    let lines = lines.filter_map(|(name, value)| Some(format!("{name:<10} {}\n", value?)));
    let mut text: String = lines.collect();
    if !job.tasks.is_empty() {
        let head = ["PARTITION", "STATE", "GATEWAY", "SCANNED"];
        let mut rows = vec![head.map(str::to_owned).to_vec()];
        rows.extend(job.tasks.iter().map(|task| {
            vec![
                task.partition.to_string(),
                word(task.state),
                task.holder.clone().unwrap_or_else(|| "-".to_owned()),
                task.scanned.to_string(),
            ]
        }));
        let _ = write!(text, "\n{}", table(&rows));
    }
    text
}
