//! Event notifications, which are posted to webhooks.
//!
//! A write commits a message for each subscribed webhook together with the change. The message
//! holds everything that the event needs, so it is delivered even if the bucket is deleted first.

use std::time::Duration;

use enfilade_meta::api::document::Documents;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::work::{Item, OutboxEntry, Queue, TaskOp};
use enfilade_remote::RemoteFailure;

use crate::jobs::{DynHandler, Handler, JobError, JobSpec, TaskContext};
use crate::store::event::Event;
use crate::store::remotes;
use crate::store::rules::notification::Subscriptions;

/// Once no bucket names a webhook, older events are discarded and newer ones get one attempt.
/// Otherwise a webhook that is gone for good could never be removed.
const UNSUBSCRIBED_AGE_MAX_MS: u64 = 60_000;

/// Describes a notification configuration that may name a remote, if there is one.
pub fn refers_to(documents: &Documents, remote: RemoteId) -> Option<String> {
    let remote = remotes::by_id(documents, remote)?;
    let names = |all: Subscriptions| all.webhooks().contains(&remote.name.as_str());
    let mut configured = documents.list_of_buckets::<Subscriptions>();
    configured
        .any(|(_, read)| read.map_or(true, names))
        .then(|| "a bucket's notification configuration".to_owned())
}

/// The handler of a webhook's queue.
pub(crate) fn handler(spec: &JobSpec) -> Option<Box<dyn DynHandler>> {
    match *spec {
        JobSpec::Queue(Queue::Notifications(remote)) => Some(Box::new(Drainer(remote))),
        _ => None,
    }
}

/// Whether a webhook works, and refuses this very event. Other events must then not wait, as they
/// do for one that is down, overloaded, or refuses the cluster.
fn rejects_event(error: &RemoteFailure) -> bool {
    error.response.as_ref().is_some_and(|response| {
        response.status.is_client_error()
            && !matches!(response.status.as_u16(), 401 | 403..=405 | 407 | 408 | 429)
            && !response.code.contains("Token")
    })
}

struct Drainer(RemoteId);

impl Handler for Drainer {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let store = task.store();
        store.view.refresh().await?;
        let documents = store.view.documents();
        // Events after this time come from a new subscription.
        let unsubscribed = refers_to(&documents, self.0).is_none();
        let unsubscribed_at = unsubscribed.then(|| task.now_ms());
        let visit = |entry| self.deliver(task, entry, unsubscribed_at);
        task.drain(Duration::ZERO, visit).await?;
        self.report_overflow(task).await
    }
}

impl Drainer {
    async fn deliver(
        &self,
        task: &TaskContext,
        entry: OutboxEntry,
        unsubscribed_at: Option<u64>,
    ) -> Result<(), JobError> {
        let (store, key) = (task.store(), entry.key.as_str());
        let unknown = || JobError::Retry("the event has an unknown format".to_owned());
        let Item::Message { version, body } = &entry.item else {
            return Err(unknown());
        };
        let event = Event::decode(body).ok_or_else(unknown)?;
        let abandoned_for = unsubscribed_at.and_then(|at_ms| at_ms.checked_sub(event.time_ms));
        if abandoned_for.is_some_and(|age_ms| age_ms > UNSUBSCRIBED_AGE_MAX_MS) {
            task.skip("no bucket subscribes to the webhook any longer");
            return Ok(());
        }
        let document = event.document(&store.region, key, entry.sequence, version);
        let len = document.len() as u64;
        let webhook = store.remotes.webhook(self.0).await?;
        let Err(error) = webhook.post(document).await else {
            store.remotes.report(self.0, Ok(()));
            task.progress(|progress| {
                progress.objects += 1;
                progress.bytes += len;
            });
            return Ok(());
        };
        match rejects_event(&error) {
            true => store.remotes.report(self.0, Ok(())),
            false => store.remotes.report(self.0, Err(&error.to_string())),
        }
        let text = format!("failed to post {}: {error}", event.name);
        match abandoned_for.is_some() {
            true => Err(JobError::Failed(text)),
            false => Err(JobError::Retry(text)),
        }
    }

    /// Moves the count of the events that a full queue dropped into the job's report.
    async fn report_overflow(&self, task: &TaskContext) -> Result<(), JobError> {
        let (work, queue) = (task.store().metadata.work(), Queue::Notifications(self.0));
        let status = work.partition_status(task.partition()).await?;
        let count = status.queue(queue).map_or(0, |queue| queue.dropped);
        if count > 0 {
            tracing::error!(webhook = %self.0, count, "a full queue dropped events");
            task.progress(|progress| {
                progress.failed += count;
                progress.note_latest(format!(
                    "{count} events were lost because the queue was full"
                ));
            });
            let clear = TaskOp::ClearDropped { queue, count };
            let outcome = work.task(task.partition(), task.id(), clear).await?;
            outcome.map_err(|refusal| JobError::Retry(refusal.to_string()))?;
        }
        Ok(())
    }
}
