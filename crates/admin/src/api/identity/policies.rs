//! Identity policies, and their attachment to users, groups and roles.

use std::collections::BTreeSet;

use enfilade_iam::directory::{GROUP, NamedPolicy, POLICY, ROLE, USER};
use enfilade_iam::policy::Place;
use enfilade_iam::{Directory, Policy, PolicyKind};
use enfilade_meta::api::document::{DocumentEdit, DocumentKey};

use super::{Transaction, check_name, directory, edit, find, review};
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, post};
use crate::model::identity::{self as model, Holder};

pub(super) fn routes() -> Vec<Route> {
    vec![
        get("/policies", Read, list).about("Lists the policies (`policy list`)."),
        post("/policies", Write, add).about("Adds or replaces a policy (`policy add`)."),
        get("/policies/{name}", Read, show).about("Returns a policy (`policy show`)."),
        post("/policies/{name}/attach", Write, attach).about(
            "Attaches a policy (`policy attach`). The response names the holder's policies.",
        ),
        post("/policies/{name}/detach", Write, detach).about(
            "Detaches a policy (`policy detach`). The response names the holder's policies.",
        ),
        post("/policies/{name}/remove", Write, remove).about("Removes a policy (`policy remove`)."),
    ]
}

fn holders(directory: &Directory, policy: &str) -> Vec<String> {
    let users = directory
        .users()
        .values()
        .map(|user| (USER, &user.name, &user.policies));
    let groups = directory
        .groups()
        .values()
        .map(|group| (GROUP, &group.name, &group.policies));
    let roles = directory
        .roles()
        .values()
        .map(|role| (ROLE, &role.name, &role.policies));
    let holders = users
        .chain(groups)
        .chain(roles)
        .filter(|(.., held)| held.contains(policy));
    holders
        .map(|(kind, name, _)| format!("{kind} {name}"))
        .collect()
}

fn warning(policy: &Policy) -> Option<String> {
    let idle = policy.idle_denial().or_else(|| policy.idle_grant());
    idle.map(|problem| problem.to_string())
}

fn describe(directory: &Directory, name: &str, policy: &NamedPolicy) -> model::Policy {
    let parsed = Policy::parse(&policy.text, PolicyKind::Identity).ok();
    model::Policy {
        warning: parsed.as_ref().and_then(warning),
        name: name.to_owned(),
        built_in: policy.built_in,
        attached_to: holders(directory, name),
        document: policy.text.clone(),
    }
}

async fn list(cluster: Cluster) -> Reply<Vec<model::Policy>> {
    let directory = directory(&cluster).await?;
    let policies = directory.policies().iter();
    Ok(Json(
        policies
            .map(|(name, policy)| describe(&directory, name, policy))
            .collect(),
    ))
}

async fn show(Param(name): Param<String>, cluster: Cluster) -> Reply<model::Policy> {
    let directory = directory(&cluster).await?;
    Ok(Json(describe(
        &directory,
        &name,
        find(directory.policies(), POLICY, &name)?,
    )))
}

fn check_editable(directory: &Directory, name: &str) -> Result<(), AdminError> {
    if directory
        .policies()
        .get(name)
        .is_some_and(|policy| policy.built_in)
    {
        let message = format!("policy {name} is built in and cannot be changed; use another name");
        return Err(AdminError::conflict(message));
    }
    Ok(())
}

async fn add(cluster: Cluster, Json(new): Json<model::AddPolicy>) -> Reply<model::Policy> {
    let model::AddPolicy {
        name,
        document,
        replace,
    } = &new;
    check_name(POLICY, name)?;
    let invalid = |error| AdminError::bad_request(format!("invalid policy {name}: {error}"));
    let policy = Policy::parse(document, PolicyKind::Identity).map_err(invalid)?;
    if let Some(error) = policy.idle_denial() {
        return Err(invalid(error));
    }
    let document = document.trim_start_matches('\u{feff}');
    edit(&cluster, |transaction| {
        check_editable(transaction.directory, name)?;
        transaction.check_policy(&policy, Place::Identity(&review::admin_resources()))?;
        let exists = transaction.exists(POLICY, name);
        if exists && !replace {
            let message = format!("policy {name} already exists; pass --replace to change it");
            return Err(AdminError::conflict(message));
        }
        let key = DocumentKey::cluster(POLICY, name);
        transaction
            .edits
            .push(DocumentEdit::put(key, document.to_owned()));
        Ok(model::Policy {
            name: name.clone(),
            built_in: false,
            // Only an existing policy can be attached, and an attached one cannot be removed.
            attached_to: match exists {
                true => holders(transaction.directory, name),
                false => Vec::new(),
            },
            document: document.to_owned(),
            warning: warning(&policy),
        })
    })
    .await
}

async fn attach(
    Param(name): Param<String>,
    cluster: Cluster,
    Json(holder): Json<Holder>,
) -> Reply<BTreeSet<String>> {
    edit(&cluster, |transaction| {
        find(transaction.directory.policies(), POLICY, &name)?;
        change_policies(transaction, &holder, |held| {
            held.insert(name.clone());
            Ok(())
        })
    })
    .await
}

/// Fails if the policy is not attached, so that a mistake does not look like a revocation.
async fn detach(
    Param(name): Param<String>,
    cluster: Cluster,
    Json(holder): Json<Holder>,
) -> Reply<BTreeSet<String>> {
    let absent = || AdminError::not_found(format!("policy {name:?} is not attached to {holder}"));
    edit(&cluster, |transaction| {
        change_policies(transaction, &holder, |held| {
            held.take(&name).map(drop).ok_or_else(absent)
        })
    })
    .await
}

/// Changes the policies of `holder` and returns them.
fn change_policies(
    transaction: &mut Transaction,
    holder: &Holder,
    change: impl Fn(&mut BTreeSet<String>) -> Result<(), AdminError>,
) -> Result<BTreeSet<String>, AdminError> {
    let directory = transaction.directory;
    match holder {
        Holder::User(name) => {
            let mut user = find(directory.users(), USER, name)?.clone();
            change(&mut user.policies)?;
            transaction.put(USER, name, &user).map(|()| user.policies)
        }
        Holder::Group(name) => {
            let mut group = find(directory.groups(), GROUP, name)?.clone();
            change(&mut group.policies)?;
            transaction
                .put(GROUP, name, &group)
                .map(|()| group.policies)
        }
        Holder::Role(name) => {
            let mut role = find(directory.roles(), ROLE, name)?.clone();
            change(&mut role.policies)?;
            transaction.put(ROLE, name, &role).map(|()| role.policies)
        }
    }
}

async fn remove(Param(name): Param<String>, cluster: Cluster) -> Reply<model::Name> {
    edit(&cluster, |transaction| {
        check_editable(transaction.directory, &name)?;
        if let Some(holder) = holders(transaction.directory, &name).first() {
            return Err(AdminError::conflict(format!(
                "policy {name} is attached to {holder}; run `enfilade policy detach` first"
            )));
        }
        transaction.delete(POLICY, &name)
    })
    .await
}
