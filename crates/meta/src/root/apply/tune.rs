//! Updates the runtime settings.

use crate::api::root::{RootRefusal, RootReply};
use crate::api::tuning::Tuning;
use crate::root::state::{ApplyError, State};

pub(super) fn apply(state: &mut State<'_, '_>, tuning: &Tuning) -> Result<RootReply, ApplyError> {
    tuning
        .check()
        .map_err(|error| RootRefusal::Unfit(error.to_string()))?;
    state.tune(*tuning);
    Ok(RootReply::Done)
}
