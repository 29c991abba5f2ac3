//! Keep-alive output during long copies.
//!
//! A copy rewrites all bytes before it responds, and clients time out after a minute of silence.
//! Like S3, the gateway therefore starts a slow response early: status 200, periodic white space,
//! and finally the result or the error. A client that disconnects cancels the copy, because the
//! response can no longer be sent.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::env::Clock;
use futures::{TryStreamExt, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use s3s::{HttpError, HttpResponse, StdError};

/// The delay before the early response, and the interval between keep-alive bytes.
pub(crate) const QUIET: Duration = Duration::from_secs(10);

/// The XML declaration. It must come first in the response, and only once.
const DECLARATION: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>";

type PendingResponse = Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send>>;

/// The real status of a response that began early with 200; carried in its extensions.
#[derive(Clone, Default)]
pub(crate) struct LateStatus(Arc<OnceLock<StatusCode>>);

impl LateStatus {
    /// `None` until the operation has finished.
    pub(crate) fn get(&self) -> Option<StatusCode> {
        self.0.get().copied()
    }

    /// Records the status with which the operation finished.
    pub(crate) fn set(&self, status: StatusCode) {
        self.0.get_or_init(|| status);
    }
}

enum Step {
    Declare(PendingResponse),
    Wait(PendingResponse),
    End,
}

/// Returns the response of `work`, starting it early if `work` takes longer than `quiet`.
pub(crate) async fn answer(
    mut work: PendingResponse,
    clock: Arc<dyn Clock>,
    quiet: Duration,
) -> Result<HttpResponse, HttpError> {
    tokio::select! {
        done = &mut work => return done,
        () = clock.sleep(quiet) => {}
    }
    let late_status = LateStatus::default();
    let status = late_status.clone();
    let pieces = stream::unfold(Step::Declare(work), move |step| {
        let (clock, status) = (Arc::clone(&clock), status.clone());
        async move {
            match step {
                Step::Declare(work) => {
                    let declared = Bytes::from_static(DECLARATION.as_bytes());
                    Some((Ok(declared), Step::Wait(work)))
                }
                Step::Wait(mut work) => tokio::select! {
                    done = &mut work => Some((rest(done, &status).await, Step::End)),
                    () = clock.sleep(quiet) => {
                        Some((Ok(Bytes::from_static(b" ")), Step::Wait(work)))
                    }
                },
                Step::End => None,
            }
        }
    });
    let body = StreamBody::new(pieces.map_ok(Frame::data));
    let mut response = Response::new(s3s::Body::http_body_unsync(body));
    let xml = HeaderValue::from_static("application/xml");
    response.headers_mut().insert(CONTENT_TYPE, xml);
    response.extensions_mut().insert(late_status);
    Ok(response)
}

/// Records the final status and returns the final body without its XML declaration.
async fn rest(
    done: Result<HttpResponse, HttpError>,
    status: &LateStatus,
) -> Result<Bytes, StdError> {
    let response = done.map_err(StdError::from)?;
    status.set(response.status());
    let body = response.into_body().collect().await?.to_bytes();
    let declared = body.starts_with(b"<?xml");
    let end = body.windows(2).position(|two| two == b"?>");
    Ok(match end.filter(|_| declared) {
        Some(end) => body.slice(end + 2..),
        None => body,
    })
}

#[cfg(test)]
mod tests {
    use enfilade_meta::env::Env;

    use super::*;

    async fn told(takes: Duration, quiet: Duration) -> (u16, String) {
        let work = async move {
            tokio::time::sleep(takes).await;
            let text = format!("{DECLARATION}<Error><Code>SlowDown</Code></Error>");
            let mut response = Response::new(s3s::Body::from(text));
            *response.status_mut() = http::StatusCode::SERVICE_UNAVAILABLE;
            Ok(response)
        };
        let answered = answer(Box::pin(work), Env::real().clock, quiet).await;
        let response = answered.unwrap_or_else(|_| panic!("no answer"));
        let status = response.status().as_u16();
        let body = response.into_body().collect().await;
        let body = body.unwrap_or_else(|_| panic!("no body")).to_bytes();
        (status, String::from_utf8(body.to_vec()).unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_takes_long_begins_early_and_is_whole() {
        let ms = Duration::from_millis;
        let (status, text) = told(ms(0), ms(60_000)).await;
        assert_eq!(status, 503);
        let (status, long) = told(ms(200), ms(20)).await;
        assert_eq!(status, 200);
        let signs = long.matches(' ').count() - text.matches(' ').count();
        assert!((1..20).contains(&signs), "{long}");
        let end = DECLARATION.len();
        assert_eq!(long[..end], text[..end]);
        assert_eq!(long[end..].trim_start(), &text[end..]);
    }
}
