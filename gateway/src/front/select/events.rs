//! The response of a query: a stream of events.
//!
//! The head of the response waits briefly for the first output, so that an early failure is an
//! HTTP error. A later failure is an error event, and no `End` follows it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::env::Clock;
use futures::{StreamExt, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, StatusCode};
use parking_lot::Mutex;
use s3s::dto::{
    ContinuationEvent, EndEvent, Progress, ProgressEvent, RecordsEvent,
    SelectObjectContentEvent as Event, SelectObjectContentEventStream, SelectObjectContentOutput,
    Stats, StatsEvent,
};
use s3s::{S3Error, S3ErrorCode, S3Response, S3Result};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::front::access::Trail;
use crate::front::s3::errors;
use crate::front::s3::object::attributes::signed;
use crate::front::service::LateStatus;

/// The longest wait for the head, and the interval of `Progress` or `Cont` events.
const QUIET: Duration = Duration::from_secs(2);

/// Output of a running query.
pub(super) struct Message {
    /// Whole records, or none.
    pub(super) records: Bytes,
    /// The outcome, in the last message.
    pub(super) outcome: Option<S3Result<()>>,
}

/// The bytes that a query has read so far, before and after decompression.
#[derive(Default)]
pub(super) struct Totals {
    pub(super) scanned: AtomicU64,
    pub(super) processed: AtomicU64,
}

/// A running query, as its response sees it. Dropping it cancels the query.
pub(super) struct Running {
    pub(super) messages: mpsc::Receiver<Message>,
    pub(super) totals: Arc<Totals>,
    pub(super) _task: AbortOnDropHandle<()>,
}

struct Events {
    query: Running,
    clock: Arc<dyn Clock>,
    trail: Trail,
    status: LateStatus,
    reports_progress: bool,
    /// When the next `Progress` or `Cont` is due.
    due: Duration,
    returned: u64,
    ready: VecDeque<S3Result<Event>>,
    has_ended: bool,
}

/// Begins the response to a query.
///
/// # Errors
/// The error of a query that fails before its response begins.
pub(super) async fn respond(
    query: Running,
    reports_progress: bool,
    clock: Arc<dyn Clock>,
    trail: Trail,
) -> S3Result<S3Response<SelectObjectContentOutput>> {
    let status = LateStatus::default();
    let mut events = Events {
        query,
        due: clock.now() + QUIET,
        clock,
        trail,
        status: status.clone(),
        reports_progress,
        returned: 0,
        ready: VecDeque::new(),
        has_ended: false,
    };
    events.fill().await;
    if let Some(Err(error)) = events.ready.pop_back_if(|event| event.is_err()) {
        return Err(error);
    }
    let events = stream::unfold(events, |mut events| async {
        events.next().await.map(|event| (event, events))
    });
    // s3s requires a stream that is `Sync`.
    let mut events = Mutex::new(events.boxed());
    let events = stream::poll_fn(move |cx| events.get_mut().poll_next_unpin(cx));
    let mut response = S3Response::new(SelectObjectContentOutput {
        payload: Some(SelectObjectContentEventStream::new(events)),
    });
    let binary = HeaderValue::from_static("application/octet-stream");
    response.headers.insert(CONTENT_TYPE, binary);
    response.extensions.insert(status);
    Ok(response)
}

