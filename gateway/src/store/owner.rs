//! The account that owns a bucket, as the root state records it.

use enfilade_iam::ROOT_ACCOUNT;
use enfilade_meta::api::root::Bucket;

const ACCOUNT_PREFIX: &str = "account:";

/// The ID of the account that owns a bucket.
pub fn account_of(bucket: &Bucket) -> &str {
    let account = bucket.owner.strip_prefix(ACCOUNT_PREFIX);
    // A root access key of version 1 may start with the prefix too.
    let is_id =
        |id: &&str| id.len() == ROOT_ACCOUNT.len() && id.bytes().all(|b| b.is_ascii_digit());
    account.filter(is_id).unwrap_or(ROOT_ACCOUNT)
}

/// The stored owner of a new bucket at level 2.
pub(crate) fn stored_owner(account: &str) -> String {
    format!("{ACCOUNT_PREFIX}{account}")
}
