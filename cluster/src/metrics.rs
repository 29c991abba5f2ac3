//! Process-wide metrics of the metadata service and of supervised workers.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use enfilade_meta::workers;
use prometheus::{
    Counter, Gauge, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge,
    IntGaugeVec, Opts, Registry, Result, core::Collector,
};

/// All metrics of this crate.
pub struct Metrics {
    /// Request latency in seconds, by request name.
    pub call_seconds: HistogramVec,
    /// Failed requests, by request name and error kind.
    pub call_errors: IntCounterVec,
    /// Seconds to write and sync one Raft log batch.
    pub log_sync_seconds: Histogram,
    /// Raft log writes per sync.
    pub log_batch_writes: Histogram,
    /// Seconds to compact the tombstones of a key range.
    pub forget_seconds: Histogram,
    /// Objects per bucket, in the partitions that this replica leads.
    pub bucket_objects: IntGaugeVec,
    /// Bytes of objects, noncurrent versions and parts per bucket, in the partitions that this
    /// replica leads.
    pub bucket_bytes: IntGaugeVec,
    /// Raft entries applied per commit of rows.
    pub apply_entries: Histogram,
    /// Whether this replica leads the group: 1 or 0.
    pub group_leader: IntGaugeVec,
    /// Whether this replica has stopped on an error: 1 or 0. Needs operator attention.
    pub group_stopped: IntGaugeVec,
    /// The voters of a group, while this replica leads it.
    pub group_voters: IntGaugeVec,
    /// Replica changes in flight, while this replica leads the root group.
    pub replica_changes: IntGauge,
    /// Seconds for which a key range is unavailable during a split.
    pub split_seconds: Histogram,
    /// The term of a group, as this replica knows it.
    pub group_term: IntGaugeVec,
    /// The index of the last entry of a group that this replica applied.
    pub group_applied: IntGaugeVec,
    /// The index of the last entry in a group's log.
    pub group_log: IntGaugeVec,
    /// Size of the memtables in bytes.
    pub memtable_bytes: IntGauge,
    /// Bytes of memory in the block cache.
    pub block_cache_bytes: IntGauge,
    /// Bytes of table files.
    pub table_bytes: IntGauge,
    /// Bytes of the device that are available to metadata.
    pub device_capacity: IntGauge,
    /// Bytes of the device that metadata uses.
    pub device_used: IntGauge,
    /// Bytes reserved for recovery from a full metadata device.
    pub device_reserved: IntGauge,
    /// Free space level of the metadata device: 0 ample, 1 tight, 2 full (PROTOCOLS 8).
    pub device_room: IntGauge,
    /// Enclosures that the mass-failure brake keeps from being marked out (PROTOCOLS 23). Set by
    /// the root leader.
    pub braked_enclosures: IntGauge,
    /// Volumes by state. Set by the root leader.
    pub volumes: IntGaugeVec,
    /// Unavailable drives whose rebuild is deferred. Set by the root leader.
    pub waiting_drives: IntGauge,
    /// Moves and rebuilds in flight.
    pub moves_begun: IntGauge,
    /// Moves and rebuilds that are planned but not started.
    pub moves_queued: IntGauge,
    /// Bytes of the last plan that are still to be moved or rebuilt.
    pub backlog: IntGauge,
    /// Estimated annual durability, in nines. Set by the admin API.
    pub durability: Gauge,
    /// Volumes that are not retired (PROTOCOLS 14).
    pub table_volumes: IntGauge,
    /// Volumes needed if all were full.
    pub ideal_volumes: IntGauge,
    /// Bytes that could not be rebuilt for lack of space after losing an enclosure (PROTOCOLS 15).
    pub shortfall: IntGauge,
    /// Enclosures under maintenance.
    pub maintained: IntGauge,
    /// Restore state: 0 none, 1 read-only until an operator ends the recovery, 2 retaining
    /// unreferenced data (PROTOCOLS 9).
    pub recovery: IntGauge,
    /// 0 while an instance of a supervised worker waits for its restart, otherwise 1.
    pub worker_up: IntGaugeVec,
    /// Panics of supervised workers, by worker name.
    pub worker_panics: IntCounterVec,
    /// Bytes of table files freed by compacting deleted data (PROTOCOLS 8).
    pub(crate) reclaimed_bytes: IntCounter,
    /// Seconds spent finding and compacting deleted data.
    pub(crate) reclaim_seconds: Counter,
    leads_root: AtomicBool,
    registry: Registry,
}

