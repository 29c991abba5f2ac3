//! Steps shared by all handlers: looking up an object and proposing a command.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use enfilade_core::api::MetadataClient;
use enfilade_core::api::command::{KeyOp, KeyReply, Refusal, Versioning, WriteRequest};
use enfilade_core::api::extension::Amendment;
use enfilade_core::api::key::{KEY_LEN_MAX, ObjectKey};
use enfilade_core::api::level::Level;
use enfilade_core::api::query::FetchedObject;
use enfilade_core::api::record::{ObjectRecord, VersionId, VersionKind};
use enfilade_core::api::root::{Bucket, RootView};
use enfilade_core::env::Env;
use enfilade_placement::{RequestId, Stamp};
use http::HeaderMap;
use s3s::{S3ErrorCode, S3Result};

use crate::front::request::{Operation, RequestContext};
use crate::front::s3::publish::{Effect, publish};
use crate::front::s3::{S3Settings, errors, replica};
use crate::front::select::Selects;
use crate::path::DataPath;
use crate::path::view::View;
use crate::store::config::ConfigCache;
use crate::store::identity::Identities;
use crate::store::kms::Kms;
use crate::store::qos::Qos;
use crate::store::quota::{self, Addition, Enforcer};
use crate::store::remotes::Remotes;
use crate::store::text::{NULL, version_text};
use crate::store::tier::transfers::Transfers;
use crate::tasks::tiering::rules::AccessRecorder;

/// The most attempts to propose a command while the bucket's settings keep changing.
const REVISIONS_MAX: usize = 5;

/// The most attempts to amend a version that other requests keep changing.
pub(crate) const AMENDMENTS_MAX: usize = 16;

/// The settings and cluster clients that handlers use. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Backend {
    pub(crate) settings: Arc<S3Settings>,
    pub(crate) env: Env,
    pub(crate) metadata: Arc<dyn MetadataClient>,
    /// The cached root state.
    pub(crate) view: Arc<View>,
    pub(crate) path: Arc<DataPath>,
    /// Wraps and unwraps the data keys of objects.
    pub(crate) kms: Kms,
    /// Resolves access keys to callers.
    pub(crate) identities: Arc<Identities>,
    /// The parsed configuration documents of buckets.
    pub(crate) configs: Arc<ConfigCache>,
    /// The clients of tiers, remote buckets and webhooks.
    pub(crate) remotes: Arc<Remotes>,
    /// The memory budget of uploads to tiers, and the bucket descriptions that they have seen.
    pub(crate) transfers: Arc<Transfers>,
    /// The limits and shares of tenants.
    pub(crate) qos: Arc<Qos>,
    /// The access time updates in flight.
    pub(crate) accesses: Arc<AccessRecorder>,
    /// The usage under each quota.
    pub(crate) quotas: Arc<Enforcer>,
    /// The resources of S3 Select queries.
    pub(crate) selects: Arc<Selects>,
}

impl Backend {
    /// Refreshes and returns the root state.
    pub(crate) async fn root(&self) -> S3Result<Arc<RootView>> {
        self.view.refresh().await.map_err(errors::metadata)
    }

    async fn refreshed(&self, name: &str) -> S3Result<Bucket> {
        let root = self.root().await?;
        root.buckets
            .get(name)
            .cloned()
            .ok_or_else(errors::no_such_bucket)
    }

    /// Whether the cluster's level allows documents, extensions and amendments.
    pub(crate) fn is_level_2(&self) -> bool {
        Level::new(self.view.root().level) >= Level::SECOND
    }

    /// Rejects a feature that older releases could not read. `feature` starts the message.
    ///
    /// # Errors
    /// `NotImplemented` while the cluster is at level 1.
    pub(crate) fn require_level_2(&self, feature: &'static str) -> S3Result<()> {
        if self.is_level_2() {
            return Ok(());
        }
        let text = format!(
            "{feature} requires cluster level 2. Upgrade all processes, then run \
             `enfilade upgrade finish`"
        );
        Err(errors::error(S3ErrorCode::NotImplemented, text))
    }

    /// Rejects writes while the cluster recovers from a restore (PROTOCOLS 9). No volume would
    /// accept them, but the data path would only find that out after a timeout.
    ///
    /// # Errors
    /// 503 during recovery.
    pub(crate) fn check_writable(&self) -> S3Result<()> {
        match self.view.root().is_recovering() {
            true => Err(errors::recovering()),
            false => Ok(()),
        }
    }

