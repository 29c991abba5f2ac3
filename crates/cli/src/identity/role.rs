//! `enfilade role`: the roles that clients assume through STS.

use std::path::PathBuf;

use anyhow::Result;
use clap::{Args, Subcommand};
use enfilade_admin::model::identity::{AddRole, Role};
use enfilade_host::parse;
use enfilade_host::plural::in_words;

use super::{NameArgs, apply, document, item, joined, post, read_text, table};
use crate::AdminArgs;
use crate::commands::show;

/// Subcommands of `role`.
#[derive(Debug, Subcommand)]
pub enum RoleCommand {
    /// Adds a role with no permissions, or replaces its trust policy.
    Add(AddArgs),
    /// Lists the roles.
    List(AdminArgs),
    /// Shows a role and its trust policy.
    Show(NameArgs),
    /// Removes a role and ends its sessions.
    Remove(NameArgs),
}

/// Flags of `role add`.
#[derive(Debug, Args)]
pub struct AddArgs {
    /// Role name.
    name: String,
    /// JSON policy that says who may assume the role, or - for standard input.
    #[arg(long, value_name = "FILE")]
    trust: PathBuf,
    /// Account in which the role acts [default: the root account].
    #[arg(long, value_name = "ID")]
    account: Option<String>,
    /// Longest session, from 1h to 12h [default: 1h].
    #[arg(long, value_name = "DURATION", value_parser = parse::seconds)]
    max_session: Option<u64>,
    /// Changes an existing role, which keeps its policies and sessions.
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs `enfilade role`.
pub(crate) async fn run(command: RoleCommand) -> Result<()> {
    match command {
        RoleCommand::Add(AddArgs {
            name,
            trust,
            account,
            max_session,
            replace,
            admin,
        }) => {
            let trust_policy = read_text(&trust)?;
            let body = AddRole {
                name,
                trust_policy,
                account,
                max_session_seconds: max_session,
                replace,
            };
            let render = |role: &Role| format!("role {} stored as {}\n", role.name, role.arn);
            post(&admin, "roles", &body, render).await
        }
        RoleCommand::List(args) => show(&args, "roles", |all: &Vec<Role>| list(all)).await,
        RoleCommand::Show(NameArgs { name, admin }) => {
            let render = |role: &Role| {
                format!(
                    "{}\n{}",
                    list(std::slice::from_ref(role)),
                    document(&role.trust_policy)
                )
            };
            show(&admin, &item("roles", &name), render).await
        }
        RoleCommand::Remove(args) => apply(&args, "roles", "role", "remove").await,
    }
}

fn list(roles: &[Role]) -> String {
    let row = |role: &Role| {
        let longest = in_words(role.max_session_seconds.into());
        [
            role.name.clone(),
            role.arn.clone(),
            longest,
            joined(&role.policies),
        ]
    };
    table(
        ["ROLE", "ARN", "MAX SESSION", "POLICIES"],
        roles.iter().map(row),
    )
}
