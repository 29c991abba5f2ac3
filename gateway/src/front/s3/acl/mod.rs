//! Access control lists of buckets and objects.
//!
//! A bucket without an ACL document, and an object without an ACL extension, belong to the bucket's
//! owner and are private.

pub(crate) mod request;

use bytes::Bytes;
use enfilade_iam::Caller;
use enfilade_meta::api::document::TypedDocument;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey};
use enfilade_meta::api::extension::{
    Acl, Amendment, Extension, Grant, Grantee, OwnedBy, Permission,
};
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::root::Bucket;
use http::StatusCode;
use s3s::dto::{
    self, GetBucketAclInput, GetBucketAclOutput, GetObjectAclInput, GetObjectAclOutput,
    PutBucketAclInput, PutBucketAclOutput, PutObjectAclInput, PutObjectAclOutput,
};
use s3s::{S3Error, S3Response, S3Result};
use serde::{Deserialize, Serialize};

use self::request::{GROUPS, PERMISSIONS};
use crate::front::request::RequestContext;
use crate::front::s3::backend::response_version_id;
use crate::front::s3::bucket::owner;
use crate::front::s3::bucket::ownership::Ownership;
use crate::front::s3::bucket::public_access::PublicAccessBlock;
use crate::front::s3::{Backend, errors};
use crate::store::owner::account_of;

/// The ACL of a bucket. Stored as JSON.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct BucketAcl {
    pub(crate) grants: Vec<Grant>,
}

impl TypedDocument for BucketAcl {
    const KIND: &'static str = "acl";

    fn parse(body: &[u8]) -> Result<Self, String> {
        serde_json::from_slice(body).map_err(|error| error.to_string())
    }
}

impl BucketAcl {
    pub(crate) fn to_document(&self) -> S3Result<Bytes> {
        let json = serde_json::to_vec(self).map(Bytes::from);
        json.map_err(|error| errors::internal("failed to serialize an ACL", error))
    }
}

/// The grants of a private bucket or object.
pub(crate) fn private(owner: &str) -> Vec<Grant> {
    vec![Grant {
        grantee: Grantee::Account(owner.to_owned()),
        permission: Permission::FullControl,
    }]
}

/// Whether a grant is to callers that it does not name.
pub(crate) fn is_public(grant: &Grant) -> bool {
    matches!(
        grant.grantee,
        Grantee::AllUsers | Grantee::AuthenticatedUsers
    )
}

/// Whether all grants are to these accounts.
pub(crate) fn are_confined(grants: &[Grant], accounts: &[&str]) -> bool {
    grants.iter().all(
        |grant| matches!(&grant.grantee, Grantee::Account(id) if accounts.contains(&id.as_str())),
    )
}

/// Whether a grant gives the caller's account a permission.
pub(crate) fn allows(grant: &Grant, caller: Option<&Caller>, needed: Permission) -> bool {
    let is_grantee = match &grant.grantee {
        Grantee::Account(id) => caller.is_some_and(|caller| caller.account() == id),
        Grantee::AllUsers => true,
        Grantee::AuthenticatedUsers => caller.is_some(),
        Grantee::LogDelivery => false,
    };
    is_grantee && [needed, Permission::FullControl].contains(&grant.permission)
}

/// The `Owner` element for an account, by default the bucket's.
pub(crate) fn owner_dto(backend: &Backend, bucket: &Bucket, account: Option<&str>) -> dto::Owner {
    owner::to_dto(backend, account.unwrap_or_else(|| account_of(bucket)))
}

/// The `Owner` elements of a listing, in the order of `entries`.
///
/// # Errors
/// 503 when the metadata request fails.
pub(crate) async fn owners(
    backend: &Backend,
    bucket: &Bucket,
    entries: Vec<(String, OwnedBy)>,
) -> S3Result<Vec<dto::Owner>> {
    let default = owner_dto(backend, bucket, None);
    if entries.is_empty() || are_disabled(backend, bucket)? {
        return Ok(vec![default; entries.len()]);
    }
    let accounts = backend.metadata.owners(bucket.id, entries).await;
    let to_dto = |account: Option<String>| match account {
        Some(account) if account != account_of(bucket) => owner::to_dto(backend, &account),
        _ => default.clone(),
    };
    let accounts = accounts.map_err(errors::metadata)?;
    Ok(accounts.into_iter().map(to_dto).collect())
}

