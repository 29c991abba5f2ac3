//! Creates a version whose data is in an adopted bucket or on a tier.

use enfilade_placement::Stamp;

use crate::api::command::{ImportAs, KeyReply, Outcome, Refusal, Versioning};
use crate::api::extension::{Extension, Extensions};
use crate::api::record::{ObjectRecord, VersionKind};
use crate::api::residency::{COPIES_MAX, CopyState, Residency};
use crate::partition::keyed::KeyRows;
use crate::partition::keys::{self, Kind};
use crate::partition::{content, state};
use crate::rows::{RowsError, Table};
use crate::typed;

use super::put::make_room;
use super::{delete, locked};

/// The distance by which the stamp counter is moved past an original stamp. The source cluster may
/// have used higher stamps, for versions that are lost or that a later import brings. New writes
/// must sort after those, and must not reuse their version ids.
const STAMP_HEADROOM: u64 = 1 << 32;

/// The highest original stamp, which keeps the counter far from overflow.
const STAMP_MAX: u64 = 1 << 62;

/// The longest imported version: above 10,000 parts of 5 GiB, and far from overflowing the usage.
const LEN_MAX: u64 = 1 << 46;

pub(super) fn apply(
    rows: &mut KeyRows<'_, '_>,
    record: &ObjectRecord,
    placement: ImportAs,
) -> Result<Outcome, RowsError> {
    let versioning = rows.settings.versioning;
    let is_marker = record.kind == VersionKind::DeleteMarker;
    if !is_importable(record) || (is_marker && versioning == Versioning::Off) {
        return Ok(Err(Refusal::InvalidExtension));
    }
    let residency = Residency {
        generation: None,
        ..record.residency().clone()
    };
    let content = record.content.clone();
    let record = ObjectRecord {
        content: content.resident(0, record.extensions().clone(), residency),
        ..record.clone()
    };
    let stamp = match placement {
        ImportAs::Newest => newest(rows, record)?,
        ImportAs::Original { current } => original(rows, &record, current)?.map(|()| record.stamp),
    };
    let versioned = versioning == Versioning::Enabled;
    Ok(stamp.map(|stamp| KeyReply::Put { stamp, versioned }))
}

/// Whether the record is consistent, references no blobs, and has a readable copy of its data.
fn is_importable(record: &ObjectRecord) -> bool {
    let copies = &record.residency().copies;
    let readable = match record.is_local() {
        true => record.content.in_record() == Some(&[]) && record.stored_len() == 0,
        false => record.kind == VersionKind::Object && !copies.is_empty(),
    };
    let parts = record.parts.iter().copied().try_fold(0, u64::checked_add);
    readable
        && record.len <= LEN_MAX
        && record.has_valid_compression()
        && (record.parts.is_empty() || parts == Some(record.len))
        && copies.len() <= COPIES_MAX
        && copies.iter().all(|copy| copy.state != CopyState::Pending)
        && !record.extensions().is_staging()
}

fn newest(
    rows: &mut KeyRows<'_, '_>,
    mut record: ObjectRecord,
) -> Result<Result<Stamp, Refusal>, RowsError> {
    let latest = rows.latest()?;
    if let Some(stamp) = imported_before(rows, latest.as_ref(), &record)? {
        return Ok(Ok(stamp));
    }
    if let Err(refusal) = make_room(rows, latest.as_ref(), record.modified_ms)? {
        return Ok(Err(refusal));
    }
    record.stamp = rows.next_stamp()?;
    record.null_version = rows.settings.versioning != Versioning::Enabled;
    match record.kind {
        VersionKind::Object => rows.put_latest(&record),
        VersionKind::DeleteMarker => rows.put_older(&record),
    }
    rows.wrote(&record);
    Ok(Ok(record.stamp))
}

/// The version of the key that was imported from the same source version.
fn imported_before(
    rows: &KeyRows<'_, '_>,
    latest: Option<&ObjectRecord>,
    record: &ObjectRecord,
) -> Result<Option<Stamp>, RowsError> {
    let Some(source) = record.residency().in_state(CopyState::Source).next() else {
        return Ok(None);
    };
    let matches = |other: &ObjectRecord| {
        let mut copies = other.residency().copies.iter();
        has_same_data(other, record) && copies.any(|copy| copy.is_same(source))
    };
    let mut found = latest.filter(|one| matches(one)).map(|one| one.stamp);
    if found.is_none() && rows.settings.versioning != Versioning::Off {
        let span = keys::all_of(&rows.row);
        typed::scan(rows.txn, Table::Versions, &span, &mut |key, value| {
            let older: ObjectRecord = typed::decode(Table::Versions, key, value)?;
            found = matches(&older).then_some(older.stamp);
            Ok(typed::go_on_while(found.is_none()))
        })?;
    }
    Ok(found)
}

fn has_same_data(one: &ObjectRecord, other: &ObjectRecord) -> bool {
    (one.kind, one.len, &one.etag, &one.parts) == (other.kind, other.len, &other.etag, &other.parts)
        && one.extensions().same_framing(other.extensions())
}

