//! The job that lists a source bucket into records.

use std::sync::atomic::AtomicU32;

use enfilade_meta::api::command::{ImportAs, KeyOp, Versioning};
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, OBJECT_LOCK};
use enfilade_meta::api::extension::StoredClass;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::{Lock, ObjectRecord};
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::root::{Bucket, RootCommand};
use enfilade_placement::BucketId;
use enfilade_remote::s3::{Cursor, Entry};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::keys::{KeyGrouper, SourceKey, VERSIONS_MAX};
use super::protection::{self, Defaults};
use super::version::{Source, classify};
use super::{ImportOptions, settings};
use crate::jobs::{
    self, DynHandler, Handler, JobError, JobSpec, MoveAction, Progress, READ_ONLY, TaskContext,
};
use crate::store::{Change, Store, class};

/// The most keys that are imported at once.
pub(super) const KEYS_IN_FLIGHT_MAX: usize = 32;

const CHANGED: &str = "it changed during the import; stop all writes to the source";

/// The handler of an import.
pub(crate) fn handler(spec: &JobSpec) -> Option<Box<dyn DynHandler>> {
    let (source, skip_unreadable, accept_loss) = match *spec {
        JobSpec::Import { source, .. } => (source, false, false),
        JobSpec::ImportPreview {
            source,
            skip_unreadable,
            accept_loss,
        } => (source, skip_unreadable, accept_loss),
        _ => return None,
    };
    Some(Box::new(ImportJob {
        bucket: spec.bucket().filter(|_| !spec.is_dry_run()),
        parameters: ImportOptions {
            source,
            skip_unreadable,
            accept_loss,
        },
    }))
}

struct ImportJob {
    /// `None` in a dry run.
    bucket: Option<BucketId>,
    /// Outside a dry run, the bucket's document has the flags.
    parameters: ImportOptions,
}

impl ImportJob {
    async fn prepare<'a>(&self, task: &'a TaskContext) -> Result<Run<'a>, JobError> {
        let store = task.store();
        let root = store.view.refresh().await?;
        let (mut bucket, mut parameters) = (None, self.parameters);
        if let Some(id) = self.bucket {
            let gone = "the bucket was deleted, or is no longer being imported";
            bucket = root.buckets.values().find(|one| one.id == id).cloned();
            let stored =
                ImportOptions::of(&store.view.documents(), id).filter(|_| bucket.is_some());
            (parameters, _) = stored.ok_or_else(|| JobError::Failed(gone.to_owned()))?;
        }
        let source = open_source(
            task,
            parameters.source,
            bucket.as_ref(),
            parameters.accept_loss,
        );
        let source = source.await?;
        settings::note_all(task, &source.client).await;
        Ok(Run {
            task,
            source,
            bucket,
            parameters,
        })
    }
}

impl Handler for ImportJob {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let run = self.prepare(task).await?;
        let source = &run.source;
        // The checkpoint is the last key that was imported with all its versions.
        let last = String::from_utf8_lossy(&task.checkpoint()).into_owned();
        let mut after = (!last.is_empty()).then_some(Cursor::Key(last));
        let mut grouper = KeyGrouper::default();
        loop {
            task.pace(0).await;
            let page = source.list(after.as_ref()).await?;
            after = page.next.clone();
            run.import_keys(grouper.complete(page)).await?;
            if after.is_none() {
                break;
            }
        }
        let mut failed = 0;
        task.progress(|progress| failed = progress.failed);
        if failed == 0 {
            return Ok(());
        }
        Err(JobError::Failed(format!(
            "{failed} versions of the source are unreadable or would lose their lock, \
             encryption or metadata, so an import leaves the bucket read-only; fix the cause and \
             repeat `enfilade bucket import`, or repeat it with --skip-unreadable or --accept-loss"
        )))
    }

    /// Makes the bucket writable and starts the copy, atomically and once.
    async fn finish(&self, store: &Store) -> Result<(), JobError> {
        let Some(bucket) = self.bucket else {
            return Ok(());
        };
        store.view.refresh().await?;
        let Some((_, revision)) = ImportOptions::of(&store.view.documents(), bucket) else {
            return Ok(());
        };
        let copy = copy_job(bucket, self.parameters.source);
        let edit = DocumentEdit::delete(DocumentKey::bucket(bucket, READ_ONLY)).expecting(revision);
        let submitted = jobs::submit_with(&*store.metadata, &store.env, copy, vec![edit]).await;
        let retry = |error: JobError| JobError::Retry(error.to_string());
        submitted.map(drop).map_err(retry)
    }
}

