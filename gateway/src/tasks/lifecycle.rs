//! The standing job that executes lifecycle rules.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::command::{KeyOp, Position, Refusal, Versioning};
use enfilade_meta::api::document::DocumentKey;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::{ListedUpload, PAGE_MAX, UploadsQuery};
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::work::ScannedVersion;
use enfilade_meta::bugs::Bug;
use enfilade_placement::{BucketId, Stamp};
use parking_lot::Mutex;

use crate::jobs::{self, DynHandler, Handler, JobError, JobSpec, TaskContext};
use crate::store::nas;
use crate::store::rules::day;
use crate::store::rules::lifecycle::action::Calendar;
use crate::store::rules::lifecycle::{Destination, KIND, Lifecycle};
use crate::store::{Change, Store};
use crate::tasks::reencode;
use crate::tasks::tiering::{self, Goal, Local};

/// After this many consecutive failures, a pass leaves a tier or class alone, so that the timeouts
/// of one that is down do not hold up expiration.
const FAILURES_MAX: u32 = 32;

/// The delay before a new configuration first acts. Each action reads the rules again, so one that
/// a client replaces at once has no effect.
const SETTLING: Duration = Duration::from_secs(1);

/// The handler of [`JobSpec::Lifecycle`].
pub(crate) fn handler(spec: &JobSpec) -> Option<Box<dyn DynHandler>> {
    (*spec == JobSpec::Lifecycle).then(|| Box::new(LifecycleJob) as _)
}

struct LifecycleJob;

impl Handler for LifecycleJob {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let store = task.store();
        let root = store.view.wait_fresh().await?;
        let (mut rules, mut prefixes) = (HashMap::new(), Vec::new());
        let buckets = || root.buckets.values().filter(|bucket| task.covers(bucket));
        for bucket in buckets() {
            match rules_of(store, bucket) {
                Ok(Some(lifecycle)) => {
                    let own = lifecycle.prefixes();
                    prefixes.extend(own.map(|prefix| (bucket.clone(), prefix.to_owned())));
                    rules.insert(bucket.id, lifecycle);
                }
                Ok(None) => {}
                Err(error) => task.count_failure(&bucket.name, &error.to_string()),
            }
        }
        if rules.is_empty() {
            return Ok(());
        }
        let documents = store.view.documents();
        let mut stored = rules
            .keys()
            .filter_map(|id| documents.get(&DocumentKey::bucket(*id, KIND)));
        if stored.any(|document| task.is_new(document.revision)) {
            store.env.clock.sleep(SETTLING).await;
        }
        let pass = Pass {
            task,
            rules,
            calendar: Calendar {
                now_ms: task.agreed_ms().await?,
                day_ms: day_ms(store),
            },
            began: store.env.clock.now(),
            failures: Mutex::default(),
        };
        let select = |bucket: &Bucket, version: &ScannedVersion| pass.select(bucket, version);
        let visit = |bucket, version, ()| pass.visit(bucket, version);
        task.scan(prefixes, select, visit).await?;
        for bucket in buckets().filter(|_| !task.is_slice()) {
            pass.abort_uploads(bucket).await?;
        }
        Ok(())
    }
}

/// A bucket's configuration; `None` while its versions are still being imported.
fn rules_of(store: &Store, bucket: &Bucket) -> Result<Option<Arc<Lifecycle>>, JobError> {
    if jobs::read_only::applies(&store.view.documents(), bucket) {
        return Ok(None);
    }
    let text = "the lifecycle configuration is unreadable; store it again";
    (store.config(bucket)).map_err(|_| JobError::Failed(text.to_owned()))
}

fn day_ms(store: &Store) -> u64 {
    day(&store.view.documents()).as_millis() as u64
}

/// One run over a partition.
struct Pass<'a> {
    task: &'a TaskContext,
    /// The configurations when it began. They only select; each action reads them again.
    rules: HashMap<BucketId, Arc<Lifecycle>>,
    /// The agreed time when it began.
    calendar: Calendar,
    /// The monotonic time when it began.
    began: Duration,
    /// The consecutive failures of transitions, by the name of their destination.
    failures: Mutex<HashMap<String, u32>>,
}

