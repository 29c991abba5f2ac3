//! The time that a rebuild takes. Drives bound its writes, and the links of the enclosures its
//! reads, of which a code needs `k` for each stripe.

use std::collections::BTreeMap;

use crate::durability::Rates;
use crate::ids::DriveId;
use crate::plan::Plan;
use crate::profile::Profile;

/// The assumed speed of an enclosure's link, in bytes per second: 100 Gbit/s.
pub const LINK_ASSUMED: u64 = 12_500_000_000;

/// A rebuild gets this fraction of a link; clients keep the rest.
const LINK_DIVISOR: u64 = 2;

/// The delay from an enclosure or drive failure to the start of its rebuild, in hours: the default
/// timeout for `out`.
const WAIT_HOURS: f64 = 1.0 / 6.0;

/// The speed at which lost shards are rebuilt. Rates are in bytes per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RebuildSpeed {
    /// The rate of a drive that receives shards.
    pub per_drive: u64,
    /// The limit of that rate.
    pub ceiling: u64,
    /// The most drives that receive at once.
    pub drives_max: u64,
    /// The rate of the whole cluster in recent rebuilds.
    pub measured: Option<u64>,
    /// The speed of an enclosure's link.
    pub link: u64,
    /// The size of a full shard. One drive rebuilds it, however many others are idle.
    pub shard_bytes: u64,
}

/// The time to rebuild a lost drive and a lost enclosure, including the wait before it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct RebuildTimes {
    /// The rate for a lost drive, in bytes per second.
    pub rate: u64,
    /// The hours for a drive.
    pub drive_hours: f64,
    /// The hours for the largest enclosure.
    pub enclosure_hours: f64,
}

impl RebuildSpeed {
    /// The same speed in a pool that has `count` of `all` drives.
    #[must_use]
    pub fn within(self, count: u64, all: u64) -> Self {
        let share = |rate: u64| (rate / all.max(1)).saturating_mul(count);
        Self {
            measured: self.measured.map(share),
            ..self
        }
    }

    /// The rate at which this many drives rebuild together.
    pub fn on(self, drives: u64) -> u64 {
        let drives = drives.clamp(1, self.drives_max);
        match self.measured {
            Some(rate) => rate.clamp(1, self.ceiling.saturating_mul(drives)),
            None => self.per_drive.saturating_mul(drives),
        }
    }

    /// The seconds that a plan needs for its rebuilds. Its busiest drive ends last.
    pub fn seconds(self, plan: &Plan) -> u64 {
        let mut targets = BTreeMap::<DriveId, u64>::new();
        for step in plan.moves.iter().filter(|step| step.is_rebuild()) {
            *targets.entry(step.to).or_default() += step.bytes;
        }
        let together = (plan.summary.rebuilt_bytes).div_ceil(self.on(targets.len() as u64));
        let busiest = targets.into_values().max().unwrap_or(0);
        together.max(busiest.div_ceil(self.on(1)))
    }

    /// `drives` has the number of drives of each enclosure, which each hold `drive_bytes`.
    pub fn times(self, profile: Profile, drives: &[usize], drive_bytes: u64) -> RebuildTimes {
        let (enclosures, all) = (drives.len() as u64, drives.iter().sum::<usize>() as u64);
        let largest = drives.iter().copied().max().unwrap_or(1) as u64;
        let (k, width) = (profile.k() as u64, profile.width() as u64);
        // A stripe's k fragments arrive, and all rebuilt ones but one are passed on.
        let over_links = |links: u64, lost: u64| match enclosures {
            0 | 1 => u64::MAX,
            _ => (self.link / LINK_DIVISOR / (k + lost - 1)).saturating_mul(links * lost),
        };
        // If every enclosure has a member of each volume, a lost shard stays in its enclosure.
        let (near, links) = match enclosures <= width {
            true => (largest, 1),
            false => (all, enclosures),
        };
        let rate = self.on(near.saturating_sub(1)).min(over_links(links, 1));
        // The survivors of a volume are read once for all its lost members.
        let lost = (width / enclosures.max(1)).max(1);
        let others = self.on(all.saturating_sub(largest));
        let others = others.min(over_links(enclosures.saturating_sub(1), lost));
        let at = |bytes, rate: u64| Rates::repair_hours(bytes, rate as f64, WAIT_HOURS);
        let one_shard = at(drive_bytes.min(self.shard_bytes), self.on(1));
        let hours = |bytes, rate| at(bytes, rate).max(one_shard);
        RebuildTimes {
            rate,
            drive_hours: hours(drive_bytes, rate),
            enclosure_hours: hours(drive_bytes.saturating_mul(largest), others),
        }
    }
}

impl RebuildTimes {
    /// Annual failure rates, with the mean repair time of the losses that they cause.
    pub fn rates(self, drive_a_year: f64, enclosure_a_year: f64) -> Rates {
        let share = enclosure_a_year / (drive_a_year + enclosure_a_year).max(f64::MIN_POSITIVE);
        Rates {
            drive_a_year,
            enclosure_a_year,
            repair_hours: share * self.enclosure_hours + (1.0 - share) * self.drive_hours,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn on_fast_drives_a_rebuild_takes_as_long_as_its_reads_need_the_links() {
        let hours = |code: &str, link| {
            let speed = RebuildSpeed {
                per_drive: 1 << 30,
                ceiling: 1 << 30,
                drives_max: 4096,
                measured: None,
                link,
                shard_bytes: 64 << 30,
            };
            let times = speed.times(code.parse().unwrap(), &[24; 8], 21_000_000_000_000);
            (times.enclosure_hours - WAIT_HOURS).round()
        };
        // 504 TB, k times, over half of seven links.
        assert_eq!(hours("4+2", LINK_ASSUMED), 13.0);
        assert_eq!(hours("12+4", LINK_ASSUMED), 21.0);
        assert_eq!(hours("12+4", LINK_ASSUMED / 4), 83.0);
    }

    #[test]
    fn no_rebuild_is_shorter_than_that_of_one_shard() {
        let minutes = |enclosures, drive_bytes| {
            let speed = RebuildSpeed {
                per_drive: 64 << 20,
                ceiling: 1 << 30,
                drives_max: 4096,
                measured: None,
                link: LINK_ASSUMED,
                shard_bytes: 64 << 30,
            };
            let times = speed.times("4+2".parse().unwrap(), &vec![24; enclosures], drive_bytes);
            [times.drive_hours, times.enclosure_hours].map(|h| ((h - WAIT_HOURS) * 60.0).round())
        };
        assert_eq!(minutes(1000, 21_000_000_000_000), [17.0, 31.0]);
        assert_eq!(minutes(100, 64 << 30), [17.0, 17.0]);
        assert_eq!(minutes(100, 16 << 30), [4.0, 4.0]);
    }
}
