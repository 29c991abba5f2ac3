//! The recent S3 traffic and space of the cluster, for charts.
//!
//! Each process keeps a short history of its own counters. A request collects the intervals that
//! the responding process has not summed yet, so nothing crosses the network while nobody watches.

mod history;

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use enfilade_meta::env::Env;
use enfilade_meta::workers::Supervisor;
use parking_lot::Mutex;
use prometheus::Registry;
use prometheus::proto::Metric;
use tokio_util::sync::CancellationToken;

use self::history::{History, INTERVAL, INTERVALS_MAX, READING_PAUSE, Reading};
use crate::api::routes::{Admin, Starting};
use crate::directory::Responses;
use crate::model::traffic::{Flow, LocalSample, Traffic, TrafficQuery, TrafficSample};

const INTERVAL_MS: u64 = INTERVAL.as_millis() as u64;

/// The history of this process, and the sums over all processes.
pub(super) struct TrafficRecorder {
    env: Env,
    history: Mutex<History>,
    /// Locked while processes are queried, so that concurrent requests share the result.
    sums: tokio::sync::Mutex<VecDeque<TrafficSample>>,
    _workers: Supervisor,
}

impl TrafficRecorder {
    /// Starts the worker, which is aborted when `admin` is dropped.
    pub(super) fn start(admin: Weak<Admin>) -> Self {
        let env = Env::real();
        let workers = Supervisor::new(Arc::clone(&env.clock), CancellationToken::new());
        let worker_env = env.clone();
        workers.spawn("admin_traffic", move || {
            keep_recording(admin.clone(), worker_env.clone())
        });
        Self {
            history: Mutex::new(History::new(env.clock.now())),
            env,
            sums: tokio::sync::Mutex::default(),
            _workers: workers,
        }
    }

    /// The traffic of the whole cluster.
    ///
    /// # Errors
    /// When this process has not learned the topology yet.
    pub(super) async fn cluster(&self, admin: &Admin) -> Result<Traffic, Starting> {
        let mut sums = self.sums.lock().await;
        let clock = &self.env.clock;
        // Every process has, or takes, a reading that is later than this.
        let settled_ms = clock
            .wall_ms()
            .saturating_sub(READING_PAUSE.as_millis() as u64);
        let end_ms = settled_ms - settled_ms % INTERVAL_MS;
        let start_ms = end_ms.saturating_sub(u64::from(INTERVALS_MAX) * INTERVAL_MS);
        // The upper limit applies after the clock has been set back.
        sums.retain(|sample| start_ms < sample.time_ms && sample.time_ms <= end_ms);
        let known_ms = sums.back().map_or(start_ms, |sample| sample.time_ms);
        if known_ms < end_ms {
            let query = || TrafficQuery {
                age_ms: clock.wall_ms().saturating_sub(end_ms),
                intervals: ((end_ms - known_ms) / INTERVAL_MS) as u32,
            };
            let mut responses = admin.directory.ask_others("local/traffic", query).await?;
            responses.received.push(self.local(admin, query()));
            sums.extend(sum(&responses, end_ms, query().intervals));
        }
        Ok(Traffic {
            interval_seconds: INTERVAL.as_secs(),
            samples: sums.iter().copied().collect(),
        })
    }

    /// The traffic of this process, newest first.
    pub(super) fn local(&self, admin: &Admin, query: TrafficQuery) -> Vec<LocalSample> {
        let now = self.env.clock.now();
        self.record(admin);
        let end = now.saturating_sub(Duration::from_millis(query.age_ms));
        self.history.lock().samples(end, query.intervals)
    }

    fn record(&self, admin: &Admin) {
        let mut history = self.history.lock();
        let time = self.env.clock.now();
        if history.is_due(time) {
            let status = admin.monitor.status();
            history.push(Reading {
                time,
                totals: admin.s3.get().map(|_| totals(&admin.registry)),
                space: status.and_then(|status| status.space),
            });
        }
    }
}

async fn keep_recording(admin: Weak<Admin>, env: Env) {
    loop {
        env.clock.sleep(INTERVAL).await;
        if let Some(admin) = admin.upgrade() {
            admin.traffic.record(&admin);
        }
    }
}

/// Sums the gateway's request counters over all operations.
fn totals(registry: &Registry) -> Flow {
    let families = registry.gather();
    let is_client_error = |metric: &Metric| {
        let mut labels = metric.get_label().iter();
        labels.any(|label| label.name() == "class" && label.value() == "client")
    };
    let total = |name: &str| {
        let named = families.iter().filter(|family| family.name() == name);
        named
            .flat_map(|family| family.get_metric())
            .filter(|metric| !is_client_error(metric))
            .fold(0.0, |sum, metric| sum + metric.get_counter().get_value())
    };
    Flow {
        bytes_in: total("enfilade_gateway_received_bytes_total"),
        bytes_out: total("enfilade_gateway_sent_bytes_total"),
        requests: total("enfilade_gateway_requests_total"),
        errors: total("enfilade_gateway_errors_total"),
    }
}

/// Sums the intervals that end at `end_ms`, oldest first. Omits those before any process started.
fn sum(responses: &Responses<Vec<LocalSample>>, end_ms: u64, intervals: u32) -> Vec<TrafficSample> {
    let longest = responses.received.iter().map(Vec::len).max().unwrap_or(0);
    let interval = |index: usize| {
        let mut sample = TrafficSample {
            time_ms: end_ms - index as u64 * INTERVAL_MS,
            silent: responses.silent.len(),
            ..TrafficSample::default()
        };
        for local in responses.received.iter().filter_map(|one| one.get(index)) {
            sample.space = sample.space.or(local.space);
            if let Some(rates) = local.rates {
                sample.rates = sample.rates.combine(rates, |sum, rate| sum + rate);
                sample.processes += 1;
            }
        }
        sample
    };
    let indices = 0..longest.min(intervals as usize);
    indices.rev().map(interval).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Space;

    #[test]
    fn processes_are_summed_from_their_newest_interval() {
        let gateway = |requests| LocalSample {
            rates: Some(Flow {
                requests,
                ..Flow::default()
            }),
            space: None,
        };
        let leader = LocalSample {
            rates: None,
            space: Some(Space::default()),
        };
        let old = vec![gateway(1.0), gateway(2.0)];
        let responses = Responses {
            received: vec![old, vec![leader], vec![gateway(10.0)]],
            silent: vec![String::new(); 3],
        };
        let brief = |one: TrafficSample| {
            assert_eq!(one.silent, 3);
            let known = one.space.is_some();
            (one.time_ms, one.rates.requests, one.processes, known)
        };
        let samples: Vec<_> = sum(&responses, 60_000, 5).into_iter().map(brief).collect();
        assert_eq!(samples, [(55_000, 2.0, 1, false), (60_000, 11.0, 2, true)]);
        assert_eq!(sum(&responses, 60_000, 1).len(), 1);
    }
}
