//! The origin of a replica, as it travels in headers.

use enfilade_cluster::api::extension::ReplicaOrigin;
use enfilade_cluster::api::record::ObjectRecord;
use enfilade_cluster::api::root::Bucket;
use enfilade_placement::Stamp;
use http::{HeaderMap, HeaderValue};

use crate::s3::Backend;

/// Marks a write as a replica. Enfilade also returns it when a replica is read.
pub(super) const HEADER: &str = "x-enfilade-replica";

/// Marks a write that deliberately goes on top of a newer version from the same source.
pub(super) const REORDER: &str = "x-enfilade-replica-reorder";

/// The name in user metadata under which other stores keep the origin.
pub(crate) const METADATA: &str = "enfilade-origin";

const LEN_MAX: usize = 200;

/// Identifies a bucket among all clusters.
pub(super) fn source(backend: &Backend, bucket: &Bucket) -> String {
    format!("{}.{}", backend.view.root().cluster, bucket.id)
}

/// The origin that the replicas of a version have.
pub(super) fn of(source: &str, record: &ObjectRecord) -> ReplicaOrigin {
    ReplicaOrigin {
        cluster: source.to_owned(),
        version: record.stamp.to_string(),
        modified_ms: record.modified_ms,
    }
}

/// Whether both are versions from the same source, and `this` was written first. The times must
/// agree, because a restore from a backup rewinds stamps.
pub(super) fn precedes(this: &ReplicaOrigin, other: &ReplicaOrigin) -> bool {
    let stamp = |origin: &ReplicaOrigin| origin.version.parse::<Stamp>().ok();
    this != other
        && this.cluster == other.cluster
        && stamp(this) <= stamp(other)
        && this.modified_ms <= other.modified_ms
}

pub(super) fn to_text(origin: &ReplicaOrigin) -> String {
    format!(
        "{}/{}/{}",
        origin.cluster, origin.version, origin.modified_ms
    )
}

pub(super) fn to_header(origin: &ReplicaOrigin) -> Option<HeaderValue> {
    to_text(origin).try_into().ok()
}

pub(super) fn parse(value: &HeaderValue) -> Option<ReplicaOrigin> {
    let text = value.to_str().ok().filter(|text| text.len() <= LEN_MAX)?;
    let mut fields = text.splitn(3, '/').filter(|field| !field.is_empty());
    Some(ReplicaOrigin {
        cluster: fields.next()?.to_owned(),
        version: fields.next()?.to_owned(),
        modified_ms: fields.next()?.parse().ok()?,
    })
}

/// The origin in a destination's response to a HEAD request.
pub(super) fn of_response(headers: &HeaderMap) -> Option<ReplicaOrigin> {
    let in_metadata = || headers.get(format!("x-amz-meta-{METADATA}"));
    parse(headers.get(HEADER).or_else(in_metadata)?)
}
