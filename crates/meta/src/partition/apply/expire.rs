//! Deletes a version on behalf of a lifecycle rule.
//!
//! The proposer decided from a scan, so everything that made the rule apply is checked again.

use enfilade_placement::Stamp;

use crate::api::command::{Conditions, Outcome, Position, Refusal, Versioning};
use crate::api::extension::Extensions;
use crate::api::record::{ObjectRecord, VersionKind};
use crate::partition::keyed::KeyRows;
use crate::partition::{content, keys};
use crate::rows::{Rows, RowsError, Table};
use crate::typed;

use super::delete;

pub(super) fn apply(
    rows: &mut KeyRows<'_, '_>,
    (stamp, revision): (Stamp, u64),
    at_ms: u64,
    position: Position,
) -> Result<Outcome, RowsError> {
    let record = content::version(rows.txn, &rows.row, stamp)?;
    let Some(record) = record.filter(|record| record.revision() == revision) else {
        tracing::trace!(target: "guard", "a changed version is not expired");
        return Ok(Err(Refusal::StaleVersion));
    };
    if !is_at(rows, &record, position)? {
        return Ok(Err(Refusal::StaleVersion));
    }
    // While versioning is suspended, the new delete marker also replaces the `null` version.
    let replaced = match (position, rows.settings.versioning) {
        (Position::Current, Versioning::Suspended) => rows.older_null()?,
        _ => None,
    };
    let mut affected = replaced.iter().chain([&record]);
    if affected.any(|record| record.residency().awaits_replication()) {
        tracing::trace!(target: "guard", "an unreplicated version is not expired");
        return Ok(Err(Refusal::ReplicationPending));
    }
    let always = Conditions::default();
    match position {
        Position::Current => delete::key(rows, &always, at_ms, Extensions::none()),
        _ => delete::version(rows, stamp.into(), &always, at_ms, false),
    }
}

fn is_at(
    rows: &KeyRows<'_, '_>,
    record: &ObjectRecord,
    position: Position,
) -> Result<bool, RowsError> {
    let latest = rows.latest()?;
    let is_current = latest.as_ref().is_some_and(|one| one.stamp == record.stamp);
    let (first, end) = keys::all_of(&rows.row);
    Ok(match position {
        Position::Current => is_current,
        Position::Noncurrent { .. } if is_current => false,
        Position::Noncurrent {
            newer,
            superseded_by_ms,
        } => {
            // Without a current object, the first row is the current delete marker.
            let needed = newer as usize + usize::from(latest.is_none());
            let own = keys::version(&rows.row, record.stamp);
            let successor: Option<ObjectRecord> =
                match rows.txn.last(Table::Versions, &first, &own)? {
                    Some((key, value)) => Some(typed::decode(Table::Versions, &key, &value)?),
                    None => latest,
                };
            let span = (first, Some(own));
            successor.is_some_and(|one| one.modified_ms <= superseded_by_ms)
                && (needed == 0
                    || typed::keys(rows.txn, Table::Versions, &span, needed)?.len() >= needed)
        }
        Position::LoneMarker => {
            record.kind == VersionKind::DeleteMarker
                && latest.is_none()
                && typed::keys(rows.txn, Table::Versions, &(first, end), 2)?.len() == 1
        }
    })
}
