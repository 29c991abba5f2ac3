//! A partition's side of the move journal: queues new locations until drives hold them, and takes
//! them back after a restore (PROTOCOLS 9).

use std::collections::{BTreeMap, BTreeSet};

use enfilade_placement::{BlobId, DriveId, Incarnation};
use serde::{Deserialize, Serialize};

use crate::api::command::{GroupTime, KeyReply, Outcome, Refusal};
use crate::api::encoding::encode;
use crate::api::extension::StoredClass;
use crate::api::journal::{JournalOp, LocalBlob, Location};
use crate::api::key::RowPrefix;
use crate::api::record::{Blob, Content, ObjectRecord, Place, VersionKind};
use crate::api::residency::{Residency, Restore};
use crate::api::work::{Item, Queue};
use crate::bugs::Bug;
use crate::partition::apply::bucket::settings;
use crate::partition::keyed::{KeyRows, summary};
use crate::partition::keys::{self, Kind, Side};
use crate::partition::part::PartRow;
use crate::partition::state::{self, Owner};
use crate::partition::{content, outbox};
use crate::rows::{RowWrite, Rows, RowsError, Table, Txn};
use crate::typed;

/// How long a [`Replayed`] row stays, in milliseconds of partition time: longer than a recovery.
const REPLAYED_KEPT_MS: u64 = 90 * 24 * 60 * 60 * 1000;

/// The row of [`Kind::Journal`]. A partition without it queues no moves, as below level 3.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalRow {
    /// The incarnation of new entries.
    pub incarnation: Incarnation,
    /// The incarnation that the revisions of the records count in. After a restore it is that of
    /// the backup, until the recovery has ended.
    pub of_records: Incarnation,
    /// The last sequence number that each holder has synced.
    pub synced: BTreeMap<DriveId, u64>,
}

/// A row of [`Kind::Replayed`]. Drives replay their journals in any order, and the record does not
/// show which entry it got: its revision belongs to its tags and locks too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replayed {
    /// The expiry time.
    pub until: GroupTime,
    /// As [`Location::order`].
    pub order: (Incarnation, u64),
}

fn load(rows: &dyn Rows, side: Side) -> Result<Option<JournalRow>, RowsError> {
    typed::load(rows, Table::Side, &side.single(Kind::Journal))
}

impl KeyRows<'_, '_> {
    /// Queues the location of a version that has moved. Its blobs must be stored already.
    pub(super) fn record_move(&mut self, record: &ObjectRecord) -> Result<(), RowsError> {
        let journal = load(self.txn, self.side)?;
        let Some(journal) = journal.filter(|_| !Bug::NoMoveJournal.is_on()) else {
            return Ok(());
        };
        let row = self.row.as_bytes();
        let Some((at, _)) = RowPrefix::split_row(row) else {
            return Err(typed::broken(Table::Latest, row, "no object key"));
        };
        let mut blobs = Vec::new();
        for blob in content::all(self.txn, &self.row, record)? {
            let inline = match blob.place {
                Place::Inline => self
                    .txn
                    .get(Table::Inline, &keys::blob(&self.row, blob.id))?,
                Place::Striped { .. } => None,
            };
            let inline = inline.unwrap_or_default().into();
            blobs.push(LocalBlob { blob, inline });
        }
        let item = Item::Message {
            version: summary(record, false),
            body: encode(&Location::new(at, journal.incarnation, record, blobs)).into(),
        };
        self.push(Queue::Moves, item)
    }
}

/// The age, in milliseconds, that a dead blob needs to precede every move that awaits the journal.
pub(super) fn hold_ms(rows: &dyn Rows, side: Side) -> Result<u64, RowsError> {
    let now = state::clock(rows, side)?.now;
    let oldest = outbox::entries(rows, side, Queue::Moves, 0, 1)?.pop();
    Ok(oldest.map_or(0, |entry| now.0.saturating_sub(entry.since.0) + 1))
}

/// Makes a split child queue its moves too. The parent keeps the entries that it has.
pub(super) fn divide(txn: &mut Txn<'_>, side: Side, child: Side) -> Result<(), RowsError> {
    if let Some(journal) = load(txn, side)? {
        typed::store(txn, Table::Side, child.single(Kind::Journal), &journal);
    }
    Ok(())
}

/// The row of a partition that was restored as `incarnation`.
pub fn restored(
    rows: &dyn Rows,
    side: Side,
    incarnation: Incarnation,
) -> Result<Option<RowWrite>, RowsError> {
    Ok(load(rows, side)?.map(|journal| RowWrite {
        table: Table::Side,
        key: side.single(Kind::Journal),
        value: Some(encode(&JournalRow {
            incarnation,
            synced: BTreeMap::new(),
            ..journal
        })),
    }))
}

pub(super) fn apply(txn: &mut Txn<'_>, side: Side, op: &JournalOp) -> Result<Outcome, RowsError> {
    match op {
        JournalOp::Acknowledge {
            incarnation,
            drive,
            through,
            holders,
        } => {
            let mut synced = load(txn, side)?.map(|row| row.synced).unwrap_or_default();
            let last = synced.entry(*drive).or_default();
            *last = (*last).max(*through);
            synced.retain(|drive, _| holders.contains(drive));
            let of_holder = |drive: &DriveId| synced.get(drive).copied().unwrap_or_default();
            let by_all = holders.iter().map(of_holder).min().unwrap_or_default();
            outbox::acknowledge(txn, side, Queue::Moves, by_all)?;
            let journal = JournalRow {
                incarnation: *incarnation,
                of_records: *incarnation,
                synced,
            };
            typed::store(txn, Table::Side, side.single(Kind::Journal), &journal);
            Ok(Ok(KeyReply::Done))
        }
        JournalOp::Replay(locations) => replay(txn, side, locations),
    }
}

