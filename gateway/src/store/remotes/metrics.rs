//! Metrics of remotes, labelled with their names.

use prometheus::{IntCounterVec, IntGaugeVec, Opts, Registry};

pub(super) struct RemoteMetrics {
    pub(super) up: IntGaugeVec,
    pub(super) errors: IntCounterVec,
    pub(super) owned: IntGaugeVec,
    pub(super) bytes: IntGaugeVec,
    pub(super) damaged: IntGaugeVec,
}

impl RemoteMetrics {
    pub(super) fn new(registry: &Registry) -> prometheus::Result<Self> {
        let gauge = |name: &str, help: &str| {
            let gauge = IntGaugeVec::new(Opts::new(name, help), &["remote"])?;
            registry.register(Box::new(gauge.clone())).map(|()| gauge)
        };
        let errors = Opts::new(
            "enfilade_remote_errors_total",
            "Operations on a remote that failed or returned wrong bytes.",
        );
        let errors = IntCounterVec::new(errors, &["remote"])?;
        registry.register(Box::new(errors.clone()))?;
        Ok(Self {
            errors,
            up: gauge(
                "enfilade_remote_up",
                "1 if this gateway's last operation on a remote succeeded.",
            )?,
            owned: gauge(
                "enfilade_remote_owned",
                "1 if this cluster owns a tier, and so may write to it.",
            )?,
            bytes: gauge(
                "enfilade_remote_stored_bytes",
                "Bytes of the cluster's copies on a tier.",
            )?,
            damaged: gauge(
                "enfilade_remote_damaged_copies",
                "Copies on a tier that were found missing or changed.",
            )?,
        })
    }

    /// Removes the series of a remote that no longer exists.
    pub(super) fn forget(&self, name: &str) {
        // A series that was never set is no error.
        for gauge in [&self.up, &self.owned, &self.bytes, &self.damaged] {
            let _ = gauge.remove_label_values(&[name]);
        }
        let _ = self.errors.remove_label_values(&[name]);
    }
}
