//! Settings of the metadata service, with their defaults and validation.

use std::path::PathBuf;
use std::time::Duration;

use enfilade_meta::api::roles::SILENCE;
use enfilade_meta::partition::GARBAGE_GRACE_MS;
use enfilade_placement::liveness;

/// Settings of the metadata service of one process.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The metadata folder.
    pub dir: PathBuf,
    /// The folders of backups on the process's drives. The store must not be older than the changes
    /// that are saved there (PROTOCOLS 9).
    pub backups: Vec<PathBuf>,
    /// RocksDB settings.
    pub storage: StorageSettings,
    /// Raft settings.
    pub raft: RaftSettings,
    /// Control loop settings.
    pub keeper: KeeperSettings,
    /// Heartbeat timeouts after which an enclosure is suspect, down and out.
    pub liveness: liveness::Settings,
    /// Limit on concurrent requests across all groups. One group gets at most half, so that a stuck
    /// group does not block the others.
    pub calls_max: usize,
}

/// RocksDB settings. Each process has one instance, with one block cache and one write buffer
/// budget.
#[derive(Debug, Clone)]
pub struct StorageSettings {
    /// Block cache size in bytes. Indexes, filters and write buffers count against it.
    pub block_cache: usize,
    /// Total size of all write buffers, in bytes.
    pub write_buffers: usize,
    /// Size at which one write buffer is flushed, in bytes.
    pub write_buffer: usize,
    /// Maximum number of open files.
    pub open_files_max: i32,
    /// Total write-ahead log size that forces a flush, in bytes.
    pub wal: u64,
    /// Target size of a table file, in bytes.
    pub table: u64,
    /// Whether the log is synced before a write is acknowledged. Only tests may disable it: P1
    /// depends on it.
    pub sync: bool,
    /// Bytes of the device that metadata may use; `None` for all of it (PROTOCOLS 8).
    pub capacity: Option<u64>,
    /// Bytes reserved so that the database can be reopened on a full device. Capped at a sixteenth
    /// of the device.
    pub reserve: u64,
}

/// Raft settings.
#[derive(Debug, Clone)]
pub struct RaftSettings {
    /// Minimum election timeout.
    pub election_min: Duration,
    /// Maximum election timeout; also the leader lease.
    pub election_max: Duration,
    /// Interval between leader heartbeats.
    pub heartbeat: Duration,
    /// Timeout of one RPC.
    pub rpc: Duration,
    /// Entries between snapshots. A snapshot marks the position up to which the log may be purged.
    pub snapshot_entries: u64,
    /// Entries kept in the log before the snapshot position, for slightly lagging replicas.
    pub keep_entries: u64,
    /// Log size that triggers an early snapshot, in bytes.
    pub snapshot_bytes: u64,
    /// Per-process cache of recent log entries, in bytes.
    pub cache_bytes: usize,
    /// Per-process limit on the bytes of client proposals in flight (PROTOCOLS 16).
    pub proposals: usize,
}

/// Control loop settings.
#[derive(Debug, Clone)]
pub struct KeeperSettings {
    /// Interval between control loop iterations.
    pub period: Duration,
    /// Time without an applied entry after which a root replica fetches the root state from others.
    /// Must exceed a minute, the longest interval between ticks.
    pub root_quiet: Duration,
    /// Time without a report after which a process is presumed gone, for decisions that involve all
    /// processes. A new root leader has every report by then (PROTOCOLS 8 and 10).
    pub silence: Duration,
    /// Maximum time that shard moves wait for metadata replicas to leave a lost or draining
    /// enclosure (PROTOCOLS 1).
    pub replicas_first: Duration,
    /// Time for which enclosure states must be stable before replicas are balanced; also the
    /// interval between balance checks.
    pub even_replicas: Duration,
    /// Minimum interval between leadership transfers by a process that leads more than its share. A
    /// group is kept for at least three intervals.
    pub leaders: Duration,
    /// Interval between the ticks that advance a busy group's time.
    pub tick: Duration,
    /// Interval between runs of the volume controller.
    pub volumes: Duration,
    /// Minimum suspension before a volume is resumed.
    pub suspended_min: Duration,
    /// How long a suspended volume waits for its members before it is sealed (PROTOCOLS 14).
    pub suspended_max: Duration,
    /// New volumes per minute and profile, beyond the target number of open volumes (PROTOCOLS 14).
    pub new_volumes_a_minute: u32,
    /// Time after which the root leader resumes an unfinished bucket deletion (PROTOCOLS 6).
    pub deletion_max: Duration,
    /// Time to wait for a missing or failing drive before rebuilding its shards elsewhere
    /// (PROTOCOLS 23).
    pub drive_out: Duration,
    /// Minimum interval between move plans, unless drives are added or lost.
    pub plans: Duration,
    /// Minimum interval between plans that only rebalance, unless drives are added or lost. Each
    /// may seal open volumes, and new writes may remove the imbalance meanwhile.
    pub evenings: Duration,
    /// Cluster-wide limit on concurrent moves.
    pub moves_at_once: u32,
    /// Per-drive limit on concurrent moves.
    pub moves_per_drive: u32,
    /// Grace period before volume members delete a dead blob (PROTOCOLS 20).
    pub garbage_grace: Duration,
    /// Interval between purges of the garbage entries of retired volumes.
    pub retired: Duration,
    /// Interval between checks for automatic splits.
    pub splits: Duration,
    /// Partition size in bytes that triggers an automatic split; 0 disables it.
    pub split_size: u64,
    /// Sustained commands per second that trigger an automatic split; 0 disables it.
    pub split_load: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            dir: PathBuf::from("meta"),
            backups: Vec::new(),
            storage: StorageSettings::default(),
            raft: RaftSettings::default(),
            keeper: KeeperSettings::default(),
            liveness: liveness::Settings::default(),
            // 64 MiB if each request carries a 16 KiB inline object.
            calls_max: 4096,
        }
    }
}

