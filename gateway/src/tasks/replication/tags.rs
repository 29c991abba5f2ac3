//! The order of changes to the tags of a version across sites.
//!
//! From level 3, a change is dated by the site that a client sent it to, and the date travels with
//! the tags. Undated tags count as time 0. The greater pair of time and tags wins at every site.

use enfilade_core::api::extension::Amendment;
use enfilade_core::api::record::ObjectRecord;
use http::HeaderMap;
use s3s::S3Result;

use super::delivery::Delivery;
use super::destination::Replica;
use super::{Intent, is_level_3, origin};
use crate::front::request::RequestContext;
use crate::front::s3::{Backend, errors};
use crate::jobs::JobError;

/// The time of the tags, in replication's requests and in the response to a HEAD request.
pub(super) const HEADER: &str = "x-enfilade-tagged";

const NEWER: &str = "the destination has newer tags; `backfill --recheck` there brings them here";

const UNORDERED: &str = "the destination has other tags, and their order is unknown; put the \
     right tags at the source to replace them";

/// The time in [`HEADER`].
pub(super) fn time_of(headers: &HeaderMap) -> Option<u64> {
    headers.get(HEADER)?.to_str().ok()?.parse().ok()
}

/// The time of the tags in a request of replication, if this cluster can store it.
///
/// # Errors
/// 400 if it is malformed.
pub(crate) fn of_request(backend: &Backend, context: &RequestContext) -> S3Result<Option<u64>> {
    let headers = &context.extras.headers;
    let changed_ms = time_of(headers);
    if changed_ms.is_none() && headers.contains_key(HEADER) {
        return Err(errors::invalid_argument(format!("{HEADER} is malformed")));
    }
    Ok(changed_ms.filter(|_| is_level_3(backend)))
}

/// Dates a request's change to the tags of `record`. Other changes stay as they are.
///
/// # Errors
/// As [`of_request`]. If replication would replace later tags: 412, so that the sender looks again,
/// or a final 400 if it sent no date.
pub(crate) fn dated(
    backend: &Backend,
    context: &RequestContext,
    key: &str,
    record: &ObjectRecord,
    change: Amendment,
) -> S3Result<Amendment> {
    let Amendment::Tags(tags) = change else {
        return Ok(change);
    };
    let (bucket, stored_ms) = (context.bucket()?, record.extensions().tagged_ms());
    let is_replication = context.extras.headers.contains_key(origin::HEADER)
        && context.allows(backend, "s3:ReplicateTags", bucket, Some(key), None, None);
    let now_ms = backend.env.clock.wall_ms();
    let changed_ms = match (is_replication, stored_ms) {
        (true, _) => of_request(backend, context)?,
        // A client's change follows the one that it replaces, whatever the clocks say.
        (false, Some(stored_ms)) => Some(now_ms.max(stored_ms.saturating_add(1))),
        (false, None) => is_level_3(backend).then_some(now_ms),
    };
    let stored = (stored_ms, &record.attributes.tags);
    match changed_ms {
        Some(_) if is_replication && (changed_ms, &tags) < stored => {
            Err(errors::precondition_failed())
        }
        Some(changed_ms) => Ok(Amendment::DatedTags { tags, changed_ms }),
        None if stored_ms.is_some() => Err(errors::invalid_request(
            "The destination has changed the tags, and the source does not date its own. Raise \
             the source to cluster level 3, and put the tags again",
        )),
        None => Ok(Amendment::Tags(tags)),
    }
}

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
            marks.insert(HEADER, changed_ms.into());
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
