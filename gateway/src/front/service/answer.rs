//! Response bodies, which record the outcome of their request in the metrics and in its access
//! record when they end.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::env::Env;
use http::header::CONTENT_LENGTH;
use http::{Response, StatusCode};
use http_body::{Body, Frame, SizeHint};
use s3s::{HttpResponse, StdError};
use tokio::sync::OwnedSemaphorePermit;

use crate::front::access::{AccessObserver, Trail};
use crate::front::service::alive::LateStatus;
use crate::front::service::arriving::BodyProgress;
use crate::front::service::metrics::{Metrics, Outcome, RequestSample, UNKNOWN};
use crate::jobs::ClientRequest;

/// The receivers of access records.
pub(crate) type Observers = Vec<Arc<dyn AccessObserver>>;

/// A request in flight. Dropping it passes its record to the observers, however the request ends.
pub(crate) struct Exchange {
    pub(crate) trail: Trail,
    pub(crate) observers: Arc<Observers>,
    pub(crate) env: Env,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) began: Duration,
    /// The name of the operation, once it is known.
    pub(crate) operation: Option<&'static str>,
    pub(crate) arrival: BodyProgress,
    /// Whether the response is sent without its body.
    pub(crate) is_head: bool,
    /// The place of an anonymous request, held until the response has been sent.
    pub(crate) anonymous: Option<OwnedSemaphorePermit>,
    /// Makes jobs wait.
    pub(crate) _in_flight: ClientRequest,
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let Some(mut record) = self.trail.note(std::mem::take) else {
            return;
        };
        if record.operation.is_empty() {
            record.operation = self.operation.unwrap_or(UNKNOWN);
        }
        record.received = self.arrival.received();
        record.duration = self.elapsed();
        record.is_cut_short |= record.status.is_none();
        let record = Arc::new(record);
        for observer in self.observers.iter() {
            observer.observe(&record);
        }
    }
}

impl Exchange {
    fn elapsed(&self) -> Duration {
        self.env.clock.now().saturating_sub(self.began)
    }

    /// Wraps the body of the response.
    pub(crate) fn answer(self, response: HttpResponse) -> Response<ResponseBody> {
        let (mut parts, body) = response.into_parts();
        let declared = parts.headers.get(CONTENT_LENGTH);
        let declared = declared.and_then(|len| len.to_str().ok()?.parse().ok());
        let answer = ResponseBody {
            len: match self.is_head {
                true => Some(0),
                false => declared.or(body.size_hint().exact()),
            },
            body,
            first_byte: self.elapsed(),
            exchange: self,
            status: parts.status,
            late_status: parts.extensions.remove(),
            sent: 0,
            failure: None,
        };
        Response::from_parts(parts, answer)
    }
}

/// The body of a response.
pub(crate) struct ResponseBody {
    body: s3s::Body,
    exchange: Exchange,
    status: StatusCode,
    late_status: Option<LateStatus>,
    /// The length of the complete body, if it is known.
    len: Option<u64>,
    sent: u64,
    /// When the first byte of the body was sent; until then, when the head was ready.
    first_byte: Duration,
    /// Set when the body has ended with an error.
    failure: Option<Outcome>,
}

