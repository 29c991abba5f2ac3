//! Bootstrap of groups that start with rows and members: the first partition and the children of
//! splits (PROTOCOLS 5). Also keeps the key ranges of local partitions disjoint.
//!
//! A partition owns all rows in its range, whichever group wrote them. A snapshot must therefore
//! never install rows that another local replica holds: that replica may be about to split them off
//! itself.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use enfilade_meta::api::Result;
use enfilade_meta::api::encoding::encode;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::key::RowPrefix;
use enfilade_meta::api::root::Partition;
use enfilade_meta::partition;
use enfilade_meta::rows::{Table, Txn};
use enfilade_placement::{EnclosureId, Epoch, IntentId, PartitionId};
use openraft::BasicNode;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use parking_lot::{Mutex, MutexGuard};

use super::groups::{FIRST_PARTITION, Group, Groups};
use super::store::{RowRange, StateStore};
use super::types::{Members, Position, TypeConfig};

/// A key range: inclusive start, exclusive end (`None`: unbounded).
pub(crate) type Range = (RowPrefix, Option<RowPrefix>);

fn overlap(a: &Range, b: &Range) -> bool {
    let before = |a: &Range, b: &Range| a.1.as_ref().is_some_and(|end| *end <= b.0);
    !before(a, b) && !before(b, a)
}

/// The key range that a snapshot covers; `None` for the root group.
pub(crate) fn range_of(ranges: &[RowRange]) -> Option<Range> {
    let keyed = |range: &&RowRange| range.table().is_some_and(|one| Table::KEYED.contains(&one));
    let range = ranges.iter().find(keyed)?;
    let prefix = |bytes: &Vec<u8>| RowPrefix::from_bytes(bytes.clone());
    Some((prefix(&range.from), range.to.as_ref().map(prefix)))
}

/// Key ranges reserved for snapshot installation, with the receiving partition.
#[derive(Debug, Default)]
pub(super) struct Claims(Mutex<BTreeMap<u64, (PartitionId, Range)>>);

impl Claims {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, (PartitionId, Range)>> {
        self.0.lock()
    }
}

/// The initial position of a single-replica group.
pub(crate) fn lone_birth(replica: EnclosureId, address: &str) -> io::Result<Position> {
    let own = u64::from(replica.get());
    let nodes = BTreeMap::from([(own, BasicNode::new(address))]);
    let members = Members::new(vec![BTreeSet::from([own])], nodes);
    Ok(Position::birth(members.map_err(io::Error::other)?))
}

/// Reserves a key range against other partitions' snapshots until dropped.
pub(crate) struct Claim {
    claims: Arc<Claims>,
    number: u64,
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.claims.lock().remove(&self.number);
    }
}

impl Groups {
    /// Bootstraps the first partition with this replica as its only member. Idempotent.
    ///
    /// # Errors
    /// When the storage fails.
    pub(crate) async fn found(&self, address: &str) -> io::Result<Arc<Group>> {
        let (rows, group) = (&self.parts.rows, FIRST_PARTITION);
        if rows.position(group)?.is_none() {
            let position = lone_birth(self.parts.replica, address)?;
            let partition = Partition {
                id: group,
                epoch: Epoch::FIRST,
                start: RowPrefix::default(),
                end: None,
                replicas: Vec::new(),
                change: IntentId::new(0),
            };
            let mut writes = Vec::new();
            rows.read(&mut |rows| {
                let mut txn = Txn::new(rows);
                partition::create(&mut txn, &partition).map_err(io::Error::other)?;
                writes = txn.into_writes();
                Ok(())
            })?;
            rows.commit(group, writes, &encode(&position))?;
        }
        self.hold(group).await
    }

    /// Returns the local replica of a group, opening it if it was just created.
    ///
    /// # Errors
    /// When the storage fails or holds undecodable data.
    pub(crate) async fn find(&self, group: PartitionId) -> io::Result<Option<Arc<Group>>> {
        if let Some(held) = self.get(group) {
            return Ok(Some(held));
        }
        if self.parts.rows.position(group)?.is_none() {
            return Ok(None);
        }
        self.open_held(group).await
    }

    /// Opens the replicas of groups created here since the last call.
    ///
    /// # Errors
    /// As for [`Groups::find`].
    pub(crate) async fn open_born(&self) -> io::Result<()> {
        let mut opened = Ok(());
        for group in self.parts.rows.groups()? {
            if let Err(error) = self.find(group).await {
                opened = Err(error);
            }
        }
        opened
    }

    /// Whether a new local group has not had a leader yet. Partition logs must not be purged until
    /// it has: if replicas that have yet to apply the split got a later snapshot instead, too few
    /// would know the child to elect its first leader.
    pub(crate) fn awaits_leader(&self) -> bool {
        self.all().iter().any(|group| group.is_newborn())
    }

    /// Checks that no other local partition holds or has claimed keys in a range.
    ///
    /// # Errors
    /// On overlap, or when the storage fails.
    pub(crate) fn check_free(&self, group: PartitionId, range: &Range) -> io::Result<()> {
        free(&self.claims.lock(), &*self.parts.rows, group, range)
    }

    /// Reserves a range for a partition that is about to install a snapshot.
    ///
    /// # Errors
    /// As for [`Groups::check_free`].
    pub(crate) fn claim(&self, group: PartitionId, range: Range) -> io::Result<Claim> {
        let mut held = self.claims.lock();
        free(&held, &*self.parts.rows, group, &range)?;
        let number = held.last_key_value().map_or(0, |(last, _)| last + 1);
        held.insert(number, (group, range));
        let claims = Arc::clone(&self.claims);
        Ok(Claim { claims, number })
    }
}

