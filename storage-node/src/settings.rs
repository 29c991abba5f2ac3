//! Settings of a storage node, with the reasons of their defaults.

use std::time::Duration;

use enfilade_placement::units::ByteSize;

/// Storage node settings, shared by all drives of a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// Append bytes that one drive queues before it rejects more. The default is 32 ms of work at 1
    /// GB/s.
    pub drive_queue: ByteSize,
    /// Append bytes queued for all drives of the process. With reads, this is most of the 1 GiB
    /// that a node may use (P9).
    pub node_queue: ByteSize,
    /// Read bytes in flight in the process.
    pub node_reads: ByteSize,
    /// The process's memory budget for repair, covering rebuilt fragments and their sources
    /// (PROTOCOLS 16).
    pub repair_memory: ByteSize,
    /// How often a node checks for repair work.
    pub repair_interval: Duration,
    /// How long the old copy of a moved shard is kept for readers with a stale view.
    pub move_grace: Duration,
    /// How long a blob that died during a move is kept for earlier reads. Matches the garbage grace
    /// period.
    pub move_dead_grace: Duration,
    /// The most concurrent shard moves of a node, which otherwise runs one for each drive. Repairs
    /// have a separate limit of the same size.
    pub moves_at_once: u32,
    /// Minimum repair rate per drive, in bytes per second, regardless of load. Operators set the
    /// minimum for other moves.
    pub rebuild_rate: ByteSize,
    /// Concurrent reads per drive.
    pub drive_reads: u32,
    /// Open shard logs per drive. With 24 drives and their index files, a process stays well under
    /// 4,096 descriptors.
    pub open_logs: u32,
    /// Open index files per drive.
    pub open_index_files: u16,
    /// The block cache of all indexes of the process.
    pub index_cache: ByteSize,
    /// The write buffers of all indexes of the process.
    pub index_buffers: ByteSize,
    /// The usage, in percent, at which a drive rejects appends (PROTOCOLS 15).
    pub full_percent: u8,
    /// Space reserved for deletes, fences, repairs and compaction, regardless of
    /// [`Settings::full_percent`]. At most a sixteenth of the drive.
    pub reserve: ByteSize,
    /// The share of dead data in a drive's logs, in percent, that triggers compaction. At 15, logs
    /// take about 1.2 times the live data. Idle logs keep a third of this share.
    pub compact_waste_percent: u8,
    /// Compaction rate per drive, in bytes per second.
    pub compact_rate: ByteSize,
    /// Compaction rate while requests are waiting for the drive.
    pub compact_rate_busy: ByteSize,
    /// How often a drive checks whether to compact.
    pub compact_interval: Duration,
    /// Drives of the process that compact concurrently. Each uses about 8 MiB of memory.
    pub compact_drives: u32,
    /// Every shard is scrubbed within this much of its drive's time in service. Bounds how long
    /// corruption stays undetected (PROTOCOLS 22).
    pub scrub_period: Duration,
    /// Every blob's reference is checked within this much node uptime (PROTOCOLS 20).
    pub reference_period: Duration,
    /// Minimum scrub rate per drive, in bytes per second, regardless of the period. Scrub pauses
    /// while requests are waiting.
    pub scrub_rate_min: ByteSize,
    /// Maximum scrub rate per drive, in bytes per second, regardless of the period.
    pub scrub_rate_max: ByteSize,
    /// How often a node decodes and verifies a sampled blob (PROTOCOLS 18). The default is about
    /// 17,000 a day, or 200 root group requests per second with a thousand nodes. Fragments are
    /// read at `scrub_rate_min`.
    pub sample_interval: Duration,
    /// How often a node checks that its shard logs still exist.
    pub presence_interval: Duration,
    /// Client timeout for an append. The caller may use a shorter one (PROTOCOLS 14).
    pub append_deadline: Duration,
    /// Client timeout for a read or an inventory page.
    pub read_deadline: Duration,
    /// Client timeout for establishing a connection.
    pub connect_timeout: Duration,
    /// The interval between heartbeats to the root leader.
    pub heartbeat: Duration,
    /// How often a node asks the partitions for garbage.
    pub garbage_interval: Duration,
    /// The minimum age, in drive service time, at which a blob without a commit mark is checked
    /// with its owner (PROTOCOLS 19).
    pub orphan_age: Duration,
    /// How often a node scans for orphaned blobs.
    pub orphan_interval: Duration,
    /// The interval between index checkpoints, which bounds the log scan after a crash.
    pub checkpoint_interval: Duration,
    /// The initial delay before a failed drive is reopened. Repeated failures back off.
    pub reopen_interval: Duration,
    /// How often the configured folders and the shelf are scanned for drives.
    pub rescan_interval: Duration,
    /// How often an attached drive is probed for presence and readability.
    pub probe_interval: Duration,
    /// The mean sync or read latency that counts as high. The default is a thousand times that of
    /// an NVMe device.
    pub slow_latency: Duration,
    /// How long latency must stay high before a drive is marked slow.
    pub slow_period: Duration,
    /// The mean latency that counts as low.
    pub quick_latency: Duration,
    /// How long latency must stay low before a slow drive recovers. Relapses extend it.
    pub quick_period: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            drive_queue: ByteSize::mib(32),
            node_queue: ByteSize::mib(256),
            node_reads: ByteSize::mib(112),
            repair_memory: ByteSize::mib(32),
            repair_interval: Duration::from_secs(2),
            move_grace: Duration::from_secs(60),
            move_dead_grace: Duration::from_secs(600),
            moves_at_once: 64,
            rebuild_rate: ByteSize::mib(64),
            drive_reads: 16,
            open_logs: 32,
            open_index_files: 32,
            index_cache: ByteSize::mib(64),
            index_buffers: ByteSize::mib(64),
            full_percent: 95,
            reserve: ByteSize::mib(64),
            compact_waste_percent: 15,
            compact_rate: ByteSize::mib(128),
            compact_rate_busy: ByteSize::mib(8),
            compact_interval: Duration::from_secs(10),
            compact_drives: 4,
            scrub_period: Duration::from_secs(30 * 24 * 3600),
            reference_period: Duration::from_secs(30 * 24 * 3600),
            scrub_rate_min: ByteSize::mib(1),
            scrub_rate_max: ByteSize::mib(64),
            sample_interval: Duration::from_secs(5),
            presence_interval: Duration::from_secs(10),
            append_deadline: Duration::from_secs(12),
            read_deadline: Duration::from_secs(10),
            connect_timeout: Duration::from_secs(1),
            heartbeat: Duration::from_secs(1),
            garbage_interval: Duration::from_secs(5),
            orphan_age: Duration::from_secs(24 * 3600),
            orphan_interval: Duration::from_secs(600),
            checkpoint_interval: Duration::from_secs(60),
            reopen_interval: Duration::from_secs(30),
            rescan_interval: Duration::from_secs(5),
            probe_interval: Duration::from_secs(5),
            slow_latency: Duration::from_secs(2),
            slow_period: Duration::from_secs(10),
            quick_latency: Duration::from_millis(500),
            quick_period: Duration::from_secs(60),
        }
    }
}

