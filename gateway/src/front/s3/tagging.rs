//! Tags of buckets and objects.

use enfilade_meta::api::document::TypedDocument;
use enfilade_meta::api::extension::Amendment;
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::root::Bucket;
use http::{HeaderMap, StatusCode};
use s3s::dto::CreateBucketInput;
use s3s::dto::{
    DeleteBucketTaggingInput, DeleteBucketTaggingOutput, DeleteObjectTaggingInput,
    DeleteObjectTaggingOutput, GetBucketTaggingInput, GetBucketTaggingOutput,
    GetObjectTaggingInput, GetObjectTaggingOutput, PutBucketTaggingInput, PutBucketTaggingOutput,
    PutObjectTaggingInput, PutObjectTaggingOutput, Tag,
};
use s3s::{S3Error, S3ErrorCode, S3Response, S3Result};

use crate::front::request::RequestContext;
use crate::front::s3::amendment::{amend, described_by, unless_denied};
use crate::front::s3::backend::response_version_id;
use crate::front::s3::{Backend, errors};
use crate::store::text::tags::{
    OBJECT_TAGS_MAX, Tags, add_element, insert, to_document, to_header,
};
use crate::store::text::xml::Element;

/// S3's limit.
const BUCKET_TAGS_MAX: usize = 50;

pub(super) struct BucketTags(pub(super) Tags);

impl TypedDocument for BucketTags {
    const KIND: &'static str = "tagging";

    fn parse(body: &[u8]) -> Result<Self, String> {
        let tags = parse_document(body, BUCKET_TAGS_MAX);
        tags.map(Self).map_err(|error| error.to_string())
    }
}

fn parse_document(xml: &[u8], max: usize) -> S3Result<Tags> {
    let root = Element::parse(xml, "Tagging")?;
    parse_set(root.only(&["TagSet"])?.required("TagSet")?, max)
}

/// The tags in the body of `CreateBucket`.
pub(super) fn of_new_bucket(input: &CreateBucketInput) -> S3Result<Tags> {
    let config = input.create_bucket_configuration.as_ref();
    let mut tags = Tags::new();
    for tag in config
        .and_then(|config| config.tags.as_ref())
        .into_iter()
        .flatten()
    {
        let (Some(key), Some(value)) = (&tag.key, &tag.value) else {
            return Err(errors::error(
                S3ErrorCode::MalformedXML,
                "Tag needs a Key and a Value",
            ));
        };
        insert(&mut tags, key, value, BUCKET_TAGS_MAX)
            .map_err(|problem| errors::error(S3ErrorCode::InvalidTag, format!("Tag {problem}")))?;
    }
    Ok(tags)
}

fn parse_set(set: &Element, max: usize) -> S3Result<Tags> {
    let mut tags = Tags::new();
    for tag in set.only(&["Tag"])?.all("Tag") {
        add_element(&mut tags, tag, max)?;
    }
    Ok(tags)
}

/// Parses the tags of an object from a `Tagging` document.
///
/// # Errors
/// `MalformedXML` or `InvalidTag`.
pub(crate) fn parse_body(xml: &[u8]) -> S3Result<Tags> {
    parse_document(xml, OBJECT_TAGS_MAX)
}

/// Parses `x-amz-tagging`, if present.
///
/// # Errors
/// `InvalidTag`.
pub(crate) fn parse_header(headers: &HeaderMap) -> S3Result<Tags> {
    let invalid = |problem: &str| -> S3Error {
        errors::error(S3ErrorCode::InvalidTag, format!("x-amz-tagging {problem}"))
    };
    let mut tags = Tags::new();
    let Some(header) = headers.get("x-amz-tagging") else {
        return Ok(tags);
    };
    // The parser below would silently replace invalid bytes.
    let decoded = percent_encoding::percent_decode(header.as_bytes()).decode_utf8();
    decoded.map_err(|_| invalid("must be URL-encoded UTF-8"))?;
    for (key, value) in form_urlencoded::parse(header.as_bytes()) {
        insert(&mut tags, &key, &value, OBJECT_TAGS_MAX).map_err(|problem| invalid(&problem))?;
    }
    Ok(tags)
}

/// The tags that a request gives a new object.
///
/// # Errors
/// `InvalidTag`; `AccessDenied` without `s3:PutObjectTagging`.
pub(crate) fn of_request(
    backend: &Backend,
    context: &RequestContext,
    bucket: &Bucket,
    key: &str,
) -> S3Result<Tags> {
    let tags = parse_header(&context.extras.headers)?;
    if !tags.is_empty() {
        context.authorize(
            backend,
            "s3:PutObjectTagging",
            bucket,
            Some(key),
            None,
            None,
        )?;
    }
    Ok(tags)
}

