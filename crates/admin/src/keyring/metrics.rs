//! Metrics of the keyring.

use prometheus::{IntGauge, Registry};

use crate::model::keyring::KeyringStatus;

/// The state of the keyring, as one process sees it.
pub(super) struct Metrics {
    missing: IntGauge,
    under_replicated: IntGauge,
}

impl Metrics {
    pub(super) fn register(registry: &Registry) -> prometheus::Result<Self> {
        let gauge = |name: &str, help: &str| {
            let gauge = IntGauge::new(name, help)?;
            registry.register(Box::new(gauge.clone())).map(|()| gauge)
        };
        Ok(Self {
            missing: gauge(
                "enfilade_keyring_missing_keys",
                "Master keys of the cluster that this process does not hold",
            )?,
            under_replicated: gauge(
                "enfilade_keyring_under_replicated_keys",
                "Master keys that fewer running enclosures hold than required",
            )?,
        })
    }

    pub(super) fn set(&self, status: &KeyringStatus) {
        let keys = || status.keys.iter().filter(|key| !key.abandoned);
        self.missing
            .set(keys().map(|key| i64::from(!key.held_here)).sum());
        let scarce = keys().map(|key| i64::from(key.holders.len() < status.required_holders));
        self.under_replicated.set(scarce.sum());
    }
}
