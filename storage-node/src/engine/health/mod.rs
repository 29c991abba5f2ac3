//! Health.

pub(super) mod corruption;
pub(super) mod io_stats;
pub(super) mod missing_logs;
pub(super) mod probe;
