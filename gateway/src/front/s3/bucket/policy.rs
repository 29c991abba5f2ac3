//! Bucket policies.

use enfilade_iam::policy::Place;
use enfilade_iam::{Policy, PolicyKind};
use enfilade_meta::api::document::TypedDocument;
use s3s::dto::{
    DeleteBucketPolicyInput, DeleteBucketPolicyOutput, GetBucketPolicyInput, GetBucketPolicyOutput,
    GetBucketPolicyStatusInput, GetBucketPolicyStatusOutput, PolicyStatus, PutBucketPolicyInput,
    PutBucketPolicyOutput,
};
use s3s::{S3ErrorCode, S3Response, S3Result};

use crate::front::request::RequestContext;
use crate::front::s3::acl::{self, BucketAcl};
use crate::front::s3::bucket::public_access::PublicAccessBlock;
use crate::front::s3::{Backend, errors};

/// The longest policy, as in S3.
const LEN_MAX: usize = 20 << 10;

/// The policy of a bucket. Stored as the JSON of the request.
pub(crate) struct BucketPolicy {
    text: String,
    pub(crate) policy: Policy,
    /// Whether it allows access to callers that it does not name.
    pub(crate) is_public: bool,
}

impl TypedDocument for BucketPolicy {
    const KIND: &'static str = "policy";

    fn parse(body: &[u8]) -> Result<Self, String> {
        let text = std::str::from_utf8(body).map_err(|_| "the policy is not UTF-8")?;
        let text = text.trim_start_matches('\u{feff}');
        let policy = Policy::parse(text, PolicyKind::Bucket).map_err(|error| error.to_string())?;
        Ok(Self {
            text: text.to_owned(),
            is_public: policy.is_public(),
            policy,
        })
    }
}

pub(crate) async fn get(
    backend: &Backend,
    context: &RequestContext,
    _input: GetBucketPolicyInput,
) -> S3Result<S3Response<GetBucketPolicyOutput>> {
    let Some(stored) = backend
        .latest_config::<BucketPolicy>(context.bucket()?)
        .await?
    else {
        let text = "The bucket policy does not exist";
        return Err(errors::error(S3ErrorCode::NoSuchBucketPolicy, text));
    };
    let policy = Some(stored.text.clone());
    let mut response = S3Response::new(GetBucketPolicyOutput { policy });
    let json = http::HeaderValue::from_static("application/json");
    response.headers.insert(http::header::CONTENT_TYPE, json);
    Ok(response)
}

pub(crate) async fn put(
    backend: &Backend,
    context: &RequestContext,
    _input: PutBucketPolicyInput,
) -> S3Result<S3Response<PutBucketPolicyOutput>> {
    let (bucket, body) = (context.bucket()?, &context.extras.body);
    let malformed = |cause: String| errors::error(S3ErrorCode::MalformedPolicy, cause);
    if body.len() > LEN_MAX {
        return Err(malformed(format!(
            "The policy exceeds the maximum of {LEN_MAX} bytes"
        )));
    }
    let parsed = BucketPolicy::parse(body).map_err(malformed)?;
    let checked = parsed.policy.check_bucket(&bucket.name);
    checked.map_err(|error| malformed(error.to_string()))?;
    // The block may have been set, or a user added, a moment ago.
    backend.root().await?;
    let directory = backend.identities.directory(&backend.view.documents());
    let reviewed = (parsed.policy).admit(Place::Bucket(&bucket.name), &directory);
    reviewed.map_err(|error| malformed(error.to_string()))?;
    if parsed.is_public && PublicAccessBlock::of(backend, bucket)?.block_public_policy {
        return Err(errors::denied(
            "The policy is public, and the bucket's BlockPublicPolicy setting refuses public \
             policies",
        ));
    }
    let kind = BucketPolicy::KIND;
    backend.put_config(context, kind, body.clone()).await?;
    Ok(S3Response::new(PutBucketPolicyOutput {}))
}

pub(crate) async fn delete(
    backend: &Backend,
    context: &RequestContext,
    _input: DeleteBucketPolicyInput,
) -> S3Result<S3Response<DeleteBucketPolicyOutput>> {
    backend.delete_config(context, BucketPolicy::KIND).await?;
    Ok(S3Response::new(DeleteBucketPolicyOutput {}))
}

/// A bucket is public if its policy or its ACL is.
pub(crate) async fn status(
    backend: &Backend,
    context: &RequestContext,
    _input: GetBucketPolicyStatusInput,
) -> S3Result<S3Response<GetBucketPolicyStatusOutput>> {
    let bucket = context.bucket()?;
    let policy = backend.latest_config::<BucketPolicy>(bucket).await?;
    let acl = backend.config::<BucketAcl>(bucket)?;
    let is_public = policy.is_some_and(|stored| stored.is_public)
        || acl.is_some_and(|acl| acl.grants.iter().any(acl::is_public));
    Ok(S3Response::new(GetBucketPolicyStatusOutput {
        policy_status: Some(PolicyStatus {
            is_public: Some(is_public),
        }),
    }))
}