/// Adds `x-amz-tagging-count` to the response to a read, if the caller may read the tags.
pub(crate) fn add_headers(
    backend: &Backend,
    context: &RequestContext,
    bucket: &Bucket,
    key: &str,
    record: &ObjectRecord,
    headers: &mut HeaderMap,
) {
    let (count, action) = (record.attributes.tags.len(), "s3:GetObjectTagging");
    if count > 0 && context.allows(backend, action, bucket, Some(key), None, Some(record)) {
        headers.insert("x-amz-tagging-count", count.into());
    }
}

fn tag_set(tags: &Tags) -> Vec<Tag> {
    let tag = |(key, value): (&String, &String)| Tag {
        key: Some(key.clone()),
        value: Some(value.clone()),
    };
    tags.iter().map(tag).collect()
}

pub(crate) async fn get_bucket(
    backend: &Backend,
    context: &RequestContext,
    _input: GetBucketTaggingInput,
) -> S3Result<S3Response<GetBucketTaggingOutput>> {
    let tags = backend
        .latest_config::<BucketTags>(context.bucket()?)
        .await?;
    let missing = || {
        errors::custom(
            "NoSuchTagSet",
            StatusCode::NOT_FOUND,
            "The bucket has no tags",
        )
    };
    let tag_set = tag_set(&tags.ok_or_else(missing)?.0);
    Ok(S3Response::new(GetBucketTaggingOutput { tag_set }))
}

pub(crate) async fn put_bucket(
    backend: &Backend,
    context: &RequestContext,
    _input: PutBucketTaggingInput,
) -> S3Result<S3Response<PutBucketTaggingOutput>> {
    let tags = parse_document(&context.extras.body, BUCKET_TAGS_MAX)?;
    let kind = BucketTags::KIND;
    if tags.is_empty() {
        backend.delete_config(context, kind).await?;
    } else {
        backend
            .put_config(context, kind, to_document(&tags))
            .await?;
    }
    Ok(S3Response::new(PutBucketTaggingOutput {}))
}

pub(crate) async fn delete_bucket(
    backend: &Backend,
    context: &RequestContext,
    _input: DeleteBucketTaggingInput,
) -> S3Result<S3Response<DeleteBucketTaggingOutput>> {
    backend.delete_config(context, BucketTags::KIND).await?;
    Ok(S3Response::new(DeleteBucketTaggingOutput {}))
}

pub(crate) async fn get_object(
    backend: &Backend,
    context: &RequestContext,
    input: GetObjectTaggingInput,
) -> S3Result<S3Response<GetObjectTaggingOutput>> {
    let (bucket, action) = (context.bucket()?, context.operation.action);
    let version = input.version_id.as_deref();
    let found = context.readable(backend, action, bucket, &input.key, version);
    let record = found.await?.record;
    Ok(S3Response::new(GetObjectTaggingOutput {
        tag_set: tag_set(&record.attributes.tags),
        version_id: response_version_id(bucket, &record),
    }))
}

pub(crate) async fn put_object(
    backend: &Backend,
    context: &RequestContext,
    input: PutObjectTaggingInput,
) -> S3Result<S3Response<PutObjectTaggingOutput>> {
    let (key, version) = (&input.key, input.version_id.as_deref());
    let tags = match parse_body(&context.extras.body) {
        Ok(tags) => tags,
        Err(error) => return Err(unless_denied(backend, context, key, version, error).await),
    };
    let context = described_by(context, [("x-amz-tagging", &to_header(&tags))])?;
    let change = Amendment::Tags(tags);
    let version_id = amend(backend, &context, key, version, |_| change.clone()).await?;
    Ok(S3Response::new(PutObjectTaggingOutput { version_id }))
}

pub(crate) async fn delete_object(
    backend: &Backend,
    context: &RequestContext,
    input: DeleteObjectTaggingInput,
) -> S3Result<S3Response<DeleteObjectTaggingOutput>> {
    let (version, change) = (input.version_id.as_deref(), Amendment::Tags(Tags::new()));
    let version_id = amend(backend, context, &input.key, version, |_| change.clone()).await?;
    Ok(S3Response::new(DeleteObjectTaggingOutput { version_id }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(value: &str) -> S3Result<Tags> {
        let mut headers = HeaderMap::new();
        headers.insert("x-amz-tagging", value.parse().unwrap());
        parse_header(&headers)
    }

    #[test]
    fn the_header_round_trips() {
        let tags = header("a+b=%26%3D%C3%A9&empty").unwrap();
        assert_eq!(tags["a b"], "&=é");
        assert_eq!(tags["empty"], "");
        assert_eq!(header(&to_header(&tags)).unwrap(), tags);
    }

    #[test]
    fn invalid_tags_are_refused() {
        let eleven: String = (0..11).map(|n| format!("k{n}=v&")).collect();
        let (key, value) = ("k".repeat(129), format!("k={}", "v".repeat(257)));
        for text in [
            "=v", "k=1&k=2", "aws:k=v", "k=%00", "k=%ff", &eleven, &key, &value,
        ] {
            let error = header(text).unwrap_err();
            assert_eq!(error.code(), &S3ErrorCode::InvalidTag, "{text}");
        }
    }
}
