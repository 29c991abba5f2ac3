//! The handlers of a bucket's replication configuration. See [`crate::tasks::replication`].

use enfilade_meta::api::document::DocumentKey;
use enfilade_meta::api::document::TypedDocument;
use http::StatusCode;
use s3s::dto::{
    DeleteBucketReplicationInput, DeleteBucketReplicationOutput, GetBucketReplicationInput,
    GetBucketReplicationOutput, PutBucketReplicationInput, PutBucketReplicationOutput,
};
use s3s::{S3Response, S3Result};

use crate::front::request::RequestContext;
use crate::front::s3::{Backend, Document, errors};
use crate::jobs::{self, JobSpec};
use crate::store::remotes::RemoteKind;
use crate::store::rules::replication::Rules;

pub(crate) async fn get(
    backend: &Backend,
    context: &RequestContext,
    _input: GetBucketReplicationInput,
) -> S3Result<S3Response<GetBucketReplicationOutput>> {
    let key = DocumentKey::bucket(context.bucket()?.id, Rules::KIND);
    backend.root().await?;
    let documents = backend.view.documents();
    let stored = documents.get(&key).ok_or_else(|| {
        let text = "The bucket has no replication configuration";
        errors::custom(
            "ReplicationConfigurationNotFoundError",
            StatusCode::NOT_FOUND,
            text,
        )
    })?;
    Ok(Document(stored.body.clone()).replacing(Default::default()))
}

pub(crate) async fn put(
    backend: &Backend,
    context: &RequestContext,
    _input: PutBucketReplicationInput,
) -> S3Result<S3Response<PutBucketReplicationOutput>> {
    let (bucket, body) = (context.bucket()?, &context.extras.body);
    let rules = Rules::of_xml(body)?;
    backend.root().await?;
    let stored = backend.config::<Rules>(bucket).ok().flatten();
    for rule in &rules.0 {
        let mut old = stored.iter().flat_map(|stored| &stored.0);
        if !old.any(|old| old.includes(rule)) {
            context.authorize_remote(backend, &rule.remote)?;
        }
    }
    (backend.require_remotes(RemoteKind::Bucket, &rules.remotes())).await?;
    backend
        .put_config(context, Rules::KIND, body.clone())
        .await?;
    if rules
        .0
        .iter()
        .any(|rule| rule.enabled && rule.existing_objects)
    {
        let spec = JobSpec::Backfill {
            bucket: bucket.id,
            recheck: false,
            dry_run: false,
        };
        let submitted = jobs::submit(&*backend.metadata, &backend.env, spec).await;
        submitted.map_err(|cause| {
            errors::unavailable(format!(
                "The configuration was stored, but its backfill did not start: {cause}. Retry \
                 the request"
            ))
        })?;
    }
    Ok(S3Response::new(Default::default()))
}

pub(crate) async fn delete(
    backend: &Backend,
    context: &RequestContext,
    _input: DeleteBucketReplicationInput,
) -> S3Result<S3Response<DeleteBucketReplicationOutput>> {
    backend.delete_config(context, Rules::KIND).await?;
    Ok(S3Response::new(Default::default()))
}
