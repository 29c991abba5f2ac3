//! Users' access keys.

use enfilade_crypto::CryptoError;
use enfilade_host::transport::PEER_USER;
use enfilade_iam::directory::{KEY_LIMITS, KeyLimits, USER};
use enfilade_iam::{AccessKey, Directory, User, secret_context};
use enfilade_meta::api::document::DocumentKey;
use enfilade_meta::env::Env;

use super::import::KEY;
use super::{Transaction, UPPER_CASE, check, directory, edit, find, missing};
use super::{now_s, random_text, timestamp};
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::api::routes::Admin;
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, post};
use crate::model::identity as model;

/// The most keys of one user, including disabled ones.
const KEYS_MAX: usize = 32;

const SECRET_ALPHABET: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";

pub(super) fn routes() -> Vec<Route> {
    let switch = |disabled| move |id, cluster| set_disabled(id, cluster, disabled);
    vec![
        get("/keys", Read, list).about("Lists the access keys (`key list`)."),
        post("/keys", Write, add).about("Issues an access key (`key add`)."),
        post("/keys/{id}/enable", Write, switch(false))
            .about("Enables an access key (`key enable`)."),
        post("/keys/{id}/disable", Write, switch(true))
            .about("Disables an access key (`key disable`)."),
        post("/keys/{id}/rotate", Write, rotate)
            .about("Disables a key and issues its successor (`key rotate`)."),
        post("/keys/{id}/remove", Write, remove).about("Removes an access key (`key remove`)."),
    ]
}

pub(super) fn describe(directory: &Directory, user: &User, key: &AccessKey) -> model::Key {
    let limits = directory.key_limits(&key.id).cloned().unwrap_or_default();
    model::Key {
        access_key: key.id.clone(),
        user: user.name.clone(),
        enabled: !key.disabled,
        created: timestamp(key.created_s),
        expires: limits.expires_s.map(timestamp),
        expired: limits
            .expires_s
            .is_some_and(|end| now_s(&Env::real()) >= end),
        policy: limits.policy,
    }
}

/// Stores `user` with one more key. The parts of the key that are not given are generated.
/// `limits` is the body of its [`KeyLimits`].
pub(super) fn issue(
    transaction: &mut Transaction,
    admin: &Admin,
    mut user: User,
    access_key: Option<&str>,
    secret_key: Option<&str>,
    limits: Option<Vec<u8>>,
) -> Result<model::IssuedKey, AdminError> {
    let id = access_key.map_or_else(
        || format!("EK{}", random_text(UPPER_CASE, 18)),
        str::to_owned,
    );
    let secret_key = secret_key.map_or_else(|| random_text(SECRET_ALPHABET, 40), str::to_owned);
    check_new(&user, &id, &secret_key, is_taken(transaction, admin, &id))?;
    user.keys.push(seal(admin, &id, &secret_key)?);
    transaction.put(USER, &user.name, &user)?;
    transaction.write(KEY_LIMITS, &id, limits);
    transaction.unmark(KEY, &id);
    let arn = user.arn();
    Ok(model::IssuedKey {
        user: user.name,
        account: user.account,
        arn,
        access_key: id,
        secret_key,
    })
}

pub(super) fn is_taken(transaction: &Transaction, admin: &Admin, id: &str) -> bool {
    admin.transport.root().has(id)
        || id == PEER_USER
        || transaction.directory.user_of_key(id).is_some()
}

/// Checks that `user` can get this key.
pub(super) fn check_new(
    user: &User,
    id: &str,
    secret_key: &str,
    in_use: bool,
) -> Result<(), AdminError> {
    let is_plain = id
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || ".@_-".contains(c));
    check(
        (3..=128).contains(&id.len()) && is_plain,
        || "access_key must be 3 to 128 letters, digits and .@_-",
    )?;
    let is_printable = secret_key.bytes().all(|byte| byte.is_ascii_graphic());
    check(
        (8..=128).contains(&secret_key.len()) && is_printable,
        || "secret_key must be 8 to 128 printable ASCII characters without spaces",
    )?;
    if in_use {
        return Err(AdminError::conflict(format!(
            "access key {id} is in use; choose another"
        )));
    }
    if user.keys.len() >= KEYS_MAX {
        return Err(AdminError::conflict(format!(
            "user {} has {KEYS_MAX} keys; remove one with `enfilade key remove`",
            user.name
        )));
    }
    Ok(())
}

/// A new key in its stored form.
pub(super) fn seal(admin: &Admin, id: &str, secret_key: &str) -> Result<AccessKey, AdminError> {
    let sealed = admin
        .keyring
        .seal(&secret_context(id), secret_key.as_bytes());
    let sealed = sealed.map_err(|error| {
        AdminError::unavailable(format!("cannot store the secret key: {error}"))
    })?;
    Ok(AccessKey {
        id: id.to_owned(),
        sealed_secret: hex::encode(sealed),
        disabled: false,
        created_s: now_s(&Env::real()),
    })
}

