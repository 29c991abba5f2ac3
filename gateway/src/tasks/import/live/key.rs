//! Makes one key follow the source.

use enfilade_meta::api::command::{Conditions, ImportAs, KeyOp, Refusal};
use enfilade_meta::api::extension::{Amendment, Extension, StoredClass};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::{Lock, ObjectRecord, VersionKind};
use enfilade_meta::api::root::Bucket;
use enfilade_remote::RemoteError;
use enfilade_remote::s3::Entry;

use super::difference::{Difference, id_of, in_order, is_retained, original};
use super::pass::Pass;
use crate::jobs::{JobError, Progress};
use crate::store::tier::name_of;
use crate::store::{Change, class, replication};
use crate::tasks::import::keys::VERSIONS_MAX;
use crate::tasks::import::version::classify;

const LEFT_OUT: &str = "unreadable at the source, so left out";
const RETAINED: &str = "gone at the source, but locked here, so kept";
const HIDDEN: &str = "not listed by the source, which still has it, so kept";

/// The result for one key.
#[derive(Default)]
pub(super) struct Report {
    pub(super) progress: Progress,
    pub(super) deleted: u64,
    pub(super) amended: u64,
    /// Objects whose data is yet to be copied.
    pub(super) uncopied: u64,
    /// Whether the key differed from the source, or changed during the pass.
    pub(super) differed: bool,
}

/// A version that the key will have, with its present record and the one to import.
type Wanted<'a> = (&'a Entry, Option<&'a ObjectRecord>, Option<ObjectRecord>);

/// Something that a version cannot keep.
struct Loss {
    /// Its id at the source.
    version: Option<String>,
    what: String,
}

impl Loss {
    fn all_of(entry: &Entry, losses: Vec<String>) -> impl Iterator<Item = Self> {
        losses.into_iter().map(|what| Self {
            version: entry.version.clone(),
            what,
        })
    }

    /// Names the key and the version that `cause` applies to, and returns that cause.
    fn name(&self, pass: &Pass<'_>, progress: &mut Progress, key: &str, cause: String) -> String {
        let version = self.version.as_ref().map(|id| format!(" (version {id})"));
        name_loss(
            pass,
            progress,
            key,
            &(cause.clone() + &version.unwrap_or_default()),
        );
        cause
    }
}

/// Why a key is left as it is.
enum Stop {
    /// It has changed since it was listed.
    Changed,
    /// Its current version is unreadable, and the operator accepts that.
    LeftOut,
    /// The operator does not accept this.
    Loss(Loss),
    Error(JobError),
}

impl<E: Into<JobError>> From<E> for Stop {
    fn from(error: E) -> Self {
        Self::Error(error.into())
    }
}

fn failed(cause: impl std::fmt::Display) -> Stop {
    Stop::Error(JobError::Failed(cause.to_string()))
}

/// Imports, amends and deletes the versions of a key.
///
/// # Errors
/// Only those that concern the whole pass.
pub(super) async fn follow(pass: &Pass<'_>, found: &Difference) -> Result<Report, JobError> {
    let mut key = Key {
        pass,
        found,
        report: Report::default(),
    };
    let result = key.follow().await;
    let (mut report, name) = (key.report, &found.key);
    let records = found.versions.iter().filter_map(|(_, it)| it.as_ref());
    report.uncopied += records.filter_map(original).count() as u64;
    let progress = &mut report.progress;
    progress.scanned = found.versions.len() as u64 + found.excess;
    progress.skip(found.retained, RETAINED);
    match result {
        Ok(()) => {}
        Err(Stop::Changed) => {
            report.differed = true;
            progress.skip(1, "changed during the pass, so left for the next");
        }
        Err(Stop::LeftOut) => progress.skip(progress.scanned - progress.skipped, LEFT_OUT),
        Err(Stop::Loss(loss)) => {
            let reason = loss.name(pass, progress, name, format!("it would lose {}", loss.what));
            progress.fail(&reason);
        }
        Err(Stop::Error(JobError::Failed(cause))) => {
            let reason = name_loss(pass, progress, name, &cause);
            progress.fail(&reason);
        }
        Err(Stop::Error(error)) => return Err(error),
    }
    Ok(report)
}

