//! The history of the cluster's capacity, and its forecast.

use std::fmt;

use enfilade_host::plural::counted;
use enfilade_placement::units::ByteSize;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The space of the cluster on one day.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CapacitySample {
    /// In milliseconds of Unix time.
    pub time_ms: u64,
    /// The used bytes with parity, without the reclaimable ones.
    pub stored: u64,
    /// The bytes that clients could still write.
    pub usable: u64,
    /// The raw bytes of all drives.
    pub capacity: u64,
}

/// The forecast from the last 30 days.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Growth {
    /// The days that the history has.
    pub history_days: usize,
    /// The growth, in bytes of objects of the default class; `null` without three recent days.
    pub bytes_per_day: Option<i64>,
    /// `null` without that, or if the data does not grow.
    pub days_until_full: Option<u64>,
    /// The usable bytes that one more enclosure like the newest would add, once it is rebalanced.
    pub next_enclosure_bytes: u64,
}

impl fmt::Display for Growth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.bytes_per_day, self.days_until_full) {
            (Some(bytes), Some(days)) => {
                let rate = ByteSize::bytes(bytes.unsigned_abs());
                write!(
                    f,
                    "full in {}, at {rate} a day",
                    counted(days, "day", "days")
                )?;
            }
            (Some(_), None) => write!(f, "none in the last 30 days")?,
            (None, _) => write!(f, "too little history: a forecast needs 3 days")?,
        }
        let more = ByteSize::bytes(self.next_enclosure_bytes);
        write!(f, "; one more enclosure adds {more}")?;
        if self.next_enclosure_bytes == 0 {
            write!(f, ", because the others limit its use")?;
        }
        Ok(())
    }
}
