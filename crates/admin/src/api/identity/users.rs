//! Users and their accounts.

use enfilade_gateway::subject::{QUOTA, Subject};
use enfilade_iam::directory::{ACCOUNT, USER};
use enfilade_iam::{Account, Directory, ROOT_ACCOUNT, User};
use enfilade_meta::api::document::DocumentEdit;
use enfilade_meta::api::qos::QOS;
use enfilade_meta::env::Env;

use super::{Transaction, check, directory, edit, find, keys};
use super::{now_s, random_text, timestamp, unique_id};
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, post};
use crate::model::identity as model;

pub(super) fn routes() -> Vec<Route> {
    let switch = |disabled| move |name, cluster| set_disabled(name, cluster, disabled);
    vec![
        get("/accounts", Read, accounts).about("Lists the accounts (`user accounts`)."),
        get("/users", Read, list).about("Lists the users (`user list`)."),
        post("/users", Write, add).about("Adds a user with an access key (`user add`)."),
        get("/users/{name}", Read, show).about("Returns a user (`user show`)."),
        post("/users/{name}/enable", Write, switch(false)).about("Enables a user (`user enable`)."),
        post("/users/{name}/disable", Write, switch(true))
            .about("Disables a user (`user disable`)."),
        post("/users/{name}/remove", Write, remove).about("Removes a user (`user remove`)."),
    ]
}

fn describe(directory: &Directory, user: &User) -> model::User {
    model::User {
        name: user.name.clone(),
        id: user.id.clone(),
        arn: user.arn(),
        account: user.account.clone(),
        owns_account: user.owns_account,
        enabled: !user.disabled,
        created: timestamp(user.created_s),
        groups: user.groups.clone(),
        policies: user.policies.clone(),
        keys: user
            .keys
            .iter()
            .map(|key| keys::describe(directory, user, key))
            .collect(),
    }
}

async fn accounts(cluster: Cluster) -> Reply<Vec<Account>> {
    Ok(Json(
        directory(&cluster)
            .await?
            .accounts()
            .values()
            .cloned()
            .collect(),
    ))
}

async fn list(cluster: Cluster) -> Reply<Vec<model::User>> {
    let directory = directory(&cluster).await?;
    let users = directory.users().values();
    Ok(Json(users.map(|user| describe(&directory, user)).collect()))
}

async fn show(Param(name): Param<String>, cluster: Cluster) -> Reply<model::User> {
    let directory = directory(&cluster).await?;
    let user = find(directory.users(), USER, &name)?;
    Ok(Json(describe(&directory, user)))
}

/// Checks that a user may be added under `name`.
pub(super) fn check_new(transaction: &Transaction, name: &str) -> Result<(), AdminError> {
    transaction.check_new(USER, name)?;
    let reserved = ["root", "anonymous"].contains(&name);
    check(!reserved, || format!("the user name {name} is reserved"))
}

async fn add(cluster: Cluster, Json(new): Json<model::AddUser>) -> Reply<model::IssuedKey> {
    edit(&cluster, |transaction| {
        check_new(transaction, &new.name)?;
        let user = User {
            name: new.name.clone(),
            id: unique_id("AIDA"),
            account: account_of(transaction, &new)?,
            owns_account: new.new_account || new.owner,
            created_s: now_s(&Env::real()),
            ..User::default()
        };
        transaction.check_ungranted(&user.account, &user.arn())?;
        let (access_key, secret_key) = (new.access_key.as_deref(), new.secret_key.as_deref());
        keys::issue(
            transaction,
            &cluster.admin,
            user,
            access_key,
            secret_key,
            None,
        )
    })
    .await
}

/// Finds or creates the account of a new user.
fn account_of(transaction: &mut Transaction, new: &model::AddUser) -> Result<String, AdminError> {
    if !new.new_account {
        let plain = new.display_name.is_none() && new.email.is_none();
        check(
            plain,
            || "display_name and email describe an account, so they need new_account",
        )?;
        let id = new.account.as_deref().unwrap_or(ROOT_ACCOUNT);
        check(
            !new.owner || id != ROOT_ACCOUNT,
            || "only the root user owns the root account; attach the admin policy instead",
        )?;
        return Ok(find(transaction.directory.accounts(), ACCOUNT, id)?
            .id
            .clone());
    }
    check(
        new.account.is_none(),
        || "account and new_account exclude each other",
    )?;
    let display_name = new.display_name.as_ref().unwrap_or(&new.name).clone();
    let is_text = |text: &str| {
        let printable = |c: char| !c.is_control() && !matches!(c, '\u{fffe}' | '\u{ffff}');
        (1..=128).contains(&text.len()) && text.chars().all(printable)
    };
    check(
        is_text(&display_name),
        || "display_name must be 1 to 128 bytes of printable text",
    )?;
    if let Some(email) = &new.email {
        let valid = is_text(email) && email.contains('@') && !email.contains([' ', ',', '"']);
        check(valid, || format!("email {email:?} is not an email address"))?;
        if let Some(Account { id, .. }) = transaction.directory.account_by_email(email) {
            return Err(AdminError::conflict(format!(
                "account {id} already has the email {email}; to give it a new owner, pass \
                 --account {id} --owner"
            )));
        }
    }
    // Accounts are never removed, so no id that owns data is ever given out again.
    let id = loop {
        let id = random_text(b"123456789", 1) + &random_text(b"0123456789", 11);
        if !transaction.exists(ACCOUNT, &id) {
            break id;
        }
    };
    let account = Account {
        id: id.clone(),
        display_name,
        email: new.email.clone(),
    };
    transaction.put(ACCOUNT, &id, &account)?;
    Ok(id)
}

async fn set_disabled(
    Param(name): Param<String>,
    cluster: Cluster,
    disabled: bool,
) -> Reply<model::User> {
    edit(&cluster, |transaction| {
        let mut user = find(transaction.directory.users(), USER, &name)?.clone();
        user.disabled = disabled;
        for key in user.keys.iter_mut().filter(|_| disabled) {
            keys::end_sessions(&cluster.admin, key);
        }
        transaction.put(USER, &name, &user)?;
        Ok(describe(transaction.directory, &user))
    })
    .await
}

async fn remove(Param(name): Param<String>, cluster: Cluster) -> Reply<model::Name> {
    edit(&cluster, |transaction| {
        let user = transaction.directory.users().get(&name);
        for key in user.into_iter().flat_map(|user| &user.keys) {
            keys::forget(transaction, &key.id);
        }
        delete(transaction, &name)
    })
    .await
}

/// Deletes a user with its settings.
pub(super) fn delete(transaction: &mut Transaction, name: &str) -> Result<model::Name, AdminError> {
    let user = Subject::User(name.to_owned());
    let settings = [QUOTA, QOS].map(|kind| DocumentEdit::delete(user.key(kind)));
    transaction.edits.extend(settings);
    transaction.delete(USER, name)
}