impl Pass<'_> {
    fn select(&self, bucket: &Bucket, version: &ScannedVersion) -> Option<()> {
        let actions = self.rules.get(&bucket.id)?.actions(version, self.calendar);
        let moves = |class| {
            let destination = Destination::named(self.task.store(), bucket, class);
            (destination.ok()).is_none_or(|destination| destination.awaits(&version.record))
        };
        (actions.expire.is_some() || actions.transition.is_some_and(moves)).then_some(())
    }

    /// The bucket's rules and the day as they are now, so that a removed rule stops within the
    /// view's lease.
    async fn current(
        &self,
        bucket: &Bucket,
    ) -> Result<Option<(Arc<Lifecycle>, Calendar)>, JobError> {
        let store = self.task.store();
        self.task.pace(0).await;
        store.view.wait_fresh().await?;
        let calendar = Calendar {
            day_ms: day_ms(store),
            ..self.calendar
        };
        Ok(rules_of(store, bucket)?.map(|rules| (rules, calendar)))
    }

    /// The checked time, carried forward so that a jump of the wall clock cannot end a retention.
    fn now_ms(&self) -> u64 {
        let now = self.task.store().env.clock.now();
        self.calendar.now_ms + now.saturating_sub(self.began).as_millis() as u64
    }

    async fn visit(&self, bucket: Bucket, version: ScannedVersion) -> Result<(), JobError> {
        let Some((rules, calendar)) = self.current(&bucket).await? else {
            return Ok(());
        };
        let actions = rules.actions(&version, calendar);
        if let Some(position) = actions.expire
            && !self.expire(&bucket, &version, position).await?
        {
            return Ok(());
        }
        match actions.transition {
            Some(class) => {
                self.transition(&bucket, &version.key, version.record, class)
                    .await
            }
            None => Ok(()),
        }
    }

    /// Expires a version. Returns whether it is spared for now, and thus may still be transitioned.
    async fn expire(
        &self,
        bucket: &Bucket,
        version: &ScannedVersion,
        position: Position,
    ) -> Result<bool, JobError> {
        let task = self.task;
        let record = &version.record;
        let at_ms = match record.attributes.lock.retain_until {
            Some((end_ms, _)) if Bug::RetentionEndIsNow.is_on() => end_ms,
            _ => self.now_ms(),
        };
        if nas::is_attached(&task.store().view.documents(), bucket.id) {
            task.skip("in the bucket of a NAS volume, so not expired");
            return Ok(true);
        }
        if self.has_lost_successor(bucket, version).await? {
            task.skip("a recovery lost the time at which the version became noncurrent");
            return Ok(true);
        }
        let marks = position == Position::Current && bucket.versioning != Versioning::Off;
        let lock = &record.attributes.lock;
        let is_locked = lock.legal_hold || lock.retain_until.is_some_and(|(end, _)| end > at_ms);
        // The state machine decides. This check only saves a refused command in every pass.
        let outcome = if is_locked && !marks {
            Err(Refusal::Locked)
        } else {
            let op = KeyOp::Expire {
                stamp: record.stamp,
                revision: record.revision(),
                at_ms,
                position,
            };
            task.write(bucket, &version.key, None, op, Change::Expired(position))
                .await?
        };
        match outcome {
            Ok(_) => self.count(record.len),
            Err(Refusal::Locked) => {
                task.skip("under retention or a legal hold, so not expired");
                return Ok(true);
            }
            Err(Refusal::ReplicationPending) => {
                task.skip("not replicated yet, so not expired");
                return Ok(true);
            }
            Err(Refusal::StaleVersion | Refusal::BucketFenced) => {}
            Err(refusal) => return Err(JobError::Failed(format!("cannot expire: {refusal}"))),
        }
        Ok(false)
    }

    /// Whether a recovery has covered the version with a placeholder. The placeholder has the next
    /// stamp and the version's own time, so it does not tell when the version became noncurrent.
    async fn has_lost_successor(
        &self,
        bucket: &Bucket,
        version: &ScannedVersion,
    ) -> Result<bool, JobError> {
        if version.superseded_ms != Some(version.record.modified_ms) {
            return Ok(false);
        }
        let at = ObjectKey::new(bucket.id, version.key.as_str());
        let next = Stamp::new(version.record.stamp.get() + 1);
        let metadata = &self.task.store().metadata;
        let found = metadata.object(&at, Some(next.into())).await?;
        Ok(found.is_some_and(|found| found.record.extensions().is_placeholder()))
    }

    async fn transition(
        &self,
        bucket: &Bucket,
        key: &str,
        record: ObjectRecord,
        class: &str,
    ) -> Result<(), JobError> {
        let (task, store) = (self.task, self.task.store());
        let destination = Destination::named(store, bucket, class)
            .map_err(|cause| JobError::Failed(format!("cannot transition: {cause}")))?;
        if !destination.awaits(&record) {
            return Ok(());
        }
        let len = record.len;
        let failures = self.failures.lock().get(class).copied();
        if failures.is_some_and(|count| count >= FAILURES_MAX) {
            task.skip(format!(
                "transitions to {class} keep failing; the next pass tries again"
            ));
            return Ok(());
        }
        let result = match destination {
            Destination::Tier(tier) => {
                if let Some(reason) = tiering::rules::read_only(store, tier) {
                    task.skip(reason);
                    return Ok(());
                }
                let goal = Goal {
                    copies: vec![tier],
                    local: Local::Drop { class: tier },
                };
                tiering::place_publishing(task, bucket, key, record, &goal, Some(class)).await
            }
            Destination::Class(_) if tiering::rules::decides_class(store, bucket, key)? => {
                Ok(false)
            }
            Destination::Class(to) => {
                reencode::move_to_class(task, bucket, key, record, &to, Some(class)).await
            }
        };
        match &result {
            Ok(true) => {
                self.failures.lock().remove(class);
                self.count(len);
            }
            Ok(false) => task.skip(format!(
                "not moved to {class}: kept in place by a pin, a tiering rule or a lock, or \
                 changed meanwhile"
            )),
            Err(JobError::Retry(_)) => {
                *self.failures.lock().entry(class.to_owned()).or_default() += 1;
            }
            Err(_) => {}
        }
        result.map(drop)
    }

    /// Aborts the due uploads among the partition's keys of a bucket.
    async fn abort_uploads(&self, bucket: &Bucket) -> Result<(), JobError> {
        let (task, rules) = (self.task, self.rules.get(&bucket.id));
        let Some(rules) = rules.filter(|rules| rules.upload_rules().next().is_some()) else {
            return Ok(());
        };
        let mut after = task.key_before(bucket).map(|key| (key, None));
        loop {
            let query = UploadsQuery {
                after,
                limit: PAGE_MAX,
                ..UploadsQuery::default()
            };
            let page = task.store().metadata.uploads(bucket.id, query).await?;
            for upload in page.uploads {
                let row = ObjectKey::new(bucket.id, &*upload.key).row_prefix();
                match task.locate(&row) {
                    Ordering::Greater => return Ok(()),
                    Ordering::Equal if rules.aborts(&upload, self.calendar) => {
                        self.abort(bucket, &upload).await?;
                    }
                    _ => {}
                }
            }
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    async fn abort(&self, bucket: &Bucket, upload: &ListedUpload) -> Result<(), JobError> {
        let current = self.current(bucket).await?;
        if current.is_some_and(|(rules, calendar)| rules.aborts(upload, calendar)) {
            let op = KeyOp::AbortUpload {
                upload: upload.upload,
            };
            // A refusal means that the upload was completed or aborted meanwhile.
            if self
                .task
                .write(bucket, &upload.key, None, op, Change::Internal)
                .await?
                .is_ok()
            {
                self.count(0);
            }
        } else {
            tracing::trace!(target: "guard", "an upload is kept after its rule has changed");
        }
        Ok(())
    }

    fn count(&self, bytes: u64) {
        self.task.progress(|progress| {
            progress.objects += 1;
            progress.bytes += bytes;
        });
    }
}
