//! Metrics of background maintenance: compaction and scrub.

use prometheus::core::Collector;
use prometheus::{GaugeVec, IntCounter, IntGauge, IntGaugeVec, Opts};

use crate::metrics::{by_drive, counter};

/// Counters of compaction and scrub.
#[derive(Debug, Clone)]
pub(crate) struct MaintenanceMetrics {
    pub(crate) compactions: IntCounter,
    pub(crate) compacted: IntCounter,
    pub(crate) reclaimed: IntCounter,
    pub(crate) scrubbed: IntCounter,
    pub(crate) scrub_faults: IntCounter,
    pub(crate) scrub_age: IntGaugeVec,
    pub(crate) scrub_done: IntGaugeVec,
    pub(crate) scrub_progress: GaugeVec,
    pub(crate) scrub_period: IntGauge,
    pub(crate) sampled: IntCounter,
    pub(crate) sampled_wrong: IntCounter,
    pub(crate) sampled_unclear: IntCounter,
}

fn progress() -> GaugeVec {
    let options = Opts::new(
        "enfilade_storage_node_scrub_progress_ratio",
        "Fraction of a drive's data that is not due for scrub",
    );
    GaugeVec::new(options, &["drive"]).expect("metric name is valid")
}

fn period() -> IntGauge {
    let name = "enfilade_storage_node_scrub_period_seconds";
    let text = "Target interval between scrubs of each shard";
    IntGauge::new(name, text).expect("metric name is valid")
}

impl Default for MaintenanceMetrics {
    fn default() -> Self {
        Self {
            compactions: counter(
                "enfilade_storage_node_compactions_total",
                "Shard log compactions completed",
            ),
            compacted: counter(
                "enfilade_storage_node_compacted_bytes_total",
                "Bytes copied by compaction",
            ),
            reclaimed: counter(
                "enfilade_storage_node_compaction_reclaimed_bytes_total",
                "Bytes reclaimed by compaction",
            ),
            scrubbed: counter(
                "enfilade_storage_node_scrubbed_bytes_total",
                "Bytes read and verified by scrub",
            ),
            scrub_faults: counter(
                "enfilade_storage_node_scrub_faults_total",
                "Corrupt fragments and damaged log regions found by scrub",
            ),
            scrub_age: by_drive(
                "enfilade_storage_node_scrub_oldest_seconds",
                "Time since the last scrub of a drive's least recently scrubbed shard",
            ),
            scrub_done: by_drive(
                "enfilade_storage_node_scrub_round_age_seconds",
                "Age of a drive's last complete scrub; -1 until the first one completes",
            ),
            scrub_progress: progress(),
            scrub_period: period(),
            sampled: counter(
                "enfilade_storage_node_decoded_blobs_total",
                "Randomly sampled blobs decoded and verified against their records",
            ),
            sampled_wrong: counter(
                "enfilade_storage_node_wrong_fragments_total",
                "Silently corrupt fragments (valid checksums) detected by decoding",
            ),
            sampled_unclear: counter(
                "enfilade_storage_node_wrong_blobs_total",
                "Corrupt blobs in which the corrupt fragment could not be identified",
            ),
        }
    }
}

impl MaintenanceMetrics {
    /// Returns the collectors to register.
    pub(crate) fn all(&self) -> [Box<dyn Collector>; 12] {
        [
            Box::new(self.compactions.clone()),
            Box::new(self.compacted.clone()),
            Box::new(self.reclaimed.clone()),
            Box::new(self.scrubbed.clone()),
            Box::new(self.scrub_faults.clone()),
            Box::new(self.scrub_age.clone()),
            Box::new(self.scrub_done.clone()),
            Box::new(self.scrub_progress.clone()),
            Box::new(self.scrub_period.clone()),
            Box::new(self.sampled.clone()),
            Box::new(self.sampled_wrong.clone()),
            Box::new(self.sampled_unclear.clone()),
        ]
    }
}
