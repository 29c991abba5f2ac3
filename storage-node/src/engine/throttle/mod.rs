//! Throttling of background work: rate limits for compaction and scrub (`background`), per-drive
//! rates for moves (`moves`), and the process-wide duty cycle of moves (`duty_cycle`).

pub(super) mod background;
pub(crate) mod duty_cycle;
pub(crate) mod moves;
