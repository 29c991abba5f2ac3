//! Replication of buckets to other S3 endpoints.
//!
//! A write commits a message for each destination together with the version. A message only names
//! a version: its delivery compares that version's current state with the destination, so
//! repeating it is harmless.

mod backfill;
mod delivery;
mod destination;
mod origin;
mod queue;
pub(crate) mod replica;
mod rules;
mod upload;

use bytes::Bytes;
use enfilade_cluster::api::document::Documents;
use enfilade_cluster::api::record::{ObjectRecord, VersionKind};
use enfilade_cluster::api::residency::{RemoteId, ReplicationState};
use enfilade_cluster::api::root::Bucket;
use enfilade_cluster::api::work::{Message, Queue};
use enfilade_placement::BucketId;
use s3s::S3Result;

pub(crate) use self::origin::METADATA;
pub use self::rules::{Rule, Rules};
use crate::jobs::{Handler, JobSpec};
use crate::remotes::{self, Remote};
use crate::s3::Backend;
use crate::s3::config::BucketConfig;
use crate::s3::tagging::Tags;

/// A client's change that rules may replicate.
#[derive(Clone, Copy)]
pub(crate) enum Change<'a> {
    /// A new object with these tags.
    Object(&'a Tags),
    /// A new delete marker.
    Marker,
    /// A change to the tags or the lock of a version, which then has these tags.
    Attributes(&'a Tags),
    /// The permanent delete of a version.
    VersionDeleted,
    /// A delete in a bucket without versioning.
    KeyDeleted,
}

/// The reason for a message. Its number is the message's body, so it never changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Intent {
    /// The version is new, and follows those of the earlier messages.
    Written = 1,
    /// The version may be at the destination already, or belong below others that are.
    Compare = 2,
    /// The key has versions that were not replicated.
    Backfill = 3,
    /// All versions of the key are to be compared, whatever their state.
    Recheck = 4,
    VersionDeleted = 5,
    KeyDeleted = 6,
}

impl Intent {
    fn message(self, remote: RemoteId) -> Message {
        Message {
            queue: Queue::Replication(remote),
            body: Bytes::copy_from_slice(&[self as u8]),
        }
    }

    fn parse(body: &[u8]) -> Option<Self> {
        match body {
            [1] => Some(Self::Written),
            [2] => Some(Self::Compare),
            [3] => Some(Self::Backfill),
            [4] => Some(Self::Recheck),
            [5] => Some(Self::VersionDeleted),
            [6] => Some(Self::KeyDeleted),
            _ => None,
        }
    }
}

/// The messages to publish with a change.
///
/// # Errors
/// As [`Backend::config`].
pub(crate) fn messages(
    backend: &Backend,
    bucket: &Bucket,
    key: &str,
    change: Change<'_>,
) -> S3Result<Vec<Message>> {
    let Some(rules) = backend.config::<Rules>(bucket)? else {
        return Ok(Vec::new());
    };
    let untagged = Tags::new();
    let (intent, tags, applies): (_, _, fn(&Rule) -> bool) = match change {
        Change::Object(tags) => (Intent::Written, tags, |_| true),
        Change::Attributes(tags) => (Intent::Compare, tags, |_| true),
        Change::Marker => (Intent::Written, &untagged, |rule| rule.delete_markers),
        Change::VersionDeleted => (Intent::VersionDeleted, &untagged, |r| r.permanent_deletes),
        Change::KeyDeleted => (Intent::KeyDeleted, &untagged, |r| r.permanent_deletes),
    };
    let names = rules.remotes().into_iter();
    let names = names.filter(|name| rules.find(name, key, tags).is_some_and(applies));
    let found = names.filter_map(|name| backend.remotes.named(name));
    Ok(found.map(|remote| intent.message(remote.id)).collect())
}

/// The rule under which a stored version is replicated to a remote. A replica is not passed on,
/// and an adopted object is not written back to its source.
fn rule_for<'a>(
    rules: &'a Rules,
    remote: &Remote,
    key: &str,
    record: &ObjectRecord,
) -> Option<&'a Rule> {
    let copies = &record.residency().copies;
    if record.extensions().replica().is_some() || copies.iter().any(|c| c.remote == remote.id) {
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
    let configured = documents.of_buckets(Rules::KIND);
    let matching = configured.filter(|(_, stored)| Rules::parse(&stored.body).is_ok_and(names));
    matching.map(|(bucket, _)| bucket).collect()
}

/// Describes a replication configuration that names a remote, if there is one.
pub fn refers_to(documents: &Documents, remote: RemoteId) -> Option<String> {
    (!sources(documents, remote).is_empty())
        .then(|| "a bucket's replication rule (see `enfilade replication status`)".to_owned())
}

/// The handler of a replication queue or a backfill.
pub(crate) fn handler(spec: &JobSpec) -> Option<Box<dyn Handler>> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bodies_of_messages_are_pinned() {
        use Intent::{Backfill, Compare, KeyDeleted, Recheck, VersionDeleted, Written};
        let all = [
            Written,
            Compare,
            Backfill,
            Recheck,
            VersionDeleted,
            KeyDeleted,
        ];
        for (intent, byte) in all.into_iter().zip(1..) {
            assert_eq!(intent.message(RemoteId(1)).body[..], [byte]);
            assert_eq!(Intent::parse(&[byte]), Some(intent));
        }
        assert_eq!(Intent::parse(&[7]), None);
    }
}