/// The owner and the ACL of an object that the request creates; `None` for the default.
///
/// # Errors
/// 400 for invalid headers, or if the bucket has ACLs disabled; 403 when the caller may not set
/// this ACL.
pub(crate) fn of_new_object(
    backend: &Backend,
    context: &RequestContext,
    bucket: &Bucket,
    key: &str,
) -> S3Result<Option<Acl>> {
    let (headers, bucket_account) = (&context.extras.headers, account_of(bucket));
    // An anonymous object belongs to the bucket's owner, who could otherwise not read it.
    let writer = context.caller().map_or(bucket_account, Caller::account);
    let canned = headers.get("x-amz-acl");
    let is_given = canned.is_some_and(|name| name == request::BUCKET_OWNER_FULL_CONTROL);
    let ownership = Ownership::of(backend, bucket)?;
    let owner = match is_given && ownership != Ownership::ObjectWriter {
        true => bucket_account,
        false => writer,
    };
    let asked = request::of_headers(backend, headers, owner, bucket_account)?;
    let is_default = |grants: &Vec<Grant>| *grants == private(bucket_account);
    if ownership == Ownership::BucketOwnerEnforced {
        return match asked.as_ref().is_none_or(is_default) {
            true => Ok(None),
            false => Err(disabled()),
        };
    }
    let grants = asked.unwrap_or_else(|| private(owner));
    if owner == bucket_account && is_default(&grants) {
        return Ok(None);
    }
    if !are_confined(&grants, &[writer, bucket_account]) {
        context.authorize(backend, "s3:PutObjectAcl", bucket, Some(key), None, None)?;
        check_not_blocked(backend, bucket, &grants)?;
    }
    let owner = owner.to_owned();
    Ok(Some(Acl { owner, grants }))
}

/// The grants of a bucket's ACL.
pub(crate) fn of_bucket(backend: &Backend, bucket: &Bucket) -> S3Result<Vec<Grant>> {
    Ok(match backend.config::<BucketAcl>(bucket)? {
        Some(acl) if !are_disabled(backend, bucket)? => acl.grants.clone(),
        _ => private(account_of(bucket)),
    })
}

/// Replaces the ACL of a bucket.
pub(crate) async fn set_on_bucket(
    backend: &Backend,
    context: &RequestContext,
    bucket: &Bucket,
    grants: Vec<Grant>,
) -> S3Result<()> {
    // Another gateway may have disabled or blocked ACLs a moment ago.
    backend.root().await?;
    check_settable(backend, bucket, &grants)?;
    // `CreateBucket` gets here too, and its context has no bucket.
    let key = DocumentKey::bucket(bucket.id, BucketAcl::KIND);
    if grants == private(account_of(bucket)) {
        return backend
            .edit_config(context, DocumentEdit::delete(key))
            .await;
    }
    let body = BucketAcl { grants }.to_document()?;
    backend
        .edit_config(context, DocumentEdit::put(key, body))
        .await
}

fn are_disabled(backend: &Backend, bucket: &Bucket) -> S3Result<bool> {
    Ok(Ownership::of(backend, bucket)? == Ownership::BucketOwnerEnforced)
}

fn disabled() -> S3Error {
    errors::custom(
        "AccessControlListNotSupported",
        StatusCode::BAD_REQUEST,
        "The bucket does not allow ACLs, because its object ownership is BucketOwnerEnforced",
    )
}

fn check_settable(backend: &Backend, bucket: &Bucket, grants: &[Grant]) -> S3Result<()> {
    match are_disabled(backend, bucket)? {
        true => Err(disabled()),
        false => check_not_blocked(backend, bucket, grants),
    }
}

fn check_not_blocked(backend: &Backend, bucket: &Bucket, grants: &[Grant]) -> S3Result<()> {
    if grants.iter().any(is_public) && PublicAccessBlock::of(backend, bucket)?.block_public_acls {
        let text =
            "The ACL is public, and the bucket's BlockPublicAcls setting refuses public ACLs";
        return Err(errors::denied(text));
    }
    Ok(())
}

fn grants_dto(backend: &Backend, grants: &[Grant]) -> Vec<dto::Grant> {
    let to_dto = |grant: &Grant| {
        let (kind, account) = match &grant.grantee {
            Grantee::Account(id) => (dto::Type::CANONICAL_USER, owner::to_dto(backend, id)),
            _ => (dto::Type::GROUP, dto::Owner::default()),
        };
        let group = GROUPS.iter().find(|(_, group)| *group == grant.grantee);
        let permission = PERMISSIONS.iter().find(|row| row.2 == grant.permission);
        dto::Grant {
            grantee: Some(dto::Grantee {
                display_name: account.display_name,
                email_address: None,
                id: account.id,
                type_: dto::Type::from_static(kind),
                uri: group.map(|(uri, _)| (*uri).to_owned()),
            }),
            permission: permission.map(|row| dto::Permission::from_static(row.0)),
        }
    };
    let mut listed: Vec<dto::Grant> = grants.iter().map(to_dto).collect();
    // S3 defines no order. Groups come first, as in Ceph, which some clients expect.
    listed.sort_by_key(|grant| grant.grantee.as_ref().map(|grantee| grantee.uri.is_none()));
    listed
}

