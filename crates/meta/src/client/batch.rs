//! Sends concurrent single-key requests to a remote leader in one message.
//!
//! A gRPC call costs more than the read or proposal that it carries. A request therefore goes at
//! once only while few others are in flight to its group. Otherwise it waits for one of those to
//! end, and leaves with all that came meanwhile. There is no timer. A batch holds only reads or
//! only writes of one group, so no request waits for a commit or a quorum that it does not need.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use enfilade_placement::{EnclosureId, PartitionId};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Semaphore, oneshot};

use super::in_process::lost;
use super::remote::Message;
use crate::api::command::PartitionCommand;
use crate::api::encoding::encoded_len;
use crate::api::error;
use crate::api::{IsAbandoned, Result};
use crate::call::{Answer, Call};
use crate::env::is_simulated;
use crate::wire::Peers;

/// Messages in flight per queue, not counting full batches. With two, the leader has work while
/// the other message is on the network.
const MESSAGES_MAX: usize = 2;

/// A batch of this many requests leaves at once. The leader serves a batch on one thread, so larger
/// ones would save little and cost parallelism.
const BATCH_CALLS_MAX: usize = 16;

/// A larger request is always sent alone.
const CALL_BYTES_MAX: usize = 128 << 10;

/// The connections to one leader that batches use in turn. The task of a connection does up to a
/// twelfth of the work of a small request, so one would limit a process with many cores.
static CONNECTIONS: LazyLock<usize> = LazyLock::new(|| {
    std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 4).clamp(1, 8))
});

/// The queues of a client, by replica, group and whether their requests write.
#[derive(Default)]
pub(super) struct Batcher(RwLock<BTreeMap<(EnclosureId, PartitionId, bool), Arc<Queue>>>);

impl Batcher {
    /// Sends one request to one replica, unless it is abandoned first. It may share its message
    /// with others.
    pub(super) async fn call(
        &self,
        peers: &Peers,
        replica: EnclosureId,
        call: &Call,
        limit: Duration,
        is_abandoned: Option<&IsAbandoned>,
    ) -> Result<Answer> {
        // Boxed, because callers move this future several times.
        let alone = || {
            Box::pin(async move {
                let message = Message::new(peers, replica, call, limit, 0)?;
                if is_abandoned.is_some_and(|check| check()) {
                    return Err(error::abandoned());
                }
                message.send_one(call).await
            })
        };

        let Some(group) = call.group().filter(|_| is_small(call)) else {
            return alone().await;
        };
        let queue = self.queue((replica, group, call.writes()));
        if let Ok(_slot) = queue.slots.try_acquire() {
            return alone().await;
        }
        let message = Message::new(peers, replica, call, limit, queue.next_connection())?;
        let send = move |calls| message.send_batch(calls);
        let answered = queue.join(call.clone(), is_abandoned.cloned(), send);
        match tokio::time::timeout(limit, answered).await {
            Ok(Ok(answer)) => answer,
            // The response had no room for this answer.
            Ok(Err(_)) if !call.writes() => alone().await,
            Ok(Err(_)) => Err(lost(call, "the batch ended without a response")),
            Err(_) => Err(lost(call, "request timed out")),
        }
    }

    fn queue(&self, key: (EnclosureId, PartitionId, bool)) -> Arc<Queue> {
        let known = self.0.read().get(&key).cloned();
        known.unwrap_or_else(|| Arc::clone(self.0.write().entry(key).or_default()))
    }
}

/// Whether a request is for one key, quick to serve and short.
fn is_small(call: &Call) -> bool {
    match call {
        Call::Object { .. } | Call::Record { .. } => true,
        Call::Propose { envelope, .. } => {
            matches!(envelope.command, PartitionCommand::Key { .. })
                && encoded_len(envelope) <= CALL_BYTES_MAX
        }
        _ => false,
    }
}

/// A request that waits for its batch to leave.
struct Pending {
    call: Call,
    is_abandoned: Option<IsAbandoned>,
    caller: oneshot::Sender<Result<Answer>>,
}

struct Queue {
    /// One permit for each message that may be in flight.
    slots: Semaphore,
    next: Mutex<NextBatch>,
    /// The number of requests that have joined a batch.
    joined: AtomicUsize,
}

#[derive(Default)]
struct NextBatch {
    calls: Vec<Pending>,
    /// Whether a task waits for a slot, and will then send `calls`.
    scheduled: bool,
}

impl Default for Queue {
    fn default() -> Self {
        Self {
            slots: Semaphore::new(MESSAGES_MAX),
            next: Mutex::default(),
            joined: AtomicUsize::new(0),
        }
    }
}

impl Queue {
    /// The connection of the next request, which changes once for each full batch.
    fn next_connection(&self) -> usize {
        // A seed must replay alike on every machine.
        let connections = if is_simulated() { 2 } else { *CONNECTIONS };
        self.joined.fetch_add(1, Ordering::Relaxed) / BATCH_CALLS_MAX % connections
    }

