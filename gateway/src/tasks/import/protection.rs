//! Carries the object locks and the encryption of a source over, and names what it cannot keep.
//!
//! Each function returns the most protection that it can give, and adds to `losses` what that
//! lacks. A loss names no object, so that equal ones are counted together.

use std::collections::BTreeSet;

use bytes::Bytes;
use enfilade_crypto::DataKey;
use enfilade_meta::api::document::OBJECT_LOCK;
use enfilade_meta::api::document::TypedDocument;
use enfilade_meta::api::extension::{Encryption, KeySource};
use enfilade_meta::api::record::Lock;
use enfilade_remote::RemoteError;
use enfilade_remote::RemoteFailure;
use enfilade_remote::s3::{Entry, S3Client};
use http::HeaderMap;

use crate::jobs::{JobError, TaskContext};
use crate::store::Store;
use crate::store::kms::KmsError;
use crate::store::rules::encryption::{DefaultEncryption, managed_source};
use crate::store::rules::lock::{self, enabled_document};

/// The configurations that the new bucket gets, as the kinds and bodies of its documents.
pub(super) type Defaults = Vec<(&'static str, Bytes)>;

/// The response to a request for a subresource.
enum Subresource {
    Present(Bytes),
    /// It is not set, or the server lacks the feature.
    Absent,
    Denied,
}

impl Subresource {
    /// `sign` tells a document that sets something from an empty one, and from the listing or the
    /// object with which some servers answer a query that they do not know.
    fn of(response: Result<Bytes, RemoteFailure>, sign: &str) -> Result<Self, JobError> {
        match response.map_err(RemoteError::from) {
            Ok(xml) if String::from_utf8_lossy(&xml).contains(sign) => Ok(Self::Present(xml)),
            Err(RemoteError::Denied(_)) => Ok(Self::Denied),
            Err(error @ RemoteError::Unavailable(_)) => Err(error.into()),
            _ => Ok(Self::Absent),
        }
    }
}

/// Reads the source's object lock configuration and default encryption.
pub(super) async fn defaults(
    task: &TaskContext,
    client: &S3Client,
    is_versioned: bool,
    losses: &mut Vec<String>,
) -> Result<Defaults, JobError> {
    let mut documents = Defaults::new();
    // Object lock needs versioning.
    if is_versioned {
        let response = client.bucket_subresource("object-lock").await;
        match Subresource::of(response, "<ObjectLockEnabled>Enabled<")? {
            Subresource::Present(xml) => {
                let document = lock::imported_document(&xml).unwrap_or_else(|error| {
                    losses.push(format!("the default retention: {error}"));
                    enabled_document()
                });
                documents.push((OBJECT_LOCK, document));
            }
            Subresource::Denied => losses.push(
                "any object locks: the source denies s3:GetBucketObjectLockConfiguration".into(),
            ),
            Subresource::Absent => {}
        }
    }
    match Subresource::of(client.bucket_subresource("encryption").await, "<Rule>")? {
        Subresource::Present(xml) => {
            let document = default_encryption(task.store(), &xml, losses).await?;
            documents.push((DefaultEncryption::KIND, document));
        }
        // No stored version depends on it, and few credentials for reading have the permission.
        Subresource::Denied => task.progress(|progress| {
            progress.note(
                "the source denies s3:GetEncryptionConfiguration, so the bucket has no default \
                 encryption",
            );
        }),
        Subresource::Absent => {}
    }
    Ok(documents)
}

async fn default_encryption(
    store: &Store,
    xml: &[u8],
    losses: &mut Vec<String>,
) -> Result<Bytes, JobError> {
    let mut config = DefaultEncryption::from_xml(xml).map_err(|error| error.message);
    if let Some(source) = config.as_ref().ok().and_then(DefaultEncryption::source) {
        config = new_key(store, source).await?.and(config);
    }
    let config = config.unwrap_or_else(|cause| {
        losses.push(format!("the key of the default encryption: {cause}"));
        DefaultEncryption::with_cluster_key()
    });
    Ok(config.to_xml())
}

/// The encryption of a version with these headers, under a new data key. If the source's key does
/// not exist here, the cluster's own key stands in.
pub(super) async fn encryption(
    store: &Store,
    headers: &HeaderMap,
    losses: &mut Vec<String>,
) -> Result<Option<Encryption>, JobError> {
    let Some(source) = managed_source(headers).transpose() else {
        return Ok(None);
    };
    let wanted = match source {
        Ok(source) => new_key(store, source).await?,
        Err(error) => Err(error.message),
    };
    let encryption = match wanted {
        Ok(encryption) => encryption,
        Err(cause) => {
            losses.push(format!("the encryption key: {cause}"));
            let own = new_key(store, KeySource::Cluster).await?;
            own.map_err(JobError::Retry)?
        }
    };
    Ok(Some(encryption))
}

/// Generates and wraps a data key. The inner error is that `source` does not exist.
async fn new_key(store: &Store, source: KeySource) -> Result<Result<Encryption, String>, JobError> {
    let (documents, key) = (store.view.documents(), DataKey::generate());
    match Box::pin(store.kms.wrap(&documents, &source, &key)).await {
        Ok(wrapped_key) => Ok(Ok(Encryption {
            source,
            wrapped_key,
        })),
        Err(error @ KmsError::NoSuchKey(_)) => Ok(Err(error.to_string())),
        Err(error) => Err(JobError::Retry(format!("cannot wrap a data key: {error}"))),
    }
}

/// The lock of a version with these headers. `has_lock` tells whether the new bucket has object
/// lock, without which no client could see or lift one.
pub(super) async fn lock(
    (client, has_lock): (&S3Client, bool),
    entry: &Entry,
    headers: &HeaderMap,
    losses: &mut Vec<String>,
) -> Result<Lock, JobError> {
    let lock = lock::of_response(headers).unwrap_or_else(|error| {
        losses.push(format!("the object lock: {error}"));
        Lock::default()
    });
    let is_held = note_unknown_locks(headers, losses);
    if !has_lock {
        if lock != Lock::default() {
            losses.push("the object lock: the source shows no object lock configuration".into());
        }
        return Ok(Lock::default());
    }
    // S3 silently omits the headers that the credentials may not see.
    let parts = [
        (
            "retention",
            "<Mode>",
            lock.retain_until.is_some(),
            "Retention",
        ),
        ("legal-hold", ">ON<", lock.legal_hold, "LegalHold"),
    ];
    for (name, sign, is_known, action) in parts {
        if is_known {
            continue;
        }
        let response = client.subresource(&entry.key, entry.version.as_deref(), name);
        match Subresource::of(response.await, sign)? {
            Subresource::Absent => {}
            Subresource::Denied => losses.push(format!(
                "any object lock: the source denies s3:GetObject{action}"
            )),
            Subresource::Present(_) => losses.push(format!(
                "the object lock: the source omits the {name} from its headers"
            )),
        }
    }
    Ok(Lock {
        legal_hold: lock.legal_hold || is_held,
        ..lock
    })
}

/// Names the protections in the headers that no lock here can express, and returns whether there
/// are any. Their end is unknown, so a legal hold stands in for them.
fn note_unknown_locks(headers: &HeaderMap, losses: &mut Vec<String>) -> bool {
    const EVENT_HOLD: &str = "x-amz-object-lock-event-hold";
    // The release of an event hold has fixed the date of the retention.
    let is_released = headers.get(EVENT_HOLD).is_some_and(|hold| hold == "OFF");
    let known = [lock::MODE, lock::RETAIN_UNTIL, lock::LEGAL_HOLD];
    let mut unknown = BTreeSet::new();
    for (name, value) in headers {
        let name = name.as_str();
        if !name.starts_with("x-amz-object-lock-") || known.contains(&name) || value.is_empty() {
            continue;
        }
        if !name.starts_with(EVENT_HOLD) {
            unknown.insert(format!("the protection {name}"));
        } else if !is_released {
            unknown.insert("the event hold".to_owned());
        }
    }
    let loss = |name| format!("{name}: it is not supported, so only a legal hold can stand in");
    losses.extend(unknown.iter().map(loss));
    !unknown.is_empty()
}
