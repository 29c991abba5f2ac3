//! The storage class in requests and responses.

use enfilade_meta::api::class::{CLASS_KIND, STANDARD};
use enfilade_meta::api::extension::OwnedBy;
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::{RemoteId, Restore};
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::work::ClassAndRestore;
use http::{HeaderMap, HeaderValue};
use s3s::dto::RestoreStatus;
use s3s::{S3ErrorCode, S3Result};

use super::conditions::timestamp;
use crate::front::s3::{Backend, errors};
use crate::store::StoreError;
use crate::store::class::{self, ClassError, Storage};
use crate::store::remotes::RemoteKind;
use crate::store::tier;

/// The header that names a class.
pub(crate) const HEADER: &str = "x-amz-storage-class";

/// The class that a request gives a new object.
///
/// # Errors
/// `InvalidStorageClass` unless the header names a class that takes writes; `NotImplemented`
/// instead, as in version 1, for an unknown name in a cluster that has added no class.
pub(crate) async fn of_request(
    backend: &Backend,
    bucket: &Bucket,
    headers: &HeaderMap,
) -> S3Result<Storage> {
    let requested = headers.get(HEADER).filter(|value| !value.is_empty());
    let requested = requested.map(|value| String::from_utf8_lossy(value.as_bytes()));
    let resolve = || class::resolve(backend, bucket, requested.as_deref());
    writable(backend, resolve).await
}

/// Runs `resolve`, and again with the latest view if it fails, because the class may be new.
///
/// # Errors
/// As [`of_request`].
pub(crate) async fn writable(
    backend: &Backend,
    resolve: impl Fn() -> Result<Storage, ClassError> + Send + Sync,
) -> S3Result<Storage> {
    if let Ok(storage) = resolve() {
        return Ok(storage);
    }
    backend.root().await?;
    resolve().map_err(|cause| {
        if let ClassError::Unreadable(error) = cause {
            return StoreError::from(error).into();
        }
        if matches!(cause, ClassError::Unknown(_)) && !has_classes(backend) {
            let text = "This cluster has no storage class other than STANDARD. An administrator \
                        adds classes with `enfilade class add`";
            return errors::error(S3ErrorCode::NotImplemented, text);
        }
        let text = format!("The object cannot be stored: {cause}");
        errors::error(S3ErrorCode::InvalidStorageClass, text)
    })
}

/// Whether any class was ever added or changed.
fn has_classes(backend: &Backend) -> bool {
    let documents = backend.view.documents();
    documents.of_kind(CLASS_KIND).next().is_some()
}

/// The class of a version: the tier that it was migrated to, or else the class of its local data.
pub(super) fn name_of(backend: &Backend, record: &ObjectRecord) -> String {
    let local = record.extensions().class_name();
    name(backend, record.residency().class, local)
}

fn name(backend: &Backend, tier: Option<RemoteId>, local: &str) -> String {
    tier.map_or_else(|| local.to_owned(), |id| tier::class_of(backend, id))
}

/// Adds `x-amz-storage-class`. As in S3, it is omitted for `STANDARD`.
pub(super) fn add_headers(backend: &Backend, record: &ObjectRecord, headers: &mut HeaderMap) {
    if record.residency().class.is_none() && record.extensions().class_name() == STANDARD {
        return;
    }
    if let Ok(value) = HeaderValue::try_from(name_of(backend, record)) {
        headers.insert(HEADER, value);
    }
}

/// The storage class and restore status of a listed version or upload.
pub(crate) struct ListedClass {
    pub(crate) name: String,
    pub(crate) restore: Option<RestoreStatus>,
}

/// The classes of listed versions or uploads, in order. In a cluster without tiers and classes,
/// this takes no request.
pub(crate) async fn listed_classes(
    backend: &Backend,
    bucket: &Bucket,
    entries: Vec<(&str, OwnedBy)>,
) -> S3Result<Vec<ListedClass>> {
    let has_tiers = (backend.remotes.all().iter()).any(|it| it.kind == RemoteKind::Tier);
    let classes = if has_tiers || has_classes(backend) {
        let entries = entries.into_iter().map(|(key, of)| (key.to_owned(), of));
        let classes = backend
            .metadata
            .work()
            .classes(bucket.id, entries.collect());
        classes.await.map_err(errors::metadata)?
    } else {
        vec![ClassAndRestore::default(); entries.len()]
    };
    let listed = |found: ClassAndRestore| ListedClass {
        name: name(
            backend,
            found.tier,
            found.local.as_deref().unwrap_or(STANDARD),
        ),
        restore: found.restore.map(|restore| RestoreStatus {
            is_restore_in_progress: Some(matches!(restore, Restore::Requested { .. })),
            restore_expiry_date: match restore {
                Restore::Until(end_ms) => Some(timestamp(end_ms)),
                Restore::Requested { .. } => None,
            },
        }),
    };
    Ok(classes.into_iter().map(listed).collect())
}