impl Events {
    async fn next(&mut self) -> Option<S3Result<Event>> {
        self.fill().await;
        let event = self.ready.pop_front()?;
        match &event {
            Ok(Event::End(_)) => self.status.set(StatusCode::OK),
            Ok(_) => {}
            Err(error) => {
                let status = error.status_code();
                self.status
                    .set(status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR));
                let code = error.code().as_str();
                self.trail.note(|record| record.error = Some(code.into()));
            }
        }
        Some(event)
    }

    /// Waits until an event is ready, unless the query has ended.
    async fn fill(&mut self) {
        while self.ready.is_empty() && !self.has_ended {
            let left = self.due.saturating_sub(self.clock.now());
            if left.is_zero() {
                return self.keep_alive();
            }
            let message = tokio::select! {
                biased;
                message = self.query.messages.recv() => message,
                () = self.clock.sleep(left) => return self.keep_alive(),
            };
            self.add(message.unwrap_or_else(|| Message {
                records: Bytes::new(),
                outcome: Some(Err(interrupted())),
            }));
        }
    }

    fn keep_alive(&mut self) {
        self.due = self.clock.now() + QUIET;
        let event = match self.reports_progress {
            true => self.progress(),
            false => Event::Cont(ContinuationEvent {}),
        };
        self.ready.push_back(Ok(event));
    }

    fn add(&mut self, message: Message) {
        if !message.records.is_empty() {
            self.returned += message.records.len() as u64;
            let payload = Some(message.records);
            let event = Event::Records(RecordsEvent { payload });
            self.ready.push_back(Ok(event));
        }
        self.has_ended = message.outcome.is_some();
        match message.outcome {
            None => {}
            Some(Err(error)) => self.ready.push_back(Err(error)),
            Some(Ok(())) => {
                let progress = self.reports_progress.then(|| self.progress());
                let details = Some(self.stats());
                let last = [
                    Event::Stats(StatsEvent { details }),
                    Event::End(EndEvent {}),
                ];
                self.ready.extend(progress.into_iter().chain(last).map(Ok));
            }
        }
    }

    fn stats(&self) -> Stats {
        let load = |total: &AtomicU64| Some(signed(total.load(Ordering::Relaxed)));
        Stats {
            bytes_scanned: load(&self.query.totals.scanned),
            bytes_processed: load(&self.query.totals.processed),
            bytes_returned: Some(signed(self.returned)),
        }
    }

    fn progress(&self) -> Event {
        let stats = self.stats();
        let details = Some(Progress {
            bytes_scanned: stats.bytes_scanned,
            bytes_processed: stats.bytes_processed,
            bytes_returned: stats.bytes_returned,
        });
        Event::Progress(ProgressEvent { details })
    }
}

/// The error of a query whose task ended without an outcome.
fn interrupted() -> S3Error {
    let text = "The query ended unexpectedly. Retry the request";
    errors::error(S3ErrorCode::InternalError, text)
}

#[cfg(test)]
mod tests {
    use enfilade_meta::env::Env;

    use super::*;

    /// Responds to a query that sends each message after its delay in seconds, and then ends.
    async fn names(reports_progress: bool, script: Vec<(u64, Message)>) -> S3Result<Vec<String>> {
        let (sender, messages) = mpsc::channel(1);
        let task = tokio::spawn(async move {
            for (seconds, message) in script {
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                assert!(sender.send(message).await.is_ok());
            }
        });
        let query = Running {
            messages,
            totals: Arc::default(),
            _task: AbortOnDropHandle::new(task),
        };
        let response = respond(query, reports_progress, Env::real().clock, Trail::default());
        let name = |event: S3Result<Event>| match event {
            Ok(event) => format!("{event:?}").split('(').next().unwrap().to_owned(),
            Err(error) => error.code().as_str().to_owned(),
        };
        let events = response.await?.output.payload.unwrap();
        Ok(events.map(name).collect().await)
    }

    fn row(outcome: Option<S3Result<()>>) -> Message {
        let records = Bytes::from_static(b"a\n");
        Message { records, outcome }
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_query_keeps_its_connection_alive() {
        let events = names(false, vec![(5, row(Some(Ok(()))))]).await.unwrap();
        assert_eq!(events, ["Cont", "Cont", "Records", "Stats", "End"]);
        let events = names(true, vec![(3, row(Some(Ok(()))))]).await.unwrap();
        assert_eq!(events, ["Progress", "Records", "Progress", "Stats", "End"]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_is_an_http_error_or_an_event_without_an_end() {
        let failure = || row(Some(Err(errors::slow_down("busy"))));
        let early = names(false, vec![(1, failure())]).await.unwrap_err();
        assert_eq!(early.code(), &S3ErrorCode::SlowDown);
        let late = names(false, vec![(0, row(None)), (0, failure())]).await;
        assert_eq!(late.unwrap(), ["Records", "Records", "SlowDown"]);
        let lost = names(false, vec![(0, row(None))]).await;
        assert_eq!(lost.unwrap(), ["Records", "InternalError"]);
    }
}
