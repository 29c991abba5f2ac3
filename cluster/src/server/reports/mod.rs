//! Reports.

pub(super) mod attachments;
pub(crate) mod heartbeats;
pub(super) mod reachability;
pub(super) mod read_watermarks;
pub(super) mod roles;