    /// Proposes a command for a key under `request`, which is the blob's ID if the command
    /// references a blob (PROTOCOLS 2). A refusal for changed bucket settings is final for that ID,
    /// so the command is retried under a new one unless the bucket was replaced.
    ///
    /// # Errors
    /// See [`errors::refusal`]; 503 when the outcome is unknown.
    pub(crate) async fn commit(
        &self,
        bucket: &Bucket,
        key: &str,
        request: RequestId,
        op: KeyOp,
    ) -> S3Result<KeyReply> {
        let outcome = self.propose(bucket, key, request, op).await?;
        outcome.map_err(errors::refusal)
    }

    /// Like [`Self::commit`], for a command that adds data of the given logical size.
    ///
    /// # Errors
    /// Also `QuotaExceeded`.
    pub(crate) async fn commit_addition(
        &self,
        (bucket, key): (&Bucket, &str),
        request: RequestId,
        op: KeyOp,
        added: (Addition, u64),
    ) -> S3Result<KeyReply> {
        let outcome = self.propose_adding(bucket, key, request, op, Some(added));
        outcome.await?.map_err(errors::refusal)
    }

    /// Like [`Self::commit`], but leaves the state machine's refusal to the caller.
    pub(crate) async fn propose(
        &self,
        bucket: &Bucket,
        key: &str,
        request: RequestId,
        op: KeyOp,
    ) -> S3Result<Result<KeyReply, Refusal>> {
        self.propose_adding(bucket, key, request, op, None).await
    }

    /// Each attempt is admitted on its own: the versioning mode decides what a write replaces.
    async fn propose_adding(
        &self,
        bucket: &Bucket,
        key: &str,
        mut request: RequestId,
        op: KeyOp,
        added: Option<(Addition, u64)>,
    ) -> S3Result<Result<KeyReply, Refusal>> {
        let mut bucket = Cow::Borrowed(bucket);
        for _ in 0..REVISIONS_MAX {
            let command = WriteRequest {
                request,
                bucket: bucket.id,
                revision: bucket.revision,
                key: key.to_owned(),
                op: op.clone(),
            };
            let outcome = match added {
                Some(added) => quota::write(self, &bucket, added, command).await,
                None => self.metadata.write(command).await.map_err(errors::metadata),
            };
            let refusal = match outcome? {
                Ok(reply) => return Ok(Ok(reply)),
                Err(refusal) => refusal,
            };
            let (Refusal::StaleRevision(_) | Refusal::BucketFenced) = refusal else {
                return Ok(Err(refusal));
            };
            let now = self.refreshed(&bucket.name).await?;
            if now.id != bucket.id {
                // The bucket was deleted and recreated, and the blob's owner is a key of the old
                // one.
                return Err(errors::unavailable(
                    "The bucket was deleted and recreated during the request. Retry the request",
                ));
            }
            if now.deleting {
                return Err(errors::unavailable("The bucket is being deleted"));
            }
            bucket = Cow::Owned(now);
            request = self.request();
        }
        Err(errors::unavailable(
            "The bucket's settings changed repeatedly during the request. Retry the request",
        ))
    }

    /// Changes a version in place and returns its record as it was before. `change` decides from
    /// the record, and is called again if another request changed the version first.
    ///
    /// # Errors
    /// As [`Self::found`] and [`Self::commit`], and those of `change`.
    pub(crate) async fn amend(
        &self,
        context: &RequestContext,
        key: &str,
        version: Option<&str>,
        change: impl Fn(&ObjectRecord) -> S3Result<Amendment> + Send + Sync,
    ) -> S3Result<ObjectRecord> {
        let bucket = context.bucket()?;
        let at = ObjectKey::new(bucket.id, key);
        for _ in 0..AMENDMENTS_MAX {
            let record = self.found(&at, version, context.operation).await?.record;
            let change = replica::dated(self, context, key, &record, change(&record)?)?;
            self.require_level_2("Changing a stored object")?;
            let op = KeyOp::Amend {
                stamp: record.stamp,
                revision: record.revision(),
                at_ms: self.env.clock.wall_ms(),
                change: change.clone(),
            };
            let op = publish(self, context, key, Effect::Amend(&record, &change), op)?;
            match self.propose(bucket, key, self.request(), op).await? {
                Ok(_) => return Ok(record),
                Err(Refusal::StaleVersion) => {}
                Err(refusal) => return Err(errors::refusal(refusal)),
            }
        }
        Err(contended())
    }

