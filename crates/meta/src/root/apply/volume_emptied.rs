//! Records that a member of a sealed volume is empty (PROTOCOLS 19).

use enfilade_placement::{Epoch, Volume, VolumeId, VolumeState};

use crate::api::root::{LedgerRow, RootRefusal, RootReply};
use crate::root::keys;
use crate::root::state::{ApplyError, EmptyMembers, State, not_found};
use crate::rows::{RowsError, Table};
use crate::typed;

use super::ledger;

/// The volume is retired once all members have reported empty under its epoch and nothing is
/// missing. A report stays valid for the epoch: no append follows the fence, and a member drops
/// only dead blobs.
pub(super) fn apply(
    state: &mut State<'_, '_>,
    id: VolumeId,
    epoch: Epoch,
    member: u8,
) -> Result<RootReply, ApplyError> {
    let volume = state.volume(id)?;
    if volume.state == VolumeState::Retired {
        return Ok(RootReply::Volume(volume));
    }
    if volume.epoch != epoch {
        return Err(RootRefusal::StaleEpoch(volume).into());
    }
    if !matches!(volume.members.get(usize::from(member)), Some(Some(_))) {
        return Err(not_found(format!("member: {member} of volume {id}")));
    }
    if volume.state != VolumeState::Sealed {
        return Err(RootRefusal::WrongState(volume).into());
    }
    let key = keys::emptied(id);
    let said = state.load::<EmptyMembers>(&key)?;
    let mut said = said
        .filter(|said| said.epoch == epoch)
        .unwrap_or(EmptyMembers {
            epoch,
            members: Vec::new(),
        });
    if let Err(place) = said.members.binary_search(&member) {
        said.members.insert(place, member);
    }
    let has_said = |index: usize| said.members.iter().any(|one| usize::from(*one) == index);
    let all = volume.present().all(|(index, _)| has_said(index));
    if !all || lacks_something(state, &volume)? {
        tracing::trace!(target: "guard", "a volume not proven empty is kept");
        state.set(key, &said)?;
        return Ok(RootReply::Volume(volume));
    }
    retire(state, &volume)?;
    Ok(RootReply::Volume(Volume::retired(id, volume.profile)))
}

/// Whether the ledger has rows for a non-vacant member. Referenced data may then be lost, and the
/// volume must not be forgotten.
fn lacks_something(state: &State<'_, '_>, volume: &Volume) -> Result<bool, RowsError> {
    let mut lacks = false;
    let span = keys::ledger_of_volume(volume.id);
    typed::scan(state.rows(), Table::Root, &span, &mut |key, value| {
        let row: LedgerRow = typed::decode(Table::Root, key, value)?;
        lacks = matches!(volume.members.get(usize::from(row.member)), Some(Some(_)));
        Ok(typed::go_on_while(!lacks))
    })?;
    Ok(lacks)
}

fn retire(state: &mut State<'_, '_>, volume: &Volume) -> Result<(), RowsError> {
    let span = keys::intents_of_volume(volume.id);
    for key in typed::keys(state.rows(), Table::Root, &span, usize::MAX)? {
        state.unset(key)?;
    }
    let span = keys::ledger_of_volume(volume.id);
    for key in typed::keys(state.rows(), Table::Root, &span, usize::MAX)? {
        ledger::remove(state, key)?;
    }
    state.retire_volume(volume.id)
}