fn replay(txn: &mut Txn<'_>, side: Side, locations: &[Location]) -> Result<Outcome, RowsError> {
    let Some(range) = state::range(txn, side)? else {
        return Ok(Err(Refusal::NoSuchKey));
    };
    if !locations
        .iter()
        .all(|one| range.holds(&one.at.row_prefix()))
    {
        return Ok(Err(Refusal::StaleRoute(range.epoch)));
    }
    let now = state::clock(txn, side)?.now;
    let of_records = load(txn, side)?.map(|journal| journal.of_records);
    for location in locations {
        let (bucket, row) = (location.at.bucket, location.at.row_prefix());
        let Some(old) = content::version(txn, &row, location.stamp)? else {
            continue;
        };
        let key = side.replayed(&row, location.stamp);
        let replayed = typed::load::<Replayed>(txn, Table::Side, &key)?;
        // A backup from below level 3 does not say which incarnation its revisions count in.
        let own = match (of_records, replayed) {
            (None, Some(replayed)) => replayed.order,
            (known, _) => (known.unwrap_or(location.order.0), old.revision()),
        };
        let newest = replayed.map_or(own, |replayed| replayed.order.max(own));
        if location.order <= newest || !describes(location, &old) {
            continue;
        }
        if let Some(replayed) = replayed {
            txn.delete(Table::Side, side.expiry(replayed.until, &key));
        }
        let until = GroupTime(now.0.saturating_add(REPLAYED_KEPT_MS));
        let order = location.order;
        state::store_until(txn, side, key, until, &Replayed { until, order })?;
        let settings = settings(txn, side, bucket)?;
        let mut rows = KeyRows::new(txn, side, row, settings, now);
        reattach(&mut rows, &old, location)?;
        rows.count(bucket)?;
    }
    Ok(Ok(KeyReply::Done))
}

/// Whether a location holds the bytes of this version.
fn describes(location: &Location, record: &ObjectRecord) -> bool {
    let is_whole = match &location.local {
        Some(blobs) => {
            let mut lens = blobs.iter().map(|local| local.blob.len);
            lens.try_fold(0, u64::checked_add) == Some(record.stored_len())
        }
        None => !location.copies.is_empty(),
    };
    is_whole && record.kind == VersionKind::Object && record.etag == location.etag
}

/// Gives a version a location. Nothing is released, because a newer entry may name it again: the
/// reference check and the sweep of a tier collect what stays unreferenced.
fn reattach(
    rows: &mut KeyRows<'_, '_>,
    old: &ObjectRecord,
    location: &Location,
) -> Result<(), RowsError> {
    let is_inline = |blob: &Blob| blob.place == Place::Inline;
    let blobs = content::all(rows.txn, &rows.row, old)?;
    let mut extensions = old.extensions().clone();
    let mut residency = Residency {
        copies: location.copies.clone(),
        class: None,
        restore: None,
        ..old.residency().clone()
    };
    // The backup holds inline bytes itself, even if a client has deleted the version since.
    let content = if old.is_local() && blobs.iter().all(is_inline) {
        old.content.clone()
    } else {
        detach(rows, old, &blobs)?;
        let class = location.class.clone();
        extensions.set_class(class.unwrap_or_else(StoredClass::standard));
        residency.class = location.tier;
        match &location.local {
            Some(local) => {
                let generation = rows.next_stamp()?;
                residency.generation = Some(generation);
                residency.restore = location.restored_until_ms.map(Restore::Until);
                let blobs = attach(rows, old, local)?;
                content::store(rows.txn, &rows.row, generation, blobs)
            }
            None => {
                residency.generation = None;
                residency.restore = old.residency().restore.filter(|_| !old.is_local());
                Content::Remote
            }
        }
    };
    let new = ObjectRecord {
        content: content.resident(old.revision(), extensions, residency),
        ..old.clone()
    };
    let in_latest = rows.latest()?.is_some_and(|one| one.stamp == old.stamp);
    rows.replace(old, &new, in_latest);
    Ok(())
}

/// Removes the rows of a version's blobs.
fn detach(rows: &mut KeyRows<'_, '_>, old: &ObjectRecord, blobs: &[Blob]) -> Result<(), RowsError> {
    for blob in blobs {
        let table = match blob.place {
            Place::Inline => Table::Inline,
            Place::Striped { .. } => Table::Blobs,
        };
        rows.txn.delete(table, keys::blob(&rows.row, blob.id));
    }
    if old.content.in_record().is_none() {
        let span = keys::all_content(&rows.row, old.content_stamp());
        for key in typed::keys(rows.txn, Table::Content, &span, usize::MAX)? {
            rows.txn.delete(Table::Content, key);
        }
    }
    Ok(())
}

/// Makes a version the only owner of blobs. If the backup caught them as the parts of a staging
/// upload, the end of that upload would release them.
fn attach(
    rows: &mut KeyRows<'_, '_>,
    record: &ObjectRecord,
    local: &[LocalBlob],
) -> Result<Vec<Blob>, RowsError> {
    let ids: BTreeSet<BlobId> = local.iter().map(|one| one.blob.id).collect();
    for (key, part) in PartRow::collect(rows.txn, &keys::all_of(&rows.row), usize::MAX)? {
        if ids.contains(&part.record.blob.id) {
            rows.txn.delete(Table::Parts, key);
        }
    }
    let (stamp, mut offset) = (record.stamp, 0);
    for LocalBlob { blob, inline } in local {
        rows.reference(blob, inline, Owner::Record { stamp, offset });
        offset += blob.len;
    }
    Ok(local.iter().map(|one| one.blob.clone()).collect())
}
