//! `RestoreObject`, and the storage class of versions.
//!
//! A migrated version can be read without a restore. A restore only brings back local data.

use bytes::Bytes;
use enfilade_cluster::api::command::{KeyOp, Refusal};
use enfilade_cluster::api::extension::Amendment;
use enfilade_cluster::api::record::ObjectRecord;
use enfilade_cluster::api::residency::{RemoteId, Restore};
use enfilade_cluster::api::root::Bucket;
use enfilade_cluster::api::work::{ClassAndRestore, Message, Queue};
use enfilade_placement::Stamp;
use http::{HeaderMap, HeaderValue, StatusCode};
use s3s::dto::{RestoreObjectInput, RestoreObjectOutput, RestoreStatus, StorageClass};
use s3s::{S3Error, S3ErrorCode, S3Response, S3Result};

use super::conditions::timestamp;
use crate::notification;
use crate::remotes::RemoteKind;
use crate::request::RequestContext;
use crate::s3::backend::{AMENDMENTS_MAX, contended};
use crate::s3::document::Element;
use crate::s3::{Backend, errors};
use crate::tiering::{self, Goal};

/// The longest restore, in days.
const DAYS_MAX: u64 = 36_500;

pub(crate) async fn restore(
    backend: &Backend,
    context: &RequestContext,
    input: RestoreObjectInput,
) -> S3Result<S3Response<RestoreObjectOutput>> {
    let (bucket, action) = (context.bucket()?, context.operation.action);
    let (key, version) = (&input.key, input.version_id.as_deref());
    for _ in 0..AMENDMENTS_MAX {
        let found = context.readable(backend, action, bucket, key, version);
        let record = found.await?.record;
        let days = days_of_body(&context.extras.body)?;
        check_restorable(&record)?;
        let event = "ObjectRestore:Post";
        let mut messages = notification::messages(backend, bucket, key, event, Some(context));
        let (status, restore) = if record.is_local() {
            let end = Goal::restore_end(backend, days);
            (StatusCode::OK, end.map(Restore::Until))
        } else {
            messages.push(Message {
                queue: Queue::Recalls,
                body: Bytes::new(),
            });
            (StatusCode::ACCEPTED, Some(Restore::Requested { days }))
        };
        let op = KeyOp::Amend {
            stamp: record.stamp,
            revision: record.revision(),
            at_ms: backend.env.clock.wall_ms(),
            change: Amendment::Restore(restore),
        };
        let outcome = backend.propose(bucket, key, backend.request(), op.publishing(messages));
        match outcome.await? {
            Ok(_) => {
                let mut response = S3Response::new(RestoreObjectOutput::default());
                response.extensions.insert(status);
                return Ok(response);
            }
            Err(Refusal::StaleVersion) => {}
            Err(refusal) => return Err(errors::refusal(refusal)),
        }
    }
    Err(contended())
}

/// The days of a request; 0 if it has none, which asks for a permanent recall. All retrieval tiers
/// are equally fast.
fn days_of_body(body: &[u8]) -> S3Result<u32> {
    if body.is_empty() {
        return Ok(0);
    }
    let request = Element::parse(body, "RestoreRequest")?;
    if request.child("Type")?.is_some() || request.child("OutputLocation")?.is_some() {
        return Err(errors::not_implemented(
            "a restore with a query or an output location",
        ));
    }
    request.only(&["Days", "GlacierJobParameters", "Tier", "Description"])?;
    let days = request.optional("Days", |days| days.integer_in(1..=DAYS_MAX))?;
    Ok(days.map_or(0, |days| u32::try_from(days).expect("at most 36,500")))
}

fn check_restorable(record: &ObjectRecord) -> Result<(), S3Error> {
    let residency = record.residency();
    match (residency.class, residency.restore) {
        (None, _) => Err(errors::custom(
            "InvalidObjectState",
            StatusCode::FORBIDDEN,
            "Restore is not allowed for the object's current storage class: the object was not \
             migrated to a tier",
        )),
        (_, Some(Restore::Requested { .. })) => Err(errors::error(
            S3ErrorCode::RestoreAlreadyInProgress,
            "Object restore is already in progress",
        )),
        _ => Ok(()),
    }
}

/// The storage class of a version: the name of the tier that it was migrated to, or `STANDARD`.
pub(crate) fn class_name(backend: &Backend, class: Option<RemoteId>) -> String {
    let standard = || StorageClass::STANDARD.to_owned();
    class.map_or_else(standard, |tier| tiering::name_of(backend, tier))
}

/// Adds `x-amz-storage-class` and `x-amz-restore` for a migrated version.
pub(super) fn add_headers(backend: &Backend, record: &ObjectRecord, headers: &mut HeaderMap) {
    let residency = record.residency();
    let Some(tier) = residency.class else { return };
    let restore = residency.restore.map(|restore| match restore {
        Restore::Requested { .. } => "ongoing-request=\"true\"".to_owned(),
        Restore::Until(end_ms) => {
            let end = std::time::UNIX_EPOCH + std::time::Duration::from_millis(end_ms);
            let end = httpdate::fmt_http_date(end);
            format!("ongoing-request=\"false\", expiry-date=\"{end}\"")
        }
    });
    let class = Some(tiering::name_of(backend, tier));
    for (name, value) in [("x-amz-storage-class", class), ("x-amz-restore", restore)] {
        if let Some(Ok(value)) = value.map(HeaderValue::try_from) {
            headers.insert(name, value);
        }
    }
}

/// The storage class and restore status of a listed version.
pub(crate) struct ListedClass {
    pub(crate) name: String,
    pub(crate) restore: Option<RestoreStatus>,
}

/// The classes of listed versions, in order. Without a tier, this takes no request.
pub(crate) async fn listed_classes(
    backend: &Backend,
    bucket: &Bucket,
    versions: Vec<(&str, Stamp)>,
) -> S3Result<Vec<ListedClass>> {
    let remotes = backend.remotes.all();
    let classes = if remotes.iter().any(|it| it.kind == RemoteKind::Tier) {
        let versions = versions
            .into_iter()
            .map(|(key, stamp)| (key.to_owned(), stamp))
            .collect();
        let classes = backend.metadata.work().classes(bucket.id, versions);
        classes.await.map_err(errors::metadata)?
    } else {
        vec![(None, None); versions.len()]
    };
    let listed = |(class, restore): ClassAndRestore| ListedClass {
        name: class_name(backend, class),
        restore: restore.map(|restore| RestoreStatus {
            is_restore_in_progress: Some(matches!(restore, Restore::Requested { .. })),
            restore_expiry_date: match restore {
                Restore::Until(end_ms) => Some(timestamp(end_ms)),
                Restore::Requested { .. } => None,
            },
        }),
    };
    Ok(classes.into_iter().map(listed).collect())
}