/// Names a key that cannot be kept as it is. A job has room for only the first few, so the log has
/// them all. Returns the cause without the key, by which they are counted.
fn name_loss(pass: &Pass<'_>, progress: &mut Progress, key: &str, cause: &str) -> String {
    let source = name_of(pass.task.store(), pass.source.id);
    tracing::warn!(source, ?key, ?cause, "an import cannot keep a key as it is");
    progress.note(format_args!("{key}: {cause}"));
    cause.replace(&format!("/{key}: "), "/*: ")
}

struct Key<'a> {
    pass: &'a Pass<'a>,
    found: &'a Difference,
    report: Report,
}

impl<'a> Key<'a> {
    /// Every new version is examined before the first change, so a key that cannot follow keeps its
    /// versions.
    async fn follow(&mut self) -> Result<(), Stop> {
        let found = self.found;
        if found.is_foreign {
            return Err(failed(
                "it has a version here that no pass imported, so it stays as it is",
            ));
        }
        if found.versions.last().is_some_and(|(it, _)| !it.latest) {
            return Err(Stop::Changed);
        }
        let excess = format!("it has more than {VERSIONS_MAX} versions");
        self.leave_out(found.excess, &excess)?;
        let mut losses = Vec::new();
        let mut staying = self.wanted(&mut losses).await?;
        let mut new = staying.split_off(in_order(staying.iter().map(|(_, known, _)| *known)));
        for (entry, _, record) in new.iter_mut().filter(|(.., record)| record.is_none()) {
            *record = Some(self.examine(entry, &mut losses).await?);
        }
        self.accept(losses)?;
        for record in &found.gone {
            self.remove_gone(record).await?;
        }
        for record in found
            .replaced
            .iter()
            .chain(new.iter().filter_map(|(_, it, _)| *it))
        {
            if !self.remove(record).await? {
                return Err(failed(
                    "a version that the source has replaced or reordered is locked",
                ));
            }
        }
        for record in new.into_iter().filter_map(|(.., record)| record) {
            self.add(record).await?;
        }
        for (entry, record, _) in staying.into_iter().filter(|(it, ..)| !it.marker) {
            let Some(record) = record.filter(|_| !self.pass.options.listing_only) else {
                continue;
            };
            match self.refresh(entry, record).await {
                Err(Stop::Error(JobError::Failed(_))) if self.pass.options.skip_unreadable => {
                    let reason = "imported, but its tags and locks cannot be compared again";
                    self.report.progress.skip(1, reason);
                }
                result => result?,
            }
        }
        Ok(())
    }

