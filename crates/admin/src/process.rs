//! Metrics of the process itself, under the names that Prometheus's own libraries give them.

use anyhow::{Context as _, Result};
use enfilade_meta::env::Env;
use parking_lot::Mutex;
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{Counter, Gauge, Opts, Registry};

use enfilade_recovery::metrics as backup_metrics;

/// A collector that reads `/proc/self` on every scrape.
pub(crate) struct ProcessMetrics {
    memory: Gauge,
    memory_peak: Gauge,
    files: Gauge,
    files_max: Gauge,
    start_time: Gauge,
    cpu: Counter,
    /// Two scrapes at once would both add the CPU time since the last one.
    collecting: Mutex<()>,
}

impl ProcessMetrics {
    /// The metrics, not yet registered.
    ///
    /// # Errors
    /// Never: the names are valid.
    pub(crate) fn new() -> prometheus::Result<Self> {
        let gauge = |name: &str, help: &str| Gauge::with_opts(Opts::new(name, help));
        let start_time = gauge(
            "process_start_time_seconds",
            "Start time of the process, in Unix time.",
        )?;
        start_time.set(Env::real().clock.wall_ms() as f64 / 1000.0);
        Ok(Self {
            start_time,
            cpu: Counter::new("process_cpu_seconds_total", "User and system CPU time.")?,
            collecting: Mutex::default(),
            memory: gauge("process_resident_memory_bytes", "Resident memory.")?,
            memory_peak: gauge(
                "process_resident_memory_peak_bytes",
                "Peak resident memory.",
            )?,
            files: gauge("process_open_fds", "Open file descriptors.")?,
            files_max: gauge(
                "process_max_fds",
                "Maximum number of open file descriptors.",
            )?,
        })
    }

    fn all(&self) -> [&dyn Collector; 6] {
        [
            &self.start_time,
            &self.cpu,
            &self.memory,
            &self.memory_peak,
            &self.files,
            &self.files_max,
        ]
    }
}

impl Collector for ProcessMetrics {
    fn desc(&self) -> Vec<&Desc> {
        self.all().into_iter().flat_map(Collector::desc).collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let _alone = self.collecting.lock();
        let cpu = enfilade_host::os::process_cpu_time().unwrap_or_default();
        self.cpu
            .inc_by((cpu.as_secs_f64() - self.cpu.get()).max(0.0));
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let limits = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
        let kib = |name: &str| number_after(&status, name).unwrap_or(0.0) * 1024.0;
        self.memory.set(kib("VmRSS:"));
        self.memory_peak.set(kib("VmHWM:"));
        self.files
            .set(std::fs::read_dir("/proc/self/fd").map_or(0.0, |fds| fds.count() as f64));
        self.files_max
            .set(number_after(&limits, "Max open files").unwrap_or(0.0));
        self.all()
            .into_iter()
            .flat_map(Collector::collect)
            .collect()
    }
}

fn number_after(text: &str, name: &str) -> Option<f64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_ascii_whitespace().next()?.parse().ok()
}

/// Registers the process, backup and codec metrics.
///
/// # Errors
/// When they are already registered.
pub fn register(registry: &Registry) -> Result<()> {
    let metrics = ProcessMetrics::new().context("cannot register process metrics")?;
    registry
        .register(Box::new(metrics))
        .context("cannot register process metrics")?;
    backup_metrics::register(registry).context("cannot register backup metrics")?;
    enfilade_storage_node::metrics::register_codec(registry)
        .context("cannot register codec metrics")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_has_memory_and_open_files() {
        let families = ProcessMetrics::new().unwrap().collect();
        let value = |name: &str| {
            let family = families
                .iter()
                .find(|family| family.name() == name)
                .unwrap();
            family.get_metric()[0].get_gauge().get_value()
        };
        assert!(value("process_resident_memory_bytes") > 1e6);
        assert!(
            value("process_resident_memory_peak_bytes") >= value("process_resident_memory_bytes")
        );
        assert!(value("process_start_time_seconds") > 1.7e9);
        let cpu = families
            .iter()
            .find(|one| one.name() == "process_cpu_seconds_total");
        assert!(cpu.unwrap().get_metric()[0].get_counter().get_value() > 0.0);
        assert!(value("process_open_fds") >= 3.0 && value("process_max_fds") > 3.0);
    }
}
