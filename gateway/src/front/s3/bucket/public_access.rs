//! The public access block of a bucket.

use enfilade_meta::api::document::TypedDocument;
use enfilade_meta::api::root::Bucket;
use http::StatusCode;
use s3s::dto::{
    DeletePublicAccessBlockInput, DeletePublicAccessBlockOutput, GetPublicAccessBlockInput,
    GetPublicAccessBlockOutput, PublicAccessBlockConfiguration, PutPublicAccessBlockInput,
    PutPublicAccessBlockOutput,
};
use s3s::{S3Response, S3Result};

use crate::front::request::RequestContext;
use crate::front::s3::{Backend, errors};
use crate::store::text::xml::Element;

/// The settings that keep a bucket from being public. Stored as the XML of the request.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PublicAccessBlock {
    /// Refuses requests that set a public ACL.
    pub(crate) block_public_acls: bool,
    /// Public grants of existing ACLs have no effect.
    pub(crate) ignore_public_acls: bool,
    /// Refuses a public bucket policy.
    pub(crate) block_public_policy: bool,
    /// A public bucket policy allows nothing outside the owner's account.
    pub(crate) restrict_public_buckets: bool,
}

impl TypedDocument for PublicAccessBlock {
    const KIND: &'static str = "public-access-block";

    fn parse(body: &[u8]) -> Result<Self, String> {
        Self::of_xml(body).map_err(|error| error.to_string())
    }
}

impl PublicAccessBlock {
    /// The settings of a bucket; all off if it has none.
    pub(crate) fn of(backend: &Backend, bucket: &Bucket) -> S3Result<Self> {
        Ok(backend.config(bucket)?.map(|set| *set).unwrap_or_default())
    }

    fn of_xml(body: &[u8]) -> S3Result<Self> {
        const NAMES: [&str; 4] = [
            "BlockPublicAcls",
            "IgnorePublicAcls",
            "BlockPublicPolicy",
            "RestrictPublicBuckets",
        ];
        let root = Element::parse(body, "PublicAccessBlockConfiguration")?;
        root.only(&NAMES)?;
        let flag = |name: &str| {
            let Some(element) = root.child(name)? else {
                return Ok(false);
            };
            let value = element.text()?.trim().to_ascii_lowercase().parse::<bool>();
            value.map_err(|_| element.malformed("must be true or false"))
        };
        let [acls, ignore, policy, restrict] = NAMES.map(flag);
        Ok(Self {
            block_public_acls: acls?,
            ignore_public_acls: ignore?,
            block_public_policy: policy?,
            restrict_public_buckets: restrict?,
        })
    }
}

pub(crate) async fn get(
    backend: &Backend,
    context: &RequestContext,
    _input: GetPublicAccessBlockInput,
) -> S3Result<S3Response<GetPublicAccessBlockOutput>> {
    let Some(block) = backend
        .latest_config::<PublicAccessBlock>(context.bucket()?)
        .await?
    else {
        return Err(errors::custom(
            "NoSuchPublicAccessBlockConfiguration",
            StatusCode::NOT_FOUND,
            "The bucket has no public access block",
        ));
    };
    Ok(S3Response::new(GetPublicAccessBlockOutput {
        public_access_block_configuration: Some(PublicAccessBlockConfiguration {
            block_public_acls: Some(block.block_public_acls),
            block_public_policy: Some(block.block_public_policy),
            ignore_public_acls: Some(block.ignore_public_acls),
            restrict_public_buckets: Some(block.restrict_public_buckets),
        }),
    }))
}

pub(crate) async fn put(
    backend: &Backend,
    context: &RequestContext,
    _input: PutPublicAccessBlockInput,
) -> S3Result<S3Response<PutPublicAccessBlockOutput>> {
    let body = context.extras.body.clone();
    PublicAccessBlock::of_xml(&body)?;
    let kind = PublicAccessBlock::KIND;
    backend.put_config(context, kind, body).await?;
    Ok(S3Response::new(PutPublicAccessBlockOutput {}))
}

pub(crate) async fn delete(
    backend: &Backend,
    context: &RequestContext,
    _input: DeletePublicAccessBlockInput,
) -> S3Result<S3Response<DeletePublicAccessBlockOutput>> {
    let kind = PublicAccessBlock::KIND;
    backend.delete_config(context, kind).await?;
    Ok(S3Response::new(DeletePublicAccessBlockOutput {}))
}
