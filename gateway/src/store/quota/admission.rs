//! Checks S3 writes against their quotas: before the data is stored, and again at the commit.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use enfilade_core::api::Result;
use enfilade_core::api::command::{Outcome, WriteRequest};
use enfilade_core::api::root::Bucket;
use futures::{StreamExt as _, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use s3s::dto::StreamingBlob;
use s3s::{S3Result, StdError};
use tokio_util::sync::CancellationToken;

use super::enforcer::Limit;
use super::meter::{Applicant, Verdict};
use super::{Addition, Amount, Owners, Quota};
use crate::front::s3::{Backend, errors};
use crate::store::subject::Subject;

/// The longest wait for the decision of one meter: longer than an election.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// Refuses `len` bytes that would not fit, before they are stored. Reserves nothing. Returns a
/// length up to which the data would fit, or `None` if no quota applies.
///
/// # Errors
/// `QuotaExceeded`; 503 when the usage cannot be read.
pub(crate) async fn check(
    backend: &Backend,
    at: (&Bucket, &str),
    added: (Addition, u64),
) -> S3Result<Option<u64>> {
    match Admission::new(backend, at, added)? {
        Some(admission) => admission.detach(Admission::room).await.map(Some),
        None => Ok(None),
    }
}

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

/// Proposes a command that adds data of the given logical size, if the quotas admit it.
///
/// # Errors
/// As [`check`]; 503 when the outcome is unknown.
pub(crate) async fn write(
    backend: &Backend,
    bucket: &Bucket,
    added: (Addition, u64),
    command: WriteRequest,
) -> S3Result<Outcome> {
    match Admission::new(backend, (bucket, &command.key), added)? {
        Some(admission) => admission.detach(|it| it.commit(command)).await,
        None => (backend.metadata.write(command).await).map_err(errors::metadata),
    }
}

/// A write to a bucket to which quotas apply.
struct Admission {
    backend: Backend,
    bucket: Bucket,
    key: String,
    addition: Addition,
    len: u64,
    limits: Vec<Limit>,
    /// Cancelled when the request has ended.
    abandoned: CancellationToken,
}

impl Admission {
    /// `None` if no quota applies.
    fn new(
        backend: &Backend,
        (bucket, key): (&Bucket, &str),
        (addition, len): (Addition, u64),
    ) -> S3Result<Option<Box<Self>>> {
        let documents = backend.view.documents();
        let limits = (backend.quotas).limits(&backend.identities, &documents, bucket)?;
        Ok((!limits.is_empty()).then(|| {
            Box::new(Self {
                backend: backend.clone(),
                bucket: bucket.clone(),
                key: key.to_owned(),
                addition,
                len,
                limits,
                abandoned: CancellationToken::new(),
            })
        }))
    }

    /// Runs `work` in its own task. A client that stalls must not hold up the meters, and one that
    /// disconnects must not end a reservation while its command may still commit.
    async fn detach<T, F>(self: Box<Self>, work: impl FnOnce(Box<Self>) -> F) -> S3Result<T>
    where
        T: Send + 'static,
        F: Future<Output = S3Result<T>> + Send + 'static,
    {
        let _guard = self.abandoned.clone().drop_guard();
        let task = tokio::spawn(work(self));
        let result = task.await;
        result.map_err(|cause| errors::internal("a quota check was interrupted", cause))?
    }

    async fn room(self: Box<Self>) -> S3Result<u64> {
        let mut room = u64::MAX;
        for limit in &self.limits {
            let charge = Charge(&self, limit);
            room = room.min(self.verdict(limit, limit.meter.check(&charge)).await?);
        }
        Ok(room)
    }

    async fn commit(self: Box<Self>, command: WriteRequest) -> S3Result<Outcome> {
        let mut reservations = Vec::new();
        for limit in &self.limits {
            let charge = Charge(&self, limit);
            reservations.push(self.verdict(limit, limit.meter.reserve(&charge)).await?);
        }
        let outcome = self.backend.metadata.write(command).await;
        drop(reservations);
        outcome.map_err(errors::metadata)
    }

    async fn verdict<T>(
        &self,
        limit: &Limit,
        decision: impl Future<Output = Result<Verdict<T>>>,
    ) -> S3Result<T> {
        let backend = &self.backend;
        let decided = tokio::select! {
            biased;
            decided = self.abandoned.run_until_cancelled(decision) => decided,
            () = backend.env.clock.sleep(WAIT_MAX) => None,
        };
        let text = "The usage under a quota could not be read in time. Retry the request";
        let decided = decided.ok_or_else(|| errors::unavailable(text))?;
        let verdict = decided.map_err(errors::metadata)?;
        verdict.map_err(|excess| backend.quotas.refuse(&limit.subject, excess))
    }
}

/// A write under one of its quotas.
struct Charge<'a>(&'a Admission, &'a Limit);

impl Applicant for Charge<'_> {
    fn quota(&self) -> (Quota, u64) {
        (self.1.quota, self.1.revision)
    }

    fn amount(&self) -> Amount {
        self.0.addition.amount(self.0.len)
    }

    fn now(&self) -> Duration {
        self.0.backend.env.clock.now()
    }

    async fn used(&self) -> Result<Amount> {
        let backend = &self.0.backend;
        let buckets = match &self.1.subject {
            Subject::Bucket(id) => BTreeSet::from([*id]),
            user @ Subject::User(_) => {
                // The cached view may lack a bucket that another gateway has created and filled.
                let root = backend.view.refresh().await?;
                let documents = backend.view.documents();
                let directory = backend.identities.directory(&documents);
                Owners::new(&root, &documents, &directory).buckets(user)
            }
        };
        let usages = backend.metadata.usage_of(&buckets).await?;
        Ok(Amount::of(&buckets, &usages))
    }

    async fn replaced(&self) -> Result<Amount> {
        let (write, metadata) = (self.0, &*self.0.backend.metadata);
        let replaced = write.addition.replaced(metadata, &write.bucket, &write.key);
        replaced.await
    }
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
    async fn next(mut self) -> std::result::Result<Option<(Frame<Bytes>, Self)>, StdError> {
        let Some(piece) = self.body.next().await.transpose()? else {
            return Ok(None);
        };
        self.received += piece.len() as u64;
        if self.received > self.room {
            let (at, added) = ((&self.bucket, &*self.key), (self.addition, self.received));
            self.room = check(&self.backend, at, added).await?.unwrap_or(u64::MAX);
        }
        Ok(Some((Frame::data(piece), self)))
    }
}
