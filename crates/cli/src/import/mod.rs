//! `enfilade import`: moves the buckets and identities of a MinIO server into the cluster.

mod identities;
mod map;
mod space;

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use enfilade_admin::client::AdminClient;
use enfilade_admin::model::identity::ImportIdentities;
use enfilade_admin::model::import::{CutOverRequest, ImportPass, ImportState, PassRequest};
use enfilade_admin::model::jobs::Job;
use enfilade_admin::model::remotes::{RemoteJson, RemoveRequest};
use enfilade_gateway::import::check_bucket_name;
use enfilade_gateway::jobs::JobState;
use enfilade_host::plural::counted;
use enfilade_iam::minio::Export;
use futures::future::join_all;
use serde::Serialize;
use sha2::{Digest as _, Sha256};

use crate::AdminArgs;
use crate::cluster::job;
use crate::commands::{client, print, say, warn};
use crate::identity::item;
use crate::remote::{AccessArgs, Server};
use crate::render::printable;

/// The buckets whose jobs run together. The cluster keeps the results of only 200 jobs.
const BUCKETS_AT_ONCE: usize = 16;

/// The passes of a cut-over: one catches up, one finds nothing new, and one is in reserve.
const LAST_PASSES_MAX: usize = 3;

const NEVER_KEPT: &str = "every bucket: version ids (see --version-map), unfinished multipart \
    uploads, and the part boundaries, x-amz-checksum-* values, ACLs and storage classes of objects";

/// Flags of `import`.
#[derive(Debug, Args)]
#[command(mut_arg("endpoint", |it| it.required(true).help("URL of the server to import")))]
pub struct ImportArgs {
    #[command(flatten)]
    access: AccessArgs,
    /// The file of `mc admin cluster iam export`, with the users, groups, policies and service
    /// accounts.
    #[arg(long, value_name = "FILE")]
    identities: Option<PathBuf>,
    /// Imports only this bucket; may be repeated [default: all].
    #[arg(long = "bucket", value_name = "NAME")]
    buckets: Vec<String>,
    /// Names what would change and what cannot be kept. It only registers the remotes.
    #[arg(long, conflicts_with_all = ["cut_over", "version_map"])]
    dry_run: bool,
    /// Runs the last passes, and makes the buckets writable. Stop the writes to the source first.
    #[arg(long)]
    cut_over: bool,
    /// Cuts over without a pass, and without reading --identities, if the source is lost or the
    /// import is abandoned.
    #[arg(long, requires = "cut_over")]
    force: bool,
    /// Lets a pass delete this many versions of a bucket [default: a tenth of them].
    #[arg(long, value_name = "COUNT")]
    allow_deletes: Option<u64>,
    /// Compares only the listings. It is faster, but misses changes to the tags and locks of
    /// versions that were imported before.
    #[arg(long)]
    listing_only: bool,
    /// Finishes without the versions that cannot be read, such as those with SSE-C.
    #[arg(long)]
    skip_unreadable: bool,
    /// Finishes without the object locks and the encryption that cannot be kept.
    #[arg(long)]
    accept_loss: bool,
    /// Writes the old and the new id of every version to this file, as lines of JSON.
    #[arg(long, value_name = "FILE")]
    version_map: Option<PathBuf>,
    /// Only writes that file, which is also possible after the cut-over.
    #[arg(long, requires = "version_map", conflicts_with_all = ["cut_over", "identities"])]
    map_only: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// The output of `--json`.
#[derive(Default, Serialize)]
struct Report {
    not_kept: Vec<String>,
    /// The changes to users, groups, policies and keys.
    identities: Vec<String>,
    /// The passes and the copies.
    jobs: Vec<Job>,
    /// The buckets that became writable.
    cut_over: Vec<String>,
}

struct Import<'a> {
    args: &'a ImportArgs,
    endpoint: &'a str,
    client: AdminClient,
    report: Report,
}

/// Runs `enfilade import`.
pub(crate) async fn run(args: &ImportArgs) -> Result<()> {
    let endpoint = args.access.endpoint.as_deref();
    let mut import = Import {
        args,
        endpoint: endpoint
            .context("give the source with --endpoint URL")?
            .trim_end_matches('/'),
        client: client(&args.admin)?,
        report: Report::default(),
    };
    let result = import.run().await;
    print(&args.admin, &import.report, String::new)?;
    result
}

