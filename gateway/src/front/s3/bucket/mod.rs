//! Handlers for bucket operations.

pub(crate) mod create;
pub(crate) mod imported;
pub(crate) mod owner;
pub(crate) mod ownership;
pub(crate) mod policy;
pub(crate) mod public_access;

use std::time::Duration;

use enfilade_meta::api::command::Versioning;
use enfilade_meta::api::root::{RootCommand, RootRefusal};
use s3s::dto::{
    self, BucketLocationConstraint, BucketVersioningStatus, DeleteBucketInput, DeleteBucketOutput,
    GetBucketLocationInput, GetBucketLocationOutput, GetBucketVersioningInput,
    GetBucketVersioningOutput, HeadBucketInput, HeadBucketOutput, ListBucketsInput,
    ListBucketsOutput, MFADelete, PutBucketVersioningInput, PutBucketVersioningOutput,
};
use s3s::{S3ErrorCode, S3Response, S3Result};

use crate::front::auth::signature_required;
use crate::front::request::RequestContext;
use crate::front::s3::list::{encoding, some};
use crate::front::s3::object::conditions::timestamp;
use crate::front::s3::{Backend, document, errors};
use crate::store::owner::account_of;

/// The region in which S3 has no location constraint.
const CLASSIC: &str = "us-east-1";

/// How long a request waits for a bucket deletion, which then continues in the background.
const DELETE_WAIT: Duration = Duration::from_secs(20);

/// The interval at which the deletion is polled.
const DELETE_POLL: Duration = Duration::from_millis(25);

/// The most buckets of one page.
const PAGE_MAX: i32 = 10_000;

/// Proposes a command that names a bucket, so that it cannot reach a later bucket of that name.
async fn propose_for(
    backend: &Backend,
    context: &RequestContext,
    command: RootCommand,
) -> S3Result<()> {
    let bucket = context.bucket()?;
    let command = RootCommand::IfBucket {
        name: bucket.name.clone(),
        id: bucket.id,
        command: Box::new(command),
    };
    backend.propose(context, command).await
}

pub(crate) async fn head(
    backend: &Backend,
    _context: &RequestContext,
    _input: HeadBucketInput,
) -> S3Result<S3Response<HeadBucketOutput>> {
    Ok(S3Response::new(HeadBucketOutput {
        bucket_region: Some(backend.settings.region.clone()),
        ..HeadBucketOutput::default()
    }))
}

pub(crate) async fn delete(
    backend: &Backend,
    context: &RequestContext,
    _input: DeleteBucketInput,
) -> S3Result<S3Response<DeleteBucketOutput>> {
    let bucket = context.bucket()?;
    // The metadata service fences the bucket, checks that it is empty and removes it, resuming
    // after any crash (PROTOCOLS 6). The result appears in the root state.
    let name = bucket.name.clone();
    propose_for(backend, context, RootCommand::BeginDeleteBucket { name }).await?;
    let began = backend.env.clock.now();
    loop {
        let root = backend.root().await?;
        match root
            .buckets
            .get(&bucket.name)
            .filter(|now| now.id == bucket.id)
        {
            None => return Ok(S3Response::new(DeleteBucketOutput {})),
            Some(now) if !now.deleting => {
                return Err(errors::root_refusal(RootRefusal::BucketNotEmpty));
            }
            Some(_) if backend.env.clock.now() - began > DELETE_WAIT => {
                return Err(errors::root_refusal(RootRefusal::BucketBusy));
            }
            Some(_) => backend.env.clock.sleep(DELETE_POLL).await,
        }
    }
}

pub(crate) async fn location(
    backend: &Backend,
    _context: &RequestContext,
    _input: GetBucketLocationInput,
) -> S3Result<S3Response<GetBucketLocationOutput>> {
    let region = &backend.settings.region;
    let location_constraint =
        (region != CLASSIC).then(|| BucketLocationConstraint::from(region.clone()));
    Ok(S3Response::new(GetBucketLocationOutput {
        location_constraint,
    }))
}

