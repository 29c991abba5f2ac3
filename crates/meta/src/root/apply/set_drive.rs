//! Changes the state of a drive.

use enfilade_placement::{DriveId, DriveState};

use crate::api::root::RootReply;
use crate::root::keys;
use crate::root::state::{ApplyError, State};

pub(super) fn apply(
    state: &mut State<'_, '_>,
    id: DriveId,
    new: DriveState,
) -> Result<RootReply, ApplyError> {
    let mut row = state.drive(id)?;
    // A replaced drive keeps that state until it is reattached.
    if row.drive.state != DriveState::Replaced {
        row.drive.state = match new {
            // Read-only until it is reconciled.
            served if row.given_up && served.is_served() => DriveState::Returned,
            new => new,
        };
    }
    state.set(keys::drive(id), &row)?;
    Ok(RootReply::Done)
}