    /// The source's versions without the unreadable ones, from the oldest.
    async fn wanted(&mut self, losses: &mut Vec<Loss>) -> Result<Vec<Wanted<'a>>, Stop> {
        let (found, now_ms) = (self.found, self.pass.now_ms);
        let is_fixed = |it: &Option<_>| it.as_ref().is_some_and(|it| is_retained(it, now_ms));
        let fixed = found.versions.iter().rposition(|(_, it)| is_fixed(it));
        let mut wanted = Vec::new();
        for (position, (entry, known)) in found.versions.iter().enumerate() {
            let examined = match known {
                Some(_) => Ok(None),
                None if Some(position) < fixed => Err(failed(
                    "a new version is older than one that is locked here",
                )),
                None => self.examine(entry, losses).await.map(Some),
            };
            match examined {
                Ok(record) => wanted.push((entry, known.as_ref(), record)),
                Err(Stop::Error(JobError::Failed(cause))) if !entry.latest => {
                    self.leave_out(1, &cause)?;
                }
                Err(Stop::Error(JobError::Failed(cause))) if found.held > 0 => {
                    return Err(failed(format!(
                        "an outdated version would be current: {cause}"
                    )));
                }
                Err(Stop::Error(JobError::Failed(cause))) => {
                    return self.leave_out(1, &cause).and(Err(Stop::LeftOut));
                }
                Err(stop) => return Err(stop),
            }
        }
        Ok(wanted)
    }

    fn leave_out(&mut self, count: u64, cause: &str) -> Result<(), Stop> {
        if count == 0 {
            return Ok(());
        }
        if !self.pass.options.skip_unreadable {
            return Err(failed(cause));
        }
        let progress = &mut self.report.progress;
        let reason = name_loss(self.pass, progress, &self.found.key, cause);
        progress.skip(count, format_args!("{LEFT_OUT}: {reason}"));
        Ok(())
    }

    fn accept(&mut self, losses: Vec<Loss>) -> Result<(), Stop> {
        for loss in losses {
            if !self.pass.options.accept_loss {
                return Err(Stop::Loss(loss));
            }
            let progress = &mut self.report.progress;
            let reason = loss.name(self.pass, progress, &self.found.key, loss.what.clone());
            progress.skip(1, reason);
        }
        Ok(())
    }

    async fn examine(&self, entry: &Entry, losses: &mut Vec<Loss>) -> Result<ObjectRecord, Stop> {
        let Pass { task, source, .. } = self.pass;
        task.pace(0).await;
        let class = match &self.pass.bucket {
            Some(bucket) => {
                class::of_bucket(task.store(), bucket)
                    .map_err(JobError::from)?
                    .class
            }
            None => StoredClass::standard(),
        };
        let mut own = Vec::new();
        let record = source.record(task, entry, class, &mut own).await?;
        losses.extend(Loss::all_of(entry, own));
        let record = record.ok_or(Stop::Changed)?;
        let (mut extensions, residency) = (record.extensions().clone(), record.residency().clone());
        extensions.set(Extension::Imported(id_of(entry).to_owned()));
        Ok(record.into_remote(extensions, residency))
    }

    /// The bucket, unless this is a dry run.
    fn target(&self) -> Option<&'a Bucket> {
        (self.pass.bucket.as_ref()).filter(|_| !self.pass.options.dry_run)
    }

    async fn add(&mut self, record: ObjectRecord) -> Result<(), Stop> {
        let (is_object, len) = (record.kind == VersionKind::Object, record.len);
        if let Some(bucket) = self.target() {
            let extensions = record.extensions().clone();
            let op = KeyOp::Import {
                record: Box::new(record),
                placement: ImportAs::Newest,
            };
            let change = Change::Adopted(&extensions);
            let write = self
                .pass
                .task
                .write(bucket, &self.found.key, None, op, change);
            write.await?.map_err(failed)?;
        }
        let report = &mut self.report;
        report.differed = true;
        report.uncopied += u64::from(is_object);
        report.progress.objects += u64::from(is_object);
        report.progress.bytes = report.progress.bytes.saturating_add(len);
        Ok(())
    }

    /// Deletes a version that was not listed, once the source confirms that it lacks it. A listing
    /// is no snapshot, and MinIO's omits the keys below one that is also an object.
    async fn remove_gone(&mut self, record: &ObjectRecord) -> Result<(), Stop> {
        let (source, key) = (&self.pass.source, self.found.key.as_str());
        let version = record
            .extensions()
            .imported()
            .filter(|_| source.is_versioned);
        self.pass.task.pace(0).await;
        let response = match record.kind {
            VersionKind::Object => source.client.head(key, version).await,
            VersionKind::DeleteMarker => source.client.head_with_markers(key, version).await,
        };
        match response.map_err(RemoteError::from) {
            Ok(_) => {
                self.check_hidden().await?;
                self.report.uncopied += u64::from(original(record).is_some());
                self.report.progress.skip(1, HIDDEN);
            }
            Err(RemoteError::NotFound(_)) => match self.remove(record).await? {
                true => self.report.deleted += 1,
                false => self.report.progress.skip(1, RETAINED),
            },
            Err(error) => return Err(classify(error).into()),
        }
        Ok(())
    }

    /// Keeps the pass from settling if the source has changed a key that it does not list.
    async fn check_hidden(&mut self) -> Result<(), Stop> {
        let (source, found) = (&self.pass.source, self.found);
        let Some(ours) = found.gone.last().filter(|_| found.versions.is_empty()) else {
            return Ok(());
        };
        let is_same = match source
            .client
            .head(&found.key, None)
            .await
            .map_err(RemoteError::from)
        {
            Ok(headers) => {
                let header = |name| headers.get(name).and_then(|it| it.to_str().ok());
                let id = header("x-amz-version-id").filter(|_| source.is_versioned);
                id.is_none_or(|id| Some(id) == ours.extensions().imported())
                    && header("etag").map(|it| it.trim_matches('"')) == Some(&ours.etag)
            }
            Err(RemoteError::NotFound(_)) => ours.kind == VersionKind::DeleteMarker,
            Err(error) => return Err(classify(error).into()),
        };
        if !is_same {
            self.report.progress.note(format_args!(
                "{}: it has changed at the source, which does not list it; rename the object there \
                 whose key is one of its folders",
                found.key
            ));
            return Err(Stop::Changed);
        }
        Ok(())
    }

    /// Deletes a version, unless it is locked. The lock of one that was never copied protects no
    /// data, and is lifted as far as its mode allows.
    async fn remove(&mut self, known: &ObjectRecord) -> Result<bool, Stop> {
        let Some(bucket) = self.target() else {
            return Ok(true);
        };
        let (task, key) = (self.pass.task, self.found.key.as_str());
        let (version, modified_ms) = (known.stamp.into(), self.pass.now_ms);
        let conditions = Conditions::default();
        let mut bypassed = None;
        if known.attributes.lock != Lock::default() {
            let record = self.reload(bucket, known).await?;
            if is_retained(&record, modified_ms) {
                return Ok(false);
            }
            if record.attributes.lock.legal_hold {
                self.amend(known, Amendment::LegalHold(false)).await?;
            }
            bypassed = Some(record).filter(|record| !record.is_local());
        }
        let op = match bypassed {
            Some(_) => KeyOp::DeleteBypassingGovernance {
                version,
                conditions,
                modified_ms,
            },
            None => KeyOp::Delete {
                version: Some(version),
                conditions,
                modified_ms,
            },
        };
        let deletion = replication::deletion(task.store(), (bucket, key), Some(version), None);
        let change = Change::Deleted {
            is_named: true,
            deletion: &deletion.await?,
            bypassed: bypassed.as_ref(),
        };
        match task.write(bucket, key, None, op, change).await? {
            Ok(_) => self.report.differed = true,
            Err(Refusal::Locked) => return Ok(false),
            Err(refusal) => return Err(failed(refusal)),
        }
        Ok(true)
    }

    /// Follows changes to the tags and the lock of a version, which no listing shows.
    async fn refresh(&mut self, entry: &Entry, record: &ObjectRecord) -> Result<(), Stop> {
        let (task, mut losses) = (self.pass.task, Vec::new());
        task.pace(0).await;
        let described = self.pass.source.describe(task, entry, &mut losses).await?;
        let ((theirs, _), ours) = (described.ok_or(Stop::Changed)?, &record.attributes);
        let mut changes = Vec::new();
        if theirs.tags != ours.tags {
            changes.push(Amendment::Tags(theirs.tags));
        }
        // A lock that the credentials cannot see looks like none.
        let is_hold_known = losses.is_empty() || theirs.lock.legal_hold;
        if is_hold_known && theirs.lock.legal_hold != ours.lock.legal_hold {
            changes.push(Amendment::LegalHold(theirs.lock.legal_hold));
        }
        if losses.is_empty() && theirs.lock.retain_until != ours.lock.retain_until {
            changes.push(Amendment::Retention {
                retain_until: theirs.lock.retain_until,
                bypass_governance: true,
            });
        }
        self.accept(Loss::all_of(entry, losses).collect())?;
        self.report.amended += u64::from(!changes.is_empty());
        for change in changes {
            self.report.differed = true;
            self.amend(record, change).await?;
        }
        Ok(())
    }

    async fn reload(&self, bucket: &Bucket, known: &ObjectRecord) -> Result<ObjectRecord, Stop> {
        let at = ObjectKey::new(bucket.id, self.found.key.as_str());
        let found = (self.pass.task.store().metadata).object(&at, Some(known.stamp.into()));
        Ok(found.await?.ok_or(Stop::Changed)?.record)
    }

    async fn amend(&self, known: &ObjectRecord, change: Amendment) -> Result<(), Stop> {
        let Some(bucket) = self.target() else {
            return Ok(());
        };
        // The job that copies the data amends the version too.
        let record = self.reload(bucket, known).await?;
        let op = KeyOp::Amend {
            stamp: record.stamp,
            revision: record.revision(),
            at_ms: self.pass.now_ms,
            change: change.clone(),
        };
        let change = Change::Amended(&record, &change);
        match self
            .pass
            .task
            .write(bucket, &self.found.key, None, op, change)
            .await?
        {
            Ok(_) => Ok(()),
            Err(refusal @ Refusal::StaleVersion) => {
                Err(JobError::Retry(refusal.to_string()).into())
            }
            Err(refusal) => Err(failed(format!(
                "cannot change its tags or its lock: {refusal}"
            ))),
        }
    }
}
