//! Byte and object quotas of buckets and users.
//!
//! Usage is read from the counters that the partitions update with every write. Gateways do not
//! coordinate: each limits what it commits between two readings, which bounds the overshoot (see
//! `meter`). Only the writes of clients are checked, so jobs are never refused.

mod addition;
mod admission;
mod enforcer;
mod meter;
mod metrics;
mod owners;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Add, Sub};

use enfilade_meta::api::document::from_json;
use enfilade_meta::api::query::Usage;
use enfilade_meta::typed_document;
use enfilade_placement::BucketId;
use serde::{Deserialize, Serialize};

pub(crate) use self::addition::Addition;
pub(crate) use self::admission::{check, write};
pub(crate) use self::enforcer::Enforcer;
pub use self::owners::Owners;
pub(crate) use self::owners::creator_document;

/// The limits of a bucket or a user; the body of a quota document. `None` is unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Quota {
    /// The limit of [`Amount::bytes`].
    pub bytes: Option<u64>,
    /// The limit of [`Amount::objects`].
    pub objects: Option<u64>,
}

typed_document!(Quota, crate::store::subject::QUOTA, from_json);

impl Quota {
    /// The first limit that `growth` would raise `used` above. A resource that does not grow never
    /// exceeds its limit, even if it is already above it.
    fn exceeded(self, used: Amount, growth: Amount) -> Option<Excess> {
        let total = used + growth;
        let bytes = self
            .bytes
            .filter(|max| growth.bytes > 0 && total.bytes > *max);
        let objects = (self.objects).filter(|max| growth.objects > 0 && total.objects > *max);
        bytes.map(Excess::Bytes).or(objects.map(Excess::Objects))
    }
}

/// The limit that a write would exceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Excess {
    Bytes(u64),
    Objects(u64),
}

/// The usage that quotas count. Its arithmetic saturates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Amount {
    /// The logical size of all object versions and uploaded parts.
    pub bytes: u64,
    /// Object versions and open uploads. An upload counts from its creation, so completing it never
    /// raises the usage. Delete markers do not count, so deleting never does either.
    pub objects: u64,
}

impl Amount {
    /// The total usage of `buckets`. A bucket without an entry in `usages` is empty.
    pub fn of(buckets: &BTreeSet<BucketId>, usages: &BTreeMap<BucketId, Usage>) -> Self {
        let sum = |counters: [i64; 3]| {
            u64::try_from(counters.into_iter().fold(0, i64::saturating_add)).unwrap_or(0)
        };
        let counted = |usage: &Usage| Self {
            bytes: sum([usage.bytes, usage.older_bytes, usage.part_bytes]),
            objects: sum([usage.objects, usage.older, usage.uploads]),
        };
        let found = buckets.iter().filter_map(|bucket| usages.get(bucket));
        found.map(counted).fold(Self::default(), Add::add)
    }

    fn is_zero(self) -> bool {
        self == Self::default()
    }
}

impl Add for Amount {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            objects: self.objects.saturating_add(other.objects),
        }
    }
}

impl Sub for Amount {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_sub(other.bytes),
            objects: self.objects.saturating_sub(other.objects),
        }
    }
}