impl Default for StorageSettings {
    fn default() -> Self {
        Self {
            block_cache: 64 << 20,
            write_buffers: 64 << 20,
            write_buffer: 16 << 20,
            open_files_max: 256,
            wal: 256 << 20,
            table: 64 << 20,
            sync: true,
            capacity: None,
            reserve: 16 << 20,
        }
    }
}

impl Default for RaftSettings {
    fn default() -> Self {
        Self {
            election_min: Duration::from_millis(1500),
            election_max: Duration::from_millis(3000),
            heartbeat: Duration::from_millis(300),
            rpc: Duration::from_secs(2),
            snapshot_entries: 100_000,
            keep_entries: 20_000,
            snapshot_bytes: 256 << 20,
            cache_bytes: 16 << 20,
            // About a thousand commands with inline data.
            proposals: 16 << 20,
        }
    }
}

impl Default for KeeperSettings {
    fn default() -> Self {
        Self {
            period: Duration::from_millis(500),
            root_quiet: Duration::from_secs(90),
            silence: SILENCE,
            replicas_first: Duration::from_secs(120),
            even_replicas: Duration::from_secs(120),
            leaders: Duration::from_secs(10),
            tick: Duration::from_secs(5),
            volumes: Duration::from_secs(1),
            suspended_min: Duration::from_secs(5),
            suspended_max: Duration::from_secs(600),
            new_volumes_a_minute: 60,
            deletion_max: Duration::from_secs(30),
            drive_out: Duration::from_secs(600),
            plans: Duration::from_secs(5),
            evenings: Duration::from_secs(120),
            // Up to this many drives, only `moves_per_drive` binds. Every view lists the intents.
            moves_at_once: 4096,
            moves_per_drive: 2,
            garbage_grace: Duration::from_millis(GARBAGE_GRACE_MS),
            retired: Duration::from_secs(300),
            splits: Duration::from_secs(30),
            // About 34 million objects: partitions are few and large.
            split_size: 16 << 30,
            // A quarter of a three-replica group's throughput (docs/internals/measurements.md).
            split_load: 5_000,
        }
    }
}

impl StorageSettings {
    /// Scales the settings to a device of `capacity` bytes, so that uncompacted data takes only a
    /// small part of it, and a flush and a compaction need about a twentieth (PROTOCOLS 8).
    #[must_use]
    pub(crate) fn fit(mut self, capacity: u64) -> Self {
        let bytes = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let buffer = (capacity / 256).max(256 << 10);
        let buffers = (capacity / 64).max(1 << 20);
        self.write_buffer = self.write_buffer.min(bytes(buffer));
        self.write_buffers = self.write_buffers.min(bytes(buffers));
        self.wal = self.wal.min((capacity / 16).max(1 << 20));
        self.table = self.table.min(buffer / 2);
        self
    }
}

impl RaftSettings {
    /// Scales the settings to a device of `capacity` bytes, so that the log takes only a small part
    /// of it.
    #[must_use]
    pub(crate) fn fit(mut self, capacity: u64) -> Self {
        let log = (capacity / 32).max(1 << 20);
        self.snapshot_bytes = self.snapshot_bytes.min(log);
        // Assume the largest entries, those with inline objects.
        self.keep_entries = self.keep_entries.min(log / (16 << 10));
        self
    }
}

/// An invalid setting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("setting {name}: {reason}")]
pub struct SettingsError {
    name: &'static str,
    reason: &'static str,
}

impl Settings {
    /// Checks that the settings are valid and consistent.
    ///
    /// # Errors
    /// The first invalid setting.
    pub fn validate(&self) -> Result<(), SettingsError> {
        let raft = &self.raft;
        let wrong = |name, reason| Err(SettingsError { name, reason });
        if raft.heartbeat.is_zero() || raft.heartbeat * 2 > raft.election_min {
            return wrong(
                "raft.heartbeat",
                "must be positive, and at most half of election_min",
            );
        }
        if raft.election_min >= raft.election_max {
            return wrong("raft.election_max", "must be longer than election_min");
        }
        if raft.rpc.is_zero() {
            return wrong("raft.rpc", "must be positive");
        }
        if raft.snapshot_entries == 0 {
            return wrong("raft.snapshot_entries", "must be positive");
        }
        if self.storage.write_buffers > self.storage.block_cache {
            return wrong(
                "storage.write_buffers",
                "must not exceed block_cache, which it counts against",
            );
        }
        if self.calls_max < 16 {
            return wrong("calls_max", "must be at least 16");
        }
        if self.keeper.period.is_zero() || self.keeper.tick.is_zero() {
            return wrong("keeper.period", "must be positive");
        }
        if self.keeper.tick > Duration::from_secs(60) {
            return wrong("keeper.tick", "must be at most a minute");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_can_work() {
        assert_eq!(Settings::default().validate(), Ok(()));
    }

    #[test]
    fn a_heartbeat_as_slow_as_an_election_is_refused_by_name() {
        let mut settings = Settings::default();
        settings.raft.heartbeat = settings.raft.election_min;
        let error = settings.validate().unwrap_err();
        assert!(
            error.to_string().starts_with("setting raft.heartbeat: "),
            "{error}"
        );
    }
}
