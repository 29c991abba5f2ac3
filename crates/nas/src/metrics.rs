//! The Prometheus metrics of a mounted volume.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::Result;
use prometheus::core::Collector;
use prometheus::{Gauge, GaugeVec, IntCounter, IntCounterVec, Opts, Registry, TextEncoder};

use crate::volume::Volume;

const TRANSFERS: [&str; 5] = ["upload", "migrate", "recall", "stream", "import"];
const OTHERS: [&str; 4] = ["catalog", "survey", "delete", "audit"];

pub(crate) struct Metrics {
    registry: Registry,
    age: GaugeVec,
    pending: Gauge,
    fill: Gauge,
    connected: Gauge,
    unusable: Gauge,
    lag: GaugeVec,
    bytes: IntCounterVec,
    pub(crate) audit_drops: IntCounter,
    pub(crate) errors: IntCounterVec,
    pub(crate) waits: IntCounter,
}

fn add<T: Collector + Clone + 'static>(to: &Registry, metric: prometheus::Result<T>) -> Result<T> {
    let metric = metric?;
    to.register(Box::new(metric.clone()))?;
    Ok(metric)
}

impl Metrics {
    pub(crate) fn new(bucket: &str) -> Result<Self> {
        let registry = Registry::new();
        let opts = |name: &str, help: &str| Opts::new(name, help).const_label("bucket", bucket);
        let gauge = |name, help| add(&registry, Gauge::with_opts(opts(name, help)));
        let counters = |name, help| {
            add(
                &registry,
                IntCounterVec::new(opts(name, help), &["operation"]),
            )
        };
        let age = opts(
            "enfilade_nas_oldest_change_age_seconds",
            "Age of the oldest change to data or to names that is not in the bucket yet",
        );
        let waits = opts(
            "enfilade_nas_space_waits_total",
            "Creates and opens that waited for space",
        );
        let lag = opts(
            "enfilade_nas_follow_lag_seconds",
            "Age of the writer's catalog that a read-only volume shows",
        );
        let drops = opts(
            "enfilade_nas_audit_dropped_total",
            "Events that the access log has lost",
        );
        let metrics = Self {
            lag: add(&registry, GaugeVec::new(lag, &[]))?,
            audit_drops: add(&registry, IntCounter::with_opts(drops))?,
            age: add(&registry, GaugeVec::new(age, &["kind"]))?,
            pending: gauge(
                "enfilade_nas_pending_files",
                "Files that wait for their upload",
            )?,
            fill: gauge(
                "enfilade_nas_fill_ratio",
                "Used share of the backing file system",
            )?,
            connected: gauge(
                "enfilade_nas_connected",
                "1 if the cluster responds and knows the volume",
            )?,
            unusable: gauge(
                "enfilade_nas_unusable_keys",
                "Objects that cannot be shown as files, up to 1000",
            )?,
            bytes: counters(
                "enfilade_nas_bytes_total",
                "Bytes of files that the volume has moved",
            )?,
            errors: counters(
                "enfilade_nas_errors_total",
                "Failed operations of the volume",
            )?,
            waits: add(&registry, IntCounter::with_opts(waits))?,
            registry,
        };
        Ok(metrics.zeroed())
    }

    fn zeroed(self) -> Self {
        TRANSFERS.iter().for_each(|it| self.count(it, 0));
        for operation in TRANSFERS.iter().chain(&OTHERS) {
            self.errors.with_label_values(&[operation]).inc_by(0);
        }
        self
    }

    pub(crate) fn count(&self, operation: &str, bytes: u64) {
        self.bytes.with_label_values(&[operation]).inc_by(bytes);
    }
}

impl Volume {
    /// Responds to one HTTP request, whatever its path.
    pub(crate) fn serve_metrics(&self, mut client: TcpStream) -> Result<()> {
        let patience = Some(Duration::from_secs(2));
        client.set_read_timeout(patience)?;
        client.set_write_timeout(patience)?;
        let head = BufReader::new((&client).take(16 << 10)).lines();
        head.map_while(Result::ok)
            .take_while(|line| !line.is_empty())
            .for_each(drop);
        let (metrics, health) = (&self.metrics, self.health()?);
        metrics
            .age
            .with_label_values(&["data"])
            .set(health.data_age_seconds as f64);
        metrics
            .age
            .with_label_values(&["names"])
            .set(health.names_age_seconds as f64);
        metrics.pending.set(health.pending_files as f64);
        metrics
            .fill
            .set(health.used_bytes as f64 / health.total_bytes.max(1) as f64);
        metrics.connected.set(health.fault.is_none().into());
        metrics.unusable.set(health.unusable_keys.len() as f64);
        if let Some(following) = health.following {
            let lag = following.lag_seconds.map_or(f64::INFINITY, |it| it as f64);
            metrics.lag.with_label_values::<&str>(&[]).set(lag);
        }
        let page = TextEncoder::new().encode_to_string(&metrics.registry.gather())?;
        let response = format!(
            "HTTP/1.1 200 OK\r\nContent-Type: text/plain; version=0.0.4\r\nContent-Length: {}\r\n\
             Connection: close\r\n\r\n{page}",
            page.len()
        );
        Ok(client.write_all(response.as_bytes())?)
    }
}
