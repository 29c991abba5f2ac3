//! Brings one key at one destination up to date.
//!
//! S3 makes the last upload a key's current version. An older version that is sent late therefore
//! covers the newest one, which is queued again before that upload starts.

use enfilade_cluster::api::command::{KeyOp, Refusal};
use enfilade_cluster::api::extension::{Amendment, ReplicaOrigin};
use enfilade_cluster::api::key::ObjectKey;
use enfilade_cluster::api::query::{FetchedObject, VersionsQuery};
use enfilade_cluster::api::record::{ObjectRecord, VersionKind};
use enfilade_cluster::api::residency::{RemoteId, ReplicationState};
use enfilade_cluster::api::root::Bucket;
use enfilade_cluster::api::work::{Message, VersionSummary};
use enfilade_placement::Stamp;

use super::destination::{Destination, Replica, marks};
use super::queue::refused;
use super::{Intent, Rule, Rules, origin, rule_for, state_of, upload};
use crate::jobs::{JobError, TaskContext};
use crate::notification;
use crate::remotes::Remote;
use crate::s3::backend::AMENDMENTS_MAX;
use crate::s3::tagging::Tags;

/// The versions in one page of a key's history. Most keys have few, and a page includes other keys.
const PAGE_LEN: u32 = 64;

/// A key whose replication state a task changes.
pub(super) struct LocalKey<'a> {
    pub(super) task: &'a TaskContext,
    pub(super) bucket: &'a Bucket,
    pub(super) key: &'a str,
}

impl LocalKey<'_> {
    pub(super) fn at(&self) -> ObjectKey {
        ObjectKey::new(self.bucket.id, self.key)
    }

    /// A version, or the current one.
    async fn load(&self, stamp: Option<Stamp>) -> Result<Option<FetchedObject>, JobError> {
        let metadata = &self.task.backend().metadata;
        Ok(metadata.object(&self.at(), stamp.map(Into::into)).await?)
    }

    /// The stamps of all versions, newest first.
    async fn history(&self) -> Result<Vec<Stamp>, JobError> {
        let (mut stamps, mut after) = (Vec::new(), None);
        loop {
            let query = VersionsQuery {
                prefix: self.key.to_owned(),
                delimiter: None,
                after,
                limit: PAGE_LEN,
            };
            let metadata = &self.task.backend().metadata;
            let page = metadata.versions(self.bucket.id, query).await?;
            let listed = page.versions.iter().map(|version| &version.object);
            stamps.extend(
                listed
                    .filter(|one| one.key == self.key)
                    .map(|one| one.stamp),
            );
            after = page.next.filter(|(key, _)| key == self.key);
            if after.is_none() {
                return Ok(stamps);
            }
        }
    }

    /// Sets a version's state for a remote and publishes `messages`. Returns false, having changed
    /// nothing, if the version has changed so that `holds` no longer does.
    pub(super) async fn set_state(
        &self,
        record: &ObjectRecord,
        (remote, state): (RemoteId, Option<ReplicationState>),
        messages: Vec<Message>,
        holds: impl Fn(&ObjectRecord) -> bool + Send + Sync,
    ) -> Result<bool, JobError> {
        let (stamp, mut revision) = (record.stamp, record.revision());
        for _ in 0..AMENDMENTS_MAX {
            let op = KeyOp::Amend {
                stamp,
                revision,
                at_ms: self.task.now_ms(),
                change: Amendment::Replication { remote, state },
            };
            let op = op.publishing(messages.clone());
            match self.task.write(self.bucket, self.key, None, op).await? {
                Ok(_) => return Ok(true),
                Err(Refusal::StaleVersion) => {}
                Err(refusal) => return Err(refused(refusal)),
            }
            match self.load(Some(stamp)).await? {
                Some(found) if holds(&found.record) => revision = found.record.revision(),
                Some(_) => return Ok(false),
                None => return Ok(true),
            }
        }
        Err(refused(Refusal::StaleVersion))
    }

    /// Makes a version pending and queues a message for it.
    pub(super) async fn enqueue(
        &self,
        record: &ObjectRecord,
        remote: RemoteId,
        intent: Intent,
    ) -> Result<(), JobError> {
        let pending = (remote, Some(ReplicationState::Pending));
        let messages = vec![intent.message(remote)];
        let set = self.set_state(record, pending, messages, |_| true);
        set.await.map(drop)
    }
}

