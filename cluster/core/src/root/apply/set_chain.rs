//! Records that a chain was closed into a ring, or opened again.

use enfilade_placement::{Chain, ChainId};

use super::members;
use crate::api::root::{RootRefusal, RootReply};
use crate::root::keys;
use crate::root::state::{ApplyError, State};

/// A ring is not a failure domain, so the volumes' spread violations are recomputed.
pub(super) fn apply(
    state: &mut State<'_, '_>,
    id: ChainId,
    closed: bool,
) -> Result<RootReply, ApplyError> {
    let known = state.load::<Chain>(&keys::chain(id))?;
    let known = known.ok_or_else(|| RootRefusal::NotFound(format!("chain {id}")))?;
    if known.closed != closed {
        state.set(keys::chain(id), &Chain { id, closed })?;
        members::respread(state, |_| true)?;
    }
    Ok(RootReply::Done)
}
