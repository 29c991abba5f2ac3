//! The receiving side: writes that another cluster marks as replicas.

use enfilade_meta::api::command::{Conditions, ETags};
use enfilade_meta::api::extension::{Amendment, ReplicaOrigin};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::{ObjectRecord, VersionKind};
use enfilade_meta::api::residency::ReplicationState;
use enfilade_placement::BucketId;
use http::{HeaderMap, HeaderValue, StatusCode};
use s3s::S3Result;

use crate::front::request::RequestContext;
use crate::front::s3::{Backend, errors};
use crate::store::replication::origin::{self, TAGGED, time_of};

/// The origin that a request names, if the caller may perform the replication `action`. Without
/// that check, any writer could exempt its objects from replication.
///
/// # Errors
/// `AccessDenied`; 400 for a malformed origin or the bucket's own.
pub(crate) fn of_request(
    backend: &Backend,
    context: &RequestContext,
    key: &str,
    action: &str,
) -> S3Result<Option<ReplicaOrigin>> {
    let Some(value) = context.extras.headers.get(origin::HEADER) else {
        return Ok(None);
    };
    let bucket = context.bucket()?;
    context.authorize(backend, action, bucket, Some(key), None, None)?;
    let malformed = || errors::invalid_argument(format!("{} is malformed", origin::HEADER));
    let origin = origin::parse(value).ok_or_else(malformed)?;
    let may_return = context.extras.headers.contains_key(origin::RETURN);
    if origin.cluster == origin::source(backend, bucket.id) && !may_return {
        return Err(errors::invalid_request(
            "A bucket cannot be replicated into itself. Choose another destination",
        ));
    }
    Ok(Some(origin))
}

/// Decides whether a replica may become the current version of its key, and returns the conditions
/// under which that decision still holds at the commit. They imply the `requested` ones.
///
/// # Errors
/// 412 for a duplicate, which its sender then finds, or if the sender saw another object; 400 if a
/// later write supersedes it.
pub(crate) async fn admit(
    backend: &Backend,
    context: &RequestContext,
    at: &ObjectKey,
    incoming: &ReplicaOrigin,
    requested: &Conditions,
) -> S3Result<Conditions> {
    let current = backend.metadata.record(at, None).await;
    let current = current.map_err(errors::metadata)?;
    if let Some(current) = &current {
        let stored = origin::of(&origin::source(backend, context.bucket()?.id), current);
        if stored == *incoming {
            return Err(errors::precondition_failed());
        }
        let reorder = context.extras.headers.get(origin::REORDER);
        let newest = reorder.and_then(origin::parse);
        let may_cover = newest.is_some_and(|newest| origin::restores(&newest, &stored));
        // Stamps repeat after a return to a snapshot, so times decide against a returning version.
        let is_rewritten = current.extensions().replica().is_none()
            && stored.cluster == incoming.cluster
            && stored.modified_ms > incoming.modified_ms;
        if (is_rewritten || origin::is_later(&stored, incoming)) && !may_cover {
            let text = "The destination has a newer version of the key";
            return Err(errors::custom(
                "ReplicaSuperseded",
                StatusCode::BAD_REQUEST,
                text,
            ));
        }
    }
    let object = current.filter(|record| record.kind == VersionKind::Object);
    let conditions = Conditions {
        if_none_match: object.is_none().then_some(ETags::Any),
        if_match: object.map(|record| ETags::These(vec![record.etag])),
    };
    match *requested == Conditions::default() || *requested == conditions {
        true => Ok(conditions),
        false => Err(errors::precondition_failed()),
    }
}

/// Adds what other sites recognize and date a version by: the time of its tags, and its origin if
/// it is not a replica.
pub(crate) fn add_original(
    backend: &Backend,
    bucket: BucketId,
    record: &ObjectRecord,
    headers: &mut HeaderMap,
) {
    let changed_ms = record.extensions().tagged_ms().unwrap_or(0);
    headers.insert(TAGGED, changed_ms.into());
    if record.extensions().replica().is_none()
        && let Some(value) =
            origin::to_header(&origin::of(&origin::source(backend, bucket), record))
    {
        headers.insert(origin::ORIGINAL, value);
    }
}

/// Adds `x-amz-replication-status`, and the origin of a replica, to the response to a read.
pub(crate) fn add_headers(record: &ObjectRecord, headers: &mut HeaderMap) {
    let states = &record.residency().replication;
    let any = |wanted| states.iter().any(|(_, state)| *state == wanted);
    let status = match record.extensions().replica() {
        Some(stored) => {
            if let Some(value) = origin::to_header(stored) {
                headers.insert(origin::HEADER, value);
            }
            "REPLICA"
        }
        None if states.is_empty() => return,
        None if any(ReplicationState::Failed) => "FAILED",
        None if any(ReplicationState::Pending) => "PENDING",
        None => "COMPLETED",
    };
    headers.insert("x-amz-replication-status", HeaderValue::from_static(status));
}

/// The time of the tags in a request of replication.
///
/// # Errors
/// 400 if it is malformed.
pub(crate) fn tagged_ms(context: &RequestContext) -> S3Result<Option<u64>> {
    let headers = &context.extras.headers;
    let changed_ms = time_of(headers);
    if changed_ms.is_none() && headers.contains_key(TAGGED) {
        return Err(errors::invalid_argument(format!("{TAGGED} is malformed")));
    }
    Ok(changed_ms)
}

/// Dates a request's change to the tags of `record`. Other changes stay as they are.
///
/// # Errors
/// As [`tagged_ms`]. If replication would replace later tags: 412, so that the sender looks again,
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
        (true, _) => tagged_ms(context)?,
        // A client's change follows the one that it replaces, whatever the clocks say.
        (false, Some(stored_ms)) => Some(now_ms.max(stored_ms.saturating_add(1))),
        (false, None) => Some(now_ms),
    };
    let stored = (stored_ms, &record.attributes.tags);
    match changed_ms {
        Some(_) if is_replication && (changed_ms, &tags) < stored => {
            Err(errors::precondition_failed())
        }
        Some(changed_ms) => Ok(Amendment::DatedTags { tags, changed_ms }),
        None if stored_ms.is_some() => Err(errors::invalid_request(
            "The destination has changed the tags, and the source does not date its own. Upgrade \
             the source, and put the tags again",
        )),
        None => Ok(Amendment::Tags(tags)),
    }
}
