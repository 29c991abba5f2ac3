//! The model of S3. Every key, and every version of a key, is a register in the history, so the
//! checks of `chaos` judge both.
//!
//! Clients delete only versions that an acknowledged write has covered. The current version of a
//! key therefore changes only by writes and delete markers, as a register does.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use chaos_check::history::{Action, Begun, Outcome, Value};

use super::attributes::Attributes;
use super::{DAY, HOUR, Scenario};
use crate::plan::Item;

/// The buckets of the first cluster.
pub(super) const PLAIN: &str = "plain";
pub(super) const VERSIONED: &str = "versioned";
pub(super) const LOCKED: &str = "locked";
pub(super) const IMPORTED: &str = "imported";

/// The buckets of the second cluster: the destination of replication, and the source of an import.
pub(super) const REPLICA: &str = "replica";
pub(super) const SOURCE: &str = "source";

/// The keys under this prefix are written once, and expire after a day.
pub(super) const EXPIRING: &str = "expiring/";

/// The keys under this prefix are written once. Their noncurrent versions expire after a day.
pub(super) const KEPT: &str = "a/kept-";

/// The cause of the deletes that stand for expiries in the history.
pub(crate) const EXPIRY: &str = "a lifecycle rule";

/// The retention of a locked version.
pub(super) const RETENTION: Duration = Duration::from_secs(3 * 86_400);

/// Clocks differ by less than this.
const SKEW_MAX: Duration = HOUR;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lock {
    None,
    Until(SystemTime),
    Hold,
}

impl Lock {
    /// The time for which it certainly protects its version.
    pub(super) fn remaining(self) -> Duration {
        match self {
            Self::None => Duration::ZERO,
            Self::Until(end) => (end - SKEW_MAX)
                .duration_since(SystemTime::now())
                .unwrap_or_default(),
            Self::Hold => Duration::MAX,
        }
    }
}

/// A write of an object, which may not have taken effect.
#[derive(Clone)]
pub(super) struct Write {
    pub(super) bucket: &'static str,
    pub(super) key: String,
    pub(super) begun: Begun,
    pub(super) value: Value,
    pub(super) bytes: Bytes,
    pub(super) lock: Lock,
    pub(super) attributes: Attributes,
    /// The time before which a lifecycle rule must not delete the version.
    pub(super) life: Duration,
}

/// A version whose id is known.
#[derive(Clone)]
pub(super) struct Version {
    pub(super) write: Write,
    pub(super) id: String,
    /// When it became known, in the history's time.
    known_at: u64,
    pub(super) is_covered: bool,
}

impl Version {
    pub(super) fn register(&self) -> String {
        version_register(self.write.bucket, &self.write.key, &self.id)
    }
}

pub(super) fn version_register(bucket: &str, key: &str, id: &str) -> String {
    format!("{bucket}?{key}?{id}")
}

/// The writes of all clients.
#[derive(Default)]
pub(super) struct Model {
    /// Every key, with its bucket.
    pub(super) keys: BTreeSet<(&'static str, String)>,
    /// Every write, by ETag.
    pub(super) writes: BTreeMap<String, Write>,
    pub(super) versions: Vec<Version>,
    /// The keys that a lifecycle rule must have expired, each from a time on.
    pub(super) expiries: Vec<(SystemTime, String)>,
}

impl Model {
    /// Notes that a write or a delete marker, which began at `start`, was acknowledged.
    pub(super) fn cover(&mut self, bucket: &str, key: &str, start: u64) {
        for version in self.versions.iter_mut().filter(|it| it.known_at < start) {
            version.is_covered |= version.write.bucket == bucket && version.write.key == key;
        }
    }
}

impl Scenario {
    /// The buckets to which clients write.
    pub(super) fn buckets(&self) -> Vec<&'static str> {
        let more = [(Item::Versions, VERSIONED), (Item::Locks, LOCKED)].into_iter();
        let more = more.filter(|(item, _)| self.plan.has(*item)).map(|it| it.1);
        [PLAIN].into_iter().chain(more).collect()
    }

    /// Registers a write before it is sent.
    pub(super) fn expect_write(&self, write: &Write) {
        let mut model = self.model.borrow_mut();
        model.keys.insert((write.bucket, write.key.clone()));
        model.writes.insert(write.value.etag.clone(), write.clone());
        if write.key.starts_with(EXPIRING) {
            let key = format!("{}/{}", write.bucket, write.key);
            // Days end at midnight, and the rules run every hour.
            model
                .expiries
                .push((SystemTime::now() + 2 * DAY + 3 * HOUR, key.clone()));
            self.allow_expiry(write, key, DAY);
        }
    }

    /// Gives the version that a write has created a register of its own.
    pub(super) fn add_version(&self, write: &Write, id: &str, client: u32, outcome: Outcome) {
        let version = Version {
            write: write.clone(),
            id: id.to_owned(),
            known_at: self.history.now(),
            is_covered: false,
        };
        let (key, value) = (version.register(), write.value.clone());
        self.history
            .finish(write.begun, client, Action::Put { key, value }, outcome);
        if write.key.starts_with(EXPIRING) && write.lock != Lock::Hold {
            self.allow_expiry(write, version.register(), write.life);
        }
        self.model.borrow_mut().versions.push(version);
    }

    /// An expiry is a delete that may happen at any time after it is due.
    fn allow_expiry(&self, write: &Write, key: String, life: Duration) {
        let why = EXPIRY.to_owned();
        let (begun, action) = (write.begun.after(life - SKEW_MAX), Action::Delete { key });
        self.history
            .finish(begun, 0, action, Outcome::Unknown { why });
    }
}
