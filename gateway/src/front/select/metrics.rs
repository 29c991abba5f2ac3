//! Metrics of S3 Select.

use prometheus::{IntCounter, IntCounterVec, IntGauge, Opts, Registry};

/// The counters of all queries of a gateway.
pub(super) struct SelectMetrics {
    pub(super) pushdown: PathCounters,
    pub(super) assembled: PathCounters,
    pub(super) parquet: PathCounters,
    pub(super) succeeded: IntCounter,
    pub(super) failed: IntCounter,
    pub(super) cancelled: IntCounter,
    pub(super) active: IntGauge,
}

/// The bytes of one way to evaluate a query.
pub(super) struct PathCounters {
    pub(super) scanned: IntCounter,
    pub(super) moved: IntCounter,
    pub(super) returned: IntCounter,
}

impl SelectMetrics {
    /// Creates and registers the metrics, with all series at zero.
    pub(super) fn new(registry: &Registry) -> prometheus::Result<Self> {
        let counter = |name: &str, help: &str, label: &str| {
            let counter = IntCounterVec::new(Opts::new(name, help), &[label])?;
            registry.register(Box::new(counter.clone()))?;
            prometheus::Result::Ok(counter)
        };
        let scanned = counter(
            "enfilade_select_scanned_bytes_total",
            "Object bytes that S3 Select queries scanned.",
            "path",
        )?;
        let moved = counter(
            "enfilade_select_moved_bytes_total",
            "Bytes that the gateway received from nodes or tiers for S3 Select queries.",
            "path",
        )?;
        let returned = counter(
            "enfilade_select_returned_bytes_total",
            "Bytes of records that S3 Select queries produced for their clients.",
            "path",
        )?;
        let queries = counter(
            "enfilade_select_queries_total",
            "S3 Select queries that began and have ended.",
            "outcome",
        )?;
        let active = IntGauge::new(
            "enfilade_select_queries_active",
            "S3 Select queries in progress.",
        )?;
        registry.register(Box::new(active.clone()))?;
        let path = |name: &str| PathCounters {
            scanned: scanned.with_label_values(&[name]),
            moved: moved.with_label_values(&[name]),
            returned: returned.with_label_values(&[name]),
        };
        Ok(Self {
            pushdown: path("pushdown"),
            assembled: path("assembled"),
            parquet: path("parquet"),
            succeeded: queries.with_label_values(&["ok"]),
            failed: queries.with_label_values(&["error"]),
            cancelled: queries.with_label_values(&["cancelled"]),
            active,
        })
    }
}