    /// Looks up the current object of a key, or the given version. Its inline data is included only
    /// if the operation reads data.
    ///
    /// # Errors
    /// `NoSuchKey`, also behind a delete marker; `NoSuchVersion` for a missing version;
    /// `MethodNotAllowed` for a version that is a delete marker.
    pub(crate) async fn found(
        &self,
        at: &ObjectKey,
        version: Option<&str>,
        operation: &Operation,
    ) -> S3Result<FetchedObject> {
        let version = version.map(version_of).transpose()?;
        let found = if operation.reads_data() {
            self.metadata.object(at, version).await
        } else {
            let (record, inline) = (self.metadata.record(at, version).await, Bytes::new());
            record.map(|record| record.map(|record| FetchedObject { record, inline }))
        };
        match found.map_err(errors::metadata)? {
            Some(found) if found.record.kind == VersionKind::Object => Ok(found),
            Some(marker) => Err(is_marker(self, at, &marker.record, version.is_some())),
            None if version.is_some() => Err(no_such_version()),
            None => Err(absent_key()),
        }
    }

    /// A new request ID, for a command that references no blob.
    pub(crate) fn request(&self) -> RequestId {
        RequestId::new(self.env.random.next_u128())
    }
}

/// The error after [`AMENDMENTS_MAX`] attempts.
pub(crate) fn contended() -> s3s::S3Error {
    errors::slow_down("The object changed repeatedly during the request. Retry the request")
}

/// Parses an S3 version ID.
///
/// # Errors
/// `NoSuchVersion` when it is malformed.
pub(crate) fn version_of(text: &str) -> S3Result<VersionId> {
    if text == NULL {
        return Ok(VersionId::Null);
    }
    let stamp = text.parse::<Stamp>().map_err(|_| no_such_version())?;
    Ok(VersionId::Stamp(stamp))
}

/// The version ID that a read returns; `None` if versioning was never enabled.
pub(crate) fn response_version_id(bucket: &Bucket, record: &ObjectRecord) -> Option<String> {
    let kept = bucket.versioning != Versioning::Off || !record.null_version;
    kept.then(|| version_text(record.null_version, record.stamp))
}

/// The error for reading a delete marker: 404 by key, 405 by version ID.
fn is_marker(
    backend: &Backend,
    at: &ObjectKey,
    record: &ObjectRecord,
    named: bool,
) -> s3s::S3Error {
    let mut error = match named {
        true => errors::error(
            S3ErrorCode::MethodNotAllowed,
            "The specified version is a delete marker",
        ),
        false => errors::no_such_key(),
    };
    let mut headers = marker_headers("true");
    let version = version_text(record.null_version, record.stamp);
    if let Ok(version) = http::HeaderValue::try_from(version) {
        headers.insert("x-amz-version-id", version);
    }
    replica::add_headers(record, &mut headers);
    replica::add_original(backend, at.bucket, record, &mut headers);
    error.set_headers(headers);
    error
}

/// The error for reading a key without any version. As in Ceph, it says that no marker exists.
fn absent_key() -> s3s::S3Error {
    let mut error = errors::no_such_key();
    error.set_headers(marker_headers("false"));
    error
}

/// The headers of an error. They replace those that s3s would send.
fn marker_headers(is_marker: &'static str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let xml = http::HeaderValue::from_static("application/xml");
    headers.insert(http::header::CONTENT_TYPE, xml);
    let is_marker = http::HeaderValue::from_static(is_marker);
    headers.insert("x-amz-delete-marker", is_marker);
    headers
}

fn no_such_version() -> s3s::S3Error {
    errors::error(
        S3ErrorCode::NoSuchVersion,
        "The specified version does not exist",
    )
}

/// Validates an object key.
///
/// # Errors
/// `KeyTooLongError`; `UserKeyMustBeSpecified` when it is empty.
pub(crate) fn checked_key(key: &str) -> S3Result<()> {
    if key.is_empty() {
        let text = "The key must not be empty";
        return Err(errors::error(S3ErrorCode::UserKeyMustBeSpecified, text));
    }
    if key.len() > KEY_LEN_MAX {
        return Err(errors::key_too_long());
    }
    Ok(())
}
