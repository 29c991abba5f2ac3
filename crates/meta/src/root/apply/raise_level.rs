//! Raises the level of the cluster (PROTOCOLS 10).

use crate::api::level::Level;
use crate::api::root::{RootRefusal, RootReply};
use crate::root::state::{ApplyError, State};

/// The level never decreases: data in the newer formats may already exist.
pub(super) fn apply(state: &mut State<'_, '_>, to: Level) -> Result<RootReply, ApplyError> {
    let now = state.head.level;
    if to < now {
        return Err(RootRefusal::Unfit(format!("the cluster is at level {now} already")).into());
    }
    state.set_level(to);
    Ok(RootReply::Done)
}
