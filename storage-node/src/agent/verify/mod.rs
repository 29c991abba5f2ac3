//! Verify.

pub(super) mod faults;
pub(super) mod history;
pub(super) mod missing_logs;
pub(super) mod sample;
