//! Metrics of scheduled backups, by enclosure.

use std::sync::LazyLock;

use prometheus::{IntCounterVec, IntGaugeVec, Opts, Registry};

const LABELS: &[&str] = &["enclosure"];
const VALID: &str = "the name and the label are valid";

pub(super) static TIMESTAMP: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    let help = "Unix time at which the newest metadata backup on the enclosure began; 0 if none.";
    let opts = Opts::new("enfilade_cluster_backup_timestamp_seconds", help);
    IntGaugeVec::new(opts, LABELS).expect(VALID)
});

pub(super) static INTERVAL: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    let help = "Time between metadata backups; 0 if they are off, or paused by a recovery.";
    let opts = Opts::new("enfilade_cluster_backup_interval_seconds", help);
    IntGaugeVec::new(opts, LABELS).expect(VALID)
});

pub static FAILURES: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let help = "Scheduled metadata backups, and attempts to save metadata changes, that failed.";
    let opts = Opts::new("enfilade_cluster_backup_failures_total", help);
    IntCounterVec::new(opts, LABELS).expect(VALID)
});

/// Registers the metrics.
///
/// # Errors
/// When the registry already has them.
pub fn register(registry: &Registry) -> prometheus::Result<()> {
    registry.register(Box::new(TIMESTAMP.clone()))?;
    registry.register(Box::new(INTERVAL.clone()))?;
    registry.register(Box::new(FAILURES.clone()))
}
