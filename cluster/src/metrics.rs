//! Metrics of the metadata service.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use prometheus::{
    Gauge, Histogram, HistogramOpts, HistogramVec, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    Registry, core::Collector,
};

/// All metrics of this crate.
pub struct Metrics {
    /// Seconds to answer a call, by its name.
    pub call_seconds: HistogramVec,
    /// Calls that were answered with an error, by name and kind of error.
    pub call_errors: IntCounterVec,
    /// Seconds to write and sync one batch of the log.
    pub log_sync_seconds: Histogram,
    /// Writes to the log that shared one sync.
    pub log_batch_writes: Histogram,
    /// Seconds to have removed rows of a range forgotten.
    pub forget_seconds: Histogram,
    /// Keys with an object in a bucket, in the partitions that this replica leads.
    pub bucket_objects: IntGaugeVec,
    /// Bytes of objects, older versions and parts in a bucket, in the partitions that this replica
    /// leads.
    pub bucket_bytes: IntGaugeVec,
    /// Entries applied at once, with one commit of rows.
    pub apply_entries: Histogram,
    /// Whether this replica leads the group: 1 or 0.
    pub group_leader: IntGaugeVec,
    /// Whether this replica has stopped because of an error: 1 or 0. A human must look.
    pub group_stopped: IntGaugeVec,
    /// The voters of a group, while this replica leads it.
    pub group_voters: IntGaugeVec,
    /// Changes of replicas under way, while this replica leads the root group.
    pub replica_changes: IntGauge,
    /// Seconds from when a partition gives a part of its range away until clients find it again.
    pub split_seconds: Histogram,
    /// The term of a group, as this replica knows it.
    pub group_term: IntGaugeVec,
    /// The index of the last entry of a group that this replica applied.
    pub group_applied: IntGaugeVec,
    /// The index of the last entry in a group's log.
    pub group_log: IntGaugeVec,
    /// Bytes of memory in write buffers.
    pub memtable_bytes: IntGauge,
    /// Bytes of memory in the block cache.
    pub block_cache_bytes: IntGauge,
    /// Bytes of table files.
    pub table_bytes: IntGauge,
    /// Bytes that metadata may take of its device, and what it takes.
    pub device_capacity: IntGauge,
    /// As above.
    pub device_used: IntGauge,
    /// Bytes that are set aside for when the metadata device is full.
    pub device_reserved: IntGauge,
    /// How much room the metadata device has: 0 ample, 1 tight, 2 full (PROTOCOLS 8).
    pub device_room: IntGauge,
    /// Enclosures that the brake holds from going out (PROTOCOLS 23), as the root leader sees it.
    pub braked_enclosures: IntGauge,
    /// Volumes by state, as the root leader sees it.
    pub volumes: IntGaugeVec,
    /// Drives that do not work and are waited for, as the root leader sees it.
    pub waiting_drives: IntGauge,
    /// Moves and rebuilds under way.
    pub moves_begun: IntGauge,
    /// Moves and rebuilds that are planned and not begun.
    pub moves_queued: IntGauge,
    /// Bytes of the last plan that are still to be moved or rebuilt.
    pub backlog: IntGauge,
    /// Nines of the share of data that is there after a year; set by the admin API.
    pub durability: Gauge,
    /// Volumes that hold anything, and as how many they could be (PROTOCOLS 14).
    pub table_volumes: IntGauge,
    /// As above.
    pub ideal_volumes: IntGauge,
    /// Bytes of an enclosure that would find no room if it was lost (PROTOCOLS 15).
    pub shortfall: IntGauge,
    /// Enclosures under maintenance.
    pub maintained: IntGauge,
    /// What a restore left to be done, 0 nothing, 1 the cluster is only read until an operator
    /// ends that, 2 what no record names is kept (PROTOCOLS 9).
    pub recovery: IntGauge,
    /// 0 while an instance of a supervised worker waits for its restart, otherwise 1.
    pub worker_up: IntGaugeVec,
    /// Panics of supervised workers, by worker name.
    pub worker_panics: IntCounterVec,
    leads_root: AtomicBool,
    registry: Registry,
}