/// Cuts ASCII text to `len` characters, such that different texts stay different.
fn shortened(text: &str, len: usize) -> String {
    match text.len() <= len {
        true => text.to_owned(),
        false => format!(
            "{}-{:.8}",
            &text[..len - 9],
            hex::encode(Sha256::digest(text))
        ),
    }
}

/// The name of a remote has at most 63 characters.
fn remote_of(bucket: &str) -> String {
    shortened(&format!("import-{bucket}"), 63)
}

impl Import<'_> {
    async fn run(&mut self) -> Result<()> {
        let args = self.args;
        if args.force || args.map_only {
            let states = self.states().await?.into_iter();
            let buckets = self.select(states.map(|it| it.bucket).collect(), "was imported from")?;
            if args.force {
                self.cut_over(&buckets).await?;
            }
            return self.write_map().await;
        }
        let buckets = self.prepare().await?;
        let mut pending = buckets.clone();
        for round in 0..LAST_PASSES_MAX {
            self.pass(&pending, args.listing_only || round > 0).await?;
            let states = self.states().await?;
            pending.retain(|name| !states.iter().any(|it| it.bucket == *name && it.settled));
            if !args.cut_over || pending.is_empty() {
                break;
            }
        }
        if args.dry_run {
            return Ok(());
        }
        if !args.cut_over {
            self.write_map().await?;
            return self.say(
                "The buckets are read-only, and may lack recent changes. Repeat the command to \
                 catch up. To finish, stop the writes to the source, and add --cut-over.",
            );
        }
        ensure!(
            pending.is_empty(),
            "cannot cut over: after {LAST_PASSES_MAX} passes, {} still changed or had data that \
             could not be copied; stop all writes and lifecycle rules at the source, fix what the \
             jobs have named, and repeat the command",
            pending.join(", ")
        );
        self.cut_over(&buckets).await?;
        self.write_map().await
    }

    fn say(&self, line: &str) -> Result<()> {
        match self.args.admin.json {
            true => Ok(()),
            false => say(&format!("{}\n", printable(line))),
        }
    }

    fn name_losses(&mut self, lines: Vec<String>) -> Result<()> {
        for line in lines {
            if !self.report.not_kept.contains(&line) {
                self.say(&format!("not kept: {line}"))?;
                self.report.not_kept.push(line);
            }
        }
        Ok(())
    }

    /// The imports from this endpoint.
    async fn states(&self) -> Result<Vec<ImportState>> {
        let mut all: Vec<ImportState> = self.client.get("imports").await?;
        let is_ours = |url: &str| url.trim_end_matches('/') == self.endpoint;
        all.retain(|it| it.endpoint.as_deref().is_some_and(is_ours));
        Ok(all)
    }

    /// Those of the buckets that `--bucket` names.
    fn select(&self, mut all: Vec<String>, relation: &str) -> Result<Vec<String>> {
        let (named, endpoint) = (&self.args.buckets, self.endpoint);
        if let Some(name) = named.iter().find(|name| !all.contains(name)) {
            bail!("no bucket {name:?} {relation} {endpoint}; check --bucket and --endpoint");
        }
        ensure!(
            !all.is_empty(),
            "no bucket {relation} {endpoint}; check --endpoint"
        );
        all.retain(|name| named.is_empty() || named.contains(name));
        Ok(all)
    }

    /// Checks the export and the buckets before any change. Then registers the sources, imports the
    /// identities, and returns the buckets that need a pass.
    async fn prepare(&mut self) -> Result<Vec<String>> {
        let (args, server) = (self.args, Server::new(&self.args.access)?);
        let read = |path: &PathBuf| identities::read(path, server.access_key());
        let export = args.identities.as_ref().map(read).transpose()?;
        let (theirs, states) = (server.buckets().await?, self.states().await?);
        let mut foreign: BTreeSet<String> = self.client.get("buckets").await?;
        foreign.retain(|name| states.iter().all(|it| it.bucket != *name));
        let buckets = self.plan(&theirs, &states, &foreign)?;
        let imported = states.iter().map(|it| &it.bucket);
        let usable = theirs.iter().filter(|name| !foreign.contains(*name));
        let usable = usable.chain(imported).cloned().collect();
        let mut losses = vec![NEVER_KEPT.to_owned()];
        let request = self.plan_identities(export, usable, &mut losses).await?;
        self.name_losses(losses)?;
        let remotes: Vec<RemoteJson> = self.client.get("remotes").await?;
        for bucket in &buckets {
            server
                .register(&self.client, &remotes, (&remote_of(bucket), bucket))
                .await?;
        }
        if let Some(mut request) = request.filter(|_| !args.dry_run) {
            request.dry_run = false;
            self.report.identities = identities::send(&self.client, &request).await?.changes;
        }
        for change in &self.report.identities {
            let dry_run = if args.dry_run { " (dry run)" } else { "" };
            self.say(&format!("identities{dry_run}: {change}"))?;
        }
        // The pass of an interrupted command began before this one, so it proves nothing now.
        let running = states
            .iter()
            .filter(|it| buckets.contains(&it.bucket) && !args.dry_run);
        for id in running.filter_map(|it| it.pass.as_ref()) {
            job::wait(&args.admin, self.client.get(&item("jobs", id)).await?).await?;
        }
        Ok(buckets)
    }

    /// The request for the identities, if one is to be sent. Even without an export, it keeps the
    /// users of other imports out of these `buckets`.
    async fn plan_identities(
        &mut self,
        export: Option<Export>,
        buckets: BTreeSet<String>,
        losses: &mut Vec<String>,
    ) -> Result<Option<ImportIdentities>> {
        let is_given = export.is_some();
        let (theirs, not_kept) = export
            .map(|it| (it.identities, it.not_kept))
            .unwrap_or_default();
        let request = identities::request(theirs, self.endpoint, buckets);
        if !is_given {
            let text = "users, groups, policies and service accounts: give --identities";
            losses.push(text.to_owned());
        }
        let plan = identities::send(&self.client, &request).await?;
        if !is_given && plan.removals > 0 {
            let stale = "the identities of an earlier pass stay, with any access that the \
                         source has revoked since";
            ensure!(
                !self.args.cut_over,
                "cannot cut over: {stale}; export them again, and give --identities"
            );
            warn(&[stale.to_owned()]);
            return Ok(None);
        }
        losses.extend(not_kept.into_iter().chain(plan.not_kept));
        self.report.identities = plan.changes;
        Ok(Some(request))
    }

    /// The buckets to import, of `theirs`. The `foreign` ones exist here, with another origin.
    fn plan(
        &self,
        theirs: &[String],
        states: &[ImportState],
        foreign: &BTreeSet<String>,
    ) -> Result<Vec<String>> {
        let mut buckets = self.select(theirs.to_vec(), "is visible to the credentials at")?;
        let obstacles = Vec::from_iter(buckets.iter().filter_map(
            |name| match foreign.contains(name) {
                true => Some(format!("bucket {name} already exists here")),
                false => check_bucket_name(name).err(),
            },
        ));
        ensure!(
            obstacles.is_empty(),
            "cannot import from {}: {}. Choose the other buckets with --bucket; `enfilade bucket \
             import` copies one under another name",
            self.endpoint,
            obstacles.join("; ")
        );
        for ImportState {
            bucket, cut_over, ..
        } in states
        {
            if *cut_over && buckets.contains(bucket) {
                warn(&[format!(
                    "bucket {bucket} was cut over, so it gets no further pass"
                )]);
                buckets.retain(|name| name != bucket);
            } else if !cut_over && !theirs.contains(bucket) {
                warn(&[format!(
                    "bucket {bucket} is gone at the source, and stays read-only here; release it \
                     with --cut-over --force --bucket {bucket}"
                )]);
            }
        }
        ensure!(
            !buckets.is_empty(),
            "cannot import from {}: the buckets were cut over, and a pass would undo their \
             clients' writes; copy later changes with an S3 client",
            self.endpoint
        );
        Ok(buckets)
    }

    /// Runs a pass and the copy for each bucket. One that fails does not hold up the others.
    async fn pass(&mut self, buckets: &[String], listing_only: bool) -> Result<()> {
        let (args, mut failed) = (self.args, BTreeSet::new());
        let mut fail = |bucket: &str, error: anyhow::Error| {
            warn(&[format!("bucket {bucket}: {error:#}")]);
            failed.insert(bucket.to_owned());
        };
        for buckets in buckets.chunks(BUCKETS_AT_ONCE) {
            let mut passes = Vec::new();
            for bucket in buckets {
                let request = PassRequest {
                    from: remote_of(bucket),
                    dry_run: args.dry_run,
                    skip_unreadable: args.skip_unreadable,
                    accept_loss: args.accept_loss,
                    listing_only,
                    allow_deletes: args.allow_deletes.unwrap_or(0),
                };
                match self
                    .client
                    .post(&format!("imports/{bucket}/passes"), &request)
                    .await
                {
                    Ok(ImportPass { job, not_kept }) => {
                        self.name_losses(not_kept)?;
                        passes.push((bucket, job));
                    }
                    Err(error) => fail(bucket, error),
                }
            }
            for (bucket, pass) in passes {
                let pass = self.finish(pass).await?;
                if !args.dry_run {
                    space::check(&self.client, pass.bytes).await;
                }
                job::verdict(&pass).unwrap_or_else(|error| fail(bucket, error));
                let Some(copy) = self.copy_after(&pass).await? else {
                    continue;
                };
                let copy = self.finish(copy).await?;
                match job::verdict(&copy) {
                    Err(error) if copy.state != JobState::Done => fail(bucket, error),
                    Err(error) => warn(&[format!(
                        "bucket {bucket}: {error}. The next pass settles those that have changed \
                         at the source; any other prevents the cut-over"
                    )]),
                    Ok(()) => {}
                }
            }
        }
        if args.dry_run {
            let bytes = self.report.jobs.iter().map(|job| job.bytes);
            let warning = space::check(&self.client, bytes.fold(0, u64::saturating_add)).await;
            self.report.not_kept.extend(warning);
        }
        let failed = Vec::from_iter(failed).join(", ");
        ensure!(
            failed.is_empty(),
            "the import failed for {failed}; see the warnings above"
        );
        Ok(())
    }

    /// Waits for a job, and reports it.
    async fn finish(&mut self, job: Job) -> Result<Job> {
        let job = job::wait(&self.args.admin, job).await?;
        if !self.args.admin.json {
            say(&job::summary(&job, ""))?;
        }
        self.report.jobs.push(job.clone());
        Ok(job)
    }

    /// The copy that a pass has started, if it found any work. Jobs are listed from the oldest.
    async fn copy_after(&self, pass: &Job) -> Result<Option<Job>> {
        let jobs: Vec<Job> = self.client.get("jobs").await?;
        let later = jobs.into_iter().skip_while(|job| job.id != pass.id);
        let copies = later.filter(|job| job.kind == "recall" && job.subject == pass.subject);
        Ok(copies.last().filter(|_| !pass.dry_run))
    }

    /// Makes the buckets writable, and removes their remotes, which hold the source's credentials.
    async fn cut_over(&mut self, buckets: &[String]) -> Result<()> {
        let force = self.args.force;
        for bucket in buckets {
            let route = format!("imports/{bucket}/cut-over");
            let bucket: String = self.client.post(&route, &CutOverRequest { force }).await?;
            let proof = match force {
                true => "it may differ from its source",
                false => "the last pass found nothing more to follow",
            };
            self.say(&format!("bucket {bucket} is writable; {proof}"))?;
            self.report.cut_over.push(bucket);
        }
        let states = self.states().await?.into_iter();
        let remotes = states
            .filter(|it| buckets.contains(&it.bucket))
            .filter_map(|it| it.remote);
        let (client, request) = (
            &self.client,
            &RemoveRequest {
                discard_queue: false,
            },
        );
        for remotes in Vec::from_iter(remotes).chunks(BUCKETS_AT_ONCE) {
            let removals = remotes.iter().map(|name| async move {
                let route = format!("{}/remove", item("remotes", name));
                if let Err(error) = client.post::<serde_json::Value>(&route, request).await {
                    warn(&[format!(
                        "keep the source until `enfilade remote remove {name}` succeeds: {error:#}"
                    )]);
                }
            });
            join_all(removals).await;
        }
        Ok(())
    }

    async fn write_map(&self) -> Result<()> {
        let Some(path) = &self.args.version_map else {
            return Ok(());
        };
        let (named, states) = (&self.args.buckets, self.states().await?.into_iter());
        let buckets = states
            .map(|it| it.bucket)
            .filter(|it| named.is_empty() || named.contains(it));
        let count = map::write(&self.client, &Vec::from_iter(buckets), path).await?;
        let ids = counted(count, "version id", "version ids");
        self.say(&format!("wrote {ids} to {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_bucket_names_get_different_remotes() {
        assert_eq!(remote_of("photos"), "import-photos");
        let [one, other] = ["1", "2"].map(|end| remote_of(&format!("{}{end}", "a".repeat(62))));
        assert!(one != other && one.len() == 63);
    }
}