    /// Adds a request to the next batch. The `send` of some caller sends that batch, in a task of
    /// its own, so that no caller's cancellation affects the others.
    fn join<S, F>(
        self: &Arc<Self>,
        call: Call,
        is_abandoned: Option<IsAbandoned>,
        send: S,
    ) -> oneshot::Receiver<Result<Answer>>
    where
        S: FnOnce(Vec<Call>) -> F + Send + 'static,
        F: Future<Output = Result<Vec<Result<Answer>>>> + Send + 'static,
    {
        let (caller, answered) = oneshot::channel();
        let mut next = self.next.lock();
        next.calls.push(Pending {
            call,
            is_abandoned,
            caller,
        });
        if next.calls.len() >= BATCH_CALLS_MAX {
            let batch = std::mem::take(&mut next.calls);
            drop(next);
            tokio::spawn(deliver(batch, send));
        } else if !std::mem::replace(&mut next.scheduled, true) {
            drop(next);
            let queue = Arc::clone(self);
            tokio::spawn(async move {
                let _slot = queue.slots.acquire().await;
                let batch = std::mem::take(&mut *queue.next.lock()).calls;
                deliver(batch, send).await;
            });
        }
        answered
    }
}

/// Sends the requests whose callers still wait, and passes each caller its answer.
async fn deliver<S, F>(batch: Vec<Pending>, send: S)
where
    S: FnOnce(Vec<Call>) -> F,
    F: Future<Output = Result<Vec<Result<Answer>>>>,
{
    let mut calls = Vec::with_capacity(batch.len());
    let mut callers = Vec::with_capacity(batch.len());
    for pending in batch {
        if pending.is_abandoned.is_some_and(|check| check()) {
            let _ = pending.caller.send(Err(error::abandoned()));
        } else if !pending.caller.is_closed() {
            calls.push(pending.call);
            callers.push(pending.caller);
        }
    }
    if calls.is_empty() {
        return;
    }
    let answers = send(calls).await;
    let answers = answers.unwrap_or_else(|error| vec![Err(error); callers.len()]);
    for (caller, answer) in callers.into_iter().zip(answers) {
        let _ = caller.send(answer);
    }
}

#[cfg(test)]
mod tests {
    use futures::future::{join_all, ready};

    use super::*;
    use crate::api::command::GroupTime;
    use crate::api::error::MetadataError;

    /// A queue whose leader answers each request with its number.
    #[derive(Default)]
    struct Subject {
        queue: Arc<Queue>,
        /// The size of each message.
        sent: Arc<Mutex<Vec<usize>>>,
    }

    fn answer(number: u32) -> Result<Answer> {
        Ok(Answer::Time(GroupTime(number.into())))
    }

    impl Subject {
        fn join(&self, limit: u32) -> oneshot::Receiver<Result<Answer>> {
            self.join_unless(limit, None)
        }

        fn join_unless(
            &self,
            limit: u32,
            is_abandoned: Option<IsAbandoned>,
        ) -> oneshot::Receiver<Result<Answer>> {
            let sent = Arc::clone(&self.sent);
            self.queue
                .join(Call::Ledger { limit }, is_abandoned, move |calls| {
                    sent.lock().push(calls.len());
                    let answers = calls.iter().map(|call| match call {
                        Call::Ledger { limit } => answer(*limit),
                        other => panic!("{other:?}"),
                    });
                    ready(Ok(answers.collect()))
                })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requests_behind_busy_slots_share_messages_and_get_their_own_answers() {
        let subject = Subject::default();
        let busy = subject.queue.slots.try_acquire_many(MESSAGES_MAX as u32);
        assert!(busy.is_ok());
        let mut full: Vec<_> = (0..37).map(|number| subject.join(number)).collect();
        let rest = full.split_off(32);
        let mut answers = join_all(full).await;
        assert_eq!(*subject.sent.lock(), [16, 16], "full batches do not wait");
        drop(busy);
        answers.extend(join_all(rest).await);
        assert_eq!(*subject.sent.lock(), [16, 16, 5]);
        let expected: Vec<_> = (0..37).map(|number| Ok(answer(number))).collect();
        assert_eq!(answers, expected);
        assert_eq!(subject.join(99).await, Ok(answer(99)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_cancelled_request_is_not_sent_and_stops_no_other() {
        let subject = Subject::default();
        drop(subject.join(1));
        assert_eq!(subject.join(2).await, Ok(answer(2)));
        assert_eq!(*subject.sent.lock(), [1]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_is_abandoned_in_the_queue_is_not_sent() {
        let subject = Subject::default();
        let busy = subject.queue.slots.try_acquire_many(MESSAGES_MAX as u32);
        let client = Arc::new(());
        let waiting = Arc::downgrade(&client);
        let has_left = Arc::new(move || waiting.upgrade().is_none());
        let abandoned = subject.join_unless(1, Some(has_left));
        let awaited = subject.join_unless(2, Some(Arc::new(|| false)));
        tokio::task::yield_now().await;
        drop(client);
        drop(busy);
        assert_eq!(abandoned.await, Ok(Err(error::abandoned())));
        assert_eq!(awaited.await, Ok(answer(2)));
        assert_eq!(*subject.sent.lock(), [1]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_message_fails_all_requests_and_a_short_response_drops_the_last() {
        let error = MetadataError::UnknownOutcome("lost".to_owned());
        let failed = Some(Err(error.clone()));
        for (response, expected) in [
            (Err(error), [failed.clone(), failed]),
            (Ok(vec![answer(1)]), [Some(answer(1)), None]),
        ] {
            let queue = Arc::<Queue>::default();
            let callers = [response.clone(), response]
                .map(|response| queue.join(Call::Groups, None, move |_| ready(response)));
            let answers = join_all(callers).await.into_iter();
            let answers: Vec<_> = answers.map(|answer| answer.ok()).collect();
            assert_eq!(answers, expected);
        }
    }
}