/// The metrics of this process.
pub fn metrics() -> &'static Metrics {
    static METRICS: OnceLock<Metrics> = OnceLock::new();
    METRICS.get_or_init(|| Metrics::new().expect("names and labels are valid and differ"))
}

/// The registry to gather from.
pub fn registry() -> &'static Registry {
    &metrics().registry
}

/// Bounds from 50 microseconds to 25 seconds.
fn seconds() -> Vec<f64> {
    prometheus::exponential_buckets(0.000_05, 2.5, 15).unwrap_or_default()
}

fn counts() -> Vec<f64> {
    prometheus::exponential_buckets(1.0, 2.0, 12).unwrap_or_default()
}

/// Makes metrics and registers them.
struct Maker(Registry);

impl Maker {
    fn register<M: Collector + Clone + 'static>(&self, metric: M) -> prometheus::Result<M> {
        self.0.register(Box::new(metric.clone()))?;
        Ok(metric)
    }

    fn histogram(
        &self,
        name: &str,
        help: &str,
        buckets: Vec<f64>,
    ) -> prometheus::Result<Histogram> {
        self.register(Histogram::with_opts(
            HistogramOpts::new(name, help).buckets(buckets),
        )?)
    }

    fn gauge(&self, name: &str, help: &str) -> prometheus::Result<IntGauge> {
        self.register(IntGauge::new(name, help)?)
    }

    fn gauges(&self, name: &str, help: &str, label: &str) -> prometheus::Result<IntGaugeVec> {
        self.register(IntGaugeVec::new(Opts::new(name, help), &[label])?)
    }
}

/// What is shown of the metadata device: capacity, what is used, what is set aside, and its room.
fn of_device(maker: &Maker) -> prometheus::Result<[IntGauge; 4]> {
    Ok([
        maker.gauge(
            "enfilade_cluster_device_capacity_bytes",
            "what metadata may take of its device",
        )?,
        maker.gauge(
            "enfilade_cluster_device_used_bytes",
            "what metadata takes of its device",
        )?,
        maker.gauge(
            "enfilade_cluster_device_reserved_bytes",
            "what is set aside for when the metadata device is full",
        )?,
        maker.gauge(
            "enfilade_cluster_device_room",
            "room of the metadata device, 0: ample, 1: tight, 2: full",
        )?,
    ])
}

/// The liveness gauge and the panic counter of supervised workers.
fn of_workers(maker: &Maker) -> prometheus::Result<(IntGaugeVec, IntCounterVec)> {
    let up = maker.gauges(
        "enfilade_cluster_worker_up",
        "0 while a background worker waits for its restart after a panic, otherwise 1",
        "worker",
    )?;
    let panics = Opts::new(
        "enfilade_cluster_worker_panics_total",
        "Panics of background workers",
    );
    let panics = maker.register(IntCounterVec::new(panics, &["worker"])?)?;
    Ok((up, panics))
}

impl Metrics {
    /// Whether this process leads the root group.
    pub fn leads_root(&self) -> bool {
        self.leads_root.load(Ordering::Relaxed)
    }

    /// Notes that this process leads the root group.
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

    /// Shows nothing of a group any more: its replica has left.
    pub(crate) fn forget_group(&self, group: &str) {
        for gauge in [
            &self.group_leader,
            &self.group_stopped,
            &self.group_voters,
            &self.group_term,
            &self.group_applied,
            &self.group_log,
        ] {
            // It may never have been shown.
            let _ = gauge.remove_label_values(&[group]);
        }
    }