/// The metrics of this process.
pub fn metrics() -> &'static Metrics {
    static METRICS: OnceLock<Metrics> = OnceLock::new();
    METRICS.get_or_init(|| Metrics::new().expect("metric names are valid and unique"))
}

/// The registry to gather from.
pub fn registry() -> &'static Registry {
    &metrics().registry
}

/// Histogram buckets from 50 microseconds to about 19 seconds.
fn seconds() -> Vec<f64> {
    prometheus::exponential_buckets(0.000_05, 2.5, 15).unwrap_or_default()
}

fn counts() -> Vec<f64> {
    prometheus::exponential_buckets(1.0, 2.0, 12).unwrap_or_default()
}

/// The name and help text of a metric.
type Descriptor = (&'static str, &'static str);

const CALL_SECONDS: Descriptor = (
    "enfilade_cluster_call_seconds",
    "Latency of metadata requests",
);
const CALL_ERRORS: Descriptor = (
    "enfilade_cluster_call_errors_total",
    "Failed metadata requests",
);
const LOG_SYNC_SECONDS: Descriptor = (
    "enfilade_cluster_log_sync_seconds",
    "Time to write and sync one Raft log batch",
);
const LOG_BATCH_WRITES: Descriptor = (
    "enfilade_cluster_log_batch_writes",
    "Raft log writes per sync",
);
const FORGET_SECONDS: Descriptor = (
    "enfilade_cluster_forget_seconds",
    "Time to compact the tombstones of a key range",
);
const RECLAIMED_BYTES: Descriptor = (
    "enfilade_cluster_reclaimed_bytes_total",
    "Bytes of deleted metadata returned to the file system",
);
const RECLAIM_SECONDS: Descriptor = (
    "enfilade_cluster_reclaim_seconds_total",
    "Time spent finding and compacting deleted metadata",
);
const BUCKET_OBJECTS: Descriptor = (
    "enfilade_cluster_bucket_objects",
    "Objects per bucket, in partitions led by this process",
);
const BUCKET_BYTES: Descriptor = (
    "enfilade_cluster_bucket_bytes",
    "Bytes of objects, noncurrent versions and parts, in partitions led by this process",
);
const APPLY_ENTRIES: Descriptor = (
    "enfilade_cluster_apply_entries",
    "Raft entries applied per commit",
);
const GROUP_LEADER: Descriptor = (
    "enfilade_cluster_group_leader",
    "1 if this replica leads the group",
);
const GROUP_STOPPED: Descriptor = (
    "enfilade_cluster_group_stopped",
    "1 if the replica stopped on an error",
);
const GROUP_VOTERS: Descriptor = (
    "enfilade_cluster_group_voters",
    "Voters of a group led by this process",
);
const REPLICA_CHANGES: Descriptor = (
    "enfilade_cluster_replica_changes",
    "Replica changes in flight",
);
const SPLIT_SECONDS: Descriptor = (
    "enfilade_cluster_split_seconds",
    "Time a key range is unavailable during a split",
);
const GROUP_TERM: Descriptor = ("enfilade_cluster_group_term", "Current Raft term");
const GROUP_APPLIED: Descriptor = (
    "enfilade_cluster_group_applied_index",
    "Index of the last applied Raft entry",
);
const GROUP_LOG: Descriptor = (
    "enfilade_cluster_group_log_index",
    "Index of the last Raft log entry",
);
const MEMTABLE_BYTES: Descriptor = (
    "enfilade_cluster_memtable_bytes",
    "Size of the RocksDB memtables",
);
const BLOCK_CACHE_BYTES: Descriptor = (
    "enfilade_cluster_block_cache_bytes",
    "Usage of the RocksDB block cache",
);
const TABLE_BYTES: Descriptor = (
    "enfilade_cluster_table_bytes",
    "Size of the RocksDB table files",
);
const DEVICE_CAPACITY: Descriptor = (
    "enfilade_cluster_device_capacity_bytes",
    "Capacity of the metadata device available to metadata",
);
const DEVICE_USED: Descriptor = (
    "enfilade_cluster_device_used_bytes",
    "Space used by metadata on its device",
);
const DEVICE_RESERVED: Descriptor = (
    "enfilade_cluster_device_reserved_bytes",
    "Space reserved for recovery from a full metadata device",
);
const DEVICE_ROOM: Descriptor = (
    "enfilade_cluster_device_room",
    "Free space level of the metadata device: 0 ample, 1 tight, 2 full",
);
const BRAKED_ENCLOSURES: Descriptor = (
    "enfilade_cluster_braked_enclosures",
    "Enclosures that the mass-failure brake keeps from being marked out",
);
const VOLUMES: Descriptor = ("enfilade_cluster_volumes", "Volumes by state");
const WAITING_DRIVES: Descriptor = (
    "enfilade_cluster_waiting_drives",
    "Unavailable drives whose rebuild is deferred",
);
const MOVES_BEGUN: Descriptor = (
    "enfilade_cluster_moves_begun",
    "Shard moves and rebuilds in flight",
);
const MOVES_QUEUED: Descriptor = (
    "enfilade_cluster_moves_queued",
    "Shard moves and rebuilds planned but not started",
);
const BACKLOG: Descriptor = (
    "enfilade_cluster_moves_backlog_bytes",
    "Bytes left to move or rebuild",
);
const DURABILITY: Descriptor = (
    "enfilade_cluster_durability_nines",
    "Estimated annual durability, in nines",
);
const TABLE_VOLUMES: Descriptor = (
    "enfilade_cluster_table_volumes",
    "Volumes that are not retired",
);
const IDEAL_VOLUMES: Descriptor = (
    "enfilade_cluster_ideal_volumes",
    "Volumes needed if all were full",
);
const SHORTFALL: Descriptor = (
    "enfilade_cluster_shortfall_bytes",
    "Bytes that could not be rebuilt for lack of space after losing an enclosure",
);
const MAINTAINED: Descriptor = (
    "enfilade_cluster_maintained_enclosures",
    "Enclosures under maintenance",
);
const RECOVERY: Descriptor = (
    "enfilade_cluster_recovery",
    "Restore state: 0 none, 1 read-only, 2 retaining unreferenced data",
);

