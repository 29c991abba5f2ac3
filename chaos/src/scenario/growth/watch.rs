//! Polls the rebalance status during a step.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::Deserialize;
use tokio::task::JoinHandle;

use crate::cluster::Ask;

/// Polling interval.
const PERIOD: Duration = Duration::from_millis(700);

/// `enfilade rebalance status --json`.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Moves {
    pub(crate) plan_bytes: u64,
    pub(crate) bound_bytes: u64,
    pub(crate) backlog_bytes: u64,
    pub(crate) rebuilt_bytes_total: u64,
    pub(crate) moved_bytes_total: u64,
    #[serde(default)]
    pub(crate) unplaced: u64,
    #[serde(default)]
    pub(crate) unreadable: u64,
    #[serde(default)]
    pub(crate) under_way: Vec<Move>,
    #[serde(default)]
    pub(crate) drains: Vec<Drain>,
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Move {
    pub(crate) volume: u64,
    pub(crate) stage: String,
    reason: String,
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Drain {
    pub(crate) shards: u64,
}

impl Moves {
    pub(crate) async fn ask(ask: &Ask) -> anyhow::Result<Moves> {
        ask.json(&["rebalance", "status", "--json"]).await
    }

    /// Whether nothing is left to move. A shard in its final dead-blob scan counts as moved.
    pub(crate) fn are_done(&self) -> bool {
        let makes = self.under_way.iter().any(|one| one.stage == "make");
        let drained = self.drains.iter().all(|drain| drain.shards == 0);
        self.backlog_bytes == 0 && !makes && drained
    }
}

/// Moves over the time of a step.
#[derive(Clone, Debug, Default)]
pub(crate) struct Seen {
    pub(crate) first: Option<Moves>,
    pub(crate) last: Moves,
    /// The largest plan, and its bound.
    pub(crate) plan_bytes: u64,
    pub(crate) bound_bytes: u64,
    /// The times of the first observed rebuild and of the last completed one.
    rebuilt: Option<(Instant, Instant)>,
}

impl Seen {
    fn note(&mut self, moves: Moves) {
        if moves.plan_bytes > self.plan_bytes {
            (self.plan_bytes, self.bound_bytes) = (moves.plan_bytes, moves.bound_bytes);
        }
        // Bytes are counted when their shard completes, so the rebuild began earlier.
        let rebuilds = |one: &Move| one.reason == "repair" && one.stage == "make";
        let done = moves.rebuilt_bytes_total > self.last.rebuilt_bytes_total;
        if self.first.is_some() && (done || moves.under_way.iter().any(rebuilds)) {
            let now = Instant::now();
            let began = self.rebuilt.map_or(now - PERIOD, |(began, _)| began);
            self.rebuilt = Some((began, now));
        }
        self.first.get_or_insert_with(|| moves.clone());
        self.last = moves;
    }

    /// Bytes that were moved, and rebuilt, since the watch began.
    pub(crate) fn bytes(&self) -> (u64, u64) {
        let first = self.first.clone().unwrap_or_default();
        let moved =
            self.last.moved_bytes_total - first.moved_bytes_total.min(self.last.moved_bytes_total);
        let rebuilt = self.last.rebuilt_bytes_total
            - first.rebuilt_bytes_total.min(self.last.rebuilt_bytes_total);
        (moved, rebuilt)
    }

    /// Seconds from the start of the first rebuild to the end of the last.
    pub(crate) fn rebuilding(&self) -> f64 {
        self.rebuilt.map_or(0.0, |(began, ended)| {
            ended.duration_since(began).as_secs_f64()
        })
    }
}

/// A background poller. Dropping it stops the polling.
pub(crate) struct Watch {
    seen: Arc<Mutex<Seen>>,
    task: JoinHandle<()>,
}

impl Watch {
    /// Fetches the first status and starts polling.
    ///
    /// # Errors
    /// The first request failed.
    pub(crate) async fn start(ask: Ask) -> anyhow::Result<Watch> {
        let mut first = Seen::default();
        first.note(Moves::ask(&ask).await?);
        let seen = Arc::new(Mutex::new(first));
        let told = seen.clone();
        let task = tokio::spawn(async move {
            loop {
                tokio::time::sleep(PERIOD).await;
                // Requests fail during leader elections.
                if let Ok(moves) = Moves::ask(&ask).await {
                    told.lock().note(moves);
                }
            }
        });
        Ok(Watch { seen, task })
    }

    pub(crate) fn seen(&self) -> Seen {
        let seen = self.seen.lock();
        seen.clone()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.task.abort();
    }
}
