//! The messages that queue a change for replication.
//!
//! A message only names a version: its delivery compares that version's current state with the
//! destination, so repeating it is harmless.

pub(crate) mod origin;

use bytes::Bytes;
use enfilade_meta::api::command::Versioning;
use enfilade_meta::api::extension::ReplicaOrigin;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::{ObjectRecord, VersionId};
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::work::{Message, Queue};
use enfilade_placement::Stamp;

use crate::store::rules::replication::{Rule, Rules};
use crate::store::text::tags::Tags;
use crate::store::{Store, StoreResult};

/// The part of a message's body that follows the intent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Removal {
    /// The time of the delete.
    pub(crate) at_ms: u64,
    /// The version that the gateway found before the delete, which a concurrent write may have
    /// replaced.
    pub(crate) found: Option<(Stamp, ReplicaOrigin)>,
}

impl Removal {
    /// `None` for a version that replication never handled, such as an imported one. Its delete
    /// must not affect the objects of others.
    pub(crate) fn new(source: &str, at_ms: u64, found: Option<&ObjectRecord>) -> Option<Self> {
        let is_handled = |record: &ObjectRecord| {
            record.extensions().replica().is_some() || !record.residency().replication.is_empty()
        };
        found.is_none_or(is_handled).then(|| Self {
            at_ms,
            found: found.map(|record| (record.stamp, origin::of(source, record))),
        })
    }

    pub(crate) fn to_text(&self) -> String {
        match &self.found {
            Some((stamp, origin)) => format!("{} {stamp} {}", self.at_ms, origin::to_text(origin)),
            None => self.at_ms.to_string(),
        }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.splitn(3, ' ');
        let at_ms = fields.next()?.parse().ok()?;
        let found = match fields.next() {
            Some(stamp) => Some((stamp.parse().ok()?, origin::of_text(fields.next()?)?)),
            None => None,
        };
        Some(Self { at_ms, found })
    }
}