/// Creates metrics and registers them.
struct Builder(Registry);

impl Builder {
    fn register<M: Collector + Clone + 'static>(&self, metric: M) -> Result<M> {
        self.0.register(Box::new(metric.clone()))?;
        Ok(metric)
    }

    fn histogram(&self, (name, help): Descriptor, buckets: Vec<f64>) -> Result<Histogram> {
        let options = HistogramOpts::new(name, help).buckets(buckets);
        self.register(Histogram::with_opts(options)?)
    }

    fn histograms(&self, (name, help): Descriptor, label: &str) -> Result<HistogramVec> {
        let options = HistogramOpts::new(name, help).buckets(seconds());
        self.register(HistogramVec::new(options, &[label])?)
    }

    fn counter(&self, (name, help): Descriptor) -> Result<IntCounter> {
        self.register(IntCounter::new(name, help)?)
    }

    fn float_counter(&self, (name, help): Descriptor) -> Result<Counter> {
        self.register(Counter::new(name, help)?)
    }

    fn counters(&self, (name, help): Descriptor, labels: &[&str]) -> Result<IntCounterVec> {
        self.register(IntCounterVec::new(Opts::new(name, help), labels)?)
    }

    fn gauge(&self, (name, help): Descriptor) -> Result<IntGauge> {
        self.register(IntGauge::new(name, help)?)
    }

    fn float_gauge(&self, (name, help): Descriptor) -> Result<Gauge> {
        self.register(Gauge::new(name, help)?)
    }

    fn gauges(&self, (name, help): Descriptor, label: &str) -> Result<IntGaugeVec> {
        self.register(IntGaugeVec::new(Opts::new(name, help), &[label])?)
    }
}

impl Metrics {
    /// Whether this process leads the root group.
    pub fn leads_root(&self) -> bool {
        self.leads_root.load(Ordering::Relaxed)
    }

    /// Records that this process leads the root group.
    pub(crate) fn lead_root(&self) {
        self.leads_root.store(true, Ordering::Relaxed);
    }