pub(crate) async fn versioning(
    _backend: &Backend,
    context: &RequestContext,
    _input: GetBucketVersioningInput,
) -> S3Result<S3Response<GetBucketVersioningOutput>> {
    let bucket = context.bucket()?;
    let status = match bucket.versioning {
        Versioning::Off => None,
        Versioning::Enabled => Some(BucketVersioningStatus::ENABLED),
        Versioning::Suspended => Some(BucketVersioningStatus::SUSPENDED),
    };
    Ok(S3Response::new(GetBucketVersioningOutput {
        status: status.map(BucketVersioningStatus::from_static),
        ..GetBucketVersioningOutput::default()
    }))
}

pub(crate) async fn set_versioning(
    backend: &Backend,
    context: &RequestContext,
    input: PutBucketVersioningInput,
) -> S3Result<S3Response<PutBucketVersioningOutput>> {
    let wanted = input.versioning_configuration;
    if wanted
        .mfa_delete
        .is_some_and(|mfa| mfa.as_str() == MFADelete::ENABLED)
    {
        return Err(errors::not_implemented("MFA delete"));
    }
    let versioning = match wanted.status.as_ref().map(BucketVersioningStatus::as_str) {
        Some(BucketVersioningStatus::ENABLED) => Versioning::Enabled,
        Some(BucketVersioningStatus::SUSPENDED) => Versioning::Suspended,
        _ => {
            let text = "The versioning status must be Enabled or Suspended";
            return Err(errors::error(S3ErrorCode::MalformedXML, text));
        }
    };
    let bucket = context.bucket()?;
    let name = bucket.name.clone();
    // Returns once every partition of the bucket has applied the change (PROTOCOLS 6).
    propose_for(
        backend,
        context,
        RootCommand::SetVersioning { name, versioning },
    )
    .await?;
    Ok(S3Response::new(PutBucketVersioningOutput {}))
}

pub(crate) async fn list(
    backend: &Backend,
    context: &RequestContext,
    input: ListBucketsInput,
) -> S3Result<S3Response<ListBucketsOutput>> {
    let max = input.max_buckets.unwrap_or(PAGE_MAX);
    if !(1..=PAGE_MAX).contains(&max) {
        return Err(errors::invalid_argument(
            "max-buckets must be from 1 to 10000",
        ));
    }
    let after = some(input.continuation_token)
        .as_deref()
        .map(encoding::place)
        .transpose()?;
    let root = backend.root().await?;
    let account = context.caller().ok_or_else(signature_required)?.account();
    let elsewhere =
        some(input.bucket_region).is_some_and(|region| region != backend.settings.region);
    let prefix = input.prefix.clone().unwrap_or_default();
    let mut buckets: Vec<dto::Bucket> = root
        .buckets
        .values()
        .filter(|bucket| account_of(bucket) == account)
        .filter(|bucket| !elsewhere && bucket.name.starts_with(&prefix))
        .filter(|bucket| after.as_ref().is_none_or(|after| bucket.name > *after))
        .take(usize::try_from(max).unwrap_or(0) + 1)
        .map(|bucket| dto::Bucket {
            bucket_arn: None,
            bucket_region: Some(backend.settings.region.clone()),
            creation_date: Some(timestamp(bucket.created_ms)),
            name: Some(bucket.name.clone()),
        })
        .collect();
    let more = buckets.len() > usize::try_from(max).unwrap_or(0);
    if more {
        buckets.pop();
    }
    let last = buckets.last().and_then(|bucket| bucket.name.as_deref());
    document::respond(ListBucketsOutput {
        continuation_token: last.filter(|_| more).map(encoding::token),
        buckets: Some(buckets),
        owner: Some(owner::to_dto(backend, account)),
        prefix: input.prefix,
    })
}

/// Checks that S3 clients could create and address a bucket of this name.
///
/// # Errors
/// A message that gives the rules.
pub fn check_bucket_name(name: &str) -> Result<(), String> {
    match s3s::path::check_bucket_name(name) {
        true => Ok(()),
        false => Err(format!(
            "invalid bucket name {name:?}: use 3 to 63 lower-case letters, digits, dots and hyphens"
        )),
    }
}
