//! The busiest users and buckets of one gateway as gauges. They are built anew for each scrape, so
//! their number is bounded.

use prometheus::proto::MetricFamily;
use prometheus::{GaugeVec, Opts, Registry};

use super::Activity;
use crate::activity::model::{Order, Subject, TopQuery};

/// The number of names that are exported for their bytes, and again for their requests.
pub(super) const EXPORTED: usize = 10;

/// The name of the series that counts all remaining requests. No user or bucket can have it.
const OTHER: &str = "(other)";

impl Activity {
    /// The rates of the last minute. Without `name_users`, all users count as [`OTHER`].
    pub fn metrics(&self, name_users: bool) -> prometheus::Result<Vec<MetricFamily>> {
        let registry = Registry::new();
        let family = |name: &str, help: &str| -> prometheus::Result<GaugeVec> {
            let family = GaugeVec::new(Opts::new(name, help), &["kind", "name"])?;
            registry.register(Box::new(family.clone()))?;
            Ok(family)
        };
        let requests = family(
            "enfilade_gateway_top_requests_per_second",
            "Requests of the busiest users and buckets in the last minute",
        )?;
        let bytes = family(
            "enfilade_gateway_top_bytes_per_second",
            "Bytes received and sent for the busiest users and buckets in the last minute",
        )?;
        let latency = family(
            "enfilade_gateway_top_latency_p99_seconds",
            "99th percentile of the time to first byte of the busiest users and buckets in the \
             last minute",
        )?;
        for (kind, subject, limit) in [
            (
                "user",
                Subject::Users,
                if name_users { EXPORTED } else { 0 },
            ),
            ("bucket", Subject::Buckets, EXPORTED),
        ] {
            let summary = self.summary(subject, &TopQuery::default());
            let first = |by| summary.ranked(by).into_iter().take(limit);
            let mut rows: Vec<_> = first(Order::Bytes).chain(first(Order::Requests)).collect();
            rows.sort_by_key(|&(name, _)| name);
            rows.dedup_by_key(|&mut (name, _)| name);
            let other = summary.other(&rows);
            let seconds = (summary.covered_ms as f64 / 1000.0).max(1.0);
            for (name, usage) in rows.iter().copied().chain([(OTHER, &other)]) {
                let set = |family: &GaugeVec, value| {
                    family.with_label_values(&[kind, name]).set(value);
                };
                set(&requests, usage.weights().requests as f64 / seconds);
                set(&bytes, usage.weights().bytes as f64 / seconds);
                set(&latency, usage.percentile_us(99) as f64 / 1e6);
            }
        }
        Ok(registry.gather())
    }
}
