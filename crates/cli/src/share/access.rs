//! The identity of a share: a user whose only policy is limited to the objects of one bucket.
//!
//! A bucket has one policy for reading shares and one for the writing share. The holders of the
//! latter thus tell every server whether another share writes.

use anyhow::{Result, bail};
use enfilade_admin::client::AdminClient;
use enfilade_admin::model::identity::{AddPolicy, AddUser, Holder, IssuedKey, Policy, User};
use enfilade_meta::env::Env;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

pub(super) const USER_PREFIX: &str = "share-";

/// The credentials of a share.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Key {
    pub(crate) user: String,
    pub(crate) access_key: String,
    pub(crate) secret_key: String,
}

/// Returns `kept` if it still exists in `account`, or else the key of a new user without rights.
pub(crate) async fn key(
    client: &AdminClient,
    (account, prefix): (&str, &str),
    kept: Option<Key>,
) -> Result<Key> {
    let users: Vec<User> = client.get("users").await?;
    let exists = |key: &Key| {
        let mut users = users.iter().filter(|user| user.account == account);
        users.any(|user| user.keys.iter().any(|k| k.access_key == key.access_key))
    };
    if let Some(key) = kept.filter(exists) {
        return Ok(key);
    }
    let user = AddUser {
        name: format!("{prefix}{:016x}", Env::real().random.next_u64()),
        account: Some(account.to_owned()),
        ..AddUser::default()
    };
    let issued: IssuedKey = client.post("users", &user).await?;
    Ok(Key {
        user: issued.user,
        access_key: issued.access_key,
        secret_key: issued.secret_key,
    })
}

/// Gives `user` the policy of its bucket, and takes away the other one.
pub(crate) async fn grant(
    client: &AdminClient,
    user: &str,
    bucket: &str,
    writable: bool,
) -> Result<()> {
    let name = policy_name(USER_PREFIX, bucket, writable);
    let policy = AddPolicy {
        name: name.clone(),
        document: policy(bucket, writable).to_string(),
        replace: true,
    };
    client.post::<Policy>("policies", &policy).await?;
    let holder = Holder::User(user.to_owned());
    let change = async |policy: &str, verb: &str| {
        let path = format!("policies/{policy}/{verb}");
        client.post::<Value>(&path, &holder).await
    };
    change(&name, "attach").await?;
    // The check follows the attachment, so that two shares that start together cannot both pass.
    let writers = users(client, &policy_name(USER_PREFIX, bucket, true)).await?;
    if let Some(other) = writers.iter().find(|other| writable && *other != user) {
        change(&name, "detach").await?;
        bail!(
            "cannot share bucket {bucket} for writing: another share writes to it as user \
             {other}, and two would overwrite each other's changes. Share it read-only, or stop \
             the other share and run `enfilade user remove {other}`"
        );
    }
    let opposite = policy_name(USER_PREFIX, bucket, !writable);
    if users(client, &opposite).await?.iter().any(|u| u == user) {
        change(&opposite, "detach").await?;
    }
    Ok(())
}

/// Removes the users and policies of all shares of a bucket, and returns the users' names.
pub(crate) async fn revoke(client: &AdminClient, bucket: &str) -> Result<Vec<String>> {
    let names = [false, true].map(|writable| policy_name(USER_PREFIX, bucket, writable));
    let policies: Vec<Policy> = client.get("policies").await?;
    let mut removed = Vec::new();
    for policy in policies.iter().filter(|p| names.contains(&p.name)) {
        for user in share_users(policy) {
            let path = format!("users/{user}/remove");
            client.post::<Value>(&path, &json!({})).await?;
            removed.push(user);
        }
        let path = format!("policies/{}/remove", policy.name);
        client.post::<Value>(&path, &json!({})).await?;
    }
    Ok(removed)
}

/// The users of shares that hold a policy.
async fn users(client: &AdminClient, policy: &str) -> Result<Vec<String>> {
    let policies: Vec<Policy> = client.get("policies").await?;
    let named = policies.iter().filter(|found| found.name == policy);
    Ok(named.flat_map(share_users).collect())
}

fn share_users(policy: &Policy) -> impl Iterator<Item = String> {
    let holders = policy.attached_to.iter();
    let users = holders.filter_map(|holder| holder.strip_prefix("user "));
    users
        .filter(|user| user.starts_with(USER_PREFIX))
        .map(str::to_owned)
}

/// The hash keeps the names of buckets apart when they are cut to fit a policy name.
pub(crate) fn policy_name(prefix: &str, bucket: &str, writable: bool) -> String {
    let mode = if writable { "rw" } else { "ro" };
    let hash = hex::encode(&Sha256::digest(bucket)[..8]);
    format!("{prefix}{mode}-{bucket:.36}-{hash}")
}

/// Allows access to objects only: no old versions, locks, ACLs or bucket settings.
fn policy(bucket: &str, writable: bool) -> Value {
    let mut actions = vec!["s3:ListBucket", "s3:GetBucketLocation", "s3:GetObject"];
    if writable {
        actions.extend([
            "s3:PutObject",
            "s3:DeleteObject",
            "s3:AbortMultipartUpload",
            "s3:ListMultipartUploadParts",
            "s3:ListBucketMultipartUploads",
        ]);
    }
    allow(bucket, &actions)
}

/// A policy that allows actions on one bucket and its objects.
pub(crate) fn allow(bucket: &str, actions: &[&str]) -> Value {
    let arn = format!("arn:aws:s3:::{bucket}");
    let resources = [format!("{arn}/*"), arn];
    json!({
        "Version": "2012-10-17",
        "Statement": [{"Effect": "Allow", "Action": actions, "Resource": resources}],
    })
}
