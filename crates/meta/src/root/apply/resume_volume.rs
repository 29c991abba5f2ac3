//! Puts a suspended volume back in service, or one that was sealed early (PROTOCOLS 14).

use enfilade_placement::{Epoch, Volume, VolumeId, VolumeState};

use crate::api::root::{RootRefusal, RootReply};
use crate::root::keys;
use crate::root::state::{ApplyError, State};
use crate::rows::Table;
use crate::typed;

/// A sealed volume gets a new epoch to fence earlier writers. It is refused, with the reason,
/// unless it is intact and no member is moving.
pub(super) fn apply(
    state: &mut State<'_, '_>,
    id: VolumeId,
    epoch: Epoch,
) -> Result<RootReply, ApplyError> {
    let mut volume = state.volume_at(id, epoch)?;
    match volume.state {
        VolumeState::Open | VolumeState::Suspended => {}
        VolumeState::Sealed => {
            if let Some(reason) = unfit(state, &volume)? {
                return Err(
                    RootRefusal::Unfit(format!("volume {id} stays sealed: {reason}")).into(),
                );
            }
            volume.epoch = volume.epoch.next();
        }
        VolumeState::Sealing | VolumeState::Retired => {
            return Err(RootRefusal::WrongState(volume).into());
        }
    }
    volume.state = VolumeState::Open;
    state.set_volume(&volume)?;
    Ok(RootReply::Volume(volume))
}

/// Why a sealed volume cannot take appends again.
fn unfit(state: &State<'_, '_>, volume: &Volume) -> Result<Option<&'static str>, ApplyError> {
    for member in &volume.members {
        let takes = match member {
            Some(drive) => state.takes_volumes(*drive)?,
            None => false,
        };
        if !takes {
            return Ok(Some("a member takes no appends"));
        }
    }
    let is_empty = |span| typed::is_empty(state.rows(), Table::Root, &span);
    Ok(if !is_empty(keys::intents_of_volume(volume.id))? {
        Some("a member is on its way")
    } else if !is_empty(keys::ledger_of_volume(volume.id))? {
        Some("something of it is missing")
    } else {
        None
    })
}
