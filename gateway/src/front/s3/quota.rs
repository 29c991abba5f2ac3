//! Applies the quotas to a request body while it arrives.

use bytes::Bytes;
use enfilade_meta::api::root::Bucket;
use futures::{StreamExt as _, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use s3s::dto::StreamingBlob;
use s3s::{S3Error, S3Result, StdError};

use super::Backend;
use crate::store::quota::{Addition, check};

/// Applies [`check`] to a request body. A body without a declared `len` ends with the error as soon
/// as it no longer fits.
///
/// # Errors
/// As [`check`].
pub(crate) async fn check_body(
    backend: &Backend,
    (bucket, key): (&Bucket, &str),
    addition: Addition,
    body: Option<StreamingBlob>,
    len: Option<u64>,
) -> S3Result<Option<StreamingBlob>> {
    let room = check(backend, (bucket, key), (addition, len.unwrap_or(0))).await?;
    let body = match (body, room, len) {
        (Some(body), Some(room), None) => UnsizedBody {
            backend: backend.clone(),
            bucket: bucket.clone(),
            key: key.to_owned(),
            addition,
            body,
            received: 0,
            room,
        },
        (body, ..) => return Ok(body),
    };
    let frames = StreamBody::new(stream::try_unfold(body, UnsizedBody::next));
    Ok(Some(s3s::Body::http_body_unsync(frames).into()))
}

/// A request body of unknown length.
struct UnsizedBody {
    backend: Backend,
    bucket: Bucket,
    key: String,
    addition: Addition,
    body: StreamingBlob,
    received: u64,
    /// The length beyond which the quotas are checked again.
    room: u64,
}

impl UnsizedBody {
    async fn next(mut self) -> Result<Option<(Frame<Bytes>, Self)>, StdError> {
        let Some(piece) = self.body.next().await.transpose()? else {
            return Ok(None);
        };
        self.received += piece.len() as u64;
        if self.received > self.room {
            let (at, added) = ((&self.bucket, &*self.key), (self.addition, self.received));
            let room = check(&self.backend, at, added).await;
            self.room = room.map_err(S3Error::from)?.unwrap_or(u64::MAX);
        }
        Ok(Some((Frame::data(piece), self)))
    }
}
