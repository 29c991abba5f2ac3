//! The origin of a version, as it travels in headers, and the order of writes across sites.

use enfilade_meta::api::extension::ReplicaOrigin;
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::bugs::Bug;
use enfilade_placement::{BucketId, Stamp};
use http::{HeaderMap, HeaderValue};

use crate::store::Store;
use crate::store::replication::Intent;

/// Marks a write as a replica. Enfilade also returns it when a replica is read.
pub(crate) const HEADER: &str = "x-enfilade-replica";

/// The origin of a version that is not a replica, in the response to a HEAD request.
pub(crate) const ORIGINAL: &str = "x-enfilade-original";

/// Marks a write that deliberately goes on top of newer versions from one source. The value is the
/// origin of the newest of them, which the source sends again.
pub(crate) const REORDER: &str = "x-enfilade-replica-reorder";

/// Marks a write that may go back to the bucket in which the version was first written.
pub(crate) const RETURN: &str = "x-enfilade-replica-return";

/// The name in user metadata under which other stores keep the origin.
pub(crate) const METADATA: &str = "enfilade-origin";

const LEN_MAX: usize = 200;

/// Identifies a bucket among all clusters.
pub(crate) fn source(store: &Store, bucket: BucketId) -> String {
    format!("{}.{bucket}", store.view.root().cluster)
}

/// The client's write that a version of `source` stems from. Every replica of it has this origin.
pub(crate) fn of(source: &str, record: &ObjectRecord) -> ReplicaOrigin {
    let own = || ReplicaOrigin {
        cluster: source.to_owned(),
        version: record.stamp.to_string(),
        modified_ms: record.modified_ms,
    };
    record.extensions().replica().cloned().unwrap_or_else(own)
}

/// Whether `this` was written after `other`. Senders and receivers at all sites use this order, so
/// they choose the same winner.
pub(crate) fn is_later(this: &ReplicaOrigin, other: &ReplicaOrigin) -> bool {
    match this.cluster == other.cluster {
        true => precedes(other, this),
        false if Bug::OlderReplicaWins.is_on() => false,
        false => (this.modified_ms, &this.cluster) > (other.modified_ms, &other.cluster),
    }
}

/// Whether sending `newest` again makes up for covering `current`.
pub(crate) fn restores(newest: &ReplicaOrigin, current: &ReplicaOrigin) -> bool {
    current == newest || precedes(current, newest)
}

/// Whether both are versions from the same source, and `this` was written first. The times must
/// agree, because stamps repeat after a return to a snapshot, or a second restore of a backup.
fn precedes(this: &ReplicaOrigin, other: &ReplicaOrigin) -> bool {
    let stamp = |origin: &ReplicaOrigin| origin.version.parse::<Stamp>().ok();
    this != other
        && this.cluster == other.cluster
        && stamp(this) <= stamp(other)
        && this.modified_ms <= other.modified_ms
}

pub(crate) fn to_text(origin: &ReplicaOrigin) -> String {
    // Every HEAD response has an origin, and `format!` would grow its buffer several times.
    let modified_ms = origin.modified_ms.to_string();
    [&*origin.cluster, &origin.version, &modified_ms].join("/")
}

pub(crate) fn to_header(origin: &ReplicaOrigin) -> Option<HeaderValue> {
    to_text(origin).try_into().ok()
}

/// The headers that tell another Enfilade cluster that a request is replication.
pub(crate) fn marks(origin: &ReplicaOrigin) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if let Some(value) = to_header(origin) {
        headers.insert(HEADER, value);
    }
    headers
}

/// The headers of a write of `record`. `next` is the newer version that will be sent again.
pub(crate) fn marks_of(
    record: &ObjectRecord,
    origin: &ReplicaOrigin,
    next: Option<&ReplicaOrigin>,
    intent: Intent,
) -> HeaderMap {
    let mut headers = marks(origin);
    if let Some(value) = next.and_then(to_header) {
        headers.insert(REORDER, value);
    }
    // Its source may have deleted the version on purpose, so only a recheck sends it back.
    if record.extensions().replica().is_some() && intent == Intent::Recheck {
        headers.insert(RETURN, HeaderValue::from_static("true"));
    }
    headers
}

pub(crate) fn parse(value: &HeaderValue) -> Option<ReplicaOrigin> {
    of_text(value.to_str().ok()?)
}

pub(crate) fn of_text(text: &str) -> Option<ReplicaOrigin> {
    let text = Some(text).filter(|text| text.len() <= LEN_MAX)?;
    let mut fields = text.splitn(3, '/').filter(|field| !field.is_empty());
    Some(ReplicaOrigin {
        cluster: fields.next()?.to_owned(),
        version: fields.next()?.to_owned(),
        modified_ms: fields.next()?.parse().ok()?,
    })
}

/// The origin in a destination's response to a HEAD request.
pub(crate) fn of_response(headers: &HeaderMap) -> Option<ReplicaOrigin> {
    let in_metadata = || headers.get(format!("x-amz-meta-{METADATA}"));
    let stored = headers.get(HEADER).or_else(|| headers.get(ORIGINAL));
    parse(stored.or_else(in_metadata)?)
}

/// The time of the tags, in replication's requests and in the response to a HEAD request.
pub(crate) const TAGGED: &str = "x-enfilade-tagged";

/// The time in [`TAGGED`].
pub(crate) fn time_of(headers: &HeaderMap) -> Option<u64> {
    headers.get(TAGGED)?.to_str().ok()?.parse().ok()
}
