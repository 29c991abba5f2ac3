//! Soft state derived from the heartbeats and probes of other processes. None of it is replicated;
//! a new leader rebuilds it from fresh reports.

pub(super) mod attachments;
pub(crate) mod pending;
pub(super) mod reachability;
pub(super) mod read_watermarks;
pub(super) mod roles;

pub(crate) use enfilade_meta::reports::{heartbeats, sizes};
