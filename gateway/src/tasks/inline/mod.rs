//! Moves cold inline objects into volumes, to free space on the metadata devices (PROTOCOLS 17).

mod job;

pub(crate) use self::job::handler;
pub use crate::store::rules::inline::{COLD_DAYS_DEFAULT, COLD_DAYS_MAX, cold_days, set_cold_days};

/// Blobs with fewer stored bytes stay inline. A move adds about 40 bytes to the metadata for good,
/// and the result of its command for an hour.
pub const MOVED_MIN: u64 = 256;
