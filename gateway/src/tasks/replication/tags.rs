//! The order of changes to the tags of a version across sites.
//!
//! A change is dated by the site that a client sent it to, and the date travels with
//! the tags. Undated tags count as time 0. The greater pair of time and tags wins at every site.

use enfilade_meta::api::record::ObjectRecord;
use http::HeaderMap;

use super::delivery::Delivery;
use super::destination::Replica;
use crate::jobs::JobError;
use crate::store::replication::Intent;
use crate::store::replication::origin::TAGGED;

const NEWER: &str = "the destination has newer tags; `backfill --recheck` there brings them here";

const UNORDERED: &str = "the destination has other tags, and their order is unknown; put the \
     right tags at the source to replace them";

impl Delivery<'_> {
    /// Gives a replica the tags of `record` if they are later. Where the order is unknown, only a
    /// client's change replaces tags.
    pub(super) async fn update_tags(
        &self,
        replica: &Replica,
        record: &ObjectRecord,
        intent: Intent,
        mut marks: HeaderMap,
    ) -> Result<(), JobError> {
        let (task, tags) = (self.local.task, &record.attributes.tags);
        let stored = self.destination.tags(replica, tags.is_empty()).await?;
        let changed_ms = record.extensions().tagged_ms();
        let ours_ms = changed_ms.unwrap_or(0);
        let theirs_ms = (replica.tagged_ms).filter(|theirs_ms| ours_ms > 0 || *theirs_ms > 0);
        let is_later = theirs_ms.map(|theirs_ms| (ours_ms, tags) > (theirs_ms, &stored));
        // Equal tags still need the later date, or a third site could replace them.
        if stored == *tags && is_later != Some(true) {
            return Ok(());
        }
        if !is_later.unwrap_or(intent == Intent::Compare) {
            task.skip(is_later.map_or(UNORDERED, |_| NEWER));
            return Ok(());
        }
        if let Some(changed_ms) = changed_ms {
            marks.insert(TAGGED, changed_ms.into());
        }
        self.destination.put_tags(replica, tags, &marks).await?;
        if is_later.is_none() && !stored.is_empty() {
            let name = &self.local.bucket.name;
            task.progress(|progress| {
                progress.note_latest(format!("{name} has replaced tags that have no date"));
            });
        }
        Ok(())
    }
}
