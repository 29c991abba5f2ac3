//! Returns the keys of a versioned bucket to their state at an earlier time.
//!
//! A rollback destroys no data: it adds a copy of the earlier version or a delete marker, or
//! removes delete markers. Each step follows from the key's history alone, so a repeated visit
//! finds the key done. A write that a client makes meanwhile wins.

mod copy;

use enfilade_meta::api::command::{Conditions, ETags, KeyOp, Refusal, Versioning};
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::{FetchedObject, VersionsQuery};
use enfilade_meta::api::record::{ObjectRecord, VersionKind};
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::work::ScannedVersion;
use enfilade_placement::{BucketId, Stamp};

use crate::jobs::{self, DynHandler, Handler, JobError, JobSpec, TaskContext};
use crate::store::rules::day;
use crate::store::rules::lifecycle::Lifecycle;
use crate::store::rules::replication::{Rule, Rules};
use crate::store::text::tags::Tags;
use crate::store::{Change, Write, nas, replication};

/// The versions in one page of a key's history. Most keys have few, and a page includes other keys.
const PAGE_LEN: u32 = 16;

/// With more delete markers above it than this, the earlier version is copied.
const MARKERS_MAX: usize = 1000;

const WRITTEN_SINCE: &str = "written after the rollback began, and left as it is";

/// The handler of [`JobSpec::Rollback`].
pub(crate) fn handler(spec: &JobSpec) -> Option<Box<dyn DynHandler>> {
    let JobSpec::Rollback {
        bucket,
        prefix,
        to_ms,
        began_ms,
        dry_run,
    } = spec.clone()
    else {
        return None;
    };
    Some(Box::new(Rollback {
        bucket,
        prefix,
        to_ms,
        began_ms,
        dry_run,
    }))
}

/// The reason that a prefix cannot be returned to the Unix time `to_ms`, with the alternatives.
pub fn obstacle(
    documents: &Documents,
    (bucket, prefix): (&Bucket, &str),
    to_ms: u64,
    now_ms: u64,
) -> Option<String> {
    if nas::is_attached(documents, bucket.id) {
        let text = "it holds the files of a NAS volume; use `enfilade nas restore`";
        return Some(text.to_owned());
    }
    let text = match bucket.versioning {
        Versioning::Off => {
            "it keeps no versions. Copy the objects from a replica, or stop the cluster at once \
             and run `enfilade meta restore --latest --until TIME`, which sets all buckets back; \
             `enfilade status` shows how far. Enable versioning for the next time"
        }
        Versioning::Suspended => "its versioning is suspended; enable it first",
        Versioning::Enabled if jobs::read_only::applies(documents, bucket) => {
            "it is read-only until its import or recovery has finished"
        }
        Versioning::Enabled if to_ms > now_ms => "that time is in the future; give it in UTC",
        Versioning::Enabled => return expiry(documents, bucket.id, prefix, now_ms - to_ms),
    };
    Some(text.to_owned())
}

/// An expired version leaves no trace, so its key would seem not to have existed.
fn expiry(documents: &Documents, bucket: BucketId, prefix: &str, age_ms: u64) -> Option<String> {
    let rules = match documents.read_of::<Lifecycle>(bucket) {
        Ok(lifecycle) => lifecycle?.rules,
        Err(error) => return Some(error.to_string()),
    };
    let applying = rules.iter().filter(|rule| {
        let own = rule.filter.prefix();
        rule.enabled && (own.starts_with(prefix) || prefix.starts_with(own))
    });
    let days = applying.filter_map(|rule| Some(rule.noncurrent_expiration.as_ref()?.days));
    let days = days.min()?;
    (u128::from(age_ms) > u128::from(days) * day(documents).as_millis()).then(|| {
        format!(
            "a lifecycle rule expires noncurrent versions after {days} d, so those of that time \
             may be gone; choose a later time, or another prefix"
        )
    })
}

struct Rollback {
    bucket: BucketId,
    prefix: String,
    to_ms: u64,
    began_ms: u64,
    dry_run: bool,
}

