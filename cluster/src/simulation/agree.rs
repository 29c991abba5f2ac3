//! What must hold of the rows of all processes when nothing is under way.

use std::collections::BTreeMap;
use std::io;
use std::ops::{AddAssign, ControlFlow};

use enfilade_meta::api::encoding::decode;
use enfilade_meta::api::root::RootView;
use enfilade_meta::{partition, root};
use enfilade_placement::{EnclosureId, PartitionId};

use crate::raft::memory::MemoryStore;
use crate::raft::snapshot::ranges_of;
use crate::raft::store::StateStore;
use crate::raft::types::Position;

/// The rows of a group, by table and key.
type GroupRows = BTreeMap<(u8, Vec<u8>), Vec<u8>>;

/// Why the replicas of the groups do not agree, if they do not; those that lag will.
///
/// # Panics
/// When two that have applied the same differ, or rows contradict each other: that is a defect.
pub(super) fn disagreement(stores: &BTreeMap<u32, MemoryStore>, view: &RootView) -> Option<String> {
    for group in view.groups() {
        let mut applied: BTreeMap<u64, (u32, GroupRows)> = BTreeMap::new();
        for id in view
            .replicas_of(group)
            .iter()
            .map(|id: &EnclosureId| id.get())
        {
            let Some(index) = stores.get(&id).and_then(|store| applied_of(store, group)) else {
                return Some(format!("process {id} has no replica of group {group}"));
            };
            let rows = rows_of(&stores[&id], group);
            if let Some((other, same)) = applied.get(&index) {
                let differs = rows
                    .iter()
                    .find(|(key, value)| same.get(*key) != Some(*value));
                let equal = rows.len() == same.len() && differs.is_none();
                assert!(
                    equal,
                    "group {group} at {index}: {id} and {other} differ: {differs:?}"
                );
            }
            applied.insert(index, (id, rows));
        }
        if applied.len() > 1 {
            let indices: Vec<_> = applied.keys().collect();
            return Some(format!(
                "the replicas of group {group} have applied {indices:?}"
            ));
        }
    }
    None
}

/// The counters of buckets and remotes that differ from a recount, if any do. The replicas must
/// agree, and no split may be under way.
pub(super) fn miscount(stores: &BTreeMap<u32, MemoryStore>, view: &RootView) -> Option<String> {
    let (mut buckets, mut remotes) = (Default::default(), Default::default());
    for (id, partition) in &view.partitions {
        let store = &stores[&partition.replicas.first()?.get()];
        let read = store.read(&mut |rows| {
            let sums = partition::check::sums(rows, &[*id]);
            add(&mut buckets, sums.map_err(io::Error::other)?);
            let sums = partition::check::remote_sums(rows, *id);
            add(&mut remotes, sums.map_err(io::Error::other)?);
            Ok(())
        });
        read.expect("rows can be read");
    }
    let differs = buckets[0] != buckets[1] || remotes[0] != remotes[1];
    differs.then(|| format!("counters and their recount: {buckets:?}, {remotes:?}"))
}

fn add<K: Ord, V: AddAssign + Default + PartialEq>(
    sums: &mut [BTreeMap<K, V>; 2],
    parts: [BTreeMap<K, V>; 2],
) {
    for (sum, part) in sums.iter_mut().zip(parts) {
        for (key, value) in part {
            *sum.entry(key).or_default() += value;
        }
        sum.retain(|_, value| *value != V::default());
    }
}

pub(super) fn applied_of(store: &MemoryStore, group: PartitionId) -> Option<u64> {
    let position = store.position(group).expect("memory does not fail")?;
    let position: Position = decode(&position).expect("a position");
    position.applied.map(|applied| applied.index)
}

/// The rows of a group, which are as they should be by themselves.
fn rows_of(store: &MemoryStore, group: PartitionId) -> GroupRows {
    let mut found = GroupRows::new();
    let read = store.read(&mut |rows| {
        let wrong = match group {
            PartitionId::ROOT => root::check::check(rows),
            _ => partition::check::check(rows, group),
        };
        let wrong = wrong.map_err(io::Error::other)?;
        assert!(wrong.is_empty(), "group {group}: {wrong:#?}");
        for range in ranges_of(group, rows)? {
            let table = range.table().expect("a table of this version");
            let to = range.to.as_deref();
            let scanned = rows.scan(table, &range.from, to, &mut |key, value| {
                found.insert((range.table, key.to_vec()), value.to_vec());
                ControlFlow::Continue(())
            });
            scanned.map_err(io::Error::other)?;
        }
        Ok(())
    });
    read.expect("rows can be read");
    found
}
