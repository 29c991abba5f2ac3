//! Metrics of the drives of a process.

use enfilade_meta::api::moves::Reason;
use prometheus::core::Collector;
use prometheus::{
    GaugeVec, Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGaugeVec, Opts, Registry,
};

use crate::api::Cause;
use crate::engine::metrics::MaintenanceMetrics;
use crate::erasure::Kernel;

/// Counters of all drives and nodes of a process.
#[derive(Debug, Clone)]
pub struct Metrics {
    pub(crate) appended: IntCounter,
    pub(crate) appended_bytes: IntCounter,
    pub(crate) read: IntCounter,
    pub(crate) read_bytes: IntCounter,
    pub(crate) corrupt: IntCounter,
    pub(crate) refused: IntCounterVec,
    pub(crate) sync_seconds: Histogram,
    pub(crate) group_records: Histogram,
    pub(crate) capacity: IntGaugeVec,
    pub(crate) used: IntGaugeVec,
    pub(crate) dead: IntGaugeVec,
    pub(crate) state: IntGaugeVec,
    pub(crate) latency: GaugeVec,
    pub(crate) pace: GaugeVec,
    pub(crate) damaged: IntGaugeVec,
    pub(crate) orphans: IntCounter,
    pub(crate) garbage: IntCounter,
    /// Compaction and scrub metrics.
    pub(crate) upkeep: MaintenanceMetrics,
    pub(crate) repair: RepairMetrics,
}

/// Traffic and repair metrics.
#[derive(Debug, Clone)]
pub(crate) struct RepairMetrics {
    pub(crate) traffic: IntCounterVec,
    pub(crate) rebuilt: IntCounter,
    pub(crate) put_off: IntCounter,
    pub(crate) flipped: IntCounterVec,
}

impl Default for RepairMetrics {
    fn default() -> Self {
        let traffic = Opts::new(
            "enfilade_storage_node_traffic_bytes_total",
            "Bytes read and written by drives, by cause (put, get, scrub...) and direction",
        );
        let flipped = Opts::new(
            "enfilade_storage_node_moved_bytes_total",
            "Shard bytes moved onto drives, by reason (repair, drain, spread, rebalance)",
        );
        Self {
            traffic: IntCounterVec::new(traffic, &["cause", "direction"])
                .expect("the metric name is valid"),
            flipped: by_reason(flipped, "repair drain spread rebalance"),
            rebuilt: counter(
                "enfilade_storage_node_rebuilt_fragments_total",
                "Fragments that were rebuilt, synced, read back and verified",
            ),
            put_off: counter(
                "enfilade_storage_node_repairs_put_off_total",
                "Shard repair or move attempts that did not complete and were deferred",
            ),
        }
    }
}

impl RepairMetrics {
    /// Counts the bytes of a completed shard move.
    pub(crate) fn count_flip(&self, reason: Reason, bytes: u64) {
        let labels = [reason.word()];
        self.flipped.with_label_values(&labels).inc_by(bytes);
    }
}

pub(crate) fn counter(name: &str, text: &str) -> IntCounter {
    IntCounter::new(name, text).expect("the metric name is valid")
}

pub(crate) fn by_drive(name: &str, text: &str) -> IntGaugeVec {
    IntGaugeVec::new(Opts::new(name, text), &["drive"]).expect("the metric name is valid")
}

fn state() -> IntGaugeVec {
    let options = Opts::new(
        "enfilade_storage_node_drive_state",
        "Drive state: 1 for the current state, 0 for the others",
    );
    IntGaugeVec::new(options, &["drive", "state"]).expect("the metric name is valid")
}

/// The values of the label `reason` of refused requests.
const REFUSALS: &str =
    "stale_epoch not_open not_here drive_failed full busy invalid unreachable forbidden";

/// Counters that start at 0, because a rate misses the first increase of a new series.
fn by_reason(options: Opts, reasons: &str) -> IntCounterVec {
    let counters = IntCounterVec::new(options, &["reason"]).expect("the metric name is valid");
    for reason in reasons.split(' ') {
        counters.with_label_values(&[reason]);
    }
    counters
}

fn latency() -> GaugeVec {
    let options = Opts::new(
        "enfilade_storage_node_drive_latency_seconds",
        "Mean latency of a drive's recent syncs and reads",
    );
    GaugeVec::new(options, &["drive"]).expect("the metric name is valid")
}

fn pace() -> GaugeVec {
    let options = Opts::new(
        "enfilade_storage_node_drive_pace_bytes",
        "Bytes moved to or from a drive in the last second",
    );
    GaugeVec::new(options, &["drive"]).expect("the metric name is valid")
}

/// A histogram with `count` buckets that double from `first`.
fn doubling(name: &str, text: &str, first: f64, count: usize) -> Histogram {
    let buckets =
        prometheus::exponential_buckets(first, 2.0, count).expect("bucket bounds are valid");
    let options = HistogramOpts::new(name, text).buckets(buckets);
    Histogram::with_opts(options).expect("the metric name is valid")
}