/// An invalid setting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("setting {name}: {reason}")]
pub struct SettingsError {
    /// The name of the setting.
    pub name: &'static str,
    /// The constraint that it violates.
    pub reason: &'static str,
}

impl Settings {
    /// The usage in bytes up to which a drive of this capacity accepts appends (PROTOCOLS 15).
    pub fn append_limit(&self, capacity: u64) -> u64 {
        let percent = u128::from(capacity) * u128::from(self.full_percent) / 100;
        let reserve = self.reserve.get().min(capacity / 16);
        u64::try_from(percent)
            .unwrap_or(u64::MAX)
            .min(capacity - reserve)
    }

    /// Validates the settings.
    ///
    /// # Errors
    /// The first invalid setting.
    pub fn validate(&self) -> Result<(), SettingsError> {
        let largest = crate::api::append::APPEND_BYTES_MAX as u64;
        let fits = |size: ByteSize| (largest..=1 << 40).contains(&size.get());
        let whole_append = "must be 4 MiB (the largest append) to 1 TiB";
        let rules = [
            (fits(self.drive_queue), "drive_queue", whole_append),
            (fits(self.node_queue), "node_queue", whole_append),
            (fits(self.node_reads), "node_reads", whole_append),
            (fits(self.repair_memory), "repair_memory", whole_append),
            (self.drive_reads > 0, "drive_reads", "must not be 0"),
            (self.open_logs > 0, "open_logs", "must not be 0"),
            (
                self.open_index_files >= 8,
                "open_index_files",
                "must be 8 or more",
            ),
            (
                (1..=99).contains(&self.full_percent),
                "full_percent",
                "must be 1 to 99",
            ),
            (
                (1..=90).contains(&self.compact_waste_percent),
                "compact_waste_percent",
                "must be 1 to 90",
            ),
            (self.compact_rate.get() > 0, "compact_rate", "must not be 0"),
            (
                self.compact_rate_busy.get() > 0,
                "compact_rate_busy",
                "must not be 0",
            ),
            (
                !self.compact_interval.is_zero(),
                "compact_interval",
                "must not be 0",
            ),
            (
                !self.scrub_period.is_zero(),
                "scrub_period",
                "must not be 0",
            ),
            (
                (1..=self.scrub_rate_max.get()).contains(&self.scrub_rate_min.get()),
                "scrub_rate_min",
                "must be 1 to scrub_rate_max",
            ),
            (self.compact_drives > 0, "compact_drives", "must not be 0"),
            (
                !self.append_deadline.is_zero(),
                "append_deadline",
                "must not be 0",
            ),
            (
                !self.read_deadline.is_zero(),
                "read_deadline",
                "must not be 0",
            ),
            (!self.heartbeat.is_zero(), "heartbeat", "must not be 0"),
            (
                self.quick_latency < self.slow_latency,
                "quick_latency",
                "must be below slow_latency",
            ),
        ];
        match rules.into_iter().find(|(holds, ..)| !holds) {
            Some((_, name, reason)) => Err(SettingsError { name, reason }),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_hold_and_nonsense_is_named() {
        assert_eq!(Settings::default().validate(), Ok(()));
        let error = Settings {
            full_percent: 100,
            ..Settings::default()
        }
        .validate()
        .unwrap_err();
        assert_eq!(error.to_string(), "setting full_percent: must be 1 to 99");
    }
}
