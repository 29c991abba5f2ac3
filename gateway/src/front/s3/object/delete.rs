//! `DeleteObject` and `DeleteObjects`.

use std::time::Duration;

use enfilade_meta::api::command::{Conditions, ETags, KeyOp, KeyReply, Versioning};
use enfilade_meta::api::extension::Extension;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::root::Bucket;
use futures::{StreamExt, stream};
use s3s::dto::{
    self, DeleteObjectInput, DeleteObjectOutput, DeleteObjectsInput, DeleteObjectsOutput,
    DeletedObject, ObjectIdentifier,
};
use s3s::{S3Error, S3ErrorCode, S3Response, S3Result};

use super::conditions::Preconditions;
use crate::front::auth::Action;
use crate::front::request::RequestContext;
use crate::front::s3::backend::{checked_key, version_of};
use crate::front::s3::{Backend, document, errors, lock, replica};
use crate::store::text::version_text;
use crate::store::{Change, replication};

/// The most objects of one multi-delete, as in S3.
const OBJECTS_MAX: usize = 1000;

/// After this long, a multi-delete starts no more deletes and the client must retry the remaining
/// keys. Waiting for each key of a stuck partition would block other requests for minutes.
const TIME_MAX: Duration = Duration::from_secs(20);

/// The result of one delete: the version ID of the delete marker created or removed, if any.
struct DeleteOutcome {
    marker: Option<String>,
}

pub(crate) async fn one(
    backend: &Backend,
    context: &RequestContext,
    input: DeleteObjectInput,
) -> S3Result<S3Response<DeleteObjectOutput>> {
    let headers = &context.extras.headers;
    let bucket = context.bucket()?;
    let (at, version) = (ObjectKey::new(bucket.id, &input.key), input.version_id);
    let named = version.as_deref().map(version_of).transpose()?;
    let conditions = Preconditions::of(headers)
        .on_write(backend, &at, named)
        .await?;
    let deleted = delete(backend, context, &input.key, version.as_deref(), conditions).await?;
    Ok(S3Response::new(DeleteObjectOutput {
        delete_marker: deleted.marker.as_ref().map(|_| true),
        version_id: deleted.marker.or(version),
        ..DeleteObjectOutput::default()
    }))
}

async fn delete(
    backend: &Backend,
    context: &RequestContext,
    key: &str,
    version: Option<&str>,
    mut conditions: Conditions,
) -> S3Result<DeleteOutcome> {
    checked_key(key)?;
    let bucket = context.bucket()?;
    let named = version.map(version_of).transpose()?;
    let modified_ms = backend.env.clock.wall_ms();
    let bypasses = match version {
        Some(version) => lock::delete_bypasses_governance(backend, context, key, version).await?,
        None => false,
    };
    let origin = replica::of_request(backend, context, key, "s3:ReplicateDelete")?;
    let deletion = replication::deletion(backend, (bucket, key), named, origin.as_ref()).await?;
    let origin = origin.filter(|_| named.is_none());
    if let Some(origin) = &origin {
        let at = ObjectKey::new(bucket.id, key);
        conditions = replica::admit(backend, context, &at, origin, &conditions).await?;
    }
    let mut op = match named {
        Some(version) if bypasses => KeyOp::DeleteBypassingGovernance {
            version,
            conditions,
            modified_ms,
        },
        version => KeyOp::Delete {
            version,
            conditions,
            modified_ms,
        },
    };
    if let Some(origin) = origin {
        op = op.with([Extension::Replica(origin)].into_iter().collect());
    }
    let mut bypassed = None;
    if bypasses {
        let at = ObjectKey::new(bucket.id, key);
        bypassed = (backend.metadata.record(&at, named).await).map_err(errors::metadata)?;
    }
    let change = Change::Deleted {
        is_named: named.is_some(),
        deletion: &deletion,
        bypassed: bypassed.as_ref(),
    };
    match backend
        .apply(context.write(bucket, key, op, change))
        .await?
    {
        KeyReply::Deleted { marker, .. } => Ok(DeleteOutcome {
            marker: marker.map(|stamp| match version {
                Some(version) => version.to_owned(),
                None => version_text(bucket.versioning == Versioning::Suspended, stamp),
            }),
        }),
        other => Err(errors::internal(
            "unexpected metadata response to a delete",
            format!("{other:?}"),
        )),
    }
}

