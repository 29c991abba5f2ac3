//! The queues of a partition, and its counters of remote copies.

use enfilade_placement::{BucketId, PartitionId};
use serde::{Deserialize, Serialize};

use crate::api::command::GroupTime;
use crate::api::query::PAGE_MAX;
use crate::api::residency::RemoteId;
use crate::api::work::{Item, OutboxEntry, QUEUE_LEN_MAX, Queue, QueueStatus, RemoteUsage};
use crate::partition::keys::{Kind, Side};
use crate::partition::read::PAGE_BYTES_MAX;
use crate::partition::state;
use crate::rows::{Rows, RowsError, Table, Txn};
use crate::typed;

/// Entries that one command removes. The rest are delivered again.
const ACKED_MAX: usize = 20_000;

/// A row of [`Kind::Queue`]. It is never deleted, so that an emptied queue keeps its floor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct QueueRow {
    pub(super) queue: Queue,
    pub(super) len: u64,
    /// All entries up to this sequence number were removed. Reads start above it, and so skip
    /// tombstones only behind an entry that was set aside.
    pub(super) floor: u64,
    pub(super) dropped: u64,
    /// As [`QueueStatus::after`].
    pub(super) after: Option<(PartitionId, u64)>,
}

impl QueueRow {
    const fn empty(queue: Queue) -> Self {
        Self {
            queue,
            len: 0,
            floor: 0,
            dropped: 0,
            after: None,
        }
    }

    pub(super) fn load(rows: &dyn Rows, side: Side, queue: Queue) -> Result<Self, RowsError> {
        let row = typed::load(rows, Table::Side, &side.queue(queue))?;
        Ok(row.unwrap_or(Self::empty(queue)))
    }

    fn all(rows: &dyn Rows, side: Side) -> Result<Vec<Self>, RowsError> {
        let all = typed::collect(rows, Table::Side, &side.all(Kind::Queue), usize::MAX)?;
        Ok(all.into_iter().map(|(_, row)| row).collect())
    }

    pub(super) fn store(&self, txn: &mut Txn<'_>, side: Side) {
        typed::store(txn, Table::Side, side.queue(self.queue), self);
    }
}

/// Appends an entry, or counts it as dropped if the queue is full.
pub(super) fn push(
    txn: &mut Txn<'_>,
    side: Side,
    now: GroupTime,
    queue: Queue,
    bucket: BucketId,
    key: &str,
    item: Item,
) -> Result<(), RowsError> {
    let mut row = QueueRow::load(txn, side, queue)?;
    if queue.is_capped() && row.len >= QUEUE_LEN_MAX {
        row.dropped += 1;
    } else {
        let sequence = state::count(txn, side, Kind::OutboxSequence)?;
        let entry = OutboxEntry {
            sequence,
            since: now,
            bucket,
            key: key.to_owned(),
            item,
        };
        typed::store(txn, Table::Side, side.entry(queue, sequence), &entry);
        row.len += 1;
    }
    row.store(txn, side);
    Ok(())
}

/// Removes the entries up to a sequence number.
pub(super) fn acknowledge(
    txn: &mut Txn<'_>,
    side: Side,
    queue: Queue,
    last: u64,
) -> Result<(), RowsError> {
    let mut row = QueueRow::load(txn, side, queue)?;
    let (from, _) = side.entries_after(queue, row.floor);
    let (to, _) = side.entries_after(queue, last);
    let keys = typed::keys(txn, Table::Side, &(from, Some(to)), ACKED_MAX)?;
    // The floor follows the entries, not `last`, which may lie beyond entries yet to be queued.
    let Some(floor) = keys.last().and_then(|key| key.last_chunk()) else {
        return Ok(());
    };
    row.floor = u64::from_be_bytes(*floor);
    row.len = row.len.saturating_sub(keys.len() as u64);
    row.store(txn, side);
    for key in keys {
        txn.delete(Table::Side, key);
    }
    Ok(())
}

