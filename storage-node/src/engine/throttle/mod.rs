//! Throttle.

pub(super) mod background;
pub(crate) mod duty_cycle;
pub(crate) mod moves;