    fn new() -> prometheus::Result<Self> {
        let maker = Maker(Registry::new());
        let call_seconds = HistogramOpts::new("enfilade_cluster_call_seconds", "time of a call");
        let call_seconds = HistogramVec::new(call_seconds.buckets(seconds()), &["call"])?;
        let call_errors = Opts::new("enfilade_cluster_call_errors_total", "calls not answered");
        let call_errors = IntCounterVec::new(call_errors, &["call", "error"])?;
        let group = |name: &str, help: &str| maker.gauges(name, help, "group");
        let counted = |name: &str, help: &str| maker.histogram(name, help, counts());
        let timed = |name: &str, help: &str| maker.histogram(name, help, seconds());
        let held = "enclosures held from going out by the brake";
        let [device_capacity, device_used, device_reserved, device_room] = of_device(&maker)?;
        let (worker_up, worker_panics) = of_workers(&maker)?;
        Ok(Self {
            call_seconds: maker.register(call_seconds)?,
            call_errors: maker.register(call_errors)?,
            log_sync_seconds: timed("enfilade_cluster_log_sync_seconds", "one batch of the log")?,
            forget_seconds: timed("enfilade_cluster_forget_seconds", "tombstone compaction")?,
            bucket_objects: maker.gauges(
                "enfilade_cluster_bucket_objects",
                "keys with an object, in partitions led here",
                "bucket",
            )?,
            bucket_bytes: maker.gauges(
                "enfilade_cluster_bucket_bytes",
                "bytes of objects, older versions and parts, in partitions led here",
                "bucket",
            )?,
            log_batch_writes: counted("enfilade_cluster_log_batch_writes", "writes a sync")?,
            apply_entries: counted("enfilade_cluster_apply_entries", "entries a commit of rows")?,
            group_stopped: group("enfilade_cluster_group_stopped", "1: the replica failed")?,
            group_leader: group("enfilade_cluster_group_leader", "1: the replica leads")?,
            group_voters: group(
                "enfilade_cluster_group_voters",
                "voters of a group led here",
            )?,
            split_seconds: timed("enfilade_cluster_split_seconds", "keys without a partition")?,
            replica_changes: maker.gauge("enfilade_cluster_replica_changes", "under way")?,
            group_term: group("enfilade_cluster_group_term", "raft term")?,
            group_applied: group("enfilade_cluster_group_applied_index", "last applied entry")?,
            group_log: group("enfilade_cluster_group_log_index", "last entry of the log")?,
            memtable_bytes: maker.gauge("enfilade_cluster_memtable_bytes", "write buffers")?,
            block_cache_bytes: maker.gauge("enfilade_cluster_block_cache_bytes", "block cache")?,
            table_bytes: maker.gauge("enfilade_cluster_table_bytes", "table files")?,
            device_capacity,
            device_used,
            device_reserved,
            device_room,
            braked_enclosures: maker.gauge("enfilade_cluster_braked_enclosures", held)?,
            volumes: maker.gauges("enfilade_cluster_volumes", "volumes by state", "state")?,
            waiting_drives: maker.gauge("enfilade_cluster_waiting_drives", "waited for")?,
            moves_begun: maker.gauge("enfilade_cluster_moves_begun", "moves under way")?,
            moves_queued: maker.gauge("enfilade_cluster_moves_queued", "moves not begun")?,
            backlog: maker.gauge("enfilade_cluster_moves_backlog_bytes", "bytes to move")?,
            durability: maker.register(Gauge::new(
                "enfilade_cluster_durability_nines",
                "nines of data that is there after a year",
            )?)?,
            table_volumes: maker.gauge("enfilade_cluster_table_volumes", "volumes in the table")?,
            ideal_volumes: maker.gauge("enfilade_cluster_ideal_volumes", "if all were full")?,
            shortfall: maker.gauge("enfilade_cluster_shortfall_bytes", "not to be rebuilt")?,
            maintained: maker.gauge("enfilade_cluster_maintained_enclosures", "not given up")?,
            recovery: maker.gauge("enfilade_cluster_recovery", "1: only read, 2: kept")?,
            worker_up,
            worker_panics,
            leads_root: AtomicBool::new(false),
            registry: maker.0,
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
