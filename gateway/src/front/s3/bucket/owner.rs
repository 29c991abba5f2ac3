//! The owners of buckets.
//!
//! Owners are account IDs, which never change. A bucket from level 1 stores the root user's access
//! key at the time of its creation instead.

use enfilade_iam::ROOT_ACCOUNT;
use enfilade_meta::api::root::Bucket;
use s3s::dto;

use crate::front::s3::Backend;
use crate::store::owner::account_of;

/// Whether `name` is an ID that responses have given for the owner of a bucket.
pub(crate) fn is_named(backend: &Backend, bucket: &Bucket, name: &str) -> bool {
    let account = account_of(bucket);
    name == account
        || (account == ROOT_ACCOUNT && (name == bucket.owner || backend.settings.root.has(name)))
}

/// The `Owner` element for an account.
pub(crate) fn to_dto(backend: &Backend, account: &str) -> dto::Owner {
    let directory = backend.identities.directory(&backend.view.documents());
    dto::Owner {
        display_name: directory.account(account).map(|found| found.display_name),
        id: Some(account.to_owned()),
    }
}
