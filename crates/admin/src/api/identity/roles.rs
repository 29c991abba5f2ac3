//! Roles.

use enfilade_iam::directory::{ACCOUNT, ROLE};
use enfilade_iam::policy::Place;
use enfilade_iam::{Policy, PolicyKind, ROOT_ACCOUNT, Role};

use super::{check, directory, edit, find, unique_id};
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, post};
use crate::model::identity as model;

/// AWS's range for the longest session of a role. The lower end is the default.
const MAX_SESSION_S: std::ops::RangeInclusive<u32> = 3600..=43_200;

pub(super) fn routes() -> Vec<Route> {
    vec![
        get("/roles", Read, list).about("Lists the roles (`role list`)."),
        post("/roles", Write, add).about("Adds or replaces a role (`role add`)."),
        get("/roles/{name}", Read, show).about("Returns a role (`role show`)."),
        post("/roles/{name}/remove", Write, remove).about("Removes a role (`role remove`)."),
    ]
}

fn describe(role: &Role) -> model::Role {
    model::Role {
        name: role.name.clone(),
        arn: role.arn(),
        max_session_seconds: role.max_session_s,
        policies: role.policies.clone(),
        trust_policy: role.trust_policy.clone(),
    }
}

async fn list(cluster: Cluster) -> Reply<Vec<model::Role>> {
    Ok(Json(
        directory(&cluster)
            .await?
            .roles()
            .values()
            .map(describe)
            .collect(),
    ))
}

async fn show(Param(name): Param<String>, cluster: Cluster) -> Reply<model::Role> {
    Ok(Json(describe(find(
        directory(&cluster).await?.roles(),
        ROLE,
        &name,
    )?)))
}

async fn add(cluster: Cluster, Json(new): Json<model::AddRole>) -> Reply<model::Role> {
    let trust = Policy::parse(&new.trust_policy, PolicyKind::Trust)
        .map_err(|error| AdminError::bad_request(format!("invalid trust policy: {error}")))?;
    let max_session_s = new
        .max_session_seconds
        .map(|s| u32::try_from(s).unwrap_or(u32::MAX));
    check(
        max_session_s.is_none_or(|s| MAX_SESSION_S.contains(&s)),
        || "max_session_seconds must be between 1 and 12 hours",
    )?;
    edit(&cluster, |transaction| {
        transaction.check_policy(&trust, Place::Trust)?;
        let directory = transaction.directory;
        let mut role = match directory.role(&new.name).filter(|_| new.replace) {
            Some(role) => role.clone(),
            None => {
                transaction.check_new(ROLE, &new.name)?;
                let account = new.account.as_deref().unwrap_or(ROOT_ACCOUNT);
                Role {
                    name: new.name.clone(),
                    id: unique_id("AROA"),
                    account: find(directory.accounts(), ACCOUNT, account)?.id.clone(),
                    max_session_s: *MAX_SESSION_S.start(),
                    ..Role::default()
                }
            }
        };
        check(
            new.account
                .as_ref()
                .is_none_or(|account| *account == role.account),
            || "account cannot change; remove the role and add it again",
        )?;
        if !transaction.exists(ROLE, &role.name) {
            transaction.check_ungranted(&role.account, &role.arn())?;
        }
        role.trust_policy = new.trust_policy.trim_start_matches('\u{feff}').to_owned();
        role.max_session_s = max_session_s.unwrap_or(role.max_session_s);
        transaction.put(ROLE, &role.name, &role)?;
        Ok(describe(&role))
    })
    .await
}

async fn remove(Param(name): Param<String>, cluster: Cluster) -> Reply<model::Name> {
    edit(&cluster, |transaction| transaction.delete(ROLE, &name)).await
}
