//! Records faults in the ledger (PROTOCOLS 22).

use crate::api::moves::{Intent, Stage};
use crate::api::root::{LedgerRange, LedgerRow, RootReply};
use crate::root::keys;
use crate::root::state::{ApplyError, State};

use super::ledger::{self, SHARD_ROWS_MAX, Shard};

pub(super) fn apply(
    state: &mut State<'_, '_>,
    faults: &[LedgerRow],
) -> Result<RootReply, ApplyError> {
    ledger::change(state, faults, Shard::add)?;
    for fault in faults.iter().filter(|one| one.what != LedgerRange::Whole) {
        suspect(state, fault)?;
    }
    Ok(RootReply::Done)
}

/// Adds the fault to the shard's move intent: the fragment may already have been copied.
fn suspect(state: &mut State<'_, '_>, fault: &LedgerRow) -> Result<(), ApplyError> {
    let key = keys::intent(fault.volume, fault.member);
    let intent = state.load::<Intent>(&key)?;
    let Some(mut intent) = intent.filter(|intent| intent.stage == Stage::Make) else {
        return Ok(());
    };
    if !intent.suspects.contains(&fault.what) && intent.suspects.len() < SHARD_ROWS_MAX {
        intent.suspects.push(fault.what.clone());
        state.set(key, &intent)?;
    }
    Ok(())
}
