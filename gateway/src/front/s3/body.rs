//! Adapts request bodies and copy sources to the data path.

use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::env::Env;
use futures::{StreamExt, stream};
use http::HeaderMap;
use s3s::dto::StreamingBlob;
use s3s::{S3Error, S3ErrorCode, S3Result, StdError};

use crate::front::s3::errors::{self, BodyErrorSlot, incomplete, timed_out};
use crate::path::types::{Body, BodyError, ReadStream};

/// The longest body of one put or part, as in S3.
pub(crate) const BODY_LEN_MAX: u64 = 5 << 30;

/// Timeouts for request and response bodies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BodyTimes {
    /// The longest that a client may send nothing.
    pub idle: Duration,
    /// The limit for a whole request body (PROTOCOLS 19: well below the age at which orphans are
    /// condemned).
    pub whole: Duration,
    /// The longest that a client may leave a response unread.
    pub untaken: Duration,
}

/// The declared length of a request body, excluding chunk framing.
///
/// # Errors
/// `MissingContentLength` when the request declares none.
pub(crate) fn announced_len(headers: &HeaderMap) -> S3Result<u64> {
    let number = |name: &str| {
        let value = headers.get(name)?;
        value.to_str().ok()?.trim().parse::<u64>().ok()
    };
    let len = number("x-amz-decoded-content-length").or_else(|| number("content-length"));
    let text = "You must provide the Content-Length HTTP header";
    len.ok_or_else(|| errors::error(S3ErrorCode::MissingContentLength, text))
}

/// The length of an object's or a part's body; `None` if only the chunked transfer coding ends it.
///
/// # Errors
/// As [`announced_len`], without that coding.
pub(crate) fn upload_len(headers: &HeaderMap) -> S3Result<Option<u64>> {
    match announced_len(headers) {
        Err(_) if headers.contains_key(http::header::TRANSFER_ENCODING) => Ok(None),
        len => len.map(Some),
    }
}

/// A request body that withholds its last piece until the length and signatures have been verified
/// and the trailers read.
pub(crate) struct CheckedBody {
    blob: StreamingBlob,
    /// The bytes still to come, if the length was declared.
    left: Option<u64>,
    ended: bool,
    env: Env,
    times: BodyTimes,
    began: Duration,
    fault: BodyErrorSlot,
}

impl CheckedBody {
    /// Wraps a body whose length is `len`, if declared. A failure is stored in `fault`.
    pub(crate) fn new(
        blob: Option<StreamingBlob>,
        len: impl Into<Option<u64>>,
        times: BodyTimes,
        env: &Env,
        fault: &BodyErrorSlot,
    ) -> Self {
        let blob = blob.unwrap_or_else(|| StreamingBlob::from(s3s::Body::empty()));
        let began = env.clock.now();
        let (env, fault) = (env.clone(), fault.clone());
        Self {
            blob,
            left: len.into(),
            ended: false,
            env,
            times,
            began,
            fault,
        }
    }

    /// Converts the body to a stream for the data path.
    ///
    /// An empty body is read to its end first: the data path may never poll it, but its signature
    /// and trailers must still be verified.
    pub(crate) async fn open(mut self) -> Result<Body, BodyError> {
        if self.left == Some(0) {
            match self.next().await {
                None => return Ok(stream::empty().boxed()),
                Some(Err(error)) => return Err(error),
                Some(Ok(_)) => {
                    return Err(self.broken(errors::error(S3ErrorCode::IncompleteBody, LONGER)));
                }
            }
        }
        let pieces = stream::unfold(self, |mut body| async move {
            let piece = body.next().await?;
            Some((piece, body))
        });
        Ok(pieces.boxed())
    }

    async fn next(&mut self) -> Option<Result<Bytes, BodyError>> {
        if self.ended {
            return None;
        }
        let piece = match self.piece().await {
            Ok(Some(piece)) => piece,
            Ok(None) if self.left.is_none_or(|left| left == 0) => {
                self.ended = true;
                return None;
            }
            Ok(None) => {
                return Some(Err(
                    self.broken(incomplete("the body is shorter than declared"))
                ));
            }
            Err(error) => return Some(Err(self.broken(error))),
        };
        let Some(left) = self.left else {
            return Some(Ok(piece));
        };
        let Some(left) = left.checked_sub(piece.len() as u64) else {
            return Some(Err(self.broken(incomplete(LONGER))));
        };
        self.left = Some(left);
        if left == 0 {
            match self.piece().await {
                Ok(None) => self.ended = true,
                Ok(Some(_)) => return Some(Err(self.broken(incomplete(LONGER)))),
                Err(error) => return Some(Err(self.broken(error))),
            }
        }
        Some(Ok(piece))
    }