impl ResponseBody {
    fn outcome(&self) -> Outcome {
        if let Some(failure) = self.failure {
            return failure;
        }
        // A response that is dropped before its end has lost its client.
        match (&self.late_status, Outcome::of(self.status)) {
            (Some(late), _) => late.get().map_or(Outcome::ClientError, Outcome::of),
            (None, Outcome::Success) if self.len.is_some_and(|len| self.sent < len) => {
                Outcome::ClientError
            }
            (None, outcome) => outcome,
        }
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        let exchange = &self.exchange;
        exchange.metrics.served(&RequestSample {
            operation: exchange.operation,
            outcome: self.outcome(),
            time: exchange.elapsed(),
            received: exchange.arrival.received(),
            sent: self.sent,
        });
        exchange.trail.note(|record| {
            let late = self.late_status.as_ref();
            let status = late.map_or(Some(self.status), LateStatus::get);
            record.status = status.map(|status| status.as_u16());
            record.sent = self.sent;
            record.first_byte = Some(self.first_byte);
            record.is_cut_short =
                self.failure.is_some() || self.len.is_some_and(|len| self.sent < len);
        });
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, StdError>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        match &frame {
            Some(Ok(frame)) => {
                if self.sent == 0 {
                    self.first_byte = self.exchange.elapsed();
                }
                self.sent += frame.data_ref().map_or(0, Bytes::len) as u64;
            }
            Some(Err(error)) => {
                // A download whose client stalled ends with this kind of error.
                self.failure = Some(match error.downcast_ref().map(io::Error::kind) {
                    Some(io::ErrorKind::TimedOut) => Outcome::ClientError,
                    _ => Outcome::ServerError,
                });
            }
            None => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use http_body_util::{BodyExt, StreamBody};
    use prometheus::Registry;

    use super::*;
    use crate::front::service::alive;

    /// The status of each record, and whether it was cut short.
    #[derive(Default)]
    struct Records(parking_lot::Mutex<Vec<(Option<u16>, bool)>>);

    impl AccessObserver for Records {
        fn observe(&self, record: &Arc<crate::front::access::AccessRecord>) {
            self.0.lock().push((record.status, record.is_cut_short));
        }
    }

    fn answer(response: HttpResponse) -> ResponseBody {
        let exchange = Exchange {
            trail: Trail::recording(),
            observers: Arc::default(),
            env: Env::real(),
            metrics: Arc::new(Metrics::new(&Registry::new()).unwrap()),
            began: Duration::ZERO,
            operation: None,
            arrival: BodyProgress::default(),
            is_head: false,
            anonymous: None,
            _in_flight: crate::jobs::Pacer::default().request(),
        };
        exchange.answer(response).into_body()
    }

    #[tokio::test(start_paused = true)]
    async fn a_download_is_counted_by_how_it_ends() {
        for (end, outcome) in [
            (None, Outcome::Success),
            (Some(io::ErrorKind::Other), Outcome::ServerError),
            (Some(io::ErrorKind::TimedOut), Outcome::ClientError),
        ] {
            let half = || Ok(Frame::data(Bytes::from_static(b"ab")));
            let frames = [
                half(),
                end.map_or_else(half, |kind| Err(io::Error::from(kind))),
            ];
            let body = s3s::Body::http_body_unsync(StreamBody::new(stream::iter(frames)));
            let response = Response::builder().header(CONTENT_LENGTH, 4).body(body);
            let mut answer = answer(response.unwrap());
            answer.frame().await;
            assert_eq!(answer.outcome(), Outcome::ClientError);
            answer.frame().await;
            assert_eq!(answer.outcome(), outcome);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_copy_is_counted_by_its_real_status() {
        for (status, outcome) in [
            (200, Outcome::Success),
            (412, Outcome::ClientError),
            (503, Outcome::ServerError),
        ] {
            let work = Box::pin(async move {
                tokio::time::sleep(3 * alive::QUIET).await;
                Ok(Response::builder()
                    .status(status)
                    .body(s3s::Body::empty())
                    .unwrap())
            });
            let response = alive::answer(work, Arc::clone(&Env::real().clock), alive::QUIET).await;
            let mut answer = answer(response.unwrap());
            assert_eq!(answer.status, StatusCode::OK);
            while answer.frame().await.is_some() {}
            assert_eq!(answer.outcome(), outcome);
            let records = Arc::new(Records::default());
            let observer: Arc<dyn AccessObserver> = records.clone();
            answer.exchange.observers = Arc::new(vec![observer]);
            drop(answer);
            assert_eq!(*records.0.lock(), [(Some(status), false)]);
        }
    }
}
