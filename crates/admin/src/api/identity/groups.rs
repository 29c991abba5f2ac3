//! Groups of users.

use enfilade_iam::directory::{GROUP, USER};
use enfilade_iam::{Directory, Group};

use super::{check, directory, edit, find};
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, post};
use crate::model::identity as model;

pub(super) fn routes() -> Vec<Route> {
    vec![
        get("/user-groups", Read, list).about("Lists the groups of users (`group list`)."),
        post("/user-groups", Write, add).about("Adds a group (`group add`)."),
        post("/user-groups/{name}/members", Write, change_members)
            .about("Changes the members (`group add-user`, `remove-user`)."),
        post("/user-groups/{name}/remove", Write, remove)
            .about("Removes an empty group (`group remove`)."),
    ]
}

fn members<'a>(directory: &'a Directory, group: &'a str) -> impl Iterator<Item = String> {
    let users = directory.users().values();
    users
        .filter(move |user| user.groups.contains(group))
        .map(|user| user.name.clone())
}

fn describe(directory: &Directory, group: &Group) -> model::Group {
    model::Group {
        name: group.name.clone(),
        members: members(directory, &group.name).collect(),
        policies: group.policies.clone(),
    }
}

async fn list(cluster: Cluster) -> Reply<Vec<model::Group>> {
    let directory = directory(&cluster).await?;
    Ok(Json(
        directory
            .groups()
            .values()
            .map(|group| describe(&directory, group))
            .collect(),
    ))
}

async fn add(cluster: Cluster, Json(new): Json<model::Name>) -> Reply<model::Group> {
    edit(&cluster, |transaction| {
        transaction.check_new(GROUP, &new.name)?;
        let group = Group {
            name: new.name.clone(),
            ..Group::default()
        };
        transaction.put(GROUP, &group.name, &group)?;
        Ok(describe(transaction.directory, &group))
    })
    .await
}

async fn change_members(
    Param(name): Param<String>,
    cluster: Cluster,
    Json(change): Json<model::ChangeMembers>,
) -> Reply<model::Group> {
    check(
        change.add.is_disjoint(&change.remove),
        || "add and remove name the same user",
    )?;
    edit(&cluster, |transaction| {
        let directory = transaction.directory;
        let mut group = describe(directory, find(directory.groups(), GROUP, &name)?);
        for member in change.add.union(&change.remove) {
            let mut user = find(directory.users(), USER, member)?.clone();
            if change.add.contains(member) {
                user.groups.insert(name.clone());
                group.members.insert(member.clone());
            } else {
                user.groups.remove(&name);
                group.members.remove(member);
            }
            transaction.put(USER, member, &user)?;
        }
        Ok(group)
    })
    .await
}

/// Refuses while the group has members: its policies may hold denials that they would lose.
async fn remove(Param(name): Param<String>, cluster: Cluster) -> Reply<model::Name> {
    edit(&cluster, |transaction| {
        if let Some(member) = members(transaction.directory, &name).next() {
            return Err(AdminError::conflict(format!(
                "group {name} still has members, such as {member}; run `enfilade group \
                 remove-user` first"
            )));
        }
        transaction.delete(GROUP, &name)
    })
    .await
}
