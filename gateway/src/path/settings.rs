//! Settings of the data path and the cluster view, with their defaults.

use std::time::Duration;

use enfilade_meta::api::watch::VIEW_LEASE;
use enfilade_placement::Profile;

use crate::path::{SEALING_MEMORY, SHARED_CHUNKS, SLOW_UPLOAD_MEMORY};

/// The least memory for uploads to tiers: four chunks, and room for small objects.
pub(crate) const TIER_MEMORY: u64 = 68 << 20;

/// Settings of the data path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathSettings {
    /// Bodies of up to this many bytes are stored in their record (PROTOCOLS 17).
    pub inline_limit: u64,
    /// Bodies of up to this many bytes may use the shortened code (PROTOCOLS 17); capped at the
    /// unit.
    pub small_limit: u64,
    /// The extra bytes that the shortened code may store for each drive that it avoids: about what
    /// a drive writes in the CPU time that involving it costs (`enfilade-bench small`,
    /// docs/internals/measurements.md).
    pub small_spared: u64,
    /// Bytes of fragments in one append to one member: one log record and one sync's worth.
    pub run_bytes: u64,
    /// The most runs of one body that are being filled or appended.
    pub runs_in_flight: usize,
    /// The memory budget of all in-flight uploads, in bytes (PROTOCOLS 16).
    pub write_budget: u64,
    /// The memory budget of all in-flight reads, in bytes.
    pub read_budget: u64,
    /// How long a request waits for budget before it is refused.
    pub budget_wait: Duration,
    /// A slow body's partial run is appended after this long.
    pub run_fill_time: Duration,
    /// A body that has not ended after this long is aborted (PROTOCOLS 19).
    pub body_time_max: Duration,
    /// The upper bound of the adaptive append timeout (PROTOCOLS 14).
    pub append_deadline: Duration,
    /// The lower bound of the adaptive append timeout.
    pub append_deadline_min: Duration,
    /// How long a write waits for a usable volume: long enough for a failed enclosure to be marked
    /// down (10 s) and for volumes without it to open.
    pub volume_wait: Duration,
    /// How long a failed volume or member is avoided.
    pub shun_time: Duration,
    /// The timeout of a read from a member.
    pub read_deadline: Duration,
    /// The most fragment bytes requested from one member at once.
    pub read_bytes: u64,
    /// The most groups of stripes of one read that are fetched ahead of the client.
    pub groups_ahead: usize,
    /// The interval between read watermark reports to the root leader (PROTOCOLS 20).
    pub reads_told: Duration,
    /// The delay before a slow read is hedged with parity, until latency has been measured.
    pub hedge_start: Duration,
    /// The lower bound of the hedging delay.
    pub hedge_min: Duration,
    /// The upper bound of the hedging delay.
    pub hedge_max: Duration,
    /// The interval between the audits of a tier.
    pub scrub_period: Duration,
}

impl Default for PathSettings {
    fn default() -> Self {
        const MIB: u64 = 1 << 20;
        Self {
            inline_limit: 16 << 10,
            small_limit: 64 << 10,
            small_spared: 16 << 10,
            run_bytes: 2 * MIB,
            runs_in_flight: 6,
            // 256 MiB per process, of which reads get a quarter, and Raft and repair an eighth.
            write_budget: 160 * MIB,
            read_budget: 64 * MIB,
            budget_wait: Duration::from_secs(10),
            run_fill_time: Duration::from_secs(1),
            body_time_max: Duration::from_secs(12 * 60 * 60),
            append_deadline: Duration::from_secs(10),
            append_deadline_min: Duration::from_secs(2),
            volume_wait: Duration::from_secs(20),
            shun_time: Duration::from_secs(5),
            read_deadline: Duration::from_secs(10),
            read_bytes: 2 * MIB,
            groups_ahead: 4,
            reads_told: Duration::from_secs(5),
            hedge_start: Duration::from_millis(300),
            hedge_min: Duration::from_millis(100),
            hedge_max: Duration::from_secs(2),
            scrub_period: Duration::from_secs(30 * 24 * 3600),
        }
    }
}

