//! Metrics of the tenants that have a policy.

use std::sync::atomic::{AtomicBool, Ordering};

use prometheus::{Counter, CounterVec, IntCounter, IntCounterVec, Opts, Registry};

/// The start of a user's tenant name, and the label of all users while metrics must not name them.
pub(super) const USER_PREFIX: &str = "user/";
const UNNAMED_USERS: &str = "user/(other)";

/// The counters of all tenants.
pub(super) struct QosMetrics {
    requests: IntCounterVec,
    bytes: IntCounterVec,
    delay: CounterVec,
    refusals: IntCounterVec,
    pub(super) names_users: AtomicBool,
}

/// The counters of one tenant.
pub(super) struct TenantMetrics {
    pub(super) requests: IntCounter,
    pub(super) bytes: IntCounter,
    pub(super) delay: Counter,
    pub(super) refusals: IntCounter,
}

impl QosMetrics {
    /// Creates and registers the metrics.
    pub(super) fn new(registry: &Registry) -> prometheus::Result<Self> {
        let counter = |name: &str, help: &str| {
            let counter = IntCounterVec::new(Opts::new(name, help), &["tenant"])?;
            registry.register(Box::new(counter.clone()))?;
            prometheus::Result::Ok(counter)
        };
        let delay = Opts::new(
            "enfilade_qos_delay_seconds_total",
            "Time that a tenant's requests waited for a limit or for the shares of others.",
        );
        let delay = CounterVec::new(delay, &["tenant"])?;
        registry.register(Box::new(delay.clone()))?;
        Ok(Self {
            requests: counter(
                "enfilade_qos_requests_total",
                "Requests of a tenant that QoS admitted.",
            )?,
            bytes: counter(
                "enfilade_qos_bytes_total",
                "Object bytes that a tenant uploaded, downloaded, copied or scanned.",
            )?,
            delay,
            names_users: AtomicBool::new(false),
            refusals: counter(
                "enfilade_qos_refusals_total",
                "Requests of a tenant that QoS refused with SlowDown.",
            )?,
        })
    }

    /// Starts the series of a tenant.
    pub(super) fn add(&self, tenant: &str) -> TenantMetrics {
        let is_secret =
            tenant.starts_with(USER_PREFIX) && !self.names_users.load(Ordering::Relaxed);
        let tenant = if is_secret { UNNAMED_USERS } else { tenant };
        TenantMetrics {
            requests: self.requests.with_label_values(&[tenant]),
            bytes: self.bytes.with_label_values(&[tenant]),
            delay: self.delay.with_label_values(&[tenant]),
            refusals: self.refusals.with_label_values(&[tenant]),
        }
    }

    /// Ends the series of a tenant, if it has any.
    pub(super) fn remove(&self, tenant: &str) {
        for counter in [&self.requests, &self.bytes, &self.refusals] {
            let _ = counter.remove_label_values(&[tenant]);
        }
        let _ = self.delay.remove_label_values(&[tenant]);
    }
}