/// The job that copies the data of a bucket's versions from their source.
pub(super) const fn copy_job(bucket: BucketId, source: RemoteId) -> JobSpec {
    JobSpec::Move {
        bucket,
        prefix: String::new(),
        condition: None,
        action: MoveAction::Recall,
        tier: Some(source),
        drop_remote: false,
        dry_run: false,
    }
}

/// Examines the source bucket, and gives `bucket` its versioning, locks and encryption.
pub(super) async fn open_source(
    task: &TaskContext,
    id: RemoteId,
    bucket: Option<&Bucket>,
    accept_loss: bool,
) -> Result<Source, JobError> {
    let client = task.store().remotes.bucket(id).await?;
    let is_versioned = client.is_versioned().await.map_err(classify)?;
    let mut losses = Vec::new();
    let defaults = protection::defaults(task, &client, is_versioned, &mut losses).await?;
    if !losses.is_empty() && !accept_loss {
        return Err(JobError::Failed(format!(
            "the import would lose {}; fix that and repeat the command, or repeat it with \
             --accept-loss",
            losses.join(", and ")
        )));
    }
    for loss in losses {
        task.progress(|progress| progress.note(format_args!("not kept: {loss}")));
    }
    let has_lock = defaults.iter().any(|(kind, _)| *kind == OBJECT_LOCK);
    if let Some(bucket) = bucket {
        configure(task.store(), bucket, is_versioned, defaults).await?;
    }
    Ok(Source {
        id,
        client,
        is_versioned,
        has_lock,
        unanswered: AtomicU32::new(0),
    })
}

/// Gives the new bucket the versioning and the defaults of its source.
async fn configure(
    store: &Store,
    bucket: &Bucket,
    is_versioned: bool,
    defaults: Defaults,
) -> Result<(), JobError> {
    let mut commands = Vec::new();
    if is_versioned && bucket.versioning != Versioning::Enabled {
        let (name, versioning) = (bucket.name.clone(), Versioning::Enabled);
        commands.push(RootCommand::IfBucket {
            name: name.clone(),
            id: bucket.id,
            command: Box::new(RootCommand::SetVersioning { name, versioning }),
        });
    }
    for (kind, body) in defaults {
        commands.push(RootCommand::EditDocuments {
            edits: vec![DocumentEdit::put(
                DocumentKey::bucket(bucket.id, kind),
                body,
            )],
            expected: None,
        });
    }
    for command in commands {
        let outcome = store.metadata.root(store.request(), command).await?;
        let retry = |refusal| JobError::Retry(format!("cannot configure the bucket: {refusal}"));
        outcome.map_err(retry)?;
    }
    store.view.refresh().await?;
    Ok(())
}

fn has_same_original(one: &ObjectRecord, other: &ObjectRecord) -> bool {
    let mut copies = one.residency().copies.iter();
    let originals = &other.residency().copies;
    one.etag == other.etag && copies.any(|copy| originals.iter().any(|one| one.is_same(copy)))
}

/// The lock of a version, and whether it is encrypted.
fn protection_of(record: &ObjectRecord) -> (Lock, bool) {
    let is_encrypted = record.extensions().encryption().is_some();
    (record.attributes.lock.clone(), is_encrypted)
}

/// The result for one key.
struct KeyReport {
    /// Versions and delete markers in the source.
    listed: u64,
    /// Those that were not imported.
    omitted: u64,
    objects: u64,
    bytes: u64,
    /// The key and the first cause of an omission.
    note: Option<String>,
    /// The protections that its versions lack, or would lack.
    losses: Vec<String>,
}

impl KeyReport {
    fn of<'a>(key: &SourceKey, imported: impl Iterator<Item = &'a Entry>) -> Self {
        let listed = key.versions.len() as u64 + key.excess;
        let excess = || format!("{}: it has more than {VERSIONS_MAX} versions", key.key);
        let mut report = Self {
            listed,
            omitted: listed,
            objects: 0,
            bytes: 0,
            note: (key.excess > 0).then(excess),
            losses: Vec::new(),
        };
        for entry in imported {
            report.omitted -= 1;
            report.objects += u64::from(!entry.marker);
            report.bytes = report.bytes.saturating_add(entry.len);
        }
        report
    }

    fn add_to(self, progress: &mut Progress, parameters: ImportOptions) {
        progress.scanned += self.listed;
        progress.objects += self.objects;
        progress.bytes = progress.bytes.saturating_add(self.bytes);
        let is_refused = !self.losses.is_empty() && !parameters.accept_loss;
        match parameters.skip_unreadable && !is_refused {
            true => progress.skip(self.omitted, "unreadable at the source, so left out"),
            false => progress.failed += self.omitted,
        }
        for loss in self.losses.iter().filter(|_| !is_refused) {
            progress.skip(1, loss);
        }
        if let Some(note) = self.note {
            progress.note(note);
        }
    }
}

