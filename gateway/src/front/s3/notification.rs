//! The handlers of a bucket's notification configuration. See [`crate::tasks::notification`].

use enfilade_meta::api::document::DocumentKey;
use enfilade_meta::api::document::TypedDocument;
use s3s::dto::{
    GetBucketNotificationConfigurationInput, GetBucketNotificationConfigurationOutput,
    PutBucketNotificationConfigurationInput, PutBucketNotificationConfigurationOutput,
};
use s3s::{S3Response, S3Result};

use crate::front::request::RequestContext;
use crate::front::s3::{Backend, Document};
use crate::store::remotes::RemoteKind;
use crate::store::rules::notification::Subscriptions;

pub(crate) async fn get(
    backend: &Backend,
    context: &RequestContext,
    _input: GetBucketNotificationConfigurationInput,
) -> S3Result<S3Response<GetBucketNotificationConfigurationOutput>> {
    let key = DocumentKey::bucket(context.bucket()?.id, Subscriptions::KIND);
    backend.root().await?;
    Ok(match backend.view.documents().get(&key) {
        Some(stored) => Document(stored.body.clone()).replacing(Default::default()),
        None => S3Response::new(Default::default()),
    })
}

pub(crate) async fn put(
    backend: &Backend,
    context: &RequestContext,
    _input: PutBucketNotificationConfigurationInput,
) -> S3Result<S3Response<PutBucketNotificationConfigurationOutput>> {
    let (bucket, kind) = (context.bucket()?, Subscriptions::KIND);
    let body = Subscriptions::without_reads(&context.extras.body);
    let subscriptions = Subscriptions::of_xml(&body)?;
    let webhooks = subscriptions.webhooks();
    if !webhooks.is_empty() {
        backend.root().await?;
        let stored = backend.config::<Subscriptions>(bucket).ok().flatten();
        let subscribed = stored.as_ref().map(|stored| stored.webhooks());
        for name in &webhooks {
            if !subscribed.as_ref().is_some_and(|all| all.contains(name)) {
                context.authorize_remote(backend, name)?;
            }
        }
        (backend.require_remotes(RemoteKind::Webhook, &webhooks)).await?;
        backend.put_config(context, kind, body.into()).await?;
    } else {
        backend.delete_config(context, kind).await?;
    }
    Ok(S3Response::new(Default::default()))
}
