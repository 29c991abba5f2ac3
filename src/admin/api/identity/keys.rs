//! Users' access keys.

use enfilade_core::env::Env;
use enfilade_host::transport::PEER_USER;
use enfilade_iam::directory::USER;
use enfilade_iam::{AccessKey, User, secret_context};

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

pub(super) fn describe(user: &User, key: &AccessKey) -> model::Key {
    model::Key {
        access_key: key.id.clone(),
        user: user.name.clone(),
        enabled: !key.disabled,
        created: timestamp(key.created_s),
    }
}

/// Stores `user` with one more key. The parts of the key that are not given are generated.
pub(super) fn issue(
    transaction: &mut Transaction,
    admin: &Admin,
    mut user: User,
    access_key: Option<&str>,
    secret_key: Option<&str>,
) -> Result<model::IssuedKey, AdminError> {
    let id = access_key.map_or_else(
        || format!("EK{}", random_text(UPPER_CASE, 18)),
        str::to_owned,
    );
    let secret_key = secret_key.map_or_else(|| random_text(SECRET_ALPHABET, 40), str::to_owned);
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
    if id == admin.credentials.user
        || id == PEER_USER
        || transaction.directory.user_of_key(&id).is_some()
    {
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
    let sealed = admin
        .keyring
        .seal(&secret_context(&id), secret_key.as_bytes());
    let sealed = sealed.map_err(|error| {
        AdminError::unavailable(format!("cannot store the secret key: {error}"))
    })?;
    user.keys.push(AccessKey {
        id: id.clone(),
        sealed_secret: hex::encode(sealed),
        disabled: false,
        created_s: now_s(&Env::real()),
    });
    transaction.put(USER, &user.name, &user)?;
    let arn = user.arn();
    Ok(model::IssuedKey {
        user: user.name,
        account: user.account,
        arn,
        access_key: id,
        secret_key,
    })
}

/// Seals the secret anew. Sessions are bound to its sealed form, so enabling the key again does not
/// revive them. A revocation must not fail for lack of the keyring.
pub(super) fn end_sessions(admin: &Admin, key: &mut AccessKey) {
    let context = secret_context(&key.id);
    let sealed = hex::decode(&key.sealed_secret).unwrap_or_default();
    let secret = admin.keyring.open(&context, &sealed);
    match secret.and_then(|secret| admin.keyring.seal(&context, &secret)) {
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
            .flat_map(|user| user.keys.iter().map(|key| describe(user, key)))
            .collect(),
    ))
}

async fn add(cluster: Cluster, Json(new): Json<model::AddKey>) -> Reply<model::IssuedKey> {
    edit(&cluster, |transaction| {
        let user = find(transaction.directory.users(), USER, &new.user)?.clone();
        let (access_key, secret_key) = (new.access_key.as_deref(), new.secret_key.as_deref());
        issue(transaction, &cluster.admin, user, access_key, secret_key)
    })
    .await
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
        Ok(describe(&user, &user.keys[index]))
    })
    .await
}

/// Disables a key and issues its successor in one step.
async fn rotate(Param(id): Param<String>, cluster: Cluster) -> Reply<model::IssuedKey> {
    edit(&cluster, |transaction| {
        let (mut user, index) = locate(transaction, &id)?;
        user.keys[index].disabled = true;
        end_sessions(&cluster.admin, &mut user.keys[index]);
        issue(transaction, &cluster.admin, user, None, None)
    })
    .await
}

async fn remove(Param(id): Param<String>, cluster: Cluster) -> Reply<model::Name> {
    edit(&cluster, |transaction| {
        let (mut user, index) = locate(transaction, &id)?;
        let name = user.keys.remove(index).id;
        transaction.put(USER, &user.name, &user)?;
        Ok(model::Name { name })
    })
    .await
}