impl Handler for Rollback {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let root = task.store().view.wait_fresh().await?;
        let bucket = root.buckets.values().find(|one| one.id == self.bucket);
        let deleted = || JobError::Failed("the bucket was deleted".to_owned());
        let bucket = bucket.ok_or_else(deleted)?.clone();
        let select = |_: &Bucket, version: &ScannedVersion| {
            (version.current && version.record.modified_ms > self.to_ms).then_some(())
        };
        let visit = |bucket: Bucket, version: ScannedVersion, ()| async move {
            let key = Key {
                task,
                bucket: &bucket,
                at: ObjectKey::new(bucket.id, version.key),
                newest: version.record,
            };
            // Boxed, because a scan holds many of these futures.
            Box::pin(self.visit(&key)).await
        };
        let prefixes = vec![(bucket, self.prefix.clone())];
        task.scan(prefixes, select, visit).await
    }
}

/// The state of a key at the requested time.
struct Past {
    /// The object that was current.
    object: Option<FetchedObject>,
    /// The later versions, newest first, if all of them are delete markers.
    markers: Option<Vec<Stamp>>,
}

impl Rollback {
    async fn visit(&self, key: &Key<'_>) -> Result<(), JobError> {
        let task = key.task;
        task.pace(0).await;
        let Past { object, markers } = key.past(self.to_ms).await?;
        let is_done = match &object {
            Some(found) => is_same(&found.record, &key.newest),
            None => key.newest.kind == VersionKind::DeleteMarker,
        };
        if is_done {
            return Ok(());
        }
        if key.newest.modified_ms > self.began_ms {
            task.skip(WRITTEN_SINCE);
            return Ok(());
        }
        // The job may have been paused for long.
        let age_ms = task.now_ms().saturating_sub(self.to_ms);
        if let Some(cause) = expiry(
            &task.store().view.documents(),
            self.bucket,
            &key.at.key,
            age_ms,
        ) {
            return Err(JobError::Failed(cause));
        }
        let mut bytes = 0;
        let outcome = match (object, markers) {
            (None, _) => {
                key.note_kept_replicas()?;
                self.unless_dry(key.delete(None)).await?
            }
            (Some(_), Some(markers)) if key.passes_removals()? => {
                self.unless_dry(key.uncover(markers)).await?
            }
            (Some(found), _) => {
                bytes = found.record.stored_len();
                if !found.record.is_local() {
                    key.note("some versions are downloaded from a tier, which may charge for it");
                }
                self.unless_dry(copy::write(key, found)).await?
            }
        };
        match outcome {
            Ok(()) => task.progress(|progress| {
                progress.objects += 1;
                progress.bytes += bytes;
            }),
            Err(Refusal::PreconditionFailed) => task.skip(WRITTEN_SINCE),
            Err(Refusal::Locked) => {
                let text = "versioning was suspended; enable it, and roll back again";
                return Err(JobError::Failed(text.to_owned()));
            }
            Err(refusal @ Refusal::BucketFenced) => {
                return Err(JobError::Failed(refusal.to_string()));
            }
            Err(refusal) => return Err(JobError::Retry(refusal.to_string())),
        }
        Ok(())
    }

    async fn unless_dry(&self, step: impl Future<Output = Step>) -> Step {
        match self.dry_run {
            true => Ok(Ok(())),
            false => Box::pin(step).await,
        }
    }
}

/// Whether clients see the same object in two versions. Tags have no history, and do not count.
fn is_same(one: &ObjectRecord, other: &ObjectRecord) -> bool {
    (one.kind, one.len, &one.etag) == (other.kind, other.len, &other.etag)
        && one.checksum == other.checksum
        && one.attributes.headers == other.attributes.headers
        && one.attributes.metadata == other.attributes.metadata
        && one.extensions().encryption() == other.extensions().encryption()
        && one.extensions().acl() == other.extensions().acl()
}

/// The result of a change to a key.
type Step = Result<Result<(), Refusal>, JobError>;

/// A key that has changed since the requested time.
struct Key<'a> {
    task: &'a TaskContext,
    bucket: &'a Bucket,
    at: ObjectKey,
    /// Its newest version at the scan.
    newest: ObjectRecord,
}

