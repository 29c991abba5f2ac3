//! Changes the state of an enclosure.

use std::collections::BTreeSet;

use enfilade_placement::{DriveState, EnclosureId, EnclosureState};

use super::members;
use crate::api::root::{RootRefusal, RootReply};
use crate::root::keys::{self, Kind};
use crate::root::state::{self, ApplyError, DriveRow, State};
use crate::rows::Table;
use crate::typed;

pub(super) fn apply(
    state: &mut State<'_, '_>,
    id: EnclosureId,
    new: EnclosureState,
) -> Result<RootReply, ApplyError> {
    let mut enclosure = state.enclosure(id)?;
    let out = EnclosureState::Out;
    let (was_out, is_out) = (enclosure.state == out, new == out);
    enclosure.state = new;
    state.set(keys::enclosure(id), &enclosure)?;
    if was_out != is_out {
        give_up(state, id, is_out)?;
    }
    Ok(RootReply::Done)
}

/// Applies the failure detector's verdict. An automatic `out` is recorded in group time, so that
/// later leaders can also enforce the hourly rate limit (PROTOCOLS 23).
pub(super) fn judged(
    state: &mut State<'_, '_>,
    id: EnclosureId,
    from: EnclosureState,
    to: EnclosureState,
) -> Result<RootReply, ApplyError> {
    let current = state.enclosure(id)?.state;
    if current != from {
        let text = format!("enclosure {id} is {current:?} by now, and was judged as {from:?}");
        return Err(RootRefusal::Unfit(text).into());
    }
    if to == EnclosureState::Out && from != to {
        let now = state::clock(state.rows())?.now;
        state.set(keys::out(id), &now)?;
    }
    apply(state, id, to)
}

/// Writes off an enclosure's drives or, when it returns, requires them to be reconciled before they
/// count again (PROTOCOLS 26).
fn give_up(state: &mut State<'_, '_>, id: EnclosureId, out: bool) -> Result<(), ApplyError> {
    let span = keys::all(Kind::Drive);
    let rows = typed::collect::<DriveRow>(state.rows(), Table::Root, &span, usize::MAX)?;
    let inside = rows
        .into_iter()
        .filter(|(_, row)| row.drive.enclosure == id);
    let mut back = BTreeSet::new();
    for (key, mut row) in inside.filter(|(_, row)| row.drive.state != DriveState::Replaced) {
        if out {
            row.given_up = true;
            state.set(key, &row)?;
        } else if row.given_up && row.drive.state.is_served() {
            row.drive.state = DriveState::Returned;
            state.set(key, &row)?;
            back.insert(row.drive.id);
        }
    }
    members::doubt(state, &back)?;
    Ok(())
}
