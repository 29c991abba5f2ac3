//! Cluster settings that operators can change at runtime.

use serde::{Deserialize, Serialize};

/// The longest that an enclosure may be under maintenance, in milliseconds: a week.
pub const MAINTENANCE_MAX_MS: u64 = 7 * 24 * 60 * 60 * 1000;

/// The minimum and default of [`Tuning::pace_floor`], in bytes per second. With many drives per
/// machine, a higher floor would slow clients more than moves are allowed to.
pub const PACE_FLOOR_MIN: u64 = 256 << 10;

/// Runtime settings. Every process applies a change within seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tuning {
    /// Annualized drive failure rate, in millionths: 10,000 is 1 %.
    pub drive_failures: u32,
    /// Annual rate of permanently losing an enclosure with all its drives, in millionths.
    pub enclosure_losses: u32,
    /// Assumed repair rate per drive until one is measured, in bytes per second.
    pub repair_rate: u64,
    /// Minimum move rate to or from a drive regardless of client load, in bytes per second. Above
    /// it, moves get at least a fifth of the time, and more when they affect clients less.
    pub pace_floor: u64,
    /// Maximum move rate to or from a drive, even an idle one, in bytes per second.
    pub pace_ceiling: u64,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            drive_failures: 10_000,
            enclosure_losses: 1_000,
            repair_rate: 50 << 20,
            pace_floor: PACE_FLOOR_MIN,
            pace_ceiling: 1 << 30,
        }
    }
}

/// Invalid settings. The text is stored in a refusal, so it is replicated state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TuningError(&'static str);

impl Tuning {
    /// Validates the settings.
    ///
    /// # Errors
    /// The first invalid setting.
    pub const fn check(&self) -> Result<(), TuningError> {
        if self.repair_rate == 0 {
            return Err(TuningError("the rate of repair must be positive"));
        }
        if self.pace_floor < PACE_FLOOR_MIN {
            return Err(TuningError(
                "the floor of the pace must be 256 KiB a second or more",
            ));
        }
        if self.pace_ceiling < self.pace_floor {
            return Err(TuningError(
                "the ceiling of the pace must not be below its floor",
            ));
        }
        Ok(())
    }
}