impl Group {
    /// Campaigns if this replica is eligible. A pre-vote keeps terms from climbing while other
    /// replicas do not exist yet.
    ///
    /// # Errors
    /// When the replica has stopped.
    pub(crate) async fn stand(&self) -> Result<()> {
        if !self.may_vote() {
            return Ok(());
        }
        stopped(self.raft.trigger().elect(true).await)
    }

    /// Sends the commit index to the followers without waiting for the next heartbeat.
    ///
    /// # Errors
    /// When the replica has stopped.
    pub(crate) async fn tell_committed(&self) -> Result<()> {
        stopped(self.raft.trigger().heartbeat().await)
    }

    /// Waits until this replica knows of a leader.
    pub(crate) async fn until_led(&self) {
        let mut metrics = self.raft.metrics();
        while metrics.borrow_watched().current_leader.is_none() {
            if metrics.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }
}

fn stopped(asked: std::result::Result<(), Fatal<TypeConfig>>) -> Result<()> {
    asked.map_err(|error| MetadataError::Unavailable(error.to_string()))
}

fn free(
    claims: &BTreeMap<u64, (PartitionId, Range)>,
    rows: &dyn StateStore,
    group: PartitionId,
    range: &Range,
) -> io::Result<()> {
    let held = |by: &PartitionId| {
        io::Error::other(format!(
            "the key range of partition {group} overlaps local partition {by}"
        ))
    };
    let mut claimed = claims.values();
    if let Some((by, _)) = claimed.find(|(by, one)| *by != group && overlap(one, range)) {
        return Err(held(by));
    }
    let mut others = rows.groups()?;
    others.retain(|by| *by != group && *by != PartitionId::ROOT);
    rows.read(&mut |rows| {
        for by in &others {
            let info = partition::read::info(rows, *by).map_err(io::Error::other)?;
            if info.is_some_and(|info| overlap(&(info.start, info.end), range)) {
                return Err(held(by));
            }
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use enfilade_placement::BucketId;
    use tempfile::TempDir;

    use super::*;
    use crate::raft::memory::MemoryStore;
    use crate::raft::snapshot;
    use enfilade_meta::rows::RowWrite;

    fn at(key: &str) -> RowPrefix {
        RowPrefix::of_keys_from(BucketId::new(1), key)
    }

    fn row(key: &str) -> Vec<u8> {
        at(key).with(&[0, 0])
    }

    /// A partition of a range, with a row for each key.
    fn hold(store: &MemoryStore, group: PartitionId, range: &Range, keys: &[&str]) {
        let partition = Partition {
            id: group,
            epoch: Epoch::FIRST,
            start: range.0.clone(),
            end: range.1.clone(),
            replicas: Vec::new(),
            change: IntentId::new(0),
        };
        let mut writes: Vec<RowWrite> = Vec::new();
        store
            .read(&mut |rows| {
                let mut txn = Txn::new(rows);
                partition::create(&mut txn, &partition).unwrap();
                for key in keys {
                    txn.put(Table::Latest, row(key), b"value".to_vec());
                }
                writes = txn.into_writes();
                Ok(())
            })
            .unwrap();
        let nodes = BTreeMap::from([(1, BasicNode::new("1"))]);
        let members = Members::new(vec![BTreeSet::from([1])], nodes).unwrap();
        let position = encode(&Position::birth(members));
        store.commit(group, writes, &position).unwrap();
    }

    fn keys(store: &MemoryStore) -> Vec<String> {
        let mut keys = Vec::new();
        store
            .read(&mut |rows| {
                let scanned = rows.scan(Table::Latest, &[], None, &mut |key, _| {
                    let (at, _) = RowPrefix::split_row(key).unwrap();
                    keys.push(at.key);
                    std::ops::ControlFlow::Continue(())
                });
                scanned.map_err(io::Error::other)
            })
            .unwrap();
        keys
    }

    #[test]
    fn no_partition_is_given_keys_that_another_one_here_holds_or_is_given() {
        let (store, one) = (MemoryStore::default(), PartitionId::new(1));
        hold(&store, one, &(at("c"), Some(at("m"))), &[]);
        let two = PartitionId::new(2);
        let none = BTreeMap::new();
        let ask = |claims, group, range: Range| free(claims, &store, group, &range).is_ok();
        assert!(ask(&none, two, (at("m"), None)));
        assert!(ask(&none, two, (RowPrefix::default(), Some(at("c")))));
        for range in [
            (at("l"), None),
            (at("d"), Some(at("e"))),
            (RowPrefix::default(), None),
        ] {
            assert!(!ask(&none, two, range.clone()), "{range:?}");
            assert!(ask(&none, one, range));
        }
        let claims = BTreeMap::from([(0, (PartitionId::new(3), (at("x"), None)))]);
        assert!(!ask(&claims, two, (at("m"), None)));
        assert!(ask(&claims, two, (at("m"), Some(at("x")))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_partition_that_is_sent_less_than_it_held_keeps_nothing_of_the_rest() {
        let (dir, group) = (TempDir::new().unwrap(), PartitionId::new(1));
        let (source, target) = (Arc::new(MemoryStore::default()), MemoryStore::default());
        hold(&source, group, &(at(""), Some(at("m"))), &["a", "l"]);
        hold(&target, group, &(at(""), None), &["a", "b", "z"]);
        let exported = snapshot::export(group, source).await.unwrap();
        let (meta, export) = exported.unwrap();
        let staged = snapshot::stage(dir.path(), group, &meta, export).await;
        snapshot::install(dir.path(), group, &target, &staged.unwrap()).unwrap();
        assert_eq!(keys(&target), ["a", "l"]);
    }
}
