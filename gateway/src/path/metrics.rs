//! Declares the metrics of the data path.

use prometheus::core::Collector;
use prometheus::{Histogram, HistogramOpts, IntCounter, IntGauge, Registry};

/// Metrics of the data path.
#[derive(Clone)]
pub struct PathMetrics {
    pub(crate) written_bytes: IntCounter,
    pub(crate) read_bytes: IntCounter,
    pub(crate) appended_bytes: IntCounter,
    pub(crate) relocated_bytes: IntCounter,
    pub(crate) thin_bytes: IntCounter,
    pub(crate) extents_ended: IntCounter,
    pub(crate) degraded_stripes: IntCounter,
    pub(crate) hedges: IntCounter,
    pub(crate) faults: IntCounter,
    pub(crate) mismatches: IntCounter,
    pub(crate) tier_written_bytes: IntCounter,
    pub(crate) tier_read_bytes: IntCounter,
    pub(crate) tier_damaged_reads: IntCounter,
    pub(crate) compression: CompressionMetrics,
    pub(crate) write_budget: IntGauge,
    pub(crate) read_budget: IntGauge,
    pub(crate) member_read: Histogram,
}

impl PathMetrics {
    /// Creates the metrics, unregistered and at zero.
    pub fn new() -> Self {
        Self {
            written_bytes: counter(
                "enfilade_gateway_written_bytes_total",
                "Object bytes written as blobs.",
            ),
            read_bytes: counter(
                "enfilade_gateway_read_bytes_total",
                "Object bytes returned to readers.",
            ),
            appended_bytes: counter(
                "enfilade_gateway_appended_bytes_total",
                "Fragment bytes, including parity, acknowledged by volume members.",
            ),
            relocated_bytes: counter(
                "enfilade_gateway_relocated_bytes_total",
                "Fragment bytes, including parity, written by jobs that move or recall data.",
            ),
            thin_bytes: counter(
                "enfilade_gateway_thin_bytes_total",
                "Fragment bytes not stored because the volume member is vacant.",
            ),
            extents_ended: counter(
                "enfilade_gateway_extents_ended_total",
                "Runs retried on another volume after a failed append.",
            ),
            degraded_stripes: counter(
                "enfilade_gateway_degraded_stripes_total",
                "Stripes decoded because a data fragment was unavailable or slow.",
            ),
            hedges: counter(
                "enfilade_gateway_hedges_total",
                "Hedged reads: parity requests caused by a slow volume member.",
            ),
            faults: counter(
                "enfilade_gateway_fragment_faults_total",
                "Failed fragment reads.",
            ),
            mismatches: counter(
                "enfilade_gateway_blob_mismatches_total",
                "Full blob reads that did not match the CRC-64 in their record.",
            ),
            tier_written_bytes: counter(
                "enfilade_gateway_tier_written_bytes_total",
                "Bytes of chunks written to tiers and verified.",
            ),
            tier_read_bytes: counter(
                "enfilade_gateway_tier_read_bytes_total",
                "Verified bytes read from tiers, for clients and jobs.",
            ),
            tier_damaged_reads: counter(
                "enfilade_gateway_tier_damaged_reads_total",
                "Reads that found a copy on a tier missing, truncated or altered.",
            ),
            compression: CompressionMetrics::new(),
            write_budget: gauge(
                "enfilade_gateway_write_budget_bytes",
                "Memory budget held by in-flight uploads, in bytes.",
            ),
            read_budget: gauge(
                "enfilade_gateway_read_budget_bytes",
                "Memory budget held by in-flight reads, in bytes.",
            ),
            member_read: histogram(
                "enfilade_gateway_member_read_seconds",
                "Latency of fragment reads from a volume member.",
            ),
        }
    }

    /// Registers the metrics.
    ///
    /// # Errors
    /// When the registry already has metrics with these names.
    pub fn register(&self, registry: &Registry) -> prometheus::Result<()> {
        let all: [Box<dyn Collector>; 19] = [
            Box::new(self.written_bytes.clone()),
            Box::new(self.read_bytes.clone()),
            Box::new(self.appended_bytes.clone()),
            Box::new(self.relocated_bytes.clone()),
            Box::new(self.thin_bytes.clone()),
            Box::new(self.extents_ended.clone()),
            Box::new(self.degraded_stripes.clone()),
            Box::new(self.hedges.clone()),
            Box::new(self.faults.clone()),
            Box::new(self.mismatches.clone()),
            Box::new(self.tier_written_bytes.clone()),
            Box::new(self.tier_read_bytes.clone()),
            Box::new(self.tier_damaged_reads.clone()),
            Box::new(self.compression.input_bytes.clone()),
            Box::new(self.compression.output_bytes.clone()),
            Box::new(self.compression.skips.clone()),
            Box::new(self.write_budget.clone()),
            Box::new(self.read_budget.clone()),
            Box::new(self.member_read.clone()),
        ];
        all.into_iter()
            .try_for_each(|metric| registry.register(metric))
    }

    /// Counts an acknowledged run of `member_bytes` per member, written to `present` of `stored`
    /// members.
    pub(crate) fn appended(&self, member_bytes: u64, stored: usize, present: usize) {
        self.appended_bytes.inc_by(member_bytes * present as u64);
        self.thin_bytes
            .inc_by(member_bytes * stored.saturating_sub(present) as u64);
    }
}

impl Default for PathMetrics {
    fn default() -> Self {
        Self::new()
    }
}

/// Metrics of the compression of bodies.
#[derive(Clone)]
pub(crate) struct CompressionMetrics {
    pub(crate) input_bytes: IntCounter,
    pub(crate) output_bytes: IntCounter,
    pub(crate) skips: IntCounter,
}

impl CompressionMetrics {
    fn new() -> Self {
        Self {
            input_bytes: counter(
                "enfilade_gateway_compression_input_bytes_total",
                "Client bytes of the objects and parts that were compressed.",
            ),
            output_bytes: counter(
                "enfilade_gateway_compression_output_bytes_total",
                "Bytes of those objects and parts after compression.",
            ),
            skips: counter(
                "enfilade_gateway_compression_skips_total",
                "Objects and parts stored uncompressed because a sample did not shrink.",
            ),
        }
    }
}

fn counter(name: &str, help: &str) -> IntCounter {
    IntCounter::new(name, help).expect("the metric name is a valid constant")
}

fn gauge(name: &str, help: &str) -> IntGauge {
    IntGauge::new(name, help).expect("the metric name is a valid constant")
}

fn histogram(name: &str, help: &str) -> Histogram {
    let buckets = vec![
        0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.3, 1.0, 3.0, 10.0,
    ];
    let options = HistogramOpts::new(name, help).buckets(buckets);
    Histogram::with_opts(options).expect("the metric name is a valid constant")
}