/// A client's change that rules may replicate.
#[derive(Clone, Copy)]
pub(crate) enum Replicated<'a> {
    /// A new object with these tags.
    Object(&'a Tags),
    /// A new delete marker.
    Marker,
    /// These new tags of a version.
    Tags(&'a Tags),
    /// A change to the lock of a version with these tags.
    Lock(&'a Tags),
    /// The permanent delete of a version.
    VersionDeleted(Option<&'a Removal>),
    /// A delete in a bucket without versioning.
    KeyDeleted(Option<&'a Removal>),
}

/// The reason for a message. Its number starts the message's body, so it never changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Intent {
    /// The version is new, and follows those of the earlier messages.
    Written = 1,
    /// The version may be at the destination already, or belong below others that are. Its tags
    /// have changed, or below level 3 may have.
    Compare = 2,
    /// The key has versions that were not replicated.
    Backfill = 3,
    /// All versions of the key are to be compared, whatever their state.
    Recheck = 4,
    VersionDeleted = 5,
    KeyDeleted = 6,
    /// As [`Self::Compare`], without a change to the tags.
    Verify = 7,
}

impl Intent {
    pub(crate) fn message(self, remote: RemoteId, removal: Option<&Removal>) -> Message {
        let mut body = vec![self as u8];
        body.extend(removal.map(Removal::to_text).unwrap_or_default().bytes());
        Message {
            queue: Queue::Replication(remote),
            body: Bytes::from(body),
        }
    }

    pub(crate) fn parse(body: &[u8]) -> Option<(Self, Option<Removal>)> {
        let (intent, rest): (_, &[u8]) = match body {
            [1] => (Self::Written, &[]),
            [2] => (Self::Compare, &[]),
            [3] => (Self::Backfill, &[]),
            [4] => (Self::Recheck, &[]),
            [5, rest @ ..] => (Self::VersionDeleted, rest),
            [6, rest @ ..] => (Self::KeyDeleted, rest),
            [7] => (Self::Verify, &[]),
            _ => return None,
        };
        match str::from_utf8(rest).ok()? {
            "" => Some((intent, None)),
            text => Some((intent, Some(Removal::parse(text)?))),
        }
    }
}

/// Whether a version only follows its source. After a failback, a replica that a backfill has
/// handled takes its source's place.
pub(crate) fn is_passive(record: &ObjectRecord) -> bool {
    record.extensions().replica().is_some() && record.residency().replication.is_empty()
}

/// The facts about a delete that replication needs before the commit.
pub(crate) struct Deletion {
    /// Whether the bucket's rules apply to it.
    pub(crate) is_replicated: bool,
    pub(crate) removal: Option<Removal>,
}

/// Prepares the delete of a version, or of the key. A delete from another site is passed on only
/// by the bucket in which the deleted version was written: that bucket knows all its destinations,
/// and its queues deliver the delete after the version.
///
/// # Errors
/// As [`Store::config`], and when the metadata service is unavailable.
pub(crate) async fn deletion(
    store: &Store,
    (bucket, key): (&Bucket, &str),
    version: Option<VersionId>,
    origin: Option<&ReplicaOrigin>,
) -> StoreResult<Deletion> {
    let is_permanent = version.is_some() || bucket.versioning == Versioning::Off;
    let Some(rules) = store.config::<Rules>(bucket)? else {
        let (is_replicated, removal) = (origin.is_none(), None);
        return Ok(Deletion {
            is_replicated,
            removal,
        });
    };
    let describes = is_permanent && rules.0.iter().any(|rule| rule.permanent_deletes);
    let mut found = None;
    if describes || origin.is_some() {
        let at = ObjectKey::new(bucket.id, key);
        found = store.metadata.record(&at, version).await?;
    }
    let is_original = |record: &ObjectRecord| record.extensions().replica().is_none();
    let (source, at_ms) = (origin::source(store, bucket.id), store.env.clock.wall_ms());
    Ok(Deletion {
        is_replicated: origin.is_none() || found.as_ref().is_some_and(is_original),
        removal: Removal::new(&source, at_ms, found.as_ref()).filter(|_| describes),
    })
}

/// The messages to publish with a change.
///
/// # Errors
/// As [`Store::config`].
pub(crate) fn messages(
    store: &Store,
    bucket: &Bucket,
    key: &str,
    change: Replicated<'_>,
) -> StoreResult<Vec<Message>> {
    let Some(rules) = store.config::<Rules>(bucket)? else {
        return Ok(Vec::new());
    };
    let untagged = Tags::new();
    let (intent, tags, applies): (_, _, fn(&Rule) -> bool) = match change {
        Replicated::Object(tags) => (Intent::Written, tags, |_| true),
        Replicated::Tags(tags) => (Intent::Compare, tags, |_| true),
        Replicated::Lock(tags) => (Intent::Verify, tags, |_| true),
        Replicated::Marker => (Intent::Written, &untagged, |rule| rule.delete_markers),
        Replicated::VersionDeleted(_) => {
            (Intent::VersionDeleted, &untagged, |r| r.permanent_deletes)
        }
        Replicated::KeyDeleted(_) => (Intent::KeyDeleted, &untagged, |r| r.permanent_deletes),
    };
    let removal = match change {
        Replicated::VersionDeleted(removal) | Replicated::KeyDeleted(removal) => removal,
        _ => None,
    };
    let names = rules.remotes().into_iter();
    let names = names.filter(|name| rules.find(name, key, tags).is_some_and(applies));
    let mut messages = Vec::new();
    for name in names {
        if let Some(remote) = store.destination(name)? {
            messages.push(intent.message(remote.id, removal));
        }
    }
    Ok(messages)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bodies_of_messages_are_pinned() {
        use Intent::{Backfill, Compare, KeyDeleted, Recheck, Verify, VersionDeleted, Written};
        let all = [
            Written,
            Compare,
            Backfill,
            Recheck,
            VersionDeleted,
            KeyDeleted,
            Verify,
        ];
        for (intent, byte) in all.into_iter().zip(1..) {
            assert_eq!(intent.message(RemoteId(1), None).body[..], [byte]);
            assert_eq!(Intent::parse(&[byte]), Some((intent, None)));
        }
        assert_eq!(Intent::parse(&[8]), None);
    }

    #[test]
    fn the_bodies_of_deletes_are_pinned_at_level_3() {
        for line in include_str!("../../../golden/level3-deletes.txt").lines() {
            let (number, text) = line.split_once(' ').unwrap();
            let body = [&[number.parse::<u8>().unwrap()], text.as_bytes()].concat();
            let (intent, removal) = Intent::parse(&body).unwrap();
            assert_eq!(intent.message(RemoteId(1), removal.as_ref()).body, body);
            for len in 0..body.len() {
                Intent::parse(&body[..len]);
            }
        }
        for body in [&b"\x01 1"[..], b"\x05x", b"\x061 2", b"\x06\xff"] {
            assert_eq!(Intent::parse(body), None);
        }
    }
}