    /// Clears the gauges that only the root leader updates. The last values of a former leader
    /// would keep alerts firing.
    pub(crate) fn follow_root(&self) {
        self.leads_root.store(false, Ordering::Relaxed);
        self.volumes.reset();
        for gauge in [
            &self.replica_changes,
            &self.braked_enclosures,
            &self.waiting_drives,
            &self.moves_begun,
            &self.moves_queued,
            &self.backlog,
            &self.table_volumes,
            &self.ideal_volumes,
            &self.shortfall,
            &self.maintained,
        ] {
            gauge.set(0);
        }
    }

    /// Removes the series of a group whose local replica was deleted.
    pub(crate) fn forget_group(&self, group: &str) {
        for gauge in [
            &self.group_leader,
            &self.group_stopped,
            &self.group_voters,
            &self.group_term,
            &self.group_applied,
            &self.group_log,
        ] {
            // The series may never have been created.
            let _ = gauge.remove_label_values(&[group]);
        }
    }

    fn new() -> Result<Self> {
        let builder = Builder(Registry::new());
        Ok(Self {
            call_seconds: builder.histograms(CALL_SECONDS, "call")?,
            call_errors: builder.counters(CALL_ERRORS, &["call", "error"])?,
            log_sync_seconds: builder.histogram(LOG_SYNC_SECONDS, seconds())?,
            log_batch_writes: builder.histogram(LOG_BATCH_WRITES, counts())?,
            forget_seconds: builder.histogram(FORGET_SECONDS, seconds())?,
            bucket_objects: builder.gauges(BUCKET_OBJECTS, "bucket")?,
            bucket_bytes: builder.gauges(BUCKET_BYTES, "bucket")?,
            apply_entries: builder.histogram(APPLY_ENTRIES, counts())?,
            group_leader: builder.gauges(GROUP_LEADER, "group")?,
            group_stopped: builder.gauges(GROUP_STOPPED, "group")?,
            group_voters: builder.gauges(GROUP_VOTERS, "group")?,
            replica_changes: builder.gauge(REPLICA_CHANGES)?,
            split_seconds: builder.histogram(SPLIT_SECONDS, seconds())?,
            group_term: builder.gauges(GROUP_TERM, "group")?,
            group_applied: builder.gauges(GROUP_APPLIED, "group")?,
            group_log: builder.gauges(GROUP_LOG, "group")?,
            memtable_bytes: builder.gauge(MEMTABLE_BYTES)?,
            block_cache_bytes: builder.gauge(BLOCK_CACHE_BYTES)?,
            table_bytes: builder.gauge(TABLE_BYTES)?,
            device_capacity: builder.gauge(DEVICE_CAPACITY)?,
            device_used: builder.gauge(DEVICE_USED)?,
            device_reserved: builder.gauge(DEVICE_RESERVED)?,
            device_room: builder.gauge(DEVICE_ROOM)?,
            braked_enclosures: builder.gauge(BRAKED_ENCLOSURES)?,
            volumes: builder.gauges(VOLUMES, "state")?,
            waiting_drives: builder.gauge(WAITING_DRIVES)?,
            moves_begun: builder.gauge(MOVES_BEGUN)?,
            moves_queued: builder.gauge(MOVES_QUEUED)?,
            backlog: builder.gauge(BACKLOG)?,
            durability: builder.float_gauge(DURABILITY)?,
            table_volumes: builder.gauge(TABLE_VOLUMES)?,
            ideal_volumes: builder.gauge(IDEAL_VOLUMES)?,
            shortfall: builder.gauge(SHORTFALL)?,
            maintained: builder.gauge(MAINTAINED)?,
            recovery: builder.gauge(RECOVERY)?,
            worker_up: builder.register(workers::UP.clone())?,
            worker_panics: builder.register(workers::PANICS.clone())?,
            reclaimed_bytes: builder.counter(RECLAIMED_BYTES)?,
            reclaim_seconds: builder.float_counter(RECLAIM_SECONDS)?,
            leads_root: AtomicBool::new(false),
            registry: builder.0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_former_root_leader_clears_its_gauges() {
        let metrics = Metrics::new().unwrap();
        metrics.lead_root();
        metrics.shortfall.set(7);
        metrics.volumes.with_label_values(&["open"]).set(3);
        assert!(metrics.leads_root());
        metrics.follow_root();
        assert!(!metrics.leads_root());
        assert_eq!(metrics.shortfall.get(), 0);
        assert!(metrics.volumes.collect()[0].get_metric().is_empty());
    }
}