impl Key<'_> {
    async fn past(&self, to_ms: u64) -> Result<Past, JobError> {
        let metadata = &self.task.store().metadata;
        let mut past = Past {
            object: None,
            markers: Some(Vec::new()),
        };
        let mut after = None;
        loop {
            let query = VersionsQuery {
                prefix: self.at.key.clone(),
                delimiter: None,
                after,
                limit: PAGE_LEN,
            };
            let page = metadata.versions(self.bucket.id, query).await?;
            for version in &page.versions {
                let stamp = version.object.stamp;
                let is_marker = version.kind == VersionKind::DeleteMarker;
                if version.object.key != self.at.key || stamp > self.newest.stamp {
                    continue;
                }
                if version.object.modified_ms > to_ms {
                    (past.markers).take_if(|markers| !is_marker || markers.len() == MARKERS_MAX);
                    past.markers.iter_mut().for_each(|all| all.push(stamp));
                    continue;
                }
                if !is_marker {
                    let found = metadata.object(&self.at, Some(stamp.into())).await?;
                    let gone = || JobError::Failed("its earlier version was deleted".to_owned());
                    past.object = Some(found.ok_or_else(gone)?);
                }
                return Ok(past);
            }
            after = page.next.filter(|(key, _)| *key == self.at.key);
            if after.is_none() {
                return Ok(past);
            }
        }
    }

    /// The conditions under which the key still shows what the scan saw.
    fn unchanged(&self) -> Conditions {
        Conditions {
            if_match: Some(ETags::Newest(self.newest.stamp)),
            if_none_match: None,
        }
    }

    /// A write that cannot replace a `null` version.
    fn write<'w>(&'w self, op: KeyOp, change: Change<'w>) -> Write<'w> {
        Write {
            needs_versioning: true,
            ..Write::new(self.bucket, &self.at.key, op, change)
        }
    }

    /// Removes a delete marker, or adds one.
    async fn delete(&self, marker: Option<Stamp>) -> Step {
        let version = marker.map(Into::into);
        let at = (self.bucket, self.at.key.as_str());
        let deletion = replication::deletion(self.task.store(), at, version, None).await?;
        let op = KeyOp::Delete {
            version,
            conditions: self.unchanged(),
            modified_ms: self.task.now_ms(),
        };
        let change = Change::Deleted {
            is_named: marker.is_some(),
            deletion: &deletion,
            bypassed: None,
        };
        Ok(self.task.commit(self.write(op, change)).await?.map(drop))
    }

    /// Removes delete markers. The newest goes last, so an interrupted visit is repeated.
    async fn uncover(&self, markers: Vec<Stamp>) -> Step {
        for marker in markers.into_iter().rev() {
            if let refused @ Err(_) = self.delete(Some(marker)).await? {
                return Ok(refused);
            }
        }
        Ok(Ok(()))
    }

    /// The replicas that have a rule for the key, unless `passes` accepts that for delete markers.
    fn replicas_without(
        &self,
        passes: impl Fn(Option<&Rule>) -> bool,
    ) -> Result<Vec<String>, JobError> {
        let Some(rules) = self.task.store().config::<Rules>(self.bucket)? else {
            return Ok(Vec::new());
        };
        let mut remotes = rules.remotes();
        remotes.retain(|remote| {
            rules.covering(remote, &self.at.key).next().is_some()
                && !passes(rules.find(remote, &self.at.key, &Tags::new()))
        });
        Ok(remotes.into_iter().map(str::to_owned).collect())
    }

    /// Whether every replica would follow the removal of a delete marker.
    fn passes_removals(&self) -> Result<bool, JobError> {
        let passes = |rule: Option<&Rule>| rule.is_some_and(|rule| rule.permanent_deletes);
        Ok(self.replicas_without(passes)?.is_empty())
    }

    fn note_kept_replicas(&self) -> Result<(), JobError> {
        let passes = |rule: Option<&Rule>| rule.is_some_and(|rule| rule.delete_markers);
        for remote in self.replicas_without(passes)? {
            self.note(&format!(
                "replica {remote} will differ: it keeps the keys that were created since, because \
                 its rule does not replicate delete markers"
            ));
        }
        Ok(())
    }

    fn note(&self, text: &str) {
        self.task.progress(|progress| progress.note(text));
    }
}
