//! Replication of buckets to other S3 endpoints.

mod backfill;
mod delivery;
mod destination;
mod local;
mod multipart;
mod queue;
mod refusal;
mod removal;
mod sharing;
mod tags;
mod upload;

use enfilade_meta::api::document::Documents;
use enfilade_meta::api::record::{ObjectRecord, VersionKind};
use enfilade_meta::api::residency::{RemoteId, ReplicationState};
use enfilade_meta::api::work::Queue;
use enfilade_placement::BucketId;

pub use self::sharing::overlaps;
use crate::jobs::{DynHandler, JobSpec};
use crate::store::remotes::{self, Remote};
pub use crate::store::rules::replication::{Rule, Rules};

/// The rule under which a stored version is replicated to a remote. An adopted object is not
/// written back to its source.
fn rule_for<'a>(
    rules: &'a Rules,
    remote: &Remote,
    key: &str,
    record: &ObjectRecord,
) -> Option<&'a Rule> {
    let copies = &record.residency().copies;
    if copies.iter().any(|c| c.remote == remote.id) {
        return None;
    }
    let rule = rules.find(&remote.name, key, &record.attributes.tags)?;
    (record.kind == VersionKind::Object || rule.delete_markers).then_some(rule)
}

fn state_of(record: &ObjectRecord, remote: RemoteId) -> Option<ReplicationState> {
    let mut states = record.residency().replication.iter();
    states.find_map(|(id, state)| (*id == remote).then_some(*state))
}

/// The buckets whose configuration names a remote.
fn sources(documents: &Documents, remote: RemoteId) -> Vec<BucketId> {
    let Some(remote) = remotes::by_id(documents, remote) else {
        return Vec::new();
    };
    let names = |rules: Rules| rules.remotes().contains(&remote.name.as_str());
    // An unreadable configuration may name it.
    let configured = documents.list_of_buckets::<Rules>();
    let matching = configured.filter_map(|(id, read)| read.map_or(true, names).then_some(id));
    matching.collect()
}

/// Describes a replication configuration that names a remote, if there is one.
pub fn refers_to(documents: &Documents, remote: RemoteId) -> Option<String> {
    (!sources(documents, remote).is_empty())
        .then(|| "a bucket's replication rule (see `enfilade replication status`)".to_owned())
}

/// The handler of a replication queue or a backfill.
pub(crate) fn handler(spec: &JobSpec) -> Option<Box<dyn DynHandler>> {
    match *spec {
        JobSpec::Queue(Queue::Replication(remote)) => Some(Box::new(queue::Drainer(remote))),
        JobSpec::Backfill {
            bucket,
            recheck,
            dry_run,
        } => Some(Box::new(backfill::Backfill {
            bucket,
            recheck,
            dry_run,
        })),
        _ => None,
    }
}
