//! The delivery of permanent deletes.
//!
//! The record of a deleted version is gone when its message is delivered, so
//! the message says which write the version was.

use enfilade_meta::api::extension::ReplicaOrigin;
use enfilade_meta::api::record::VersionKind;
use enfilade_meta::api::work::VersionSummary;

use super::delivery::Delivery;
use super::destination::{Current, Replica};
use super::refusal::SUPERSEDED;
use crate::jobs::JobError;
use crate::store::replication::{Intent, Removal, origin};
use crate::store::text::tags::Tags;

/// A deleted version.
struct Deleted<'a> {
    version: &'a VersionSummary,
    /// If the message does not name it: this bucket and the stamp, with a time before all others.
    origin: ReplicaOrigin,
    is_named: bool,
    at_ms: Option<u64>,
}

impl Deleted<'_> {
    fn is(&self, other: &ReplicaOrigin) -> bool {
        (&other.cluster, &other.version) == (&self.origin.cluster, &self.origin.version)
            && (!self.is_named || other.modified_ms == self.origin.modified_ms)
    }

    /// Whether the destination's current write is this version, or one that it replaced.
    fn covers(&self, current: &Current) -> bool {
        current.origin().is_some_and(|one| self.is(one)) || !current.is_later_than(&self.origin)
    }

    /// Whether Enfilade or replication wrote a version before the delete.
    fn follows(&self, replica: &Replica) -> bool {
        let times = replica.origin.as_ref().zip(self.at_ms);
        times.is_some_and(|(origin, at_ms)| origin.modified_ms <= at_ms)
    }
}

impl Delivery<'_> {
    /// Replicates a permanent delete. A later write at the destination is never deleted.
    pub(super) async fn delete(
        &mut self,
        intent: Intent,
        version: &VersionSummary,
        removal: Option<Removal>,
    ) -> Result<(), JobError> {
        let rule = (self.rules).find(&self.remote.name, self.local.key, &Tags::new());
        if !rule.is_some_and(|rule| rule.permanent_deletes) {
            tracing::trace!(target: "guard", "a replicated version is kept without a rule");
            self.local.task.skip(super::delivery::NO_RULE);
            return Ok(());
        }
        let at_ms = removal.as_ref().map(|removal| removal.at_ms);
        let found = removal.and_then(|removal| removal.found);
        let named = found.filter(|(stamp, _)| *stamp == version.stamp);
        let deleted = Deleted {
            version,
            is_named: named.is_some(),
            origin: named.map_or_else(|| self.own(version, 0), |(_, origin)| origin),
            at_ms,
        };
        let result = match intent {
            Intent::KeyDeleted => self.delete_key(&deleted).await,
            _ => self.delete_version(&deleted).await,
        };
        match result {
            Err(JobError::Failed(cause)) if cause == SUPERSEDED => self.local.task.skip(cause),
            result => result?,
        }
        // The delete may have uncovered a version that the destination no longer has.
        self.send_newest_again(None).await
    }

    fn own(&self, version: &VersionSummary, modified_ms: u64) -> ReplicaOrigin {
        ReplicaOrigin {
            cluster: self.source.clone(),
            version: version.stamp.to_string(),
            modified_ms,
        }
    }

    async fn delete_key(&self, deleted: &Deleted<'_>) -> Result<(), JobError> {
        let current = self.current(&deleted.origin).await?;
        let Some(current) = current.filter(|current| !current.top.is_marker) else {
            return Ok(());
        };
        let top = &current.top;
        let has_same_data = top.etag.as_ref() == Some(&deleted.version.etag);
        let is_raced = !deleted.is_named && has_same_data && deleted.follows(top);
        if !is_raced && !deleted.covers(&current) {
            tracing::trace!(target: "guard", "a later write at a destination is kept");
            return Err(JobError::Failed(SUPERSEDED.to_owned()));
        }
        self.check_rival(&current)?;
        self.remove(deleted, top, None).await
    }

    async fn delete_version(&mut self, deleted: &Deleted<'_>) -> Result<(), JobError> {
        for replica in self.destination.replicas(|one| deleted.is(one)).await? {
            (self.remove(deleted, &replica, replica.version.as_deref())).await?;
        }
        let local = self.local.load(None).await?.map(|found| found.record);
        let Some(local) = local.filter(|record| record.kind == VersionKind::Object) else {
            return Ok(());
        };
        // The key has an object here, so no marker may hide it there: neither one that the store
        // cannot identify, nor that of a delete at both sites at once.
        let is_undelete = deleted.version.kind == VersionKind::DeleteMarker
            && local.stamp < deleted.version.stamp;
        let mut last: Option<String> = None;
        while let Some(current) = self.current(&deleted.origin).await?
            && current.top.is_marker
            && current.top.version.is_some()
            && current.top.version != last
            && (deleted.covers(&current) || (is_undelete && deleted.follows(&current.top)))
        {
            last.clone_from(&current.top.version);
            self.remove(deleted, &current.top, last.as_deref()).await?;
        }
        Ok(())
    }

    /// Deletes a version of the destination by its id, or else while it is the current one.
    async fn remove(
        &self,
        deleted: &Deleted<'_>,
        replica: &Replica,
        id: Option<&str>,
    ) -> Result<(), JobError> {
        // A marker that this leaves directly follows the write that it hides.
        let after_ms = replica.rank().modified_ms.max(deleted.origin.modified_ms);
        let marks = origin::marks(&self.own(deleted.version, after_ms.saturating_add(1)));
        self.destination.delete(replica, id, marks).await?;
        self.local.task.progress(|progress| progress.objects += 1);
        Ok(())
    }
}
