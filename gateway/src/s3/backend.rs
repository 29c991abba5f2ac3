//! Steps shared by all handlers: bucket lookup, receiving a body and proposing a command.

use std::sync::Arc;

use enfilade_cluster::api::MetadataClient;
use enfilade_cluster::api::command::{KeyOp, KeyReply, Refusal, Versioning, WriteRequest};
use enfilade_cluster::api::key::{KEY_LEN_MAX, ObjectKey};
use enfilade_cluster::api::query::FetchedObject;
use enfilade_cluster::api::record::{ChecksumAlgorithm, ObjectRecord, VersionId, VersionKind};
use enfilade_cluster::api::root::{Bucket, EtagKind, RootView};
use enfilade_cluster::env::Env;
use enfilade_placement::{RequestId, Stamp};
use enfilade_storage_node::api::Owner;
use http::HeaderMap;
use s3s::dto::{self, StreamingBlob};
use s3s::{S3ErrorCode, S3Result};

use crate::path::DataPath;
use crate::path::types::{WriteBody, Written};
use crate::s3::S3Settings;
use crate::s3::body::{CheckedBody, announced_len};
use crate::s3::checksum::{self, Claims};
use crate::s3::errors::{self, BodyErrorSlot};
use crate::view::View;

/// The longest body of one put or part, as in S3.
pub(crate) const BODY_LEN_MAX: u64 = 5 << 30;

/// The most attempts to propose a command while the bucket's settings keep changing.
const REVISIONS_MAX: usize = 5;

/// The settings and cluster clients that handlers use. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Backend {
    pub(crate) settings: Arc<S3Settings>,
    pub(crate) env: Env,
    pub(crate) metadata: Arc<dyn MetadataClient>,
    /// The cached root state.
    pub(crate) view: Arc<View>,
    pub(crate) path: Arc<DataPath>,
}

/// A request body to be written as a blob.
pub(crate) struct IncomingUpload<'a> {
    /// The key or part that the blob will belong to.
    pub(crate) owner: Owner,
    pub(crate) body: Option<StreamingBlob>,
    pub(crate) headers: &'a HeaderMap,
    /// The digests that the client declared.
    pub(crate) claims: &'a Claims,
    /// The checksum to compute.
    pub(crate) algorithm: Option<ChecksumAlgorithm>,
    /// SHA-256 of the body, when its signature is verified as the body is read.
    pub(crate) verified: Option<[u8; 32]>,
    /// The kind of ETag to compute.
    pub(crate) etag: EtagKind,
}

impl Backend {
    /// Looks up a bucket by name.
    ///
    /// # Errors
    /// `NoSuchBucket`; `AccessDenied` when the client expects another owner; 503 when the cluster
    /// view is stale.
    pub(crate) async fn bucket(&self, name: &str, expected: Option<&str>) -> S3Result<Bucket> {
        let root = self.view.wait_fresh().await.map_err(errors::stale_view)?;
        let bucket = match root.buckets.get(name) {
            Some(bucket) => bucket.clone(),
            // The bucket may be newer than the cached view.
            None => self.refreshed(name).await?,
        };
        match expected {
            Some(owner) if owner != bucket.owner => Err(errors::error(
                S3ErrorCode::AccessDenied,
                "The bucket is not owned by the expected owner",
            )),
            _ => Ok(bucket),
        }
    }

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