pub(super) fn secret(admin: &Admin, key: &AccessKey) -> Result<Vec<u8>, CryptoError> {
    let sealed = hex::decode(&key.sealed_secret).unwrap_or_default();
    admin.keyring.open(&secret_context(&key.id), &sealed)
}

/// Deletes the documents that accompany a removed key.
pub(super) fn forget(transaction: &mut Transaction, id: &str) {
    transaction.write(KEY_LIMITS, id, None);
    transaction.unmark(KEY, id);
}

/// Seals the secret anew. Sessions are bound to its sealed form, so enabling the key again does not
/// revive them. A revocation must not fail for lack of the keyring.
pub(super) fn end_sessions(admin: &Admin, key: &mut AccessKey) {
    let context = secret_context(&key.id);
    match secret(admin, key).and_then(|secret| admin.keyring.seal(&context, &secret)) {
        Ok(sealed) => key.sealed_secret = hex::encode(sealed),
        Err(error) => {
            tracing::warn!(%error, key = key.id, "enabling this key would revive its sessions");
        }
    }
}

/// A copy of the user who has the key `id`, and the key's position.
fn locate(transaction: &Transaction, id: &str) -> Result<(User, usize), AdminError> {
    let user = transaction.directory.user_of_key(id);
    user.and_then(|user| Some((user.clone(), user.keys.iter().position(|key| key.id == id)?)))
        .ok_or_else(|| missing("access key", id))
}

async fn list(cluster: Cluster) -> Reply<Vec<model::Key>> {
    let directory = directory(&cluster).await?;
    let users = directory.users().values();
    Ok(Json(
        users
            .flat_map(|user| user.keys.iter().map(|key| describe(&directory, user, key)))
            .collect(),
    ))
}

async fn add(cluster: Cluster, Json(new): Json<model::AddKey>) -> Reply<model::IssuedKey> {
    edit(&cluster, |transaction| {
        let user = find(transaction.directory.users(), USER, &new.user)?.clone();
        let (access_key, secret_key) = (new.access_key.as_deref(), new.secret_key.as_deref());
        let limits = limits(transaction, &new)?;
        issue(
            transaction,
            &cluster.admin,
            user,
            access_key,
            secret_key,
            limits,
        )
    })
    .await
}

/// Checks and encodes the limits of a new key.
fn limits(transaction: &Transaction, new: &model::AddKey) -> Result<Option<Vec<u8>>, AdminError> {
    if new.expires.is_none() && new.policy.is_none() {
        return Ok(None);
    }
    let expiry = |text: &str| {
        let ms = enfilade_host::parse::time_ms(text)
            .map_err(|hint| AdminError::bad_request(format!("invalid expiry: {hint}")))?;
        let seconds = (ms / 1000).cast_signed();
        let past = || {
            format!(
                "the expiry {} has passed; choose a later one",
                timestamp(seconds)
            )
        };
        check(seconds > now_s(&Env::real()), past).map(|()| seconds)
    };
    let policy = new.policy.as_deref();
    policy.map_or(Ok(()), |text| transaction.check_identity_policy(text))?;
    let limits = KeyLimits {
        expires_s: new.expires.as_deref().map(expiry).transpose()?,
        policy: policy.map(|text| text.trim_start_matches('\u{feff}').to_owned()),
    };
    serde_json::to_vec(&limits)
        .map(Some)
        .map_err(AdminError::internal)
}

async fn set_disabled(
    Param(id): Param<String>,
    cluster: Cluster,
    disabled: bool,
) -> Reply<model::Key> {
    edit(&cluster, |transaction| {
        let (mut user, index) = locate(transaction, &id)?;
        user.keys[index].disabled = disabled;
        if disabled {
            end_sessions(&cluster.admin, &mut user.keys[index]);
        }
        transaction.put(USER, &user.name, &user)?;
        Ok(describe(transaction.directory, &user, &user.keys[index]))
    })
    .await
}

/// Disables a key and issues its successor, with the same limits, in one step.
async fn rotate(Param(id): Param<String>, cluster: Cluster) -> Reply<model::IssuedKey> {
    edit(&cluster, |transaction| {
        let (mut user, index) = locate(transaction, &id)?;
        user.keys[index].disabled = true;
        end_sessions(&cluster.admin, &mut user.keys[index]);
        let limits = transaction
            .documents
            .get(&DocumentKey::cluster(KEY_LIMITS, &id));
        let limits = limits.map(|document| document.body.to_vec());
        issue(transaction, &cluster.admin, user, None, None, limits)
    })
    .await
}

async fn remove(Param(id): Param<String>, cluster: Cluster) -> Reply<model::Name> {
    edit(&cluster, |transaction| {
        let (mut user, index) = locate(transaction, &id)?;
        let name = user.keys.remove(index).id;
        forget(transaction, &name);
        transaction.put(USER, &user.name, &user)?;
        Ok(model::Name { name })
    })
    .await
}
