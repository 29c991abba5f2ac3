//! Divides a body's share of the write budget into runs (PROTOCOLS 16).
//!
//! As the share shrinks, a body first keeps fewer runs in flight, and then shortens its only run.
//! Many bodies keep the drives busy without a pipeline, whereas every append has a fixed cost.

use enfilade_meta::env;
use enfilade_placement::Profile;
use enfilade_storage_node::api::append::APPEND_BYTES_MAX;

use crate::path::settings::PathSettings;

/// The bytes of admitted runs for each writable drive: half of a drive's default queue.
pub(super) const ADMITTED_PER_DRIVE: u64 = 16 << 20;

/// The part of the write budget that runs may use for each writable drive. Shares add up to three
/// quarters of it, so a run waits for its turn behind at most six times the admitted bytes.
const BUDGET_PER_DRIVE: u64 = 128 << 20;

/// The most bytes of one body that wait for MD5. Hashing them delays its response by about 30 ms.
pub(super) const BACKLOG_MAX: u64 = 16 << 20;

/// The limits of one body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Pace {
    /// The most stripes in a run.
    pub(super) stripes: u64,
    /// The most runs that are being filled or appended.
    pub(super) runs: usize,
    /// The most bytes that wait for MD5.
    pub(super) backlog: u64,
}

impl Pace {
    /// The limits for `share` bytes of the write budget, when `drives` drives take writes.
    pub(super) fn new(
        settings: &PathSettings,
        profile: Profile,
        share: u64,
        drives: usize,
    ) -> Self {
        let (unit, width) = (u64::from(profile.unit()), profile.width() as u64);
        let usable = BUDGET_PER_DRIVE.saturating_mul(drives as u64);
        let scaled = u128::from(share) * u128::from(usable);
        let scaled = scaled / u128::from(settings.write_budget.max(1));
        let for_appends = u64::try_from(scaled).unwrap_or(u64::MAX).min(share);
        let total = (for_appends / (width * unit)).max(1);
        let longest = (settings.run_bytes.min(APPEND_BYTES_MAX as u64) / unit).max(1);
        // Half a page, because a simulation's bodies have few stripes.
        let longest = env::page(2 * longest) / 2;
        let runs = total.div_ceil(longest);
        let runs = runs.min(settings.runs_in_flight.max(1) as u64);
        Self {
            stripes: (total / runs).min(longest),
            runs: runs as usize,
            // The backlog and the runs in flight both end at the newest stripe and share its data.
            backlog: (share / width * profile.k() as u64).min(BACKLOG_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const STRIPE: u64 = 384 << 10;

    fn pace(write_budget: u64, bodies: u64, drives: usize) -> Pace {
        let settings = PathSettings {
            write_budget,
            run_bytes: MIB,
            runs_in_flight: 6,
            ..PathSettings::default()
        };
        let share = write_budget / 4 * 3 / bodies;
        Pace::new(&settings, "4+2".parse().unwrap(), share, drives)
    }

    fn bytes(pace: Pace) -> u64 {
        pace.stripes * pace.runs as u64 * STRIPE
    }

    #[test]
    fn a_lone_body_gets_the_whole_pipeline() {
        let expected = Pace {
            stripes: 16,
            runs: 6,
            backlog: BACKLOG_MAX,
        };
        assert_eq!(pace(160 * MIB, 1, 6), expected);
    }

    #[test]
    fn bodies_fit_their_shares_and_lose_no_more_than_half_at_any_step() {
        for bodies in 1..1000 {
            let [before, after] = [bodies, bodies + 1].map(|bodies| pace(160 * MIB, bodies, 6));
            assert!(bytes(before) <= (120 * MIB / bodies).max(STRIPE));
            assert!(bytes(after) <= bytes(before), "{bodies}");
            assert!(2 * bytes(after) >= bytes(before), "{bodies}");
        }
        let crowded = pace(160 * MIB, 64, 6);
        assert_eq!((crowded.stripes, crowded.runs), (5, 1));
    }

    #[test]
    fn a_large_budget_does_not_queue_up_long_for_few_drives() {
        let in_flight = |drives| 64 * bytes(pace(4096 * MIB, 64, drives));
        assert_eq!(in_flight(6), 6 * 6 * ADMITTED_PER_DRIVE);
        assert_eq!(in_flight(12), 12 * 6 * ADMITTED_PER_DRIVE);
        assert_eq!(pace(4096 * MIB, 64, 6).backlog, BACKLOG_MAX);
    }
}
