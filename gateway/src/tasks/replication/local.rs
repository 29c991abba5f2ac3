//! One key of a source bucket: its versions, and their replication states.

use enfilade_meta::api::command::Refusal;
use enfilade_meta::api::extension::Amendment;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::{FetchedObject, VersionsQuery};
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::{RemoteId, ReplicationState};
use enfilade_meta::api::root::Bucket;
use enfilade_placement::Stamp;

use super::queue::refused;
use crate::jobs::{JobError, TaskContext};
use crate::store::replication::Intent;
use crate::store::{AMENDMENTS_MAX, Change};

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
    pub(super) async fn load(
        &self,
        stamp: Option<Stamp>,
    ) -> Result<Option<FetchedObject>, JobError> {
        let metadata = &self.task.store().metadata;
        Ok(metadata.object(&self.at(), stamp.map(Into::into)).await?)
    }

    /// The stamps of all versions, newest first.
    pub(super) async fn history(&self) -> Result<Vec<Stamp>, JobError> {
        let (mut stamps, mut after) = (Vec::new(), None);
        loop {
            let query = VersionsQuery {
                prefix: self.key.to_owned(),
                delimiter: None,
                after,
                limit: PAGE_LEN,
            };
            let metadata = &self.task.store().metadata;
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

    /// Sets a version's state for a remote and queues it with `intent`, if any. Returns false,
    /// having changed nothing, if the version has changed so that `holds` no longer does.
    pub(super) async fn set_state(
        &self,
        record: &ObjectRecord,
        (remote, state): (RemoteId, Option<ReplicationState>),
        intent: Option<Intent>,
        holds: impl Fn(&ObjectRecord) -> bool + Send + Sync,
    ) -> Result<bool, JobError> {
        let (task, mut record) = (self.task, record.clone());
        let amendment = Amendment::Replication { remote, state };
        for _ in 0..AMENDMENTS_MAX {
            let op = task.store().amendment(&record, amendment.clone());
            let change = match intent {
                Some(intent) => Change::Requeued(remote, intent),
                None => Change::Amended(&record, &amendment),
            };
            match task.write(self.bucket, self.key, None, op, change).await? {
                Ok(_) => return Ok(true),
                Err(Refusal::StaleVersion) => {}
                Err(refusal) => return Err(refused(refusal)),
            }
            match self.load(Some(record.stamp)).await? {
                Some(found) if holds(&found.record) => record = found.record,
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
        let set = self.set_state(record, pending, Some(intent), |_| true);
        set.await.map(drop)
    }
}
