//! The receiving side: writes that another cluster marks as replicas.

use enfilade_cluster::api::command::{Conditions, ETags};
use enfilade_cluster::api::extension::ReplicaOrigin;
use enfilade_cluster::api::key::ObjectKey;
use enfilade_cluster::api::record::{ObjectRecord, VersionKind};
use enfilade_cluster::api::residency::ReplicationState;
use http::{HeaderMap, HeaderValue, StatusCode};
use s3s::S3Result;

use super::origin;
use crate::request::RequestContext;
use crate::s3::{Backend, errors};

/// The origin that a request names, if the caller may perform the replication `action`. Without
/// that check, any writer could exempt its objects from replication.
///
/// # Errors
/// `AccessDenied`; 400 for a malformed origin or the bucket's own; 501 below cluster level 2.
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
    backend.require_level_2("Receiving replicas")?;
    let malformed = || errors::invalid_argument(format!("{} is malformed", origin::HEADER));
    let origin = origin::parse(value).ok_or_else(malformed)?;
    if origin.cluster == origin::source(backend, bucket) {
        return Err(errors::invalid_request(
            "A bucket cannot be replicated into itself. Choose another destination",
        ));
    }
    Ok(Some(origin))
}

/// Decides whether a replica may become the current version of its key, and returns the conditions
/// under which that decision still holds at the commit.
///
/// # Errors
/// 412 for a duplicate, which its sender then finds; 400 if a newer version supersedes it.
pub(crate) async fn admit(
    backend: &Backend,
    context: &RequestContext,
    at: &ObjectKey,
    incoming: &ReplicaOrigin,
) -> S3Result<Conditions> {
    let found = backend.metadata.object(at, None).await;
    let current = found.map_err(errors::metadata)?.map(|found| found.record);
    if let Some(current) = &current {
        let stored = current.extensions().replica();
        if stored == Some(incoming) {
            return Err(errors::precondition_failed());
        }
        let is_superseded = match stored {
            Some(stored) => {
                let reorders = context.extras.headers.contains_key(origin::REORDER);
                origin::precedes(incoming, stored) && !reorders
            }
            // When buckets replicate to each other, both must choose the same winner.
            None => {
                let own = origin::source(backend, context.bucket()?);
                !current.residency().replication.is_empty()
                    && (incoming.modified_ms, &incoming.cluster) < (current.modified_ms, &own)
            }
        };
        if is_superseded {
            let text = "The destination has a newer version of the key";
            return Err(errors::custom(
                "ReplicaSuperseded",
                StatusCode::BAD_REQUEST,
                text,
            ));
        }
    }
    let object = current.filter(|record| record.kind == VersionKind::Object);
    Ok(Conditions {
        if_none_match: object.is_none().then_some(ETags::Any),
        if_match: object.map(|record| ETags::These(vec![record.etag])),
    })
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
