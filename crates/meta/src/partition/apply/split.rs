//! Splits a partition in two (PROTOCOLS 5).
//!
//! First, new expiring side rows are written for both parent and child. Then the existing ones are
//! copied in bounded batches. Finally the range is transferred atomically. The parent's copies
//! expire normally. Garbage entries, queue entries and counters stay with the parent.

use std::ops::ControlFlow;

use enfilade_placement::{BucketId, IntentId, PartitionId};

use crate::api::command::KeyReply;
use crate::api::key::RowPrefix;
use crate::bugs::Bug;
use crate::env;
use crate::partition::keys::{Kind, Side};
use crate::partition::state::{
    self, Clock, CompletedUpload, CondemnedBlob, Division, Range, RetainedVersion, StoredResult,
    child_copy,
};
use crate::partition::{journal, outbox, tasks};
use crate::rows::{Row, Rows as _, RowsError, Table, Txn};
use crate::typed;

/// Rows that one command copies.
pub(in crate::partition) const COPIED_MAX: usize = 5_000;

/// Starts the split. A no-op if one is in progress or `at` is not strictly inside the range.
pub(in crate::partition) fn divide(
    txn: &mut Txn<'_>,
    side: Side,
    split: IntentId,
    child: PartitionId,
    at: &RowPrefix,
) -> Result<(), RowsError> {
    let Some(range) = state::range(txn, side)? else {
        return Ok(());
    };
    let inside = range.holds(at) && *at > range.start;
    if !inside || state::division(txn, side)?.is_some() {
        return Ok(());
    }
    let division = Division {
        split,
        child,
        at: at.clone(),
        expired: state::clock(txn, side)?.expired,
        copied: Vec::new(),
        whole: false,
    };
    typed::store(txn, Table::Side, side.single(Kind::Division), &division);
    Ok(())
}

/// Copies the next batch of rows. A no-op once all are copied.
pub(in crate::partition) fn copy(
    txn: &mut Txn<'_>,
    side: Side,
    split: IntentId,
) -> Result<(), RowsError> {
    let division = state::division(txn, side)?;
    let Some(mut division) = division.filter(|one| one.split == split && !one.whole) else {
        return Ok(());
    };
    let mut left = env::page(COPIED_MAX);
    for kind in Division::KINDS {
        for (key, value) in rows_after(txn, side, kind, &division, left)? {
            let until = match kind {
                Kind::Result | Kind::ShortResult => {
                    typed::decode::<StoredResult>(Table::Side, &key, &value)?.until
                }
                Kind::Completed => {
                    typed::decode::<CompletedUpload>(Table::Side, &key, &value)?.until
                }
                Kind::Remains => typed::decode::<RetainedVersion>(Table::Side, &key, &value)?.until,
                _ => typed::decode::<CondemnedBlob>(Table::Side, &key, &value)?.until,
            };
            if !(Bug::SplitForgetsResults.is_on()
                && matches!(kind, Kind::Result | Kind::ShortResult))
            {
                child_copy(txn, division.child, until, &key, value);
            }
            division.copied = key;
            left -= 1;
        }
    }
    division.whole = left > 0;
    typed::store(txn, Table::Side, side.single(Kind::Division), &division);
    Ok(())
}

/// The child's rows of one kind that follow the copy cursor, in order.
fn rows_after(
    txn: &Txn<'_>,
    side: Side,
    kind: Kind,
    division: &Division,
    limit: usize,
) -> Result<Vec<Row>, RowsError> {
    let (from, to) = match kind {
        Kind::ShortResult => side.all(kind),
        _ => side.of_kind_from(kind, &division.at),
    };
    let from = match division.copied.as_slice() {
        [] => from,
        copied => from.max([copied, &[0]].concat()),
    };
    let mut rows = Vec::new();
    if limit == 0 || to.as_ref().is_some_and(|to| from >= *to) {
        return Ok(rows);
    }
    txn.scan(Table::Side, &from, to.as_deref(), &mut |key, value| {
        rows.push((key.to_vec(), value.to_vec()));
        match rows.len() < limit {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        }
    })?;
    Ok(rows)
}

/// Transfers the range to the child once copying is complete. The reply says whether it did.
pub(in crate::partition) fn split(
    txn: &mut Txn<'_>,
    side: Side,
    split: IntentId,
) -> Result<KeyReply, RowsError> {
    let division = state::division(txn, side)?;
    let division = division.filter(|one| one.split == split && one.whole);
    let (Some(division), Some(range)) = (division, state::range(txn, side)?) else {
        return Ok(KeyReply::Done);
    };
    let (child, epoch) = (Side::new(division.child), range.epoch.next());
    let given = Range {
        epoch,
        start: division.at.clone(),
        end: range.end,
    };
    let kept = Range {
        epoch,
        start: range.start,
        end: Some(division.at),
    };
    for kind in [Kind::Bucket, Kind::Aborting] {
        let (from, to) = side.all(kind);
        let mut copies = Vec::new();
        txn.scan(Table::Side, &from, to.as_deref(), &mut |key, value| {
            let bucket = key.get(5..).and_then(|id| id.try_into().ok());
            let bucket =
                bucket.map(|id| RowPrefix::of_bucket(BucketId::new(u64::from_be_bytes(id))));
            if bucket.is_some_and(|bucket| given.touches(&bucket)) {
                copies.push((child.of(key), value.to_vec()));
            }
            ControlFlow::Continue(())
        })?;
        for (key, value) in copies {
            txn.put(Table::Side, key, value);
        }
    }
    let clock = Clock {
        now: state::clock(txn, side)?.now,
        expired: division.expired,
    };
    let stamp = state::counter(txn, side, Kind::Stamp)?;
    typed::store(txn, Table::Side, child.single(Kind::Range), &given);
    typed::store(txn, Table::Side, child.single(Kind::Clock), &clock);
    typed::store(txn, Table::Side, child.single(Kind::Stamp), &stamp);
    typed::store(txn, Table::Side, child.single(Kind::Sequence), &0u64);
    typed::store(txn, Table::Side, side.single(Kind::Range), &kept);
    if let Some(until) = state::shortened(txn, side)? {
        typed::store(txn, Table::Side, child.single(Kind::Shortened), &until);
    }
    tasks::divide(txn, side, child)?;
    outbox::divide(txn, side, child)?;
    journal::divide(txn, side, child)?;
    txn.delete(Table::Side, side.single(Kind::Division));
    let child = division.child;
    Ok(KeyReply::Split { child })
}
