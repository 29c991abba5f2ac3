//! Metrics of remotes, labelled with their names.

use std::sync::atomic::{AtomicU64, Ordering};

use enfilade_meta::api::residency::RemoteId;
use enfilade_remote::{Account, Usage};
use prometheus::{IntCounter, IntCounterVec, IntGaugeVec, Opts, Registry};

use super::{Remote, Tally};

/// The values of the label `operation`, and those of `direction`.
const OPERATIONS: [&str; 4] = ["write", "read", "delete", "restore"];
const DIRECTIONS: [&str; 2] = ["up", "down"];

/// The traffic of this gateway with one remote.
pub(super) struct Traffic {
    remote: RemoteId,
    requests: [IntCounter; 4],
    bytes: [IntCounter; 2],
    limit: Option<u64>,
    /// The gateways that share the limit.
    pub(super) gateways: AtomicU64,
}

impl Account for Traffic {
    fn count(&self, usage: Usage, amount: u64) {
        let counter = match usage {
            Usage::Write => &self.requests[0],
            Usage::Read => &self.requests[1],
            Usage::Delete => &self.requests[2],
            Usage::Restore => &self.requests[3],
            Usage::Upload => &self.bytes[0],
            Usage::Download => &self.bytes[1],
        };
        counter.inc_by(amount);
        Tally::count(self.remote, usage, amount.cast_signed());
    }

    fn refund(&self, usage: Usage, amount: u64) {
        Tally::count(self.remote, usage, -amount.cast_signed());
    }

    fn bandwidth(&self) -> Option<u64> {
        Some(self.limit? / self.gateways.load(Ordering::Relaxed).max(1))
    }
}

pub(super) struct RemoteMetrics {
    pub(super) up: IntGaugeVec,
    pub(super) errors: IntCounterVec,
    pub(super) owned: IntGaugeVec,
    pub(super) bytes: IntGaugeVec,
    pub(super) damaged: IntGaugeVec,
    pub(super) minimum_days: IntGaugeVec,
    requests: IntCounterVec,
    transferred: IntCounterVec,
}

impl RemoteMetrics {
    pub(super) fn new(registry: &Registry) -> prometheus::Result<Self> {
        let gauge = |name: &str, help: &str| {
            let gauge = IntGaugeVec::new(Opts::new(name, help), &["remote"])?;
            registry.register(Box::new(gauge.clone())).map(|()| gauge)
        };
        let counter = |name: &str, help: &str, labels: &[&str]| {
            let counter = IntCounterVec::new(Opts::new(name, help), labels)?;
            registry
                .register(Box::new(counter.clone()))
                .map(|()| counter)
        };
        Ok(Self {
            errors: counter(
                "enfilade_remote_errors_total",
                "Operations on a remote that failed or returned wrong bytes.",
                &["remote"],
            )?,
            requests: counter(
                "enfilade_remote_requests_total",
                "HTTP requests to a remote, with retries. Listings count as writes.",
                &["remote", "operation"],
            )?,
            transferred: counter(
                "enfilade_remote_transferred_bytes_total",
                "Bytes of the HTTP bodies sent to a remote and received from it.",
                &["remote", "direction"],
            )?,
            minimum_days: gauge(
                "enfilade_remote_minimum_days",
                "Days for which the provider of a tier bills an upload at least.",
            )?,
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

    pub(super) fn traffic(&self, remote: &Remote) -> Traffic {
        let name = remote.name.as_str();
        Traffic {
            remote: remote.id,
            requests: OPERATIONS.map(|kind| self.requests.with_label_values(&[name, kind])),
            bytes: DIRECTIONS.map(|kind| self.transferred.with_label_values(&[name, kind])),
            limit: remote.options.bandwidth,
            gateways: AtomicU64::new(1),
        }
    }

    /// Removes the counters of a remote that no longer exists. An update keeps them.
    pub(super) fn forget_traffic(&self, name: &str) {
        for kind in OPERATIONS {
            let _ = self.requests.remove_label_values(&[name, kind]);
        }
        for kind in DIRECTIONS {
            let _ = self.transferred.remove_label_values(&[name, kind]);
        }
    }

    /// Removes the series of a remote that no longer exists.
    pub(super) fn forget(&self, name: &str) {
        // A series that was never set is no error.
        for gauge in [
            &self.up,
            &self.owned,
            &self.bytes,
            &self.damaged,
            &self.minimum_days,
        ] {
            let _ = gauge.remove_label_values(&[name]);
        }
        let _ = self.errors.remove_label_values(&[name]);
    }
}