/// One attempt of the job.
struct Run<'a> {
    task: &'a TaskContext,
    source: Source,
    /// The bucket that receives the records; `None` in a dry run.
    bucket: Option<Bucket>,
    parameters: ImportOptions,
}

impl Run<'_> {
    /// Imports keys concurrently. Counters and checkpoint advance together, so that a retry does
    /// not count the keys twice.
    async fn import_keys(&self, keys: Vec<SourceKey>) -> Result<(), JobError> {
        let Some(last) = keys.last().map(|last| last.key.clone()) else {
            return Ok(());
        };
        let import = |key: SourceKey| async move { self.import(&key).await };
        let running = stream::iter(keys).map(import);
        let running = running.buffer_unordered(KEYS_IN_FLIGHT_MAX);
        let reports: Vec<KeyReport> = running.try_collect().await?;
        self.task.progress(|progress| {
            for report in reports {
                report.add_to(progress, self.parameters);
            }
        });
        self.task.save(last.into()).await
    }

    /// Imports a key's versions, the oldest first. All are examined before the first is written: a
    /// version that a later attempt added would become the newest, and so would the predecessor of
    /// an unreadable current version.
    async fn import(&self, key: &SourceKey) -> Result<KeyReport, JobError> {
        let (task, mut records, mut losses, mut cause) = (self.task, Vec::new(), Vec::new(), None);
        // The first version that would lose something.
        let mut affected = None;
        for entry in &key.versions {
            task.pace(0).await;
            let class = match &self.bucket {
                Some(bucket) => class::of_bucket(task.store(), bucket)?.class,
                None => StoredClass::standard(),
            };
            match self.source.record(task, entry, class, &mut losses).await {
                Ok(Some(record)) => records.push((entry, record)),
                Ok(None) => cause = cause.or_else(|| Some(CHANGED.to_owned())),
                Err(JobError::Failed(text)) => cause = cause.or(Some(text)),
                Err(error) => return Err(error),
            }
            affected = affected.or((!losses.is_empty()).then_some(entry));
        }
        if !records.first().is_some_and(|(entry, _)| entry.latest) {
            cause.get_or_insert_with(|| "the listing has no current version".to_owned());
            records.clear();
        }
        if (cause.is_some() || key.excess > 0) && !self.parameters.skip_unreadable {
            records.clear();
        }
        let is_present = self.is_present(key, &records, &mut losses).await?;
        if let Some(loss) = losses.first().filter(|_| !self.parameters.accept_loss) {
            cause = Some(match affected.and_then(|entry| entry.version.as_ref()) {
                Some(version) => format!("version {version} would lose {loss}"),
                None => format!("it would lose {loss}"),
            });
            records.clear();
        }
        let mut report = KeyReport::of(key, records.iter().map(|(entry, _)| *entry));
        let note = cause.map(|cause| format!("{}: {cause}", key.key));
        (report.note, report.losses) = (note.or(report.note), losses);
        let Some(bucket) = self.bucket.as_ref().filter(|_| !is_present) else {
            return Ok(report);
        };
        for (_, record) in records.into_iter().rev() {
            let extensions = record.extensions().clone();
            let op = KeyOp::Import {
                record: Box::new(record),
                placement: ImportAs::Newest,
            };
            let change = Change::Adopted(&extensions);
            let outcome = task.write(bucket, &key.key, None, op, change).await?;
            let failed = |refusal| format!("cannot import {}: {refusal}", key.key);
            outcome.map_err(failed).map_err(JobError::Failed)?;
        }
        Ok(report)
    }

    /// Whether an earlier attempt has imported the newest of the records. An older version that it
    /// skipped must not be put above that one. A single plain version is simply written again.
    async fn is_present(
        &self,
        key: &SourceKey,
        records: &[(&Entry, ObjectRecord)],
        losses: &mut Vec<String>,
    ) -> Result<bool, JobError> {
        let (Some(bucket), Some((_, newest))) = (&self.bucket, records.first()) else {
            return Ok(false);
        };
        if records.len() == 1 && protection_of(newest) == (Lock::default(), false) {
            return Ok(false);
        }
        let at = ObjectKey::new(bucket.id, key.key.as_str());
        let current = self.task.store().metadata.object(&at, None).await?;
        let Some(current) = current.filter(|it| has_same_original(&it.record, newest)) else {
            return Ok(false);
        };
        if protection_of(&current.record) != protection_of(newest) {
            let loss = "the present lock or encryption: an earlier attempt imported the version \
                        without it; import into a new bucket";
            losses.push(loss.to_owned());
        }
        Ok(true)
    }
}
