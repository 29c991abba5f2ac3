//! Updates the volumes of a drive that is relocated or returns.

use std::collections::BTreeSet;

use enfilade_placement::spread::violations;
use enfilade_placement::{DriveId, Volume};

use super::ledger::{self, Shard};
use crate::api::root::{LedgerRange, LedgerRow};
use crate::root::keys::{self, Kind};
use crate::root::read;
use crate::root::state::State;
use crate::rows::{RowsError, Table};
use crate::typed;

/// The volumes with members on `drives`, with the member indices. Scans all volumes, at about a
/// million per second: drives rarely move or return, and an enclosure's are handled together.
fn of_drives(
    state: &State<'_, '_>,
    drives: &BTreeSet<DriveId>,
) -> Result<Vec<(Volume, u8)>, RowsError> {
    let mut found = Vec::new();
    if drives.is_empty() {
        return Ok(found);
    }
    let span = keys::all(Kind::Volume);
    typed::scan(state.rows(), Table::Root, &span, &mut |key, value| {
        let volume: Volume = typed::decode(Table::Root, key, value)?;
        let members = (0..).zip(&volume.members);
        let ours = |member: &Option<DriveId>| member.is_some_and(|drive| drives.contains(&drive));
        let ours = members.filter(|(_, member)| ours(member));
        found.extend(ours.map(|(index, _)| (volume.clone(), index)));
        Ok(typed::go_on_while(true))
    })?;
    Ok(found)
}

/// Recomputes the spread violation flag of the volumes matching `concerns` after a topology change.
pub(super) fn respread(
    state: &mut State<'_, '_>,
    concerns: impl Fn(&Volume) -> bool,
) -> Result<(), RowsError> {
    let topology = read::topology(state.rows())?;
    let violated = |one: &Volume| !violations(&topology, one.profile, &one.members).is_empty();
    let (span, mut changed) = (keys::all(Kind::Volume), Vec::new());
    typed::scan(state.rows(), Table::Root, &span, &mut |key, value| {
        let volume: Volume = typed::decode(Table::Root, key, value)?;
        if concerns(&volume) && volume.violation != violated(&volume) {
            changed.push(volume);
        }
        Ok(typed::go_on_while(true))
    })?;
    for mut volume in changed {
        volume.violation = !volume.violation;
        state.set_volume(&volume)?;
    }
    Ok(())
}

/// Lists all shards of returned drives in the ledger. They do not count until their nodes have
/// reconciled them with the other members (PROTOCOLS 26).
pub(super) fn doubt(
    state: &mut State<'_, '_>,
    drives: &BTreeSet<DriveId>,
) -> Result<(), RowsError> {
    let row = |(volume, member): (Volume, u8)| LedgerRow {
        volume: volume.id,
        member,
        what: LedgerRange::Whole,
    };
    let rows: Vec<LedgerRow> = of_drives(state, drives)?.into_iter().map(row).collect();
    ledger::change(state, &rows, Shard::add)
}

/// Whether the ledger lists any of a drive's shards as a whole.
pub(super) fn is_doubted(state: &State<'_, '_>, drive: DriveId) -> Result<bool, RowsError> {
    for (volume, member) in of_drives(state, &[drive].into())? {
        let key = keys::ledger(volume.id, member, &LedgerRange::Whole);
        if state.load::<LedgerRow>(&key)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}