    /// Writes a body as one blob, which no record references yet.
    ///
    /// # Errors
    /// The S3 error for a body that is too long, too short, wrongly signed or too slow; 503 when
    /// the cluster cannot store it.
    pub(crate) async fn receive(&self, what: IncomingUpload<'_>) -> S3Result<Written> {
        self.check_writable()?;
        let len = announced_len(what.headers)?;
        if len > BODY_LEN_MAX {
            return Err(errors::too_large());
        }
        let fault = BodyErrorSlot::default();
        let body = CheckedBody::new(what.body, len, self.settings.body, &self.env, &fault);
        let body = body
            .open()
            .await
            .map_err(|error| fault.explain(error.into()))?;
        // The signature check computes the same digest.
        let known = what
            .verified
            .filter(|_| what.algorithm == Some(ChecksumAlgorithm::Sha256));
        let digest = match known {
            Some(_) => None,
            None => checksum::wanted(what.algorithm),
        };
        let body = WriteBody {
            owner: what.owner,
            body,
            len: Some(len),
            len_max: BODY_LEN_MAX,
            digest,
            md5: what.etag == EtagKind::Md5 || what.claims.md5.is_some(),
        };
        let written = self.path.write(body).await;
        let mut written = written.map_err(|error| fault.explain(error))?;
        if let Some(sha256) = known {
            written.digest = Some((ChecksumAlgorithm::Sha256, sha256.to_vec()));
        }
        Ok(written)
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
        let (mut revision, mut request) = (bucket.revision, request);
        for _ in 0..REVISIONS_MAX {
            let command = WriteRequest {
                request,
                bucket: bucket.id,
                revision,
                key: key.to_owned(),
                op: op.clone(),
            };
            let refusal = match self
                .metadata
                .write(command)
                .await
                .map_err(errors::metadata)?
            {
                Ok(reply) => return Ok(reply),
                Err(refusal) => refusal,
            };
            let (Refusal::StaleRevision(_) | Refusal::BucketFenced) = refusal else {
                return Err(errors::refusal(refusal));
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
            revision = now.revision;
            request = self.request();
        }
        Err(errors::unavailable(
            "The bucket's settings changed repeatedly during the request. Retry the request",
        ))
    }

    /// Looks up the current object of a key, or the given version.
    ///
    /// # Errors
    /// `NoSuchKey`, also behind a delete marker; `NoSuchVersion` for a missing version;
    /// `MethodNotAllowed` for a version that is a delete marker.
    pub(crate) async fn found(
        &self,
        at: &ObjectKey,
        version: Option<&str>,
    ) -> S3Result<FetchedObject> {
        let version = version.map(version_of).transpose()?;
        let found = self
            .metadata
            .object(at, version)
            .await
            .map_err(errors::metadata)?;
        match found {
            Some(found) if found.record.kind == VersionKind::Object => Ok(found),
            Some(marker) => Err(is_marker(&marker.record, version.is_some())),
            None if version.is_some() => Err(no_such_version()),
            None => Err(errors::no_such_key()),
        }
    }

    /// A new request ID, for a command that references no blob.
    pub(crate) fn request(&self) -> RequestId {
        RequestId::new(self.env.random.next_u128())
    }

    /// The `Owner` element of responses.
    pub(crate) fn owner(&self) -> dto::Owner {
        let id = Some(self.settings.access_key.clone());
        dto::Owner {
            display_name: id.clone(),
            id,
        }
    }
}

/// The S3 version id of what was written while versioning was not enabled.
pub(crate) const NULL: &str = "null";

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

/// The S3 version id of a version.
pub(crate) fn version_text(null: bool, stamp: Stamp) -> String {
    match null {
        true => NULL.to_owned(),
        false => stamp.to_string(),
    }
}

/// The version ID that a read returns; `None` if versioning was never enabled.
pub(crate) fn response_version_id(bucket: &Bucket, record: &ObjectRecord) -> Option<String> {
    let kept = bucket.versioning != Versioning::Off || !record.null_version;
    kept.then(|| version_text(record.null_version, record.stamp))
}

/// The error for reading a delete marker: 404 by key, 405 by version ID.
fn is_marker(record: &ObjectRecord, named: bool) -> s3s::S3Error {
    let mut error = match named {
        true => errors::error(
            S3ErrorCode::MethodNotAllowed,
            "The specified version is a delete marker",
        ),
        false => errors::no_such_key(),
    };
    let mut headers = HeaderMap::new();
    headers.insert(
        http::header::CONTENT_TYPE,
        http::HeaderValue::from_static("application/xml"),
    );
    headers.insert(
        "x-amz-delete-marker",
        http::HeaderValue::from_static("true"),
    );
    let version = version_text(record.null_version, record.stamp);
    if let Ok(version) = http::HeaderValue::try_from(version) {
        headers.insert("x-amz-version-id", version);
    }
    error.set_headers(headers);
    error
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
