//! Drive and log health: probes, I/O statistics, missing logs and silent corruption.

pub(super) mod corruption;
pub(super) mod hang;
pub(super) mod io_stats;
pub(super) mod missing_logs;
pub(super) mod probe;