pub(crate) async fn get_bucket(
    backend: &Backend,
    context: &RequestContext,
    _input: GetBucketAclInput,
) -> S3Result<S3Response<GetBucketAclOutput>> {
    let bucket = context.bucket()?;
    // Another gateway may have changed the ACL a moment ago.
    backend.root().await?;
    Ok(S3Response::new(GetBucketAclOutput {
        grants: Some(grants_dto(backend, &of_bucket(backend, bucket)?)),
        owner: Some(owner_dto(backend, bucket, None)),
    }))
}

pub(crate) async fn put_bucket(
    backend: &Backend,
    context: &RequestContext,
    _input: PutBucketAclInput,
) -> S3Result<S3Response<PutBucketAclOutput>> {
    let bucket = context.bucket()?;
    let grants = request::of_put(backend, context, bucket, account_of(bucket))?;
    set_on_bucket(backend, context, bucket, grants).await?;
    Ok(S3Response::new(PutBucketAclOutput {}))
}

pub(crate) async fn get_object(
    backend: &Backend,
    context: &RequestContext,
    input: GetObjectAclInput,
) -> S3Result<S3Response<GetObjectAclOutput>> {
    let (bucket, action) = (context.bucket()?, context.operation.action);
    let found = context.readable(
        backend,
        action,
        bucket,
        &input.key,
        input.version_id.as_deref(),
    );
    let record = found.await?.record;
    let (owner, grants) = match record.extensions().acl() {
        Some(acl) if !are_disabled(backend, bucket)? => (acl.owner.as_str(), acl.grants.clone()),
        _ => (account_of(bucket), private(account_of(bucket))),
    };
    let output = GetObjectAclOutput {
        grants: Some(grants_dto(backend, &grants)),
        owner: Some(owner::to_dto(backend, owner)),
        request_charged: None,
    };
    Ok(with_version(output, bucket, &record))
}

pub(crate) async fn put_object(
    backend: &Backend,
    context: &RequestContext,
    input: PutObjectAclInput,
) -> S3Result<S3Response<PutObjectAclOutput>> {
    let (bucket, key) = (context.bucket()?, input.key.as_str());
    let version = input.version_id.as_deref();
    let change = |record: &ObjectRecord| {
        let action = context.operation.action.name(version);
        context.authorize(backend, action, bucket, Some(key), version, Some(record))?;
        let stored = record.extensions().acl();
        let owner = stored.map_or_else(|| account_of(bucket), |acl| &acl.owner);
        let grants = request::of_put(backend, context, bucket, owner)?;
        check_settable(backend, bucket, &grants)?;
        let owner = owner.to_owned();
        Ok(Amendment::Extension(Extension::Acl(Acl { owner, grants })))
    };
    let record = backend.amend(context, key, version, change).await;
    let record = record.map_err(|error| context.conceal(backend, bucket, key, error))?;
    Ok(with_version(PutObjectAclOutput::default(), bucket, &record))
}

fn with_version<T>(output: T, bucket: &Bucket, record: &ObjectRecord) -> S3Response<T> {
    let mut response = S3Response::new(output);
    if let Some(Ok(version)) = response_version_id(bucket, record).map(TryInto::try_into) {
        response.headers.insert("x-amz-version-id", version);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_of_a_bucket_acl_is_stable() {
        let stored = concat!(
            r#"{"grants":[{"grantee":{"Account":"1"},"permission":"FullControl"},"#,
            r#"{"grantee":"AllUsers","permission":"Read"},"#,
            r#"{"grantee":"AuthenticatedUsers","permission":"Write"},"#,
            r#"{"grantee":"LogDelivery","permission":"ReadAcp"},"#,
            r#"{"grantee":"LogDelivery","permission":"WriteAcp"}]}"#,
        );
        let acl = BucketAcl::parse(stored.as_bytes()).unwrap();
        assert_eq!(acl.to_document().unwrap(), stored);
    }
}
