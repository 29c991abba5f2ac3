//! Steps shared by all handlers: looking up an object and proposing a command.

use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use enfilade_meta::api::command::{KeyOp, KeyReply, Refusal, Versioning};
use enfilade_meta::api::extension::Amendment;
use enfilade_meta::api::key::{KEY_LEN_MAX, ObjectKey};
use enfilade_meta::api::query::FetchedObject;
use enfilade_meta::api::record::{ObjectRecord, VersionId, VersionKind};
use enfilade_meta::api::root::{Bucket, RootView};
use enfilade_placement::Stamp;
use http::HeaderMap;
use s3s::{S3ErrorCode, S3Result};

use crate::front::request::{IgnoredHeader, Operation, RequestContext};
use crate::front::response::ResponseMemory;
use crate::front::s3::{S3Settings, errors, replica};
use crate::front::search::Lookaheads;
use crate::front::select::Selects;
use crate::front::throttle::Throttle;
use crate::store::replication::is_passive;
use crate::store::text::{NULL, version_text};
use crate::store::{AMENDMENTS_MAX, Actor, Change, Origin, Store, Write};
use crate::tasks::tiering::rules::AccessRecorder;

/// The store, with the state that only S3 handlers use. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Backend {
    /// Failed authentications.
    pub(crate) throttle: Arc<Throttle>,
    pub(crate) store: Store,
    pub(crate) settings: Arc<S3Settings>,
    pub(crate) ignored_headers: Arc<ArcSwap<Vec<IgnoredHeader>>>,
    /// The access time updates in flight.
    pub(crate) accesses: Arc<AccessRecorder>,
    /// The resources of S3 Select queries.
    pub(crate) selects: Arc<Selects>,
    /// The memory of listings and other buffered responses.
    pub(crate) responses: Arc<ResponseMemory>,
    /// The progress of searches between their pages.
    pub(crate) lookaheads: Arc<Lookaheads>,
}

impl std::ops::Deref for Backend {
    type Target = Store;

    fn deref(&self) -> &Store {
        &self.store
    }
}

impl RequestContext {
    /// A command on behalf of the request's caller.
    pub(crate) fn write<'a>(
        &'a self,
        bucket: &'a Bucket,
        key: &'a str,
        op: KeyOp,
        change: Change<'a>,
    ) -> Write<'a> {
        Write {
            origin: Origin::Client(self.actor()),
            change,
            ..self.upload_write(bucket, key, op)
        }
    }

    /// A command that changes only a multipart upload, to which no rule of the bucket reacts.
    pub(crate) fn upload_write<'a>(
        &'a self,
        bucket: &'a Bucket,
        key: &'a str,
        op: KeyOp,
    ) -> Write<'a> {
        Write {
            waiter: Some(&self.extras.waiter),
            ..Write::new(bucket, key, op, Change::Internal)
        }
    }

    fn actor(&self) -> Actor<'_> {
        let principal = self.caller().map_or("Anonymous", |caller| caller.arn());
        Actor {
            principal,
            address: self.peer,
            request_id: self.trail.note(|record| record.request_id),
        }
    }
}

impl Backend {
    /// Refreshes and returns the root state.
    pub(crate) async fn root(&self) -> S3Result<Arc<RootView>> {
        self.view.refresh().await.map_err(errors::metadata)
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

    /// As [`Store::commit`], for a handler to which every refusal is final.
    ///
    /// # Errors
    /// See [`errors::refusal`]; 503 when the outcome is unknown.
    pub(crate) async fn apply(&self, write: Write<'_>) -> S3Result<KeyReply> {
        self.commit(write).await?.map_err(errors::refusal)
    }

    /// Changes a version in place and returns its record as it was before. `change` decides from
    /// the record, and is called again if another request changed the version first.
    ///
    /// # Errors
    /// As [`Self::found`] and [`Self::apply`], and those of `change`.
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
            let op = self.amendment(&record, change.clone());
            let change = match context.operation.method {
                "DELETE" => Change::Untagged(&record, &change),
                _ => Change::Amended(&record, &change),
            };
            let mut write = context.write(bucket, key, op, change);
            // Elsewhere the origin decides nothing, and needs no permission.
            if self.is_configured(bucket)
                && !is_passive(&record)
                && replica::of_request(self, context, key, "s3:ReplicateTags")?.is_some()
            {
                write.origin = Origin::Site(context.actor());
            }
            match self.commit(write).await? {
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