fn original(
    rows: &mut KeyRows<'_, '_>,
    record: &ObjectRecord,
    current: bool,
) -> Result<Result<(), Refusal>, RowsError> {
    let stamp = record.stamp;
    let unversioned = rows.settings.versioning == Versioning::Off;
    if !(1..=STAMP_MAX).contains(&stamp.get()) || (unversioned && !record.null_version) {
        return Ok(Err(Refusal::InvalidExtension));
    }
    let current = current || unversioned;
    let floor = stamp.get() + STAMP_HEADROOM;
    if state::counter(rows.txn, rows.side, Kind::Stamp)? < floor {
        typed::store(rows.txn, Table::Side, rows.side.single(Kind::Stamp), &floor);
    }
    let existing = content::version(rows.txn, &rows.row, stamp)?;
    if let Some(existing) = existing.filter(|one| !one.extensions().is_placeholder()) {
        return merge(rows, &existing, record, current);
    }
    if record.null_version {
        let latest = rows.latest()?.filter(|latest| latest.null_version);
        let in_latest = latest.is_some();
        match latest.or(rows.older_null()?) {
            Some(other) if other.stamp > stamp => return rows.release_copies(record).map(Ok),
            Some(other) if other.is_local() || locked(&other, record.modified_ms, false) => {
                return Ok(Err(Refusal::PreconditionFailed));
            }
            Some(other) if in_latest => rows.remove_latest(&other)?,
            Some(other) => rows.remove_older(&other)?,
            None => {}
        }
    }
    insert(rows, record, current).map(Ok)
}

/// Adds a version at its stamp, and keeps a placeholder above the newest one unless it is current.
fn insert(
    rows: &mut KeyRows<'_, '_>,
    record: &ObjectRecord,
    current: bool,
) -> Result<(), RowsError> {
    let (_, end) = keys::all_of(&rows.row);
    let from_here = (keys::version(&rows.row, record.stamp), end);
    let below = typed::collect::<ObjectRecord>(rows.txn, Table::Versions, &from_here, 1)?.pop();
    if let Some((_, placeholder)) = below.filter(|(_, one)| one.extensions().is_placeholder()) {
        rows.remove_older(&placeholder)?;
    }
    rows.wrote(record);
    let latest = rows.latest()?;
    let superseded = latest.as_ref().is_some_and(|one| one.stamp > record.stamp);
    if superseded || !rows.is_newest(record.stamp)? {
        rows.put_older(record);
        return Ok(());
    }
    if let Some(latest) = latest {
        rows.shelve(&latest)?;
    }
    match record.kind {
        VersionKind::Object if current => rows.put_latest(record),
        VersionKind::DeleteMarker => rows.put_older(record),
        VersionKind::Object => {
            rows.put_older(record);
            let extensions = Extensions::from_iter([Extension::Placeholder]);
            let stamp = placeholder_stamp(record);
            rows.put_older(&delete::marker(stamp, record.modified_ms, extensions));
        }
    }
    Ok(())
}

/// The placeholder directly follows the version that it covers, so every newer version replaces it.
const fn placeholder_stamp(covered: &ObjectRecord) -> Stamp {
    Stamp::new(covered.stamp.get() + 1)
}

/// Adds the copies of `record` to the same version. It is current if either import says so.
fn merge(
    rows: &mut KeyRows<'_, '_>,
    existing: &ObjectRecord,
    record: &ObjectRecord,
    current: bool,
) -> Result<Result<(), Refusal>, RowsError> {
    let mut residency = existing.residency().clone();
    for copy in &record.residency().copies {
        match residency
            .copies
            .iter_mut()
            .find(|other| other.is_same(copy))
        {
            // Restored metadata may predate the confirmation.
            Some(known) if known.state == CopyState::Pending => known.clone_from(copy),
            Some(_) => {}
            None => residency.copies.push(copy.clone()),
        }
    }
    if !has_same_data(existing, record) || residency.copies.len() > COPIES_MAX {
        return Ok(Err(Refusal::PreconditionFailed));
    }
    let latest = rows.latest()?.map(|latest| latest.stamp);
    if residency != *existing.residency() {
        let (revision, extensions) = (existing.revision() + 1, existing.extensions().clone());
        let merged = ObjectRecord {
            content: existing
                .content
                .clone()
                .resident(revision, extensions, residency),
            ..existing.clone()
        };
        rows.rewrite(existing, &merged, latest == Some(existing.stamp))?;
    }
    let above = rows.older(placeholder_stamp(record))?;
    if let Some(placeholder) = above.filter(|one| current && one.extensions().is_placeholder()) {
        rows.remove_older(&placeholder)?;
        if latest.is_none() && rows.is_newest(placeholder.stamp)? {
            rows.promote(placeholder.stamp)?;
        }
    }
    Ok(Ok(()))
}
