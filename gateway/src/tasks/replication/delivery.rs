//! Brings one key at one destination up to date.
//!
//! S3 makes the last upload a key's current version, so a version is sent only while the
//! destination has no later write. The exception is a later write from this bucket, which is queued
//! again before the older version covers it.

use std::collections::BTreeMap;

use enfilade_meta::api::command::Refusal;
use enfilade_meta::api::extension::ReplicaOrigin;
use enfilade_meta::api::query::FetchedObject;
use enfilade_meta::api::record::{ObjectRecord, VersionKind};
use enfilade_meta::api::residency::ReplicationState;
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::work::VersionSummary;
use enfilade_placement::Stamp;
use http::HeaderMap;

use super::destination::{Current, Destination, Replica};
use super::local::LocalKey;
use super::queue::refused;
use super::refusal::{RETURNED, SUPERSEDED, WOULD_ERASE};
use super::{rule_for, state_of, upload};
use crate::jobs::{JobError, TaskContext};
use crate::store::AMENDMENTS_MAX;
use crate::store::remotes::Remote;
use crate::store::replication::{Intent, Removal, origin};
use crate::store::rules::replication::{Rule, Rules};

/// The reason for skipping a change whose rule was removed while it waited.
pub(super) const NO_RULE: &str = "no rule asks for the change any longer";

const STRONGER_LOCK: &str =
    "the destination has a stronger lock, which replication never weakens; change it there";

const OWN_DESTINATION: &str = "a bucket cannot be replicated into itself; choose another remote";

/// The delivery of one message.
pub(super) struct Delivery<'a> {
    pub(super) local: LocalKey<'a>,
    pub(super) remote: &'a Remote,
    pub(super) rules: &'a Rules,
    pub(super) destination: Destination<'a>,
    pub(super) source: String,
}

fn is_replica(record: &ObjectRecord) -> bool {
    record.extensions().replica().is_some()
}

/// Whether a refusal only shows that the version is not needed. A client's write that loses a
/// conflict fails instead, until a backfill has reported it.
fn is_moot(cause: &str, record: &ObjectRecord, intent: Intent) -> bool {
    match cause {
        SUPERSEDED => intent != Intent::Written || is_replica(record),
        RETURNED => is_replica(record) && intent != Intent::Recheck,
        WOULD_ERASE => true,
        _ => false,
    }
}

impl<'a> Delivery<'a> {
    pub(super) fn new(
        task: &'a TaskContext,
        bucket: &'a Bucket,
        key: &'a str,
        remote: &'a Remote,
        rules: &'a Rules,
        destination: Destination<'a>,
    ) -> Self {
        Self {
            local: LocalKey { task, bucket, key },
            remote,
            rules,
            destination,
            source: origin::source(task.store(), bucket.id),
        }
    }

    pub(super) async fn run(
        &mut self,
        intent: Intent,
        version: &VersionSummary,
        removal: Option<Removal>,
    ) -> Result<(), JobError> {
        match intent {
            Intent::VersionDeleted | Intent::KeyDeleted if version.removed => {
                self.delete(intent, version, removal).await
            }
            // Versioning was enabled during the request, which then wrote a marker.
            Intent::VersionDeleted | Intent::KeyDeleted => {
                self.sync(version.stamp, Intent::Written).await
            }
            Intent::Written | Intent::Compare | Intent::Verify => {
                self.sync(version.stamp, intent).await
            }
            Intent::Backfill | Intent::Recheck => self.sync_history(intent, version.stamp).await,
        }
    }

