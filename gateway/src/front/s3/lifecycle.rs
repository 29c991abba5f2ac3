//! The S3 operations on lifecycle configurations.

#[cfg(test)]
mod tests;
mod write;

use std::time::{Duration, UNIX_EPOCH};

use enfilade_meta::api::document::TypedDocument;
use enfilade_meta::api::root::Bucket;
use http::{HeaderMap, StatusCode};
use s3s::dto::{
    DeleteBucketLifecycleInput, DeleteBucketLifecycleOutput, GetBucketLifecycleConfigurationInput,
    GetBucketLifecycleConfigurationOutput, PutBucketLifecycleConfigurationInput,
    PutBucketLifecycleConfigurationOutput, TransitionDefaultMinimumObjectSize,
};
use s3s::{S3ErrorCode, S3Response, S3Result};

use crate::front::request::{RequestContext, uri};
use crate::front::s3::{Backend, Document, errors};
use crate::store::rules::lifecycle::rule::DAY_MS;
use crate::store::rules::lifecycle::{
    Destination, Lifecycle, MINIMUM_SIZE, MINIMUM_SIZES, ROOT, parse,
};
use crate::store::text::iso8601;
use crate::store::text::tags::Tags;
use crate::store::text::xml::Element;

const MINIMUM_SIZE_HEADER: &str = "x-amz-transition-default-minimum-object-size";

impl Lifecycle {
    fn of_request(xml: &[u8], headers: &HeaderMap) -> S3Result<Self> {
        let header = headers.get(MINIMUM_SIZE_HEADER);
        let mut sizes = MINIMUM_SIZES.into_iter();
        let Some(minimum_size) = sizes.find(|size| header.is_none_or(|value| value == size)) else {
            let text = format!(
                "{MINIMUM_SIZE_HEADER} must be {}",
                MINIMUM_SIZES.join(" or ")
            );
            return Err(errors::invalid_argument(text));
        };
        let rules = parse::rules(Element::parse(xml, ROOT)?.only(&["Rule"])?)?;
        Ok(Self {
            rules,
            minimum_size,
        })
    }

    pub(super) fn stored(&self) -> S3Result<Document> {
        Document::new(ROOT, |xml| {
            xml.content(MINIMUM_SIZE, self.minimum_size)?;
            write::rules(xml, &self.rules)
        })
    }

    fn minimum_size_dto(&self) -> Option<TransitionDefaultMinimumObjectSize> {
        Some(TransitionDefaultMinimumObjectSize::from_static(
            self.minimum_size,
        ))
    }

    fn expiration(&self, key: &str, len: u64, modified_ms: u64, tags: &Tags) -> Option<String> {
        let (at_ms, id) = (self.rules.iter())
            .filter(|rule| rule.enabled && rule.filter.matches(key, len, tags))
            .filter_map(|rule| Some((rule.expiration.as_ref()?.due?, &rule.id)))
            .map(|(due, id)| (due.at_ms(modified_ms, DAY_MS), id))
            .min()
            .filter(|(at_ms, _)| *at_ms <= iso8601::MAX_MS)?;
        let date = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(at_ms));
        let id = uri::encode_path(id);
        Some(format!("expiry-date=\"{date}\", rule-id=\"{id}\""))
    }
}

/// The `x-amz-expiration` header of a current version: the earliest date that a rule sets for it.
pub(crate) fn expiration(
    backend: &Backend,
    bucket: &Bucket,
    key: &str,
    len: u64,
    modified_ms: u64,
    tags: &Tags,
) -> Option<String> {
    let lifecycle = backend.config::<Lifecycle>(bucket).ok()??;
    lifecycle.expiration(key, len, modified_ms, tags)
}

pub(crate) async fn get(
    backend: &Backend,
    context: &RequestContext,
    _input: GetBucketLifecycleConfigurationInput,
) -> S3Result<S3Response<GetBucketLifecycleConfigurationOutput>> {
    let Some(lifecycle) = backend
        .latest_config::<Lifecycle>(context.bucket()?)
        .await?
    else {
        let text = "The bucket has no lifecycle configuration";
        return Err(errors::custom(
            "NoSuchLifecycleConfiguration",
            StatusCode::NOT_FOUND,
            text,
        ));
    };
    let document = Document::new(ROOT, |xml| write::rules(xml, &lifecycle.rules))?;
    Ok(document.replacing(GetBucketLifecycleConfigurationOutput {
        rules: None,
        transition_default_minimum_object_size: lifecycle.minimum_size_dto(),
    }))
}

pub(crate) async fn put(
    backend: &Backend,
    context: &RequestContext,
    _input: PutBucketLifecycleConfigurationInput,
) -> S3Result<S3Response<PutBucketLifecycleConfigurationOutput>> {
    let mut lifecycle = Lifecycle::of_request(&context.extras.body, &context.extras.headers)?;
    for rule in lifecycle.rules.iter_mut().filter(|rule| rule.id.is_empty()) {
        rule.id = format!("{:032x}", backend.env.random.next_u128());
    }
    let (bucket, document) = (context.bucket()?, lifecycle.stored()?);
    if lifecycle.storage_classes().next().is_some() {
        backend.root().await?;
    }
    for name in lifecycle.storage_classes() {
        Destination::named(backend, bucket, name).map_err(|cause| {
            let text = format!(
                "The StorageClass of a transition is not valid: {cause}. An administrator adds \
                 classes with `enfilade class add`, and tiers with `enfilade tier add`"
            );
            errors::error(S3ErrorCode::InvalidStorageClass, text)
        })?;
    }
    backend
        .put_config(context, Lifecycle::KIND, document.0)
        .await?;
    Ok(S3Response::new(PutBucketLifecycleConfigurationOutput {
        transition_default_minimum_object_size: lifecycle.minimum_size_dto(),
    }))
}

pub(crate) async fn delete(
    backend: &Backend,
    context: &RequestContext,
    _input: DeleteBucketLifecycleInput,
) -> S3Result<S3Response<DeleteBucketLifecycleOutput>> {
    backend.delete_config(context, Lifecycle::KIND).await?;
    Ok(S3Response::new(DeleteBucketLifecycleOutput {}))
}
