//! Attaches a drive, by compare-and-set on its generation (PROTOCOLS 26).

use enfilade_placement::{
    Drive, DriveId, DriveState, EnclosureId, EnclosureState, Generation, RequestId,
};

use super::{members, restore};
use crate::api::moves::Subject;
use crate::api::restore::FIRST_LIFE;
use crate::api::root::{RootRefusal, RootReply};
use crate::root::keys::{self, Kind};
use crate::root::state::{ApplyError, DriveRow, State};
use crate::rows::Table;
use crate::typed;

/// The node's attach request.
pub(super) struct Offer {
    pub(super) drive: DriveId,
    pub(super) enclosure: EnclosureId,
    pub(super) slot: u32,
    pub(super) capacity: u64,
    /// The generation in the superblock.
    pub(super) generation: Generation,
}

/// A node that crashed before updating its superblock offers the previous generation. With the same
/// request id it gets the same reply, however late. With another id, the drive may be a copy.
pub(super) fn apply(
    state: &mut State<'_, '_>,
    offer: &Offer,
    request: RequestId,
) -> Result<RootReply, ApplyError> {
    for subject in [
        Subject::Drive(offer.drive),
        Subject::Enclosure(offer.enclosure),
    ] {
        state.refuse_removed(subject)?;
    }
    state.enclosure(offer.enclosure)?;
    let known = state.load::<DriveRow>(&keys::drive(offer.drive))?;
    let attached = known
        .as_ref()
        .map_or(Generation::new(0), |row| row.drive.generation);
    let refusal = RootRefusal::StaleGeneration {
        drive: offer.drive,
        attached,
        offered: offer.generation,
    };
    if let Some(row) = &known
        && row.attached_by == request
        && offer.generation.get().checked_add(1) == Some(attached.get())
    {
        return Ok(RootReply::Attached(attached));
    }
    // The backup may predate the latest attach, so the first attach in a new incarnation continues
    // from the superblock's generation (PROTOCOLS 9).
    let life = state.head.incarnation;
    let first = life > FIRST_LIFE && known.as_ref().is_none_or(|row| row.life < life);
    let fits = offer.generation == attached || (first && offer.generation > attached);
    let next = offer.generation.get().checked_add(1).filter(|_| fits);
    let generation = Generation::new(next.ok_or(refusal)?);
    let recovers = state
        .head
        .recovery
        .is_some_and(|one| one.kept_until.is_none());
    if known.is_none() && first && !recovers && offer.generation > attached {
        return Err(too_late(offer.drive).into());
    }
    // A drive that first attaches after the recovery was not checked during it.
    let left = match &known {
        Some(row) => was_given_up(state, row, offer)? || (first && !recovers),
        None => false,
    };
    let drive = Drive {
        id: offer.drive,
        enclosure: offer.enclosure,
        slot: slot_of_replaced(state, offer)?.unwrap_or(offer.slot),
        capacity: offer.capacity,
        state: if left {
            DriveState::Returned
        } else {
            DriveState::Healthy
        },
        generation,
    };
    let row = DriveRow {
        drive,
        attached_by: request,
        replaced_by: None,
        given_up: left,
        life,
        told: false,
    };
    if recovers && known.as_ref().is_some_and(|row| row.told) {
        restore::untell(state);
    }
    state.set(keys::drive(offer.drive), &row)?;
    if known.is_some_and(|known| known.drive.enclosure != offer.enclosure) {
        members::respread(state, |volume| volume.member_of(offer.drive).is_some())?;
    }
    if left {
        members::doubt(state, &[offer.drive].into())?;
    }
    Ok(RootReply::Attached(generation))
}

/// Shards held only by such a drive were never reported, and would be dropped as unreferenced.
fn too_late(drive: DriveId) -> RootRefusal {
    RootRefusal::Unfit(format!(
        "drive {drive} was added after the backup that the cluster was restored from, and was not \
         there before the recovery was ended: its shards are not known. Restore again with it \
         running, or empty its folder to use it as a new one"
    ))
}

/// Whether the drive returns after being written off, alone or with its enclosure. It then serves
/// only as a repair source until it is reconciled.
fn was_given_up(state: &State<'_, '_>, row: &DriveRow, offer: &Offer) -> Result<bool, ApplyError> {
    let was_in = state.enclosure(row.drive.enclosure)?.state;
    let is_in = state.enclosure(offer.enclosure)?.state;
    let given_up = [was_in, is_in].contains(&EnclosureState::Out);
    let left = matches!(row.drive.state, DriveState::Returned | DriveState::Replaced);
    Ok(given_up || left || row.given_up)
}

/// The slot of the drive that this one replaces, in the same enclosure.
fn slot_of_replaced(state: &State<'_, '_>, offer: &Offer) -> Result<Option<u32>, ApplyError> {
    let span = keys::all(Kind::Drive);
    let rows = typed::collect::<DriveRow>(state.rows(), Table::Root, &span, usize::MAX)?;
    let replaced = rows.into_iter().find(|(_, row)| {
        row.replaced_by == Some(offer.drive) && row.drive.enclosure == offer.enclosure
    });
    Ok(replaced.map(|(_, row)| row.drive.slot))
}
