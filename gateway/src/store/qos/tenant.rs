//! The state of one tenant on this gateway.

use std::time::Duration;

use enfilade_meta::api::qos::{Demand, Milli, QosPolicy, Resource};
use parking_lot::Mutex;

use super::gate::Gate;
use super::metrics::TenantMetrics;

const RESOURCES: [Resource; 3] = [Resource::Bytes, Resource::Requests, Resource::Work];

/// A bucket, a user, the jobs, or all requests without a share.
pub(super) struct Tenant {
    /// The name in reports and metrics.
    pub(super) name: String,
    pub(super) metrics: TenantMetrics,
    /// By [`Resource`].
    gates: [Gate; 3],
    policy: Mutex<QosPolicy>,
    busy: Mutex<BusyTime>,
}

/// Integrates the number of requests that wait for the cluster over time.
#[derive(Default)]
struct BusyTime {
    requests: f64,
    seconds: f64,
    at: Duration,
}

impl BusyTime {
    fn advance(&mut self, now: Duration) {
        self.seconds += self.requests * now.saturating_sub(self.at).as_secs_f64();
        self.at = self.at.max(now);
    }
}

impl Tenant {
    pub(super) fn new(name: String, metrics: TenantMetrics) -> Self {
        Self {
            name,
            metrics,
            gates: Default::default(),
            policy: Mutex::default(),
            busy: Mutex::default(),
        }
    }

    pub(super) const fn gate(&self, resource: Resource) -> &Gate {
        &self.gates[resource as usize]
    }

    pub(super) fn policy(&self) -> QosPolicy {
        *self.policy.lock()
    }

    /// Applies a policy. A changed limit starts with an equal part for each of the `gateways`.
    pub(super) fn set_policy(&self, policy: QosPolicy, gateways: u32, now: Duration) {
        if std::mem::replace(&mut *self.policy.lock(), policy) != policy {
            self.allot(&[], gateways, now);
        }
    }

    /// Sets the rates that the root leader has allotted. Without an allotment, the tenant has an
    /// equal part of its limit on each of the `gateways`, and no cap for the shares of others.
    pub(super) fn allot(&self, rates: &[(Resource, Option<f64>)], gateways: u32, now: Duration) {
        for resource in RESOURCES {
            let allotted = rates.iter().find(|(allotted, _)| *allotted == resource);
            let rate = allotted.and_then(|(_, rate)| *rate);
            let rate = rate.or_else(|| self.fallback(resource, gateways));
            self.gate(resource).set_rate(rate, now);
        }
    }

    fn fallback(&self, resource: Resource, gateways: u32) -> Option<f64> {
        let limit = self.limit(resource)?;
        Some(limit as f64 / f64::from(gateways.max(1)))
    }

    fn limit(&self, resource: Resource) -> Option<u64> {
        match resource {
            Resource::Bytes => self.policy().bandwidth,
            Resource::Requests => self.policy().requests,
            Resource::Work => None,
        }
    }

    /// Records that a request begins or ceases to wait for the cluster.
    pub(super) fn count_busy(&self, is_busy: bool, now: Duration) {
        let mut busy = self.busy.lock();
        busy.advance(now);
        busy.requests += if is_busy { 1.0 } else { -1.0 };
    }

    /// The demands of the `seconds` since the last call, for the resources that were in use.
    pub(super) fn take_demands(&self, seconds: f64, now: Duration) -> Vec<Demand> {
        let busy_seconds = {
            let mut busy = self.busy.lock();
            busy.advance(now);
            std::mem::take(&mut busy.seconds)
        };
        let demand = |resource| {
            let usage = self.gate(resource).take_usage();
            let (setting, busy) = match resource {
                Resource::Work => (self.policy().share.map_or(0, u64::from), busy_seconds),
                Resource::Bytes | Resource::Requests => (self.limit(resource)?, 0.0),
            };
            (usage.tokens > 0.0 || usage.is_held || busy > 0.0).then(|| Demand {
                tenant: self.name.clone(),
                resource,
                setting,
                used: Milli::new(usage.tokens / seconds),
                is_held: usage.is_held,
                busy: Milli::new(busy / seconds),
            })
        };
        RESOURCES.into_iter().filter_map(demand).collect()
    }
}
