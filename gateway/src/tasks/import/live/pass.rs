//! The job of one pass. It lists the whole source and follows the keys that only gain versions.
//! Only then, knowing how much is gone, does it follow those that lose some.

use enfilade_meta::api::command::Versioning;
use enfilade_meta::api::document::DocumentEdit;
use enfilade_meta::api::encoding::{decode, encode};
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::root::Bucket;
use enfilade_placement::BucketId;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};

use super::difference::Difference;
use super::key::{self, Report};
use super::listing::Pairs;
use super::{LiveImport, Record};
use crate::jobs::{
    self, Control, DynHandler, Handler, JobError, JobSpec, PassOptions, TaskContext,
};
use crate::tasks::import::job::{KEYS_IN_FLIGHT_MAX, copy_job, open_source};
use crate::tasks::import::version::Source;

/// The most entries and records that wait in memory for the end of the listing: about 20 MB, and
/// 300 MB at the largest metadata size. The keys beyond them are listed a second time.
const BACKLOG_MAX: usize = 20_000;

/// The keys for which the notes of a job certainly have room.
const NAMED_MAX: u64 = 8;

/// The handler of [`JobSpec::CatchUp`].
pub(crate) fn handler(spec: &JobSpec) -> Option<Box<dyn DynHandler>> {
    let JobSpec::CatchUp {
        bucket,
        source,
        options,
    } = *spec
    else {
        return None;
    };
    Some(Box::new(CatchUp {
        bucket,
        source,
        options,
    }))
}

struct CatchUp {
    bucket: Option<BucketId>,
    source: RemoteId,
    options: PassOptions,
}

/// The checkpoint.
#[derive(Default, Serialize, Deserialize)]
struct Position {
    /// Whether the source was listed to its end.
    is_listed: bool,
    /// The last key that the listing, or afterwards the deletion, has passed.
    after: String,
    /// The records that the listing met, and those of them that are gone at the source.
    held: u64,
    gone: u64,
    /// Whether the listing has left keys for later.
    has_backlog: bool,
    /// The gone records that the deletion has passed.
    passed: u64,
    /// The sums of the keys' reports.
    deleted: u64,
    amended: u64,
    uncopied: u64,
    differed: bool,
}

impl Position {
    fn advance(&mut self, keys: &[Difference]) {
        if let Some(last) = keys
            .iter()
            .map(|it| &it.key)
            .max()
            .filter(|it| **it > self.after)
        {
            self.after.clone_from(last);
        }
    }
}

/// The keys that lose versions, in batches.
struct Backlog {
    batches: Vec<Vec<Difference>>,
    weight: usize,
    /// Whether it lacks keys, because it was full or an earlier attempt met them.
    is_partial: bool,
}

/// The most versions that a pass deletes without consent: a tenth, or in a small bucket up to half.
fn unasked_max(held: u64) -> u64 {
    (held / 10).max((held / 2).min(10))
}

fn gone(keys: &[Difference]) -> u64 {
    keys.iter().map(|key| key.gone.len() as u64).sum()
}

impl Handler for CatchUp {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let (store, options) = (task.store(), self.options);
        let root = store.view.refresh().await?;
        let (mut bucket, mut revision) = (None, 0);
        if let Some(id) = self.bucket {
            bucket = root.buckets.values().find(|one| one.id == id).cloned();
            let import = LiveImport::of(&store.view.documents(), id)?;
            let import = import.filter(|import| bucket.is_some() && !import.is_cut_over);
            let ended = || JobError::Failed("the bucket was cut over or deleted".to_owned());
            revision = import.ok_or_else(ended)?.revision;
        }
        let target = bucket.clone().filter(|_| !options.dry_run);
        let source = open_source(task, self.source, target.as_ref(), options.accept_loss).await?;
        let pass = Pass {
            task,
            source,
            bucket,
            options,
            now_ms: task.agreed_ms().await?,
        };
        let checkpoint = task.checkpoint();
        let mut at = match checkpoint.is_empty() {
            true => Position::default(),
            false => decode(&checkpoint).map_err(|error| {
                JobError::Failed(format!("cannot resume the pass: {error}; start another"))
            })?,
        };
        let backlog = pass.list(&mut at).await?;
        let result = match pass.prune(&mut at, backlog).await {
            result @ (Ok(()) | Err(JobError::Failed(_))) => result.and(pass.summarize(&at)),
            Err(error) => return Err(error),
        };
        if let Some(bucket) = target {
            let is_settled = result.is_ok() && !at.differed && at.uncopied == 0;
            let edit = Record::new(self.source, is_settled).put(bucket.id, revision);
            let copy = (at.uncopied > 0 || at.differed).then(|| copy_job(bucket.id, self.source));
            let stored = conclude(task, edit, copy).await;
            stored.map_err(|error| JobError::Retry(error.to_string()))?;
        }
        result
    }
}

/// Stores the verdict and starts the copy. An earlier copy may have passed the new versions.
async fn conclude(
    task: &TaskContext,
    verdict: DocumentEdit,
    copy: Option<JobSpec>,
) -> Result<(), JobError> {
    let store = task.store();
    let (metadata, env) = (&*store.metadata, &store.env);
    let Some(copy) = copy else {
        let outcome = jobs::edit(metadata, env, vec![verdict]).await?;
        return outcome
            .map(drop)
            .map_err(|refusal| JobError::Retry(refusal.to_string()));
    };
    store.view.refresh().await?;
    let documents = store.view.documents();
    for (id, _) in jobs::unfinished(&documents)
        .iter()
        .filter(|(_, it)| *it == copy)
    {
        jobs::control(metadata, env, &documents, *id, Control::Cancel).await?;
    }
    jobs::submit_with(metadata, env, copy, vec![verdict])
        .await
        .map(drop)
}

