//! Coalesces the heartbeats of all groups to one process into a single message.
//!
//! Otherwise every idle group would cost one message per follower and interval. Heartbeats due
//! within a small fraction of the interval are sent together.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::env::Env;
use enfilade_meta::wire::{Lane, Peers, open};
use enfilade_placement::{EnclosureId, PartitionId};
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use super::messages::AppendResponse;
use super::types::TypeConfig;

/// The heartbeats of one message, each for a group.
pub(crate) type HeartbeatBatch = Vec<(PartitionId, AppendEntriesRequest<TypeConfig>)>;
/// The responses in request order; `None` where the group did not respond.
pub(crate) type HeartbeatResponses = Vec<Option<AppendResponse>>;

/// Queue limit per target process; reached only if nothing is being sent.
const QUEUE_MAX: usize = 4096;

/// Response header: the follower cannot connect to the sender of the heartbeats.
pub(crate) const UNREACHABLE: &str = "enfilade-unreachable";

/// Time of each follower's last response, and whether it reported this process as unreachable.
type Reports = Arc<Mutex<BTreeMap<EnclosureId, (Duration, bool)>>>;

/// The result of one heartbeat.
pub(crate) type Answer = Result<AppendResponse, Status>;

struct PendingHeartbeat {
    group: PartitionId,
    request: AppendEntriesRequest<TypeConfig>,
    answer: oneshot::Sender<Answer>,
}

/// Batches heartbeats. Its tasks end when it is dropped.
pub(crate) struct Heartbeats {
    peers: Arc<Peers>,
    /// The batching window: a small fraction of the heartbeat interval.
    window: Duration,
    env: Env,
    queues: Mutex<BTreeMap<EnclosureId, mpsc::Sender<PendingHeartbeat>>>,
    reports: Reports,
}

impl Heartbeats {
    pub(crate) fn new(peers: Arc<Peers>, window: Duration, env: Env) -> Arc<Self> {
        Arc::new(Self {
            peers,
            window,
            env,
            queues: Mutex::default(),
            reports: Reports::default(),
        })
    }

    /// The followers that responded within `recent`, and whether each cannot connect to this
    /// process.
    pub(crate) fn reports(&self, recent: Duration) -> Vec<(EnclosureId, bool)> {
        let now = self.env.clock.now();
        let mut reports = self.reports.lock();
        reports.retain(|_, (at, _)| now.saturating_sub(*at) < recent);
        let reports = reports.iter();
        reports.map(|(id, (_, failed))| (*id, *failed)).collect()
    }

    /// Sends a heartbeat in the next batch and waits for its response.
    pub(crate) async fn send(
        &self,
        target: EnclosureId,
        group: PartitionId,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Answer {
        let (answer, answered) = oneshot::channel();
        let beat = PendingHeartbeat {
            group,
            request,
            answer,
        };
        let sent = self.queue(target).send(beat).await;
        sent.map_err(|_| Status::unavailable("the heartbeat sender has stopped"))?;
        let lost = |_| {
            Err(Status::unavailable(
                "the heartbeat was dropped without a response",
            ))
        };
        answered.await.unwrap_or_else(lost)
    }

    fn queue(&self, target: EnclosureId) -> mpsc::Sender<PendingHeartbeat> {
        let mut queues = self.queues.lock();
        let open = queues.get(&target).filter(|queue| !queue.is_closed());
        if let Some(queue) = open {
            return queue.clone();
        }
        let (queue, beats) = mpsc::channel(QUEUE_MAX);
        queues.insert(target, queue.clone());
        let (peers, window, env) = (Arc::clone(&self.peers), self.window, self.env.clone());
        let reports = Arc::clone(&self.reports);
        tokio::spawn(gather(peers, target, window, env, reports, beats));
        queue
    }
}

/// Batches heartbeats to one process until the queue closes.
async fn gather(
    peers: Arc<Peers>,
    target: EnclosureId,
    window: Duration,
    env: Env,
    reports: Reports,
    mut beats: mpsc::Receiver<PendingHeartbeat>,
) {
    while let Some(first) = beats.recv().await {
        env.clock.sleep(window).await;
        let mut batch = vec![first];
        while let Ok(beat) = beats.try_recv() {
            batch.push(beat);
        }
        // The next batch does not wait for this response.
        let exchange = exchange(Arc::clone(&peers), target, batch);
        let (clock, reports) = (Arc::clone(&env.clock), Arc::clone(&reports));
        tokio::spawn(async move {
            if let Some(unreachable) = exchange.await {
                let mut reports = reports.lock();
                reports.insert(target, (clock.now(), unreachable));
            }
        });
    }
}

/// Sends a batch. If the follower responds, returns whether it cannot connect to this process.
async fn exchange(
    peers: Arc<Peers>,
    target: EnclosureId,
    batch: Vec<PendingHeartbeat>,
) -> Option<bool> {
    let (mut beats, mut waiting) = (HeartbeatBatch::new(), Vec::new());
    for beat in batch {
        beats.push((beat.group, beat.request));
        waiting.push(beat.answer);
    }
    let told = ask(&peers, target, &beats).await;
    match told {
        Ok((answers, unreachable)) => {
            for (waiting, answer) in waiting.into_iter().zip(answers) {
                let silent = || Status::unavailable("no heartbeat response from the group");
                let _ = waiting.send(answer.ok_or_else(silent));
            }
            Some(unreachable)
        }
        Err(status) => {
            for waiting in waiting {
                let _ = waiting.send(Err(status.clone()));
            }
            None
        }
    }
}

/// Sends heartbeats. Returns the responses, and whether the follower cannot connect to this
/// process.
pub(crate) async fn ask(
    peers: &Peers,
    target: EnclosureId,
    beats: &HeartbeatBatch,
) -> Result<(HeartbeatResponses, bool), Status> {
    let client = peers.client(target, Lane::Heartbeats);
    let mut client = client.map_err(|error| Status::unavailable(error.to_string()))?;
    // Callers apply their own timeouts.
    let envelope = peers.identity().seal(PartitionId::ROOT, beats);
    let answer = client.beats(peers.identity().request(envelope)).await?;
    let unreachable = answer.metadata().contains_key(UNREACHABLE);
    Ok((open(answer.get_ref())?, unreachable))
}
