//! `enfilade group`: groups of users.

use anyhow::Result;
use clap::{Args, Subcommand};
use enfilade_admin::model::identity::{ChangeMembers, Group, Name};

use super::{NameArgs, apply, item, joined, post, table};
use crate::AdminArgs;
use crate::commands::show;

const GROUPS: &str = "user-groups";

/// Subcommands of `group`.
#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    /// Adds an empty group.
    Add(NameArgs),
    /// Lists the groups with their members and policies.
    List(AdminArgs),
    /// Adds users to a group.
    AddUser(MemberArgs),
    /// Removes users from a group.
    RemoveUser(MemberArgs),
    /// Removes a group that has no members.
    Remove(NameArgs),
}

/// Flags of `group add-user` and `group remove-user`.
#[derive(Debug, Args)]
pub struct MemberArgs {
    /// Group name.
    group: String,
    /// User names.
    #[arg(required = true, value_name = "USER")]
    users: Vec<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs `enfilade group`.
pub(crate) async fn run(command: GroupCommand) -> Result<()> {
    match command {
        GroupCommand::Add(NameArgs { name, admin }) => {
            let render = |group: &Group| format!("group {} added\n", group.name);
            post(&admin, GROUPS, &Name { name }, render).await
        }
        GroupCommand::List(args) => {
            let row = |g: &Group| [g.name.clone(), joined(&g.policies), joined(&g.members)];
            let header = ["GROUP", "POLICIES", "MEMBERS"];
            show(&args, GROUPS, |all: &Vec<Group>| {
                table(header, all.iter().map(row))
            })
            .await
        }
        GroupCommand::AddUser(args) => {
            let add = args.users.iter().cloned().collect();
            change(
                &args,
                ChangeMembers {
                    add,
                    ..ChangeMembers::default()
                },
            )
            .await
        }
        GroupCommand::RemoveUser(args) => {
            let remove = args.users.iter().cloned().collect();
            change(
                &args,
                ChangeMembers {
                    remove,
                    ..ChangeMembers::default()
                },
            )
            .await
        }
        GroupCommand::Remove(args) => apply(&args, GROUPS, "group", "remove").await,
    }
}

async fn change(args: &MemberArgs, change: ChangeMembers) -> Result<()> {
    let path = format!("{}/members", item(GROUPS, &args.group));
    let render = |g: &Group| format!("members of group {}: {}\n", g.name, joined(&g.members));
    post(&args.admin, &path, &change, render).await
}
