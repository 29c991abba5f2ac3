//! Integrity checks: finds silent corruption and lost or outdated logs, and reports faults to the
//! ledger.

pub(super) mod behind;
pub(super) mod faults;
pub(super) mod history;
pub(super) mod missing_logs;
pub(super) mod sample;
