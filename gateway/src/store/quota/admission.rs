//! Checks clients' writes against their quotas: before the data is stored, and again at the commit.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::command::{Outcome, WriteRequest};
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::{IsAbandoned, Result};
use tokio_util::sync::CancellationToken;

use super::enforcer::Limit;
use super::meter::{Applicant, Verdict};
use super::{Addition, Amount, Owners, Quota};
use crate::store::subject::Subject;
use crate::store::{Store, StoreError, StoreResult, nas};

/// The longest wait for the decision of one meter: longer than an election.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// Refuses `len` bytes that would not fit, before they are stored. Reserves nothing. Returns a
/// length up to which the data would fit, or `None` if no quota applies.
///
/// # Errors
/// `QuotaExceeded`, or when the usage cannot be read.
pub(crate) async fn check(
    store: &Store,
    at: (&Bucket, &str),
    added: (Addition, u64),
) -> StoreResult<Option<u64>> {
    match Admission::new(store, at, added)? {
        Some(admission) => admission.detach(Admission::room).await.map(Some),
        None => Ok(None),
    }
}

/// Proposes a command that adds data of the given logical size, if the quotas admit it.
///
/// # Errors
/// As [`check`], or when the outcome is unknown.
pub(crate) async fn write(
    store: &Store,
    bucket: &Bucket,
    added: (Addition, u64),
    command: WriteRequest,
    is_abandoned: IsAbandoned,
) -> StoreResult<Outcome> {
    match Admission::new(store, (bucket, &command.key), added)? {
        Some(admission) => {
            admission
                .detach(|it| it.commit(command, is_abandoned))
                .await
        }
        None => Ok(store.metadata.write_unless(command, is_abandoned).await?),
    }
}

/// A write to a bucket to which quotas apply.
struct Admission {
    store: Store,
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
        store: &Store,
        (bucket, key): (&Bucket, &str),
        (addition, len): (Addition, u64),
    ) -> StoreResult<Option<Box<Self>>> {
        let documents = store.view.documents();
        // A NAS volume can free space only after it has written new catalogs.
        if nas::is_namespace(key) && nas::is_attached(&documents, bucket.id) {
            return Ok(None);
        }
        let limits = (store.quotas).limits(&store.identities, &documents, bucket)?;
        Ok((!limits.is_empty()).then(|| {
            Box::new(Self {
                store: store.clone(),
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
    async fn detach<T, F>(self: Box<Self>, work: impl FnOnce(Box<Self>) -> F) -> StoreResult<T>
    where
        T: Send + 'static,
        F: Future<Output = StoreResult<T>> + Send + 'static,
    {
        let _guard = self.abandoned.clone().drop_guard();
        let task = tokio::spawn(work(self));
        let result = task.await;
        result.map_err(|cause| StoreError::internal("a quota check was interrupted", cause))?
    }

    async fn room(self: Box<Self>) -> StoreResult<u64> {
        let mut room = u64::MAX;
        for limit in &self.limits {
            let charge = Charge(&self, limit);
            room = room.min(self.verdict(limit, limit.meter.check(&charge)).await?);
        }
        Ok(room)
    }

    async fn commit(
        self: Box<Self>,
        command: WriteRequest,
        is_abandoned: IsAbandoned,
    ) -> StoreResult<Outcome> {
        let mut reservations = Vec::new();
        for limit in &self.limits {
            let charge = Charge(&self, limit);
            reservations.push(self.verdict(limit, limit.meter.reserve(&charge)).await?);
        }
        let ended = self.abandoned.clone();
        let is_abandoned = Arc::new(move || ended.is_cancelled() || is_abandoned());
        let outcome = self
            .store
            .metadata
            .write_unless(command, is_abandoned)
            .await;
        drop(reservations);
        Ok(outcome?)
    }

    async fn verdict<T>(
        &self,
        limit: &Limit,
        decision: impl Future<Output = Result<Verdict<T>>>,
    ) -> StoreResult<T> {
        let store = &self.store;
        let decided = tokio::select! {
            biased;
            decided = self.abandoned.run_until_cancelled(decision) => decided,
            () = store.env.clock.sleep(WAIT_MAX) => None,
        };
        let text = "The usage under a quota could not be read in time. Retry the request";
        let decided = decided.ok_or_else(|| StoreError::Unavailable(text.to_owned()))?;
        decided?.map_err(|excess| store.quotas.refuse(&limit.subject, excess))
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
        self.0.store.env.clock.now()
    }

    async fn used(&self) -> Result<Amount> {
        let store = &self.0.store;
        let buckets = match &self.1.subject {
            Subject::Bucket(id) => BTreeSet::from([*id]),
            user @ Subject::User(_) => {
                // The cached view may lack a bucket that another gateway has created and filled.
                let root = store.view.refresh().await?;
                let documents = store.view.documents();
                let directory = store.identities.directory(&documents);
                Owners::new(&root, &documents, &directory).buckets(user)
            }
        };
        let usages = store.metadata.usage_of(&buckets).await?;
        Ok(Amount::of(&buckets, &usages))
    }

    async fn replaced(&self) -> Result<Amount> {
        let (write, metadata) = (self.0, &*self.0.store.metadata);
        let replaced = write.addition.replaced(metadata, &write.bucket, &write.key);
        replaced.await
    }
}
