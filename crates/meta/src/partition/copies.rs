//! Bookkeeping for remote copies: usage counters, and the outbox entries that keep a tier in step
//! with the records.

use std::collections::{BTreeMap, BTreeSet};

use crate::api::key::RowPrefix;
use crate::api::record::{ObjectRecord, VersionKind};
use crate::api::residency::{CopyState, RemoteCopy, RemoteId};
use crate::api::work::{Item, Queue, RemoteUsage};
use crate::partition::keyed::{KeyRows, signed};
use crate::partition::outbox;
use crate::rows::{RowsError, Table};
use crate::typed;

/// Counters, or changes to them, by remote.
pub type RemoteCounts = BTreeMap<RemoteId, RemoteUsage>;

/// Counts a version's remote copies as added (1) or removed (-1). A delete marker has no data,
/// so its source does not count.
pub(super) fn tally(remotes: &mut RemoteCounts, record: &ObjectRecord, times: i64) {
    let residency = record.residency();
    if residency.copies.is_empty() || record.kind == VersionKind::DeleteMarker {
        return;
    }
    let bytes = signed(record.stored_len()) * times;
    for copy in &residency.copies {
        let only = |state| i64::from(copy.state == state) * times;
        *remotes.entry(copy.remote).or_default() += RemoteUsage {
            copies: times,
            bytes: bytes * i64::from(copy.state != CopyState::Pending),
            damaged: only(CopyState::Damaged),
            sources: only(CopyState::Source),
            ..RemoteUsage::default()
        };
    }
    if let Some(class) = residency.class.filter(|_| !record.is_local()) {
        let usage = remotes.entry(class).or_default();
        usage.migrated += times;
        usage.migrated_bytes += bytes;
    }
}

impl KeyRows<'_, '_> {
    /// Appends an entry for this key to a queue.
    pub(super) fn push(&mut self, queue: Queue, item: Item) -> Result<(), RowsError> {
        let row = self.row.as_bytes();
        let Some((at, _)) = RowPrefix::split_row(row) else {
            return Err(typed::broken(Table::Latest, row, "no object key"));
        };
        outbox::push(
            self.txn, self.side, self.now, queue, at.bucket, &at.key, item,
        )
    }

    /// Queues the removal of all copies of a deleted version.
    pub(super) fn release_copies(&mut self, record: &ObjectRecord) -> Result<(), RowsError> {
        let mut copies = record.residency().copies.iter();
        copies.try_for_each(|copy| self.release_copy(copy))
    }

    /// Queues the tombstone and the removal of a copy. A source is left alone.
    pub(super) fn release_copy(&mut self, copy: &RemoteCopy) -> Result<(), RowsError> {
        if copy.state == CopyState::Source {
            return Ok(());
        }
        for queue in [Queue::Manifests(copy.remote), Queue::Garbage(copy.remote)] {
            let item = Item::Released {
                name: copy.name.clone(),
                confirmed: copy.state.is_confirmed(),
            };
            self.push(queue, item)?;
        }
        Ok(())
    }

    /// Queues the rewriting of a version's manifests.
    pub(super) fn outdate_manifests(&mut self, record: &ObjectRecord) -> Result<(), RowsError> {
        let copies = record.residency().copies.iter();
        let confirmed = copies.filter(|copy| copy.state.is_confirmed());
        let tiers: BTreeSet<RemoteId> = confirmed.map(|copy| copy.remote).collect();
        for tier in tiers {
            let stamp = record.stamp;
            self.push(Queue::Manifests(tier), Item::Changed { stamp })?;
        }
        Ok(())
    }
}
