//! Attaches outbox messages to a client's write, so that both commit or neither does.

use enfilade_core::api::command::{KeyOp, Versioning};
use enfilade_core::api::extension::{Amendment, Extensions};
use enfilade_core::api::record::ObjectRecord;
use s3s::S3Result;

use crate::front::request::RequestContext;
use crate::front::s3::{Backend, replica};
use crate::store::replication::{Change, Deletion};
use crate::store::text::tags::Tags;
use crate::store::tier::lift::lifts;
use crate::store::{event, replication};
use crate::tasks::{extraction, reencode, tiering};

/// The effect of a client's request on a key.
#[derive(Clone, Copy)]
pub(crate) enum Effect<'a> {
    /// Writes an object with these tags and extensions.
    Create {
        tags: &'a Tags,
        extensions: &'a Extensions,
    },
    /// Deletes the key, or the version that the request names.
    Delete {
        is_named: bool,
        deletion: &'a Deletion,
    },
    /// Changes a version in place.
    Amend(&'a ObjectRecord, &'a Amendment),
}

/// Wraps `op` with the messages for replication, notifications, tiering rules, extraction and a
/// change of the bucket's class. For a bucket without any of these, `op` is unchanged.
///
/// # Errors
/// 500 when a configuration does not parse, because the write would not be replicated.
pub(crate) fn publish(
    backend: &Backend,
    context: &RequestContext,
    key: &str,
    effect: Effect<'_>,
    op: KeyOp,
) -> S3Result<KeyOp> {
    let bucket = context.bucket()?;
    let documents = backend.view.documents();
    // A bucket that has returned to the built-in class has no document about it.
    let has_class =
        matches!(effect, Effect::Create { extensions, .. } if extensions.class().is_some());
    if documents.of_bucket(bucket.id).next().is_none() && !has_class {
        return Ok(op);
    }
    let mut messages = Vec::new();
    let (event, change) = match effect {
        Effect::Create { tags, extensions } => {
            messages = tiering::rules::messages(backend, bucket, key);
            messages.extend(reencode::message(&documents, bucket.id, extensions));
            messages.extend(extraction::message(&documents, bucket.id, extensions));
            let is_replica = extensions.replica().is_some();
            let change = (!is_replica).then_some(Change::Object(tags));
            (Some(creation_event(context)), change)
        }
        Effect::Delete { is_named, deletion } => {
            let removal = deletion.removal.as_ref();
            let (event, change) = match (bucket.versioning, is_named) {
                (Versioning::Off, _) => ("ObjectRemoved:Delete", Change::KeyDeleted(removal)),
                (_, true) => ("ObjectRemoved:Delete", Change::VersionDeleted(removal)),
                (_, false) => ("ObjectRemoved:DeleteMarkerCreated", Change::Marker),
            };
            (Some(event), deletion.is_replicated.then_some(change))
        }
        Effect::Amend(record, amendment) => {
            let (event, change) = of_amendment(context, record, amendment);
            if matches!(change, Some(Change::Lock(_))) {
                messages = lifts(backend, record);
            }
            let is_original = record.extensions().replica().is_none();
            // Dates end any cycle, so the original passes tags on to its other destinations.
            let passes_on = is_original && matches!(amendment, Amendment::DatedTags { .. });
            // After a failback, a replica that a backfill has handled takes its source's place.
            let is_replica = (!is_original && record.residency().replication.is_empty())
                || (replica::of_request(backend, context, key, "s3:ReplicateTags")?.is_some()
                    && !passes_on);
            (event, change.filter(|_| !is_replica))
        }
    };
    if let Some(change) = change {
        messages.extend(replication::messages(backend, bucket, key, change)?);
    }
    if let Some(event) = event {
        let class = match effect {
            Effect::Create { extensions, .. } => Some(extensions.class_name()),
            _ => None,
        };
        messages.extend(event::messages_with_class(
            backend,
            bucket,
            key,
            event,
            Some(context),
            class,
        ));
    }
    Ok(op.publishing(messages))
}

fn creation_event(context: &RequestContext) -> &'static str {
    match context.operation.name {
        "PostObject" => "ObjectCreated:Post",
        "CopyObject" => "ObjectCreated:Copy",
        "CompleteMultipartUpload" => "ObjectCreated:CompleteMultipartUpload",
        _ => "ObjectCreated:Put",
    }
}

fn of_amendment<'a>(
    context: &RequestContext,
    record: &'a ObjectRecord,
    amendment: &'a Amendment,
) -> (Option<&'static str>, Option<Change<'a>>) {
    match amendment {
        Amendment::Tags(tags) | Amendment::DatedTags { tags, .. } => {
            let event = match context.operation.method {
                "DELETE" => "ObjectTagging:Delete",
                _ => "ObjectTagging:Put",
            };
            (Some(event), Some(Change::Tags(tags)))
        }
        Amendment::LegalHold(_) | Amendment::Retention { .. } => {
            (None, Some(Change::Lock(&record.attributes.tags)))
        }
        Amendment::Extension(_) => (Some("ObjectAcl:Put"), None),
        _ => (None, None),
    }
}
