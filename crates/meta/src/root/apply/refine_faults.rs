//! Replaces a shard's ledger rows with the exact ranges that it is missing (PROTOCOLS 22).

use enfilade_placement::{DriveId, VolumeId};

use crate::api::root::{LedgerRange, RootReply};
use crate::root::state::{ApplyError, State};

use super::ledger;

pub(super) fn apply(
    state: &mut State<'_, '_>,
    (volume, member): (VolumeId, u8),
    drive: DriveId,
    ranges: &[LedgerRange],
) -> Result<RootReply, ApplyError> {
    if ledger::drive_of(state, volume, member)? == Some(drive) {
        ledger::replace(state, (volume, member), ranges)?;
    }
    Ok(RootReply::Done)
}
