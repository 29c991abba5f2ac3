//! Metrics of jobs and their queues.

use std::collections::BTreeMap;

use enfilade_meta::api::document::Documents;
use enfilade_meta::api::work::WorkStatus;
use prometheus::core::Collector;
use prometheus::{Counter, IntCounterVec, IntGaugeVec, Opts, Registry};

use super::JobSpec;
use super::catalog::Job;
use super::report::Backlog;

/// Metrics of the tasks that this gateway runs, by kind of job, and of the cluster's queues.
#[derive(Clone)]
pub(crate) struct JobMetrics {
    pub(super) tasks: IntGaugeVec,
    pub(super) scanned: IntCounterVec,
    pub(super) objects: IntCounterVec,
    pub(super) failures: IntCounterVec,
    pub(super) bytes: IntCounterVec,
    pub(super) retries: IntCounterVec,
    pub(super) paced: Counter,
    entries: IntGaugeVec,
    oldest: IntGaugeVec,
    dropped: IntGaugeVec,
    failing: IntGaugeVec,
}

impl JobMetrics {
    /// Creates and registers the metrics.
    pub(crate) fn new(registry: &Registry) -> prometheus::Result<Self> {
        fn registered<T: Collector + Clone + 'static>(
            registry: &Registry,
            metric: T,
        ) -> prometheus::Result<T> {
            registry.register(Box::new(metric.clone())).map(|()| metric)
        }
        let counter = |name: &str, help: &str| {
            registered(
                registry,
                IntCounterVec::new(Opts::new(name, help), &["kind"])?,
            )
        };
        let gauge = |name: &str, help: &str, labels: &[&str]| {
            registered(registry, IntGaugeVec::new(Opts::new(name, help), labels)?)
        };
        let paced = Counter::new(
            "enfilade_gateway_job_paced_seconds_total",
            "Time that the steps of jobs waited for client requests.",
        )?;
        Ok(Self {
            tasks: gauge(
                "enfilade_gateway_job_tasks",
                "Tasks that this gateway runs.",
                &["kind"],
            )?,
            scanned: counter(
                "enfilade_gateway_job_scanned_total",
                "Versions and queue entries that jobs examined.",
            )?,
            objects: counter(
                "enfilade_gateway_job_objects_total",
                "Objects that jobs acted on.",
            )?,
            failures: counter(
                "enfilade_gateway_job_failures_total",
                "Objects on which jobs failed.",
            )?,
            bytes: counter(
                "enfilade_gateway_job_bytes_total",
                "Bytes that jobs transferred.",
            )?,
            retries: counter(
                "enfilade_gateway_job_retries_total",
                "Attempts of tasks that ended with an error.",
            )?,
            paced: registered(registry, paced)?,
            entries: gauge(
                "enfilade_gateway_queue_entries",
                "Entries of a queue in the whole cluster.",
                &["queue", "remote"],
            )?,
            oldest: gauge(
                "enfilade_gateway_queue_oldest_seconds",
                "Age of the oldest entry of a queue.",
                &["queue", "remote"],
            )?,
            dropped: gauge(
                "enfilade_gateway_queue_dropped_entries",
                "Entries that a full queue has dropped.",
                &["queue", "remote"],
            )?,
            failing: gauge(
                "enfilade_gateway_queue_failing_entries",
                "Entries of a queue that failed, and were set aside.",
                &["queue", "remote"],
            )?,
        })
    }

    /// Exports the error counters of a kind at zero, so that the first error shows as an increase.
    pub(super) fn expose(&self, kind: &str) {
        for counter in [
            &self.failures,
            &self.retries,
            &self.bytes,
            &self.objects,
            &self.scanned,
        ] {
            counter.with_label_values(&[kind]).inc_by(0);
        }
    }

    /// Removes the series of all queues, after the set of remotes may have changed.
    pub(super) fn forget_queues(&self) {
        for gauge in [&self.entries, &self.oldest, &self.dropped, &self.failing] {
            gauge.reset();
        }
    }

    /// Updates the series of the queues among `jobs`.
    pub(super) fn observe(&self, jobs: &[Job], documents: &Documents, partitions: &[WorkStatus]) {
        let remotes = crate::store::remotes::all(documents).into_iter();
        let names: BTreeMap<_, _> = remotes.map(|one| (one.id, one.name)).collect();
        for spec in jobs.iter().map(|job| &job.record.spec) {
            let JobSpec::Queue(queue) = spec else {
                continue;
            };
            let remote = spec.remote().and_then(|id| names.get(&id));
            let labels = [spec.kind(), remote.map_or("", String::as_str)];
            let backlog = Backlog::of(*queue, partitions);
            for (gauge, value) in [
                (&self.entries, backlog.entries),
                (&self.oldest, backlog.oldest_seconds),
                (&self.dropped, backlog.dropped),
                (&self.failing, backlog.failing),
            ] {
                let value = i64::try_from(value).unwrap_or(i64::MAX);
                gauge.with_label_values(&labels).set(value);
            }
        }
    }
}