impl PathSettings {
    /// The memory, in addition to the read budget, of buffers that downloads have handed to their
    /// connections without a copy. On small machines, it leaves room for [`Self::response_memory`].
    pub fn sending_memory(&self) -> u64 {
        let least = self.short_read_bytes() * SHARED_CHUNKS as u64;
        let half = self.read_budget / 2;
        let reduced = half.saturating_sub(48 << 20).max(32 << 20);
        least.max(half.min(reduced))
    }

    /// The memory, in addition to the read budget, of listings and other buffered responses. The
    /// minimum lets one caller hold the longest page.
    pub fn response_memory(&self) -> u64 {
        let least = self.read_budget.clamp(16 << 20, 64 << 20);
        least.max(self.read_budget / 4)
    }

    /// The memory, in addition to the write budget, for the incomplete stripes of slow uploads.
    pub fn slow_upload_memory(&self) -> u64 {
        SLOW_UPLOAD_MEMORY.max(self.write_budget / 4 * 3)
    }

    /// The memory of compressed or encrypted uploads before the write budget covers them.
    pub fn framing_memory(&self) -> u64 {
        SEALING_MEMORY.max(self.write_budget / 2)
    }

    /// The memory, in addition to the write budget, of the chunks that are written to tiers.
    pub fn tier_write_memory(&self) -> u64 {
        TIER_MEMORY.max(self.write_budget / 4)
    }

    /// The memory, in addition to the read budget, of the chunks that are read ahead from tiers.
    pub const fn tier_read_memory(&self) -> u64 {
        self.read_budget / 4
    }

    /// How long an upload waits in a queue that does not advance, behind slow uploads. The default
    /// outlasts the timeout of a client that sends nothing.
    pub(crate) const fn slow_wait(&self) -> Duration {
        self.budget_wait.saturating_mul(12)
    }

    /// The most fragment bytes that a read with a small share of the budget requests from one
    /// member at once.
    pub(crate) fn short_read_bytes(&self) -> u64 {
        self.read_bytes.min(512 << 10)
    }

    /// The largest non-inline body that is stored in one data fragment (PROTOCOLS 17). The
    /// shortened code stores `m (k-1) / k` extra bytes per byte and uses `k - 1` fewer drives.
    pub(crate) fn small_limit_of(&self, profile: Profile) -> u64 {
        let pays = self.small_spared * profile.k() as u64 / profile.m().max(1) as u64;
        self.small_limit.min(pays).min(u64::from(profile.unit()))
    }

    /// The same for a blob that a job moves, which gets the layout that takes less space.
    pub(crate) fn moved_limit_of(&self, profile: Profile) -> u64 {
        let even = FRAGMENT_OVERHEAD * profile.k() as u64 / profile.m().max(1) as u64;
        self.small_limit_of(profile).min(even)
    }
}

/// The bytes that a fragment takes in addition to its own: its header and its index entry.
pub(crate) const FRAGMENT_OVERHEAD: u64 = 300;

/// Settings of the view of the root state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewSettings {
    /// The timeout of one long poll for changes.
    pub poll: Duration,
    /// The delay before retrying a failed poll.
    pub retry: Duration,
    /// Requests are refused when the view has not been confirmed for this long (PROTOCOLS 6).
    /// Changes are acknowledged on the assumption that it is at most [`VIEW_LEASE`].
    pub lease: Duration,
    /// The capacity of the cache for volumes outside the view; 64 Ki entries take about 16 MiB.
    pub volumes_max: usize,
}

impl Default for ViewSettings {
    fn default() -> Self {
        Self {
            poll: Duration::from_secs(1),
            retry: Duration::from_millis(200),
            lease: VIEW_LEASE,
            volumes_max: 64 << 10,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_the_shortened_code_follows_from_the_profile() {
        let limit = |k, m| {
            let profile = Profile::new(k, m).expect("a profile");
            PathSettings::default().small_limit_of(profile)
        };
        assert_eq!(limit(4, 2), 32 << 10);
        assert_eq!(limit(8, 3), (128 << 10) / 3);
        assert_eq!(limit(2, 2), 16 << 10);
        assert_eq!(limit(20, 4), 64 << 10);
    }
}
