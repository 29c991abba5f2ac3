//! Ownership controls: who owns new objects, and whether ACLs apply.

use bytes::Bytes;
use enfilade_meta::api::document::TypedDocument;
use enfilade_meta::api::extension::Grant;
use enfilade_meta::api::root::Bucket;
use http::StatusCode;
use s3s::dto::{
    DeleteBucketOwnershipControlsInput, DeleteBucketOwnershipControlsOutput,
    GetBucketOwnershipControlsInput, GetBucketOwnershipControlsOutput, ObjectOwnership,
    OwnershipControls, OwnershipControlsRule, PutBucketOwnershipControlsInput,
    PutBucketOwnershipControlsOutput,
};
use s3s::{S3Response, S3Result};

use crate::front::request::RequestContext;
use crate::front::s3::acl::{self, BucketAcl};
use crate::front::s3::{Backend, errors};
use crate::store::owner::account_of;
use crate::store::text::xml::Element;

/// The values that S3 accepts, for error messages.
pub(super) const NAMES: &str = "ObjectWriter, BucketOwnerPreferred or BucketOwnerEnforced";

/// The object ownership of a bucket. Stored as its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Ownership {
    /// The account that writes an object owns it.
    #[default]
    ObjectWriter,
    /// The bucket's owner owns objects that are written with `bucket-owner-full-control`.
    BucketOwnerPreferred,
    /// The bucket's owner owns all objects, and ACLs have no effect.
    BucketOwnerEnforced,
}

impl TypedDocument for Ownership {
    const KIND: &'static str = "ownership";

    fn parse(body: &[u8]) -> Result<Self, String> {
        let mut all = [
            Self::ObjectWriter,
            Self::BucketOwnerPreferred,
            Self::BucketOwnerEnforced,
        ]
        .into_iter();
        let found = all.find(|ownership| ownership.name().as_bytes() == body);
        found.ok_or_else(|| format!("must be {NAMES}"))
    }
}

impl Ownership {
    /// The setting of a bucket, or the default.
    pub(crate) fn of(backend: &Backend, bucket: &Bucket) -> S3Result<Self> {
        Ok(backend.config(bucket)?.map(|set| *set).unwrap_or_default())
    }

    fn name(self) -> &'static str {
        match self {
            Self::ObjectWriter => ObjectOwnership::OBJECT_WRITER,
            Self::BucketOwnerPreferred => ObjectOwnership::BUCKET_OWNER_PREFERRED,
            Self::BucketOwnerEnforced => ObjectOwnership::BUCKET_OWNER_ENFORCED,
        }
    }

    pub(super) fn to_document(self) -> Bytes {
        self.name().into()
    }

    /// Refuses to disable ACLs while the bucket's ACL grants access to others.
    pub(super) fn check_bucket_acl(self, account: &str, grants: &[Grant]) -> S3Result<()> {
        if self != Self::BucketOwnerEnforced || acl::are_confined(grants, &[account]) {
            return Ok(());
        }
        Err(errors::custom(
            "InvalidBucketAclWithObjectOwnership",
            StatusCode::BAD_REQUEST,
            "BucketOwnerEnforced requires a bucket ACL that grants nothing to others. Make the \
             ACL private",
        ))
    }
}

pub(crate) async fn get(
    backend: &Backend,
    context: &RequestContext,
    _input: GetBucketOwnershipControlsInput,
) -> S3Result<S3Response<GetBucketOwnershipControlsOutput>> {
    let Some(ownership) = backend
        .latest_config::<Ownership>(context.bucket()?)
        .await?
    else {
        return Err(errors::custom(
            "OwnershipControlsNotFoundError",
            StatusCode::NOT_FOUND,
            "The bucket has no ownership controls",
        ));
    };
    let object_ownership = ObjectOwnership::from_static(ownership.name());
    let rules = vec![OwnershipControlsRule { object_ownership }];
    Ok(S3Response::new(GetBucketOwnershipControlsOutput {
        ownership_controls: Some(OwnershipControls { rules }),
    }))
}

pub(crate) async fn put(
    backend: &Backend,
    context: &RequestContext,
    _input: PutBucketOwnershipControlsInput,
) -> S3Result<S3Response<PutBucketOwnershipControlsOutput>> {
    let bucket = context.bucket()?;
    let root = Element::parse(&context.extras.body, "OwnershipControls")?;
    let rule = root.only(&["Rule"])?.required("Rule")?;
    let value = rule
        .only(&["ObjectOwnership"])?
        .required("ObjectOwnership")?;
    let ownership = Ownership::parse(value.text()?.trim().as_bytes());
    let ownership = ownership.map_err(|cause| value.malformed(&cause))?;
    if let Some(acl) = backend.latest_config::<BucketAcl>(bucket).await? {
        ownership.check_bucket_acl(account_of(bucket), &acl.grants)?;
    }
    let body = ownership.to_document();
    backend.put_config(context, Ownership::KIND, body).await?;
    Ok(S3Response::new(PutBucketOwnershipControlsOutput {}))
}

pub(crate) async fn delete(
    backend: &Backend,
    context: &RequestContext,
    _input: DeleteBucketOwnershipControlsInput,
) -> S3Result<S3Response<DeleteBucketOwnershipControlsOutput>> {
    backend.delete_config(context, Ownership::KIND).await?;
    Ok(S3Response::new(DeleteBucketOwnershipControlsOutput {}))
}
