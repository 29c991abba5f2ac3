//! Counts the rounds of workers. To show that a worker leaves something alone, a test waits for
//! its rounds: after a sleep, it might not have run at all.

use std::collections::BTreeMap;
use std::sync::Arc;

use enfilade_meta::testing::until;
use parking_lot::Mutex;
use tokio::task::futures::TaskLocalFuture;

use super::ward::Ward;
use crate::agent::Context;

tokio::task_local! {
    static WORKER: &'static str;
}

/// How often each worker has paused, which it does after every round.
#[derive(Default)]
pub(crate) struct Rounds(Mutex<BTreeMap<&'static str, u64>>);

impl Rounds {
    /// Counts a pause of the calling worker.
    pub(crate) fn note(&self) {
        let _ = WORKER.try_with(|worker| *self.0.lock().entry(worker).or_default() += 1);
    }

    fn of(&self, worker: &str) -> u64 {
        self.0.lock().get(worker).copied().unwrap_or(0)
    }
}

/// Makes a worker count its rounds under `name`.
pub(in crate::agent) fn named<W: Future>(
    name: &'static str,
    run: impl Fn(Arc<Context>) -> W,
) -> impl Fn(Arc<Context>) -> TaskLocalFuture<&'static str, W> {
    move |context| WORKER.scope(name, run(context))
}

impl Ward {
    /// Waits until a worker has begun and completed `count` more rounds on every node.
    pub(super) async fn rounds(&self, worker: &str, count: u64) {
        let stations = self.stations.values();
        let rounds = stations.map(|station| &station.agent.context.rounds);
        let begun: Vec<_> = rounds.map(|rounds| (rounds, rounds.of(worker))).collect();
        for (rounds, before) in begun {
            until(worker, async || rounds.of(worker) > before + count).await;
        }
    }
}