pub(crate) async fn many(
    backend: &Backend,
    context: &RequestContext,
    input: DeleteObjectsInput,
) -> S3Result<S3Response<DeleteObjectsOutput>> {
    let objects = input.delete.objects;
    if objects.is_empty() || objects.len() > OBJECTS_MAX {
        let text = format!("A DeleteObjects request must list 1 to {OBJECTS_MAX} objects");
        return Err(errors::error(S3ErrorCode::MalformedXML, text));
    }
    let bucket = context.bucket()?;
    let clock = &backend.env.clock;
    let began = clock.now();
    let outcomes: Vec<_> = stream::iter(objects)
        .map(|object| async move {
            // A denied key waits for nothing, and its policy may be costly.
            tokio::task::coop::consume_budget().await;
            let version = object.version_id.as_deref();
            let note_outcome = context.trail.deleting(&object.key, version);
            let outcome = match clock.now().saturating_sub(began) < TIME_MAX {
                true => delete_named(backend, context, bucket, &object).await,
                false => Err(errors::slow_down(
                    "The request timed out before this key was deleted. Retry it",
                )),
            };
            note_outcome(outcome.as_ref().err().map(|error| error.code().as_str()));
            (object, outcome)
        })
        .buffered(backend.settings.deletes_in_flight)
        .collect()
        .await;
    let quiet = input.delete.quiet.unwrap_or(false);
    let mut output = DeleteObjectsOutput::default();
    for (object, outcome) in outcomes {
        match outcome {
            Ok(_) if quiet => {}
            Ok(deleted) => {
                output
                    .deleted
                    .get_or_insert_default()
                    .push(to_dto(object, deleted));
            }
            Err(error) => output
                .errors
                .get_or_insert_default()
                .push(error_dto(object, &error)),
        }
    }
    document::respond(output)
}

async fn delete_named(
    backend: &Backend,
    context: &RequestContext,
    bucket: &Bucket,
    object: &ObjectIdentifier,
) -> S3Result<DeleteOutcome> {
    let (key, version) = (object.key.as_str(), object.version_id.as_deref());
    let action = context.operation.action.name(version);
    context.authorize(backend, action, bucket, Some(key), version, None)?;
    if object.last_modified_time.is_some() || object.size.is_some() {
        return Err(errors::not_implemented(
            "a delete conditional on modification time or size",
        ));
    }
    let conditions = Conditions {
        if_match: object.e_tag.as_ref().map(|etag| match etag.value() {
            "*" => ETags::Any,
            etag => ETags::These(vec![etag.to_owned()]),
        }),
        if_none_match: None,
    };
    if matches!(conditions.if_match, Some(ETags::These(_))) {
        // The outcome tells whether the object has a guessed content.
        let read = Action::GET_OBJECT.name(version);
        context.authorize(backend, read, bucket, Some(key), version, None)?;
    }
    delete(backend, context, key, version, conditions).await
}

fn to_dto(object: ObjectIdentifier, deleted: DeleteOutcome) -> DeletedObject {
    DeletedObject {
        delete_marker: deleted.marker.as_ref().map(|_| true),
        delete_marker_version_id: deleted.marker,
        key: Some(object.key),
        version_id: object.version_id,
    }
}

fn error_dto(object: ObjectIdentifier, error: &S3Error) -> dto::Error {
    dto::Error {
        code: Some(error.code().as_str().to_owned()),
        key: Some(object.key),
        message: error.message().map(str::to_owned),
        version_id: object.version_id,
    }
}