    /// The next non-empty piece; `None` at the end.
    async fn piece(&mut self) -> S3Result<Option<Bytes>> {
        loop {
            if self.env.clock.now().saturating_sub(self.began) > self.times.whole {
                return Err(timed_out());
            }
            // The service enforces the idle timeout.
            let piece = self.blob.next().await;
            match piece {
                Some(Ok(bytes)) if bytes.is_empty() => {}
                Some(Ok(bytes)) => return Ok(Some(bytes)),
                Some(Err(error)) => return Err(classify(error)),
                None => return Ok(None),
            }
        }
    }

    fn broken(&mut self, error: S3Error) -> BodyError {
        self.ended = true;
        let text = error.message().unwrap_or_default().to_owned();
        let mismatch = error.code() != &S3ErrorCode::IncompleteBody;
        self.fault.set(error);
        if mismatch {
            BodyError::Mismatch(text)
        } else {
            BodyError::Incomplete(text)
        }
    }
}

const LONGER: &str = "the body is longer than declared";

/// Recovers the S3 error with which the service ended a body.
fn classify(error: StdError) -> S3Error {
    let error = error.downcast();
    error.map_or_else(
        |_| incomplete("the request body was interrupted"),
        |error| *error,
    )
}

/// Turns a read into the body of a write, for a copy.
pub(super) fn relay(bytes: ReadStream, fault: &BodyErrorSlot) -> Body {
    let fault = fault.clone();
    let pieces = bytes.map(move |piece| {
        piece.map_err(|error| {
            let text = error.to_string();
            fault.set(errors::read(error));
            BodyError::Incomplete(text)
        })
    });
    pieces.boxed()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::path::types::WriteError;

    const TIMES: BodyTimes = BodyTimes {
        idle: Duration::from_millis(20),
        whole: Duration::from_secs(60),
        untaken: Duration::from_secs(60),
    };

    async fn read(
        pieces: Vec<Result<&'static str, S3ErrorCode>>,
        len: u64,
    ) -> Result<String, S3Error> {
        let pieces = pieces.into_iter().map(|piece| match piece {
            Ok(text) => Ok(Bytes::from_static(text.as_bytes())),
            Err(code) => Err(S3Error::new(code)),
        });
        let fault = BodyErrorSlot::default();
        let blob = StreamingBlob::wrap(stream::iter(pieces));
        let body = CheckedBody::new(Some(blob), len, TIMES, &Env::real(), &fault);
        let explain = |error| fault.explain(WriteError::Body(error));
        let mut body = body.open().await.map_err(explain)?;
        let mut all = Vec::new();
        while let Some(piece) = body.next().await {
            all.extend_from_slice(&piece.map_err(explain)?);
        }
        Ok(String::from_utf8(all).unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_of_the_announced_length_passes() {
        assert_eq!(
            read(vec![Ok("ab"), Ok(""), Ok("c")], 3).await.unwrap(),
            "abc"
        );
        assert_eq!(read(vec![], 0).await.unwrap(), "");
    }

    #[tokio::test(start_paused = true)]
    async fn a_shorter_or_longer_body_is_incomplete() {
        for (pieces, len) in [
            (vec![Ok("ab")], 3),
            (vec![], 1),
            (vec![Ok("ab")], 1),
            (vec![Ok("a"), Ok("b")], 1),
            (vec![Ok("a")], 0),
        ] {
            let error = read(pieces, len).await.unwrap_err();
            assert_eq!(error.code(), &S3ErrorCode::IncompleteBody);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_error_at_the_very_end_is_reported_before_the_last_piece() {
        for code in [
            S3ErrorCode::SignatureDoesNotMatch,
            S3ErrorCode::RequestTimeout,
        ] {
            let error = read(vec![Ok("ab"), Err(code.clone())], 2)
                .await
                .unwrap_err();
            assert_eq!(error.code(), &code);
            let error = read(vec![Err(code.clone())], 0).await.unwrap_err();
            assert_eq!(error.code(), &code);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_takes_too_long_in_all_is_given_up() {
        let times = BodyTimes {
            whole: Duration::ZERO,
            ..TIMES
        };
        let pieces = stream::repeat_with(|| Ok::<_, std::io::Error>(Bytes::from_static(b"x")));
        let blob = StreamingBlob::wrap(pieces);
        let fault = BodyErrorSlot::default();
        let body = CheckedBody::new(Some(blob), 1 << 40, times, &Env::real(), &fault);
        let mut body = body.open().await.unwrap();
        tokio::time::advance(Duration::from_millis(1)).await;
        let error = loop {
            if let Err(error) = body.next().await.unwrap() {
                break error;
            }
        };
        let error = fault.explain(WriteError::Body(error));
        assert_eq!(error.code(), &S3ErrorCode::RequestTimeout);
    }
}
