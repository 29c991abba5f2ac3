//! `RestoreObject`.
//!
//! A migrated version can be read without a restore. A restore only brings back local data.

use enfilade_meta::api::command::Refusal;
use enfilade_meta::api::extension::Amendment;
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::Restore;
use http::{HeaderMap, HeaderValue, StatusCode};
use s3s::dto::{RestoreObjectInput, RestoreObjectOutput};
use s3s::{S3Error, S3ErrorCode, S3Response, S3Result};

use crate::front::request::RequestContext;
use crate::front::s3::backend::contended;
use crate::front::s3::{Backend, errors};
use crate::store::text::xml::Element;
use crate::store::{AMENDMENTS_MAX, Change};
use crate::tasks::tiering::Goal;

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
        let (status, restore) = if record.is_local() {
            let end = Goal::restore_end(backend, days);
            (StatusCode::OK, end.map(Restore::Until))
        } else {
            (StatusCode::ACCEPTED, Some(Restore::Requested { days }))
        };
        let change = Amendment::Restore(restore);
        let op = backend.amendment(&record, change.clone());
        let write = context.write(bucket, key, op, Change::Amended(&record, &change));
        match backend.commit(write).await? {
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

/// The days of a request; 0 if it has none, which asks for a permanent recall. The tier's settings
/// decide the speed of a provider's restore.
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

/// Adds `x-amz-restore` for a version whose restore is in progress or has not expired.
pub(super) fn add_headers(record: &ObjectRecord, headers: &mut HeaderMap) {
    let restore = record.residency().restore.map(|restore| match restore {
        Restore::Requested { .. } => "ongoing-request=\"true\"".to_owned(),
        Restore::Until(end_ms) => {
            let end = std::time::UNIX_EPOCH + std::time::Duration::from_millis(end_ms);
            let end = httpdate::fmt_http_date(end);
            format!("ongoing-request=\"false\", expiry-date=\"{end}\"")
        }
    });
    if let Some(Ok(value)) = restore.map(HeaderValue::try_from) {
        headers.insert("x-amz-restore", value);
    }
}