/// One attempt of the job.
pub(super) struct Pass<'a> {
    pub(super) task: &'a TaskContext,
    pub(super) source: Source,
    /// `None` in the dry run of a first pass.
    pub(super) bucket: Option<Bucket>,
    pub(super) options: PassOptions,
    /// A Unix time that has certainly passed, by which locks are judged.
    pub(super) now_ms: u64,
}

impl Pass<'_> {
    async fn pairs(&self, after: &str) -> Result<Pairs<'_>, JobError> {
        let bucket = self.bucket.as_ref().map(|bucket| bucket.id);
        Pairs::new(self.task, (&self.source, bucket), after).await
    }

    async fn differences(&self, pairs: &mut Pairs<'_>) -> Result<Vec<Difference>, JobError> {
        let keeps_versions = self.source.is_versioned
            || (self.bucket.as_ref()).is_some_and(|it| it.versioning != Versioning::Off);
        let batch = pairs.batch().await?.into_iter();
        let compare = |pair| Difference::of(pair, keeps_versions, self.now_ms);
        Ok(batch.map(compare).collect())
    }

    /// Completes the listing, and returns the keys that it has left for later.
    async fn list(&self, at: &mut Position) -> Result<Backlog, JobError> {
        let mut backlog = Backlog {
            batches: Vec::new(),
            weight: 0,
            is_partial: at.has_backlog,
        };
        let mut pairs = self.pairs(&at.after).await?;
        while !at.is_listed {
            let keys = self.differences(&mut pairs).await?;
            at.advance(&keys);
            if keys.is_empty() {
                (at.is_listed, at.after) = (true, String::new());
            }
            at.held += keys.iter().map(|key| key.held).sum::<u64>();
            let (later, now): (Vec<_>, Vec<_>) = keys.into_iter().partition(Difference::removes);
            at.gone += gone(&later);
            at.has_backlog |= !later.is_empty();
            backlog.weight += later.iter().map(Difference::weight).sum::<usize>();
            backlog.is_partial |= backlog.weight > BACKLOG_MAX;
            if !backlog.is_partial && !later.is_empty() {
                backlog.batches.push(later);
            }
            self.follow(at, now).await?;
        }
        Ok(backlog)
    }

    /// Follows the keys that lose versions.
    async fn prune(&self, at: &mut Position, backlog: Backlog) -> Result<(), JobError> {
        self.permit(at, at.gone)?;
        for keys in backlog.batches {
            at.advance(&keys);
            at.passed += gone(&keys);
            self.follow(at, keys).await?;
        }
        if !backlog.is_partial {
            return Ok(());
        }
        // A key that was left for later may meanwhile have become one that is passed over here.
        at.differed = true;
        let mut pairs = self.pairs(&at.after).await?;
        loop {
            let mut keys = self.differences(&mut pairs).await?;
            if keys.is_empty() {
                return Ok(());
            }
            at.advance(&keys);
            keys.retain(Difference::removes);
            at.passed += gone(&keys);
            // The source may have lost more since the first listing.
            self.permit(at, at.passed)?;
            self.follow(at, keys).await?;
        }
    }

    fn permit(&self, at: &Position, count: u64) -> Result<(), JobError> {
        if count <= unasked_max(at.held).max(self.options.allow_deletes) {
            return Ok(());
        }
        tracing::trace!(target: "guard", "versions that an import's source lacks are kept");
        Err(JobError::Failed(format!(
            "{count} of the {} imported versions are gone at the source, so the pass deletes no \
             further one; if the source is right, repeat the command with --allow-deletes {count}",
            at.held
        )))
    }

    /// Follows keys concurrently. Counters and checkpoint advance together, so that a retry does
    /// not count the keys twice.
    async fn follow(&self, at: &mut Position, keys: Vec<Difference>) -> Result<(), JobError> {
        let follow = |found: Difference| async move { Box::pin(key::follow(self, &found)).await };
        let running = stream::iter(keys).map(follow);
        let running = running.buffer_unordered(KEYS_IN_FLIGHT_MAX);
        let reports: Vec<Report> = running.try_collect().await?;
        for report in reports {
            at.deleted += report.deleted;
            at.amended += report.amended;
            at.uncopied += report.uncopied;
            at.differed |= report.differed;
            self.task
                .progress(|progress| progress.add(&report.progress));
        }
        self.task.save(encode(&*at).into()).await
    }

    /// Notes the totals, and fails if a key did.
    fn summarize(&self, at: &Position) -> Result<(), JobError> {
        let mut failed = 0;
        self.task.progress(|progress| {
            failed = progress.failed;
            if progress.failed + progress.skipped > NAMED_MAX {
                progress.note_latest("the gateways' logs name every key that cannot be kept");
            }
            let totals = [
                (at.deleted, "deletions"),
                (at.amended, "changes of tags or locks"),
            ];
            for (count, name) in totals.into_iter().filter(|(count, _)| *count > 0) {
                progress.note_latest(format_args!("{name}: {count}"));
            }
        });
        match failed {
            0 => Ok(()),
            _ => Err(JobError::Failed(format!(
                "{failed} keys could not follow the source; fix the cause and repeat the command, \
                 or repeat it with --skip-unreadable or --accept-loss"
            ))),
        }
    }
}
