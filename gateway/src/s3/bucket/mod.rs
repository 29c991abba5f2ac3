//! Handlers for bucket operations.

use std::time::Duration;

use enfilade_cluster::api::command::Versioning;
use enfilade_cluster::api::root::{RootCommand, RootRefusal};
use s3s::dto::{
    self, BucketLocationConstraint, BucketVersioningStatus, CreateBucketInput, CreateBucketOutput,
    DeleteBucketInput, DeleteBucketOutput, GetBucketLocationInput, GetBucketLocationOutput,
    GetBucketVersioningInput, GetBucketVersioningOutput, HeadBucketInput, HeadBucketOutput,
    ListBucketsInput, ListBucketsOutput, MFADelete, PutBucketVersioningInput,
    PutBucketVersioningOutput,
};
use s3s::{S3ErrorCode, S3Response, S3Result};

use crate::request::RequestContext;
use crate::s3::list::encoding;
use crate::s3::object::conditions::timestamp;
use crate::s3::{Backend, errors};

/// The region in which S3 has no location constraint.
const CLASSIC: &str = "us-east-1";

/// How long a request waits for a bucket deletion, which then continues in the background.
const DELETE_WAIT: Duration = Duration::from_secs(20);

/// The interval at which the deletion is polled.
const DELETE_POLL: Duration = Duration::from_millis(25);

/// The most buckets of one page.
const PAGE_MAX: i32 = 10_000;

pub(crate) async fn create(
    backend: &Backend,
    _context: &RequestContext,
    input: CreateBucketInput,
) -> S3Result<S3Response<CreateBucketOutput>> {
    // Any location constraint is accepted: there is one location.
    let directory = input.create_bucket_configuration.as_ref();
    if directory.is_some_and(|config| config.bucket.is_some() || config.location.is_some()) {
        return Err(errors::not_implemented("a directory bucket"));
    }
    let command = RootCommand::CreateBucket {
        name: input.bucket.clone(),
        owner: backend.settings.access_key.clone(),
        created_ms: backend.env.clock.wall_ms(),
    };
    match propose(backend, command).await {
        // In its classic region, S3 lets the owner create a bucket again.
        Err(error)
            if *error.code() == S3ErrorCode::BucketAlreadyOwnedByYou
                && backend.settings.region == CLASSIC =>
        {
            let owner = Some(backend.settings.access_key.as_str());
            if backend.bucket(&input.bucket, owner).await?.deleting {
                return Err(errors::root_refusal(RootRefusal::BucketBusy));
            }
        }
        created => created?,
    }
    let location = Some(format!("/{}", input.bucket));
    Ok(S3Response::new(CreateBucketOutput { location }))
}

/// Proposes a command to the root group, then refreshes the view so that it shows the effect.
async fn propose(backend: &Backend, command: RootCommand) -> S3Result<()> {
    let outcome = backend.metadata.root(backend.request(), command).await;
    let outcome = outcome.map_err(errors::metadata)?;
    backend.root().await?;
    outcome.map(|_| ()).map_err(errors::root_refusal)
}

pub(crate) async fn head(
    backend: &Backend,
    _context: &RequestContext,
    input: HeadBucketInput,
) -> S3Result<S3Response<HeadBucketOutput>> {
    backend
        .bucket(&input.bucket, input.expected_bucket_owner.as_deref())
        .await?;
    Ok(S3Response::new(HeadBucketOutput {
        bucket_region: Some(backend.settings.region.clone()),
        ..HeadBucketOutput::default()
    }))
}

pub(crate) async fn delete(
    backend: &Backend,
    _context: &RequestContext,
    input: DeleteBucketInput,
) -> S3Result<S3Response<DeleteBucketOutput>> {
    let expected = input.expected_bucket_owner.as_deref();
    let bucket = backend.bucket(&input.bucket, expected).await?;
    // The metadata service fences the bucket, checks that it is empty and removes it, resuming
    // after any crash (PROTOCOLS 6). The result appears in the root state.
    propose(
        backend,
        RootCommand::BeginDeleteBucket {
            name: bucket.name.clone(),
        },
    )
    .await?;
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
    input: GetBucketLocationInput,
) -> S3Result<S3Response<GetBucketLocationOutput>> {
    backend
        .bucket(&input.bucket, input.expected_bucket_owner.as_deref())
        .await?;
    let region = &backend.settings.region;
    let location_constraint =
        (region != CLASSIC).then(|| BucketLocationConstraint::from(region.clone()));
    Ok(S3Response::new(GetBucketLocationOutput {
        location_constraint,
    }))
}

pub(crate) async fn versioning(
    backend: &Backend,
    _context: &RequestContext,
    input: GetBucketVersioningInput,
) -> S3Result<S3Response<GetBucketVersioningOutput>> {
    let expected = input.expected_bucket_owner.as_deref();
    let bucket = backend.bucket(&input.bucket, expected).await?;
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
    _context: &RequestContext,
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
    let expected = input.expected_bucket_owner.as_deref();
    let name = backend.bucket(&input.bucket, expected).await?.name;
    // Returns once every partition of the bucket has applied the change (PROTOCOLS 6).
    propose(backend, RootCommand::SetVersioning { name, versioning }).await?;
    Ok(S3Response::new(PutBucketVersioningOutput {}))
}

pub(crate) async fn list(
    backend: &Backend,
    _context: &RequestContext,
    input: ListBucketsInput,
) -> S3Result<S3Response<ListBucketsOutput>> {
    let max = input.max_buckets.unwrap_or(PAGE_MAX);
    if !(1..=PAGE_MAX).contains(&max) {
        return Err(errors::invalid_argument(
            "max-buckets must be from 1 to 10000",
        ));
    }
    let after = input
        .continuation_token
        .as_deref()
        .map(encoding::place)
        .transpose()?;
    let root = backend.root().await?;
    let elsewhere = input
        .bucket_region
        .is_some_and(|region| region != backend.settings.region);
    let prefix = input.prefix.clone().unwrap_or_default();
    let mut buckets: Vec<dto::Bucket> = root
        .buckets
        .values()
        .filter(|bucket| !elsewhere && bucket.name.starts_with(&prefix))
        .filter(|bucket| after.as_ref().is_none_or(|after| bucket.name > *after))
        .take(usize::try_from(max).unwrap_or(0) + 1)
        .map(|bucket| dto::Bucket {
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
    Ok(S3Response::new(ListBucketsOutput {
        continuation_token: last.filter(|_| more).map(encoding::token),
        buckets: Some(buckets),
        owner: Some(backend.owner()),
        prefix: input.prefix,
    }))
}