impl Default for Metrics {
    fn default() -> Self {
        let refused = Opts::new(
            "enfilade_storage_node_refused_total",
            "Requests rejected by a storage node, by reason",
        );
        Self {
            repair: RepairMetrics::default(),
            appended: counter(
                "enfilade_storage_node_appended_fragments_total",
                "Fragments that were synced",
            ),
            appended_bytes: counter(
                "enfilade_storage_node_appended_bytes_total",
                "Bytes of fragments that were synced",
            ),
            read: counter(
                "enfilade_storage_node_read_ranges_total",
                "Ranges of fragments that were read and verified",
            ),
            read_bytes: counter(
                "enfilade_storage_node_read_bytes_total",
                "Bytes of fragments that were read and verified",
            ),
            corrupt: counter(
                "enfilade_storage_node_corrupt_fragments_total",
                "Fragments that were found corrupt",
            ),
            refused: by_reason(refused, REFUSALS),
            sync_seconds: doubling(
                "enfilade_storage_node_sync_seconds",
                "Time to sync the logs of a commit group",
                0.000_1,
                16,
            ),
            group_records: doubling(
                "enfilade_storage_node_group_records",
                "Records in a commit group",
                1.0,
                11,
            ),
            capacity: by_drive(
                "enfilade_storage_node_drive_capacity_bytes",
                "Drive capacity in bytes",
            ),
            used: by_drive(
                "enfilade_storage_node_drive_used_bytes",
                "Bytes in use on a drive",
            ),
            dead: by_drive(
                "enfilade_storage_node_drive_dead_bytes",
                "Bytes of deleted fragments not yet reclaimed on a drive",
            ),
            state: state(),
            latency: latency(),
            pace: pace(),
            damaged: by_drive(
                "enfilade_storage_node_drive_damaged_places",
                "Regions of a drive's logs where synced records are unreadable",
            ),
            orphans: counter(
                "enfilade_storage_node_orphans_dropped_total",
                "Orphaned blobs deleted",
            ),
            garbage: counter(
                "enfilade_storage_node_garbage_dropped_total",
                "Dead blobs deleted by garbage collection",
            ),
            upkeep: MaintenanceMetrics::default(),
        }
    }
}

impl Metrics {
    /// Bytes so far.
    #[cfg(test)]
    pub(crate) fn traffic(&self, cause: Cause, direction: &str) -> u64 {
        let labels = [cause.word(), direction];
        self.repair.traffic.with_label_values(&labels).get()
    }

    /// Counts bytes that drives read.
    pub(crate) fn count_read(&self, cause: Cause, bytes: u64) {
        let labels = [cause.word(), "read"];
        self.repair.traffic.with_label_values(&labels).inc_by(bytes);
    }

    /// Counts bytes that drives wrote.
    pub(crate) fn count_write(&self, cause: Cause, bytes: u64) {
        let labels = [cause.word(), "write"];
        self.repair.traffic.with_label_values(&labels).inc_by(bytes);
    }

    /// Counts the headers, padding and records without fragments that drives wrote.
    pub(crate) fn count_overhead(&self, bytes: u64) {
        let labels = ["log", "write"];
        self.repair.traffic.with_label_values(&labels).inc_by(bytes);
    }

    /// Registers the metrics. Call it once per process.
    ///
    /// # Errors
    /// If they are already registered.
    pub fn register(&self, registry: &Registry) -> Result<(), prometheus::Error> {
        let all: Vec<Box<dyn Collector>> = vec![
            Box::new(self.appended.clone()),
            Box::new(self.appended_bytes.clone()),
            Box::new(self.read.clone()),
            Box::new(self.read_bytes.clone()),
            Box::new(self.corrupt.clone()),
            Box::new(self.refused.clone()),
            Box::new(self.sync_seconds.clone()),
            Box::new(self.group_records.clone()),
            Box::new(self.capacity.clone()),
            Box::new(self.used.clone()),
            Box::new(self.dead.clone()),
            Box::new(self.state.clone()),
            Box::new(self.latency.clone()),
            Box::new(self.pace.clone()),
            Box::new(self.damaged.clone()),
            Box::new(self.orphans.clone()),
            Box::new(self.garbage.clone()),
            Box::new(self.repair.traffic.clone()),
            Box::new(self.repair.rebuilt.clone()),
            Box::new(self.repair.put_off.clone()),
            Box::new(self.repair.flipped.clone()),
        ];
        all.into_iter()
            .chain(self.upkeep.all())
            .try_for_each(|collector| registry.register(collector))
    }
}

/// Registers the metric that names the erasure codec's kernel. Call it after the kernel is
/// selected.
///
/// # Errors
/// If it is already registered.
pub fn register_codec(registry: &Registry) -> Result<(), prometheus::Error> {
    let options = Opts::new(
        "enfilade_codec_info",
        "Erasure codec kernel in use; the value is always 1",
    );
    let info = IntGaugeVec::new(options, &["kernel"])?;
    info.with_label_values(&[Kernel::in_use().name()]).set(1);
    registry.register(Box::new(info))
}

/// Converts to a gauge value, saturating.
pub(crate) fn gauge(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_metrics_register_once() {
        let registry = Registry::new();
        let metrics = Metrics::default();
        metrics.register(&registry).unwrap();
        assert!(metrics.register(&registry).is_err());
    }

    #[test]
    fn the_kernel_in_use_is_a_label() {
        let registry = Registry::new();
        register_codec(&registry).unwrap();
        let families = registry.gather();
        let metric = &families[0].get_metric()[0];
        assert_eq!(families[0].name(), "enfilade_codec_info");
        assert_eq!(metric.get_label()[0].value(), Kernel::in_use().name());
        assert_eq!(metric.get_gauge().get_value(), 1.0);
        assert!(register_codec(&registry).is_err());
    }
}
