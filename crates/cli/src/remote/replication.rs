//! `enfilade replication`: the rules, backlog and backfill of bucket replication.

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::{Args, Subcommand};
use enfilade_admin::model::jobs::Job;
use enfilade_admin::model::replication::{
    BackfillRequest, Destination, ReplicationRule, ReplicationStatus, SetReplication,
};
use enfilade_admin::model::tiering::Prefix;
use enfilade_gateway::jobs::JobState;
use enfilade_host::parse;
use enfilade_placement::units::ByteSize;

use crate::cluster::job;
use crate::commands::{client, print, show};
use crate::tier::rules;
use crate::{AdminArgs, render};

/// Subcommands of `replication`.
#[derive(Debug, Subcommand)]
pub enum ReplicationCommand {
    /// Replicates the new objects of a bucket to remotes.
    Set(SetArgs),
    /// Stops the replication of a bucket. Replicas are kept.
    Remove(RemoveArgs),
    /// Shows the rules, and the backlog of each destination.
    Status(StatusArgs),
    /// Replicates the versions that predate the rules, or have failed.
    Backfill(BackfillArgs),
}

/// Flags of `replication set`.
#[derive(Debug, Args)]
pub struct SetArgs {
    /// The objects to replicate.
    #[arg(value_name = "BUCKET[/PREFIX]", value_parser = rules::prefix)]
    source: Prefix,
    /// Destinations, as registered with `enfilade remote add`.
    #[arg(long, value_name = "REMOTE", required = true, value_delimiter = ',')]
    to: Vec<String>,
    /// Also replicate delete markers. A destination without versioning gets them only with
    /// --permanent-deletes.
    #[arg(long)]
    delete_markers: bool,
    /// Also replicate permanent deletes, including all deletes in a bucket without versioning.
    #[arg(long)]
    permanent_deletes: bool,
    /// Discard the bucket's rules for other prefixes and destinations.
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Flags of `replication remove`.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// Bucket name.
    #[arg(value_parser = parse::bucket)]
    bucket: String,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Flags of `replication status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Bucket name [default: all buckets].
    #[arg(value_parser = parse::bucket)]
    bucket: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Flags of `replication backfill`.
#[derive(Debug, Args)]
pub struct BackfillArgs {
    /// Bucket name.
    #[arg(value_parser = parse::bucket)]
    bucket: String,
    /// Also look for replicated versions at the destinations, and send those that are missing,
    /// even back to the bucket that they came from.
    #[arg(long)]
    recheck: bool,
    /// Only count the versions that are not replicated, and name failed ones.
    #[arg(long, conflicts_with = "recheck")]
    dry_run: bool,
    /// Also run in a bucket without rules, to clear the replication status that removed rules left.
    #[arg(long)]
    clear_status: bool,
    /// Wait until the backlog is empty, and fail if a version was not replicated.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs `enfilade replication`.
pub(crate) async fn run(command: ReplicationCommand) -> Result<()> {
    match command {
        ReplicationCommand::Set(args) => {
            let Prefix { bucket, prefix } = args.source;
            let request = SetReplication {
                remotes: args.to,
                prefix,
                delete_markers: args.delete_markers,
                permanent_deletes: args.permanent_deletes,
                replace: args.replace,
            };
            let hint = format!(
                "\nNew objects are replicated. For existing ones, run `enfilade replication \
                 backfill {bucket}`.\n"
            );
            set(&args.admin, &bucket, &request, &hint).await
        }
        ReplicationCommand::Remove(args) => {
            let request = SetReplication {
                replace: true,
                ..SetReplication::default()
            };
            set(&args.admin, &args.bucket, &request, "").await
        }
        ReplicationCommand::Status(args) => {
            let path = args.bucket.as_deref().map(path_of).transpose()?;
            show(&args.admin, path.as_deref().unwrap_or("replication"), text).await
        }
        ReplicationCommand::Backfill(args) => backfill(&args).await,
    }
}

fn path_of(bucket: &str) -> Result<String> {
    let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    if bucket.is_empty() || !bucket.chars().all(is_legal) {
        bail!("{bucket:?} is not a bucket name");
    }
    Ok(format!("buckets/{bucket}/replication"))
}

async fn set(admin: &AdminArgs, bucket: &str, request: &SetReplication, hint: &str) -> Result<()> {
    let status: ReplicationStatus = client(admin)?.post(&path_of(bucket)?, request).await?;
    print(admin, &status, || text(&status) + hint)
}

async fn backfill(args: &BackfillArgs) -> Result<()> {
    let (client, path) = (client(&args.admin)?, path_of(&args.bucket)?);
    let request = BackfillRequest {
        recheck: args.recheck,
        dry_run: args.dry_run,
    };
    let before: ReplicationStatus = client.get(&path).await?;
    ensure!(
        !before.rules.is_empty() || args.clear_status,
        "cannot backfill bucket {0}: it has no replication rules; run `enfilade replication set \
         {0} --to REMOTE` first, or add --clear-status to clear the status that removed rules left",
        args.bucket
    );
    let started = client.post(&format!("{path}/backfill"), &request).await?;
    if !args.wait || args.dry_run {
        return job::follow(&args.admin, started, false).await;
    }
    await_deliveries(&args.admin, &path, &before, started).await
}

/// Waits for a backfill that another command started, and for its deliveries from now on.
pub(crate) async fn await_backfill(admin: &AdminArgs, started: Job) -> Result<()> {
    let Ok(path) = path_of(&started.subject) else {
        // The bucket was deleted.
        return job::follow(admin, started, true).await;
    };
    let before: ReplicationStatus = client(admin)?.get(&path).await?;
    await_deliveries(admin, &path, &before, started).await
}

async fn await_deliveries(
    admin: &AdminArgs,
    path: &str,
    before: &ReplicationStatus,
    started: Job,
) -> Result<()> {
    let client = client(admin)?;
    let mut ended = job::wait(admin, started).await?;
    if ended.state != JobState::Done {
        return job::conclude(admin, &ended).await;
    }
    let mut reported = None;
    let after = loop {
        let status: ReplicationStatus = client.get(path).await?;
        let Some(busy) = status.destinations.iter().find(|one| one.backlog > 0) else {
            break status;
        };
        let problem = problem(busy);
        if let Some(problem) = problem.as_ref().filter(|_| problem != reported) {
            eprintln!("waiting for {}: {problem}", busy.remote);
        }
        reported = problem;
        tokio::time::sleep(Duration::from_millis(500)).await;
    };
    for now in &after.destinations {
        let earlier = before
            .destinations
            .iter()
            .find(|one| one.remote == now.remote);
        add_deliveries(&mut ended, earlier, now);
    }
    job::conclude(admin, &ended).await?;
    for Destination { remote, .. } in &before.destinations {
        ensure!(
            after.destinations.iter().any(|one| one.remote == *remote),
            "the backfill is incomplete: the rule for {remote} was removed, with its backlog"
        );
    }
    Ok(())
}

/// Adds what a queue did during a backfill to the result of the job, which only fills the queue.
fn add_deliveries(job: &mut Job, before: Option<&Destination>, after: &Destination) {
    let grown =
        |count: fn(&Destination) -> u64| count(after).saturating_sub(before.map_or(0, count));
    let (skipped, failed) = (grown(|one| one.skipped), grown(|one| one.failed));
    job.skipped += skipped;
    job.failed += failed;
    let (remote, sent) = (&after.remote, grown(|one| one.replicated));
    job.notes.push(format!(
        "{remote}: {sent} sent, {skipped} skipped, {failed} failed"
    ));
    // A queue keeps only a few notes, and counts each reason since it exists.
    let is_new = |note: &&String| before.is_none_or(|before| !before.notes.contains(note));
    let has_new = after.notes.iter().any(|note| is_new(&note));
    let notes = after
        .notes
        .iter()
        .filter(|note| is_new(note) || (failed > 0 && !has_new));
    job.notes
        .extend(notes.map(|note| format!("{remote}, so far: {note}")));
}

/// The reason why a queue does not advance.
fn problem(destination: &Destination) -> Option<String> {
    match destination.paused {
        true => Some("the job is paused".to_owned()),
        false => destination.error.clone(),
    }
}

fn text(status: &ReplicationStatus) -> String {
    let row = |cells: &[&str]| cells.iter().map(|cell| (*cell).to_owned()).collect();
    let mut rules = vec![row(&["BUCKET", "FILTER", "TO", "REPLICATES"])];
    rules.extend(status.rules.iter().map(rule_row));
    let mut text = match status.rules.is_empty() {
        true => "no replication rules\n".to_owned(),
        false => render::table(&rules),
    };
    let mut queues = vec![row(&[
        "REMOTE", "BACKLOG", "OLDEST", "SENT", "BYTES", "FAILED", "SKIPPED",
    ])];
    let mut details = String::new();
    for one in &status.destinations {
        queues.push(vec![
            one.remote.clone(),
            one.backlog.to_string(),
            format!("{}s", one.oldest_seconds),
            one.replicated.to_string(),
            ByteSize::bytes(one.bytes).to_string(),
            one.failed.to_string(),
            one.skipped.to_string(),
        ]);
        let dropped = (one.dropped > 0).then(|| {
            format!(
                "a full queue dropped {} changes; a backfill follows",
                one.dropped
            )
        });
        for line in problem(one).iter().chain(&dropped).chain(&one.notes) {
            let _ = writeln!(details, "{}: {line}", one.remote);
        }
    }
    if !status.destinations.is_empty() {
        let _ = write!(text, "\n{}{details}", render::table(&queues));
    }
    for job in &status.backfills {
        let (id, subject, queued) = (&job.id, &job.subject, job.objects);
        let _ = writeln!(
            text,
            "backfill {id} of {subject}: {queued} versions queued so far"
        );
    }
    for warning in &status.warnings {
        let _ = writeln!(text, "warning: {warning}");
    }
    text
}

fn rule_row(rule: &ReplicationRule) -> Vec<String> {
    let prefix = (!rule.prefix.is_empty()).then(|| format!("{:?}", rule.prefix));
    let tags = rule
        .tags
        .iter()
        .map(|(key, value)| format!("{key:?}={value:?}"));
    let filter = prefix.into_iter().chain(tags).collect::<Vec<_>>().join(" ");
    let replicates = match (rule.enabled, rule.delete_markers, rule.permanent_deletes) {
        (false, ..) => "nothing (disabled)",
        (true, false, false) => "objects",
        (true, true, false) => "objects, delete markers",
        (true, false, true) => "objects, permanent deletes",
        (true, true, true) => "objects, delete markers, permanent deletes",
    };
    let filter = if filter.is_empty() { "-" } else { &filter };
    [&rule.bucket, filter, &rule.remote, replicates]
        .map(str::to_owned)
        .to_vec()
}
