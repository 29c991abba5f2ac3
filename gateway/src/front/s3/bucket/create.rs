//! `CreateBucket`.

use bytes::Bytes;
use enfilade_meta::api::command::Versioning;
use enfilade_meta::api::document::OBJECT_LOCK;
use enfilade_meta::api::document::TypedDocument;
use enfilade_meta::api::extension::Grant;
use enfilade_meta::api::root::{Bucket, RootCommand, RootRefusal};
use s3s::dto::{CreateBucketInput, CreateBucketOutput};
use s3s::{S3ErrorCode, S3Response, S3Result};

use crate::front::auth::signature_required;
use crate::front::request::RequestContext;
use crate::front::s3::acl::{self, BucketAcl};
use crate::front::s3::bucket::CLASSIC;
use crate::front::s3::bucket::ownership::{self, Ownership};
use crate::front::s3::tagging::{self, BucketTags};
use crate::front::s3::{Backend, errors};
use crate::store::owner::{account_of, stored_owner};
use crate::store::quota::creator_document;
use crate::store::rules::lock::enabled_document;
use crate::store::text::tags::{Tags, to_document};

/// The settings that a request gives the new bucket.
struct Options {
    /// `None` for a private bucket.
    grants: Option<Vec<Grant>>,
    ownership: Option<Ownership>,
    has_lock: bool,
    tags: Tags,
}

impl Options {
    fn of(
        backend: &Backend,
        context: &RequestContext,
        account: &str,
        tags: Tags,
    ) -> S3Result<Self> {
        let headers = &context.extras.headers;
        let grants = acl::request::of_headers(backend, headers, account, account)?;
        let grants = grants.filter(|grants| *grants != acl::private(account));
        let ownership = headers.get("x-amz-object-ownership");
        let ownership = ownership.map(|value| Ownership::parse(value.as_bytes()));
        let ownership = ownership.transpose().map_err(|_| {
            let names = ownership::NAMES;
            errors::invalid_argument(format!("x-amz-object-ownership must be {names}"))
        })?;
        let lock = headers.get("x-amz-bucket-object-lock-enabled");
        if lock.is_some_and(|value| !value.as_bytes().eq_ignore_ascii_case(b"true")) {
            let text = "x-amz-bucket-object-lock-enabled must be true or false";
            return Err(errors::invalid_argument(text));
        }
        if let (Some(ownership), Some(grants)) = (ownership, &grants) {
            ownership.check_bucket_acl(account, grants)?;
        }
        Ok(Self {
            grants,
            ownership,
            has_lock: lock.is_some(),
            tags,
        })
    }

    /// The actions that the options require in addition to `s3:CreateBucket`.
    fn actions(&self) -> impl Iterator<Item = &'static str> {
        let actions = [
            (self.grants.is_some(), "s3:PutBucketAcl"),
            (self.ownership.is_some(), "s3:PutBucketOwnershipControls"),
            (self.has_lock, "s3:PutBucketObjectLockConfiguration"),
            (self.has_lock, "s3:PutBucketVersioning"),
            (!self.tags.is_empty(), "s3:PutBucketTagging"),
        ];
        let required = actions.into_iter().filter(|(is_due, _)| *is_due);
        required.map(|(_, action)| action)
    }

    fn documents(&self) -> S3Result<Vec<(String, Bytes)>> {
        let mut documents = Vec::new();
        if let Some(grants) = self.grants.clone() {
            let body = BucketAcl { grants }.to_document()?;
            documents.push((BucketAcl::KIND.to_owned(), body));
        }
        if let Some(ownership) = self.ownership {
            documents.push((Ownership::KIND.to_owned(), ownership.to_document()));
        }
        if self.has_lock {
            documents.push((OBJECT_LOCK.to_owned(), enabled_document()));
        }
        if !self.tags.is_empty() {
            documents.push((BucketTags::KIND.to_owned(), to_document(&self.tags)));
        }
        Ok(documents)
    }
}

pub(crate) async fn create(
    backend: &Backend,
    context: &RequestContext,
    input: CreateBucketInput,
) -> S3Result<S3Response<CreateBucketOutput>> {
    // Any location constraint is accepted: there is one location.
    let directory = input.create_bucket_configuration.as_ref();
    if directory.is_some_and(|config| config.bucket.is_some() || config.location.is_some()) {
        return Err(errors::not_implemented("a directory bucket"));
    }
    let caller = context.caller().ok_or_else(signature_required)?;
    let account = caller.account();
    // The caller may have been added a moment ago.
    backend.root().await?;
    let options = Options::of(backend, context, account, tagging::of_new_bucket(&input)?)?;
    for action in options.actions() {
        // AWS asks for this action, and a policy for PutBucketTagging allows the same.
        let other = (action == "s3:PutBucketTagging").then_some("s3:TagResource");
        let authorize = |action| context.authorize_in_account(backend, action, &input.bucket);
        authorize(action).or_else(|error| other.map_or(Err(error), authorize))?;
    }
    let (name, created_ms) = (input.bucket.clone(), backend.env.clock.wall_ms());
    let identities = backend.identities.directory(&backend.view.documents());
    let mut documents = options.documents()?;
    documents.extend(creator_document(&identities, caller));
    let command = RootCommand::CreateBucketWith {
        name,
        owner: stored_owner(account),
        created_ms,
        versioning: match options.has_lock {
            true => Versioning::Enabled,
            false => Versioning::Off,
        },
        documents,
    };
    match backend.propose(context, command).await {
        Err(error) if *error.code() == S3ErrorCode::BucketAlreadyOwnedByYou => {
            let root = backend.view.root();
            let bucket = root.buckets.get(&input.bucket).filter(|one| !one.deleting);
            let bucket = bucket.ok_or_else(|| errors::root_refusal(RootRefusal::BucketBusy))?;
            if account_of(bucket) != account {
                let text = "The bucket belongs to another account. Choose a different name";
                return Err(errors::error(S3ErrorCode::BucketAlreadyExists, text));
            }
            if !recreate(backend, context, bucket, options).await? {
                return Err(error);
            }
        }
        created => created?,
    }
    let location = Some(format!("/{}", input.bucket));
    Ok(S3Response::new(CreateBucketOutput {
        location,
        bucket_arn: None,
    }))
}

/// In its classic region, S3 lets the owner create a bucket again, which resets its ACL. Returns
/// false if the bucket would then not be what the request asks for.
async fn recreate(
    backend: &Backend,
    context: &RequestContext,
    bucket: &Bucket,
    options: Options,
) -> S3Result<bool> {
    let ownership = Ownership::of(backend, bucket)?;
    let differs = options.ownership.is_some_and(|wanted| wanted != ownership);
    let stored = backend.config::<BucketTags>(bucket).ok().flatten();
    let has_tags = options.tags.is_empty() || stored.is_some_and(|it| it.0 == options.tags);
    if backend.settings.region != CLASSIC || options.has_lock || differs || !has_tags {
        return Ok(false);
    }
    let private = || acl::private(account_of(bucket));
    let grants = options.grants.unwrap_or_else(private);
    if acl::of_bucket(backend, bucket)? == grants {
        return Ok(true);
    }
    if !context.allows(backend, "s3:PutBucketAcl", bucket, None, None, None) {
        return Ok(false);
    }
    acl::set_on_bucket(backend, context, bucket, grants).await?;
    Ok(true)
}