/// Removes single entries.
pub(super) fn acknowledge_each(
    txn: &mut Txn<'_>,
    side: Side,
    queue: Queue,
    sequences: &[u64],
) -> Result<(), RowsError> {
    let mut row = QueueRow::load(txn, side, queue)?;
    let before = row.len;
    for sequence in sequences {
        let key = side.entry(queue, *sequence);
        if txn.get(Table::Side, &key)?.is_some() {
            txn.delete(Table::Side, key);
            row.len = row.len.saturating_sub(1);
        }
    }
    if row.len < before {
        row.floor = match entries(txn, side, queue, 0, 1)?.pop() {
            Some(head) => head.sequence - 1,
            None => state::counter(txn, side, Kind::OutboxSequence)?,
        };
        row.store(txn, side);
    }
    Ok(())
}

/// Lowers the count of dropped entries.
pub(super) fn clear_dropped(
    txn: &mut Txn<'_>,
    side: Side,
    queue: Queue,
    count: u64,
) -> Result<(), RowsError> {
    let mut row = QueueRow::load(txn, side, queue)?;
    if row.dropped > 0 {
        row.dropped = row.dropped.saturating_sub(count);
        row.store(txn, side);
    }
    Ok(())
}

/// Starts a split child's queues. Each waits for the entries that the parent holds now, or else
/// for those that the parent itself waits for. A partition that never queued anything gets no rows,
/// as at level 1.
pub(super) fn divide(txn: &mut Txn<'_>, side: Side, child: Side) -> Result<(), RowsError> {
    let last = state::counter(txn, side, Kind::OutboxSequence)?;
    if last > 0 {
        typed::store(txn, Table::Side, child.single(Kind::OutboxSequence), &last);
    }
    for row in QueueRow::all(txn, side)? {
        let after = (row.len > 0).then_some((side.group(), last)).or(row.after);
        if after.is_some() {
            let empty = QueueRow::empty(row.queue);
            QueueRow { after, ..empty }.store(txn, child);
        }
    }
    Ok(())
}

/// Adds to a remote's counters.
pub(super) fn count_remote(
    txn: &mut Txn<'_>,
    side: Side,
    remote: RemoteId,
    change: RemoteUsage,
) -> Result<(), RowsError> {
    if change == RemoteUsage::default() {
        return Ok(());
    }
    let key = side.remote(remote);
    let mut usage: RemoteUsage = typed::load(txn, Table::Side, &key)?.unwrap_or_default();
    usage += change;
    if usage == RemoteUsage::default() {
        txn.delete(Table::Side, key);
    } else {
        typed::store(txn, Table::Side, key, &usage);
    }
    Ok(())
}

/// This partition's share of every remote's counters.
pub(super) fn remotes(
    rows: &dyn Rows,
    side: Side,
) -> Result<Vec<(RemoteId, RemoteUsage)>, RowsError> {
    let all = typed::collect(rows, Table::Side, &side.all(Kind::Remote), usize::MAX)?;
    let named = |(key, usage): (Vec<u8>, RemoteUsage)| {
        Some((RemoteId(u64::from_be_bytes(*key.last_chunk()?)), usage))
    };
    Ok(all.into_iter().filter_map(named).collect())
}

/// The queues that have entries or dropped some.
pub(super) fn queues(rows: &dyn Rows, side: Side) -> Result<Vec<QueueStatus>, RowsError> {
    let status = |row: QueueRow| {
        let head = entries(rows, side, row.queue, 0, 1)?.pop();
        Ok(QueueStatus {
            queue: row.queue,
            len: row.len,
            head: head.map(|entry| (entry.sequence, entry.since)),
            dropped: row.dropped,
            after: row.after,
        })
    };
    let all = QueueRow::all(rows, side)?.into_iter();
    let used = all.filter(|row| row.len > 0 || row.dropped > 0);
    used.map(status).collect()
}

/// As [`crate::api::work::WorkClient::outbox`].
pub(super) fn entries(
    rows: &dyn Rows,
    side: Side,
    queue: Queue,
    after: u64,
    limit: u32,
) -> Result<Vec<OutboxEntry>, RowsError> {
    let floor = QueueRow::load(rows, side, queue)?.floor;
    let span = side.entries_after(queue, after.max(floor));
    let limit = limit.clamp(1, PAGE_MAX) as usize;
    let (mut entries, mut bytes) = (Vec::new(), 0);
    typed::scan(rows, Table::Side, &span, &mut |key, value| {
        entries.push(typed::decode(Table::Side, key, value)?);
        bytes += value.len();
        let more = entries.len() < limit && bytes < PAGE_BYTES_MAX;
        Ok(typed::go_on_while(more))
    })?;
    Ok(entries)
}
