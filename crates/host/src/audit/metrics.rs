//! Metrics of the audit log.

use prometheus::{IntCounter, Registry};

/// The fate of the lines.
pub(super) struct Metrics {
    pub(super) written: IntCounter,
    pub(super) dropped: IntCounter,
}

impl Metrics {
    /// Creates and registers the metrics.
    pub(super) fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let counter = |name: &str, help: &str| {
            let counter = IntCounter::new(name, help)?;
            registry.register(Box::new(counter.clone()))?;
            Ok::<_, prometheus::Error>(counter)
        };
        Ok(Self {
            written: counter(
                "enfilade_audit_lines_total",
                "Requests written to the audit log.",
            )?,
            dropped: counter(
                "enfilade_audit_dropped_lines_total",
                "Requests missing from the audit log because its file was too slow or failed.",
            )?,
        })
    }
}