/// The delivery of one message.
pub(super) struct Delivery<'a> {
    local: LocalKey<'a>,
    remote: &'a Remote,
    rules: &'a Rules,
    destination: Destination<'a>,
    source: String,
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
            source: origin::source(task.backend(), bucket),
        }
    }

    pub(super) async fn run(
        &mut self,
        intent: Intent,
        version: &VersionSummary,
    ) -> Result<(), JobError> {
        match intent {
            Intent::VersionDeleted | Intent::KeyDeleted if version.removed => {
                self.delete(intent, version).await
            }
            // Versioning was enabled during the request, which then wrote a marker.
            Intent::VersionDeleted | Intent::KeyDeleted => {
                self.sync(version.stamp, Intent::Written).await
            }
            Intent::Written | Intent::Compare => self.sync(version.stamp, intent).await,
            Intent::Backfill | Intent::Recheck => self.sync_history(intent, version.stamp).await,
        }
    }

    fn rule(&self, record: &ObjectRecord) -> Option<&'a Rule> {
        rule_for(self.rules, self.remote, self.local.key, record)
    }

    fn is_pending(&self, record: &ObjectRecord) -> bool {
        state_of(record, self.remote.id) == Some(ReplicationState::Pending)
    }

    /// Replicates the versions of the key, oldest first.
    async fn sync_history(&mut self, intent: Intent, named: Stamp) -> Result<(), JobError> {
        let found = self.local.load(Some(named)).await?;
        let is_done = found.is_some_and(|found| !self.is_pending(&found.record));
        if intent == Intent::Backfill && is_done {
            return Ok(());
        }
        let mut result = Ok(());
        for stamp in self.local.history().await?.into_iter().rev() {
            match self.sync(stamp, intent).await {
                Ok(()) => {}
                Err(failure @ JobError::Failed(_)) => result = Err(failure),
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
            let (rule, state) = (self.rule(&record), state_of(&record, self.remote.id));
            let is_due = match intent {
                _ if self.is_pending(&record) => true,
                Intent::Backfill => rule.is_some() && state != Some(ReplicationState::Completed),
                Intent::Recheck => rule.is_some(),
                _ => false,
            };
            if !is_due {
                return Ok(());
            }
            let result = match rule {
                Some(rule) => self.transfer(found, rule, intent).await,
                None => Ok(()),
            };
            let (state, messages) = match &result {
                Ok(()) => (rule.map(|_| ReplicationState::Completed), Vec::new()),
                Err(JobError::Failed(_)) => (Some(ReplicationState::Failed), self.failure_events()),
                Err(_) => return result,
            };
            let is_unchanged = |now: &ObjectRecord| {
                (&now.attributes, now.modified_ms) == (&record.attributes, record.modified_ms)
            };
            let state = (self.remote.id, state);
            if (self.local.set_state(&record, state, messages, is_unchanged)).await? {
                return result;
            }
        }
        Err(refused(Refusal::StaleVersion))
    }

    fn failure_events(&self) -> Vec<Message> {
        let LocalKey { task, bucket, key } = self.local;
        let event = "Replication:OperationFailedReplication";
        notification::messages(task.backend(), bucket, key, event, None)
    }

    async fn transfer(
        &mut self,
        found: FetchedObject,
        rule: &Rule,
        intent: Intent,
    ) -> Result<(), JobError> {
        let (record, is_late) = (&found.record, intent != Intent::Written);
        let origin = origin::of(&self.source, record);
        let marks = marks(&origin, is_late);
        let head = self.destination.head(None).await?;
        let is_current = |head: &&Replica| head.origin.as_ref() == Some(&origin);
        if let Some(replica) = head.as_ref().filter(is_current) {
            return self.destination.update(replica, record, &marks).await;
        }
        let newer = match is_late {
            true => self.newest().await?.filter(|top| top.stamp > record.stamp),
            false => None,
        };
        if record.kind == VersionKind::DeleteMarker {
            // Markers cannot be identified at the destination, so a late one is only written
            // directly on top of an older version.
            let is_older = |below: &ReplicaOrigin| origin::precedes(below, &origin);
            let fits =
                |head: Replica| newer.is_none() || head.origin.as_ref().is_some_and(is_older);
            if head.is_some_and(fits) {
                self.send_again(newer.as_ref()).await?;
                self.destination.delete(None, marks).await?;
                self.local.task.progress(|progress| progress.objects += 1);
            }
            return Ok(());
        }
        if newer.is_some() {
            if !self.destination.keeps_versions().await? {
                return Ok(());
            }
            let replicas = self.destination.replicas(|one| *one == origin).await?;
            for replica in &replicas {
                self.destination.update(replica, record, &marks).await?;
            }
            if !replicas.is_empty() {
                return Ok(());
            }
        }
        let headers = upload::headers(record, rule, &origin, self.local.task.now_ms())?;
        self.send_again(newer.as_ref()).await?;
        upload::send(&self.local, &self.destination, found, headers, marks).await
    }

    /// The newest version that the destination should have, or that came from elsewhere.
    async fn newest(&self) -> Result<Option<ObjectRecord>, JobError> {
        let counts = |found: &FetchedObject| {
            self.rule(&found.record).is_some() || found.record.extensions().replica().is_some()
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

    /// Ensures that a later message makes `newest` the current version at the destination.
    async fn send_again(&self, newest: Option<&ObjectRecord>) -> Result<(), JobError> {
        match newest.filter(|record| self.rule(record).is_some() && !self.is_pending(record)) {
            Some(record) => (self.local.enqueue(record, self.remote.id, Intent::Compare)).await,
            None => Ok(()),
        }
    }

    /// Replicates a permanent delete. Only objects that came from this bucket are deleted.
    async fn delete(&mut self, intent: Intent, version: &VersionSummary) -> Result<(), JobError> {
        let rule = self
            .rules
            .find(&self.remote.name, self.local.key, &Tags::new());
        if !rule.is_some_and(|rule| rule.permanent_deletes) {
            return Ok(());
        }
        let origin = ReplicaOrigin {
            cluster: self.source.clone(),
            version: version.stamp.to_string(),
            modified_ms: self.local.task.now_ms(),
        };
        let is_same = |one: &ReplicaOrigin| {
            (&one.cluster, &one.version) == (&origin.cluster, &origin.version)
        };
        let versions = if intent == Intent::KeyDeleted {
            let head = self
                .destination
                .head(None)
                .await?
                .and_then(|head| head.origin);
            let is_covered = |one: &ReplicaOrigin| is_same(one) || origin::precedes(one, &origin);
            head.filter(is_covered).map(|_| None).into_iter().collect()
        } else if version.kind == VersionKind::Object {
            let replicas = self.destination.replicas(is_same).await?;
            replicas.into_iter().map(|one| one.version).collect()
        } else {
            let current = self.local.load(None).await?;
            match current.is_some_and(|found| found.record.kind == VersionKind::Object) {
                true => Vec::from_iter(self.destination.current_marker().await?.map(Some)),
                false => Vec::new(),
            }
        };
        for version in versions {
            (self
                .destination
                .delete(version.as_deref(), marks(&origin, true)))
            .await?;
            self.local.task.progress(|progress| progress.objects += 1);
        }
        // The delete may have uncovered a version that the destination no longer has.
        let newest = self.newest().await?;
        let was_sent = |record: &ObjectRecord| state_of(record, self.remote.id).is_some();
        self.send_again(newest.filter(was_sent).as_ref()).await
    }
}