    fn rule(&self, record: &ObjectRecord) -> Option<&'a Rule> {
        rule_for(self.rules, self.remote, self.local.key, record)
    }

    fn state(&self, record: &ObjectRecord) -> Option<ReplicationState> {
        state_of(record, self.remote.id)
    }

    fn is_pending(&self, record: &ObjectRecord) -> bool {
        self.state(record) == Some(ReplicationState::Pending)
    }

    /// Replicates the versions of the key, oldest first.
    async fn sync_history(&mut self, intent: Intent, named: Stamp) -> Result<(), JobError> {
        let found = self.local.load(Some(named)).await?;
        let is_done = found.is_some_and(|found| !self.is_pending(&found.record));
        if intent == Intent::Backfill && is_done {
            return Ok(());
        }
        // A replica that its source sent again belongs where its last copy is.
        let (mut places, mut order) = (BTreeMap::new(), Vec::new());
        for stamp in self.local.history().await? {
            if let Some(found) = self.local.load(Some(stamp)).await? {
                let write = origin::to_text(&origin::of(&self.source, &found.record));
                order.push((*places.entry(write).or_insert(stamp), stamp));
            }
        }
        order.sort_unstable();
        let mut result = Ok(());
        for (_, stamp) in order {
            match self.sync(stamp, intent).await {
                Ok(()) => {}
                Err(failure @ JobError::Failed(_)) => {
                    if let Err(JobError::Failed(cause)) =
                        std::mem::replace(&mut result, Err(failure))
                    {
                        let LocalKey { task, bucket, key } = self.local;
                        task.count_failure(&format!("{}/{key}", bucket.name), &cause);
                    }
                }
                Err(error) => return Err(error),
            }
        }
        result
    }

    /// Replicates one version if it is due, and records the outcome.
    async fn sync(&mut self, stamp: Stamp, intent: Intent) -> Result<(), JobError> {
        for _ in 0..AMENDMENTS_MAX {
            let Some(found) = self.local.load(Some(stamp)).await? else {
                return Ok(());
            };
            let record = found.record.clone();
            let (rule, state) = (self.rule(&record), self.state(&record));
            let is_due = match intent {
                _ if self.is_pending(&record) => true,
                Intent::Backfill => rule.is_some() && state != Some(ReplicationState::Completed),
                Intent::Recheck => rule.is_some(),
                // An earlier message may have completed the version, and spared undated tags.
                Intent::Compare => rule.is_some() && state == Some(ReplicationState::Completed),
                _ => false,
            };
            if !is_due {
                return Ok(());
            }
            let result = match rule {
                Some(rule) => self.transfer(found, rule, intent).await,
                None => Ok(()),
            };
            let (state, skip) = match &result {
                Ok(()) if rule.is_some() => (Some(ReplicationState::Completed), None),
                Ok(()) => (None, (intent != Intent::Recheck).then_some(NO_RULE)),
                Err(JobError::Failed(cause)) if is_moot(cause, &record, intent) => {
                    (None, Some(cause.as_str()))
                }
                Err(JobError::Failed(cause)) => {
                    if cause != SUPERSEDED {
                        // This version cannot make up for an older one that covered another.
                        self.send_newest_again(Some(stamp)).await?;
                    }
                    (Some(ReplicationState::Failed), None)
                }
                Err(_) => return result,
            };
            let is_unchanged = |now: &ObjectRecord| {
                (&now.attributes, now.modified_ms) == (&record.attributes, record.modified_ms)
            };
            let state = (self.remote.id, state);
            if (self.local.set_state(&record, state, None, is_unchanged)).await? {
                let Some(reason) = skip else {
                    return result;
                };
                self.local.task.skip(reason);
                return Ok(());
            }
        }
        Err(refused(Refusal::StaleVersion))
    }

    async fn transfer(
        &mut self,
        found: FetchedObject,
        rule: &Rule,
        intent: Intent,
    ) -> Result<(), JobError> {
        let record = &found.record;
        let origin = origin::of(&self.source, record);
        let current = self.current(&origin).await?;
        let current = current.as_ref();
        if let Some(write) = current.and_then(|current| current.write.as_ref())
            && write.origin.as_ref() == Some(&origin)
        {
            return self.update(write, record, intent).await;
        }
        let is_marker = record.kind == VersionKind::DeleteMarker;
        if is_marker && current.is_none_or(|current| current.top.is_marker) {
            return Ok(());
        }
        let is_behind = current.is_some_and(|current| current.is_later_than(&origin));
        let newer = match intent != Intent::Written || is_behind {
            true => self
                .newest(None)
                .await?
                .filter(|top| top.stamp > record.stamp),
            false => None,
        };
        let newer = newer.filter(|top| origin::of(&self.source, top) != origin);
        if !is_marker && (is_behind || newer.is_some()) {
            if !self.destination.keeps_versions().await? && newer.is_some() {
                return Ok(());
            }
            if self.update_noncurrent(record, intent).await? {
                return Ok(());
            }
        }
        if let Some(current) = current {
            self.check_rival(current)?;
        }
        let next = newer.as_ref().map(|top| origin::of(&self.source, top));
        let stored = current.and_then(Current::origin);
        let is_restored = (next.as_ref().zip(stored)).is_some_and(|(n, s)| origin::restores(n, s));
        // Only this bucket's own version is certain to be accepted again.
        let next = next.filter(|_| newer.as_ref().is_some_and(|top| !is_replica(top)));
        match (is_behind, is_marker) {
            // The marker would hide a later version, and has no data to lose.
            (true, true) if newer.is_some() => return Ok(()),
            (true, _) if !is_restored || next.is_none() => {
                return Err(JobError::Failed(SUPERSEDED.to_owned()));
            }
            _ => {}
        }
        if let Some(current) = current.filter(|_| is_marker && !rule.permanent_deletes)
            && !self.destination.survives_delete(&current.top).await?
        {
            tracing::trace!(target: "guard", "a replica without versioning is kept");
            return Err(JobError::Failed(WOULD_ERASE.to_owned()));
        }
        let marks = origin::marks_of(record, &origin, next.as_ref(), intent);
        self.send_again(newer.as_ref()).await?;
        self.write(found, rule, current.map(|current| &current.top), marks)
            .await
    }

    /// Makes a version the current one, unless `seen` no longer is.
    async fn write(
        &self,
        found: FetchedObject,
        rule: &Rule,
        seen: Option<&Replica>,
        marks: HeaderMap,
    ) -> Result<(), JobError> {
        let (task, origin) = (self.local.task, origin::of(&self.source, &found.record));
        if found.record.kind == VersionKind::Object {
            let headers = upload::headers(&found.record, rule, &origin, task.now_ms())?;
            upload::send(
                &self.local,
                &self.destination,
                found,
                headers,
                (seen, marks),
            )
            .await?;
        } else if let Some(seen) = seen {
            self.destination.delete(seen, None, marks).await?;
            task.progress(|progress| progress.objects += 1);
        }
        // Another cluster may be a peer, a predecessor, or an unrelated source.
        if let Some(other) = seen
            .filter(|seen| !seen.is_original)
            .and_then(|s| s.origin.as_ref())
            && ![&self.source, &origin.cluster].contains(&&other.cluster)
        {
            let (name, other) = (&self.local.bucket.name, &other.cluster);
            task.progress(|progress| {
                progress.note_latest(format!("{name} has replaced older replicas from {other}"));
            });
        }
        Ok(())
    }

    /// The destination's current state, dated well enough for a comparison with `origin`.
    pub(super) async fn current(
        &self,
        origin: &ReplicaOrigin,
    ) -> Result<Option<Current>, JobError> {
        let mut current = self.destination.current(origin.modified_ms).await?;
        let Some(write) = current.as_mut().and_then(|current| current.write.as_mut()) else {
            return Ok(current);
        };
        if write.is_original && write.rank().cluster == self.source {
            return Err(JobError::Failed(OWN_DESTINATION.to_owned()));
        }
        if write.origin.is_none() && write.is_crowded {
            for stamp in self.local.history().await? {
                if let Some(FetchedObject { record, .. }) = self.local.load(Some(stamp)).await?
                    && self.state(&record).is_some()
                    && write.etag.as_ref() == Some(&record.etag)
                {
                    write.origin = Some(origin::of(&self.source, &record));
                }
            }
        }
        Ok(current)
    }

    async fn update(
        &self,
        replica: &Replica,
        record: &ObjectRecord,
        intent: Intent,
    ) -> Result<(), JobError> {
        if record.kind == VersionKind::DeleteMarker {
            return Ok(());
        }
        let origin = origin::of(&self.source, record);
        let marks = origin::marks_of(record, &origin, None, Intent::Recheck);
        (self.update_tags(replica, record, intent, marks.clone())).await?;
        if matches!(intent, Intent::Verify | Intent::Recheck)
            && replica.has_stronger_lock(record, self.local.task.now_ms())
        {
            self.local.task.skip(STRONGER_LOCK);
        }
        self.destination.update_lock(replica, record, &marks).await
    }

    /// Updates the replicas of a version below the current one. Returns whether there are any.
    async fn update_noncurrent(
        &mut self,
        record: &ObjectRecord,
        intent: Intent,
    ) -> Result<bool, JobError> {
        let origin = origin::of(&self.source, record);
        let replicas = self.destination.replicas(|one| *one == origin).await?;
        for replica in &replicas {
            self.update(replica, record, intent).await?;
        }
        Ok(!replicas.is_empty())
    }

    /// The newest version that the destination can have, or that came from elsewhere.
    async fn newest(&self, except: Option<Stamp>) -> Result<Option<ObjectRecord>, JobError> {
        let counts = |FetchedObject { record, .. }: &FetchedObject| {
            (self.rule(record).is_some() || is_replica(record))
                && self.state(record) != Some(ReplicationState::Failed)
                && Some(record.stamp) != except
        };
        if let Some(current) = self.local.load(None).await?.filter(counts) {
            return Ok(Some(current.record));
        }
        for stamp in self.local.history().await? {
            if let Some(found) = self.local.load(Some(stamp)).await?.filter(counts) {
                return Ok(Some(found.record));
            }
        }
        Ok(None)
    }

    fn was_sent(&self, record: &ObjectRecord) -> bool {
        self.state(record).is_some()
    }

    /// Ensures that a later message makes `newest` the current version at the destination.
    async fn send_again(&self, newest: Option<&ObjectRecord>) -> Result<(), JobError> {
        let is_idle = |record: &&ObjectRecord| {
            self.rule(record).is_some()
                && !self.is_pending(record)
                && (!is_replica(record) || self.was_sent(record))
        };
        let Some(record) = newest.filter(is_idle) else {
            return Ok(());
        };
        let intent = match is_replica(record) {
            true => Intent::Backfill,
            false => Intent::Verify,
        };
        self.local.enqueue(record, self.remote.id, intent).await
    }

    /// As [`Self::send_again`], for the newest version if it was sent before.
    pub(super) async fn send_newest_again(&self, except: Option<Stamp>) -> Result<(), JobError> {
        let newest = self.newest(except).await?;
        self.send_again(newest.filter(|one| self.was_sent(one)).as_ref())
            .await
    }
}
