//! Metrics of supervised workers.

use std::sync::LazyLock;

use prometheus::{IntCounterVec, IntGaugeVec, Opts};

/// 0 while an instance of a worker waits for its restart, otherwise 1.
pub static UP: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    let options = Opts::new(
        "enfilade_cluster_worker_up",
        "0 while a background worker waits for its restart after a panic, otherwise 1",
    );
    IntGaugeVec::new(options, &["worker"]).expect("the name and the label are valid")
});

/// Panics of workers, by name.
pub static PANICS: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let options = Opts::new(
        "enfilade_cluster_worker_panics_total",
        "Panics of background workers",
    );
    IntCounterVec::new(options, &["worker"]).expect("the name and the label are valid")
});
