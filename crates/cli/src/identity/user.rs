//! `enfilade user`: users and their accounts.

use anyhow::Result;
use clap::{Args, Subcommand};
use enfilade_admin::model::identity::{AddUser, IssuedKey, User};
use enfilade_iam::Account;

use super::key::{self, KeyFlags};
use super::{NameArgs, apply, item, joined, post, state, table};
use crate::AdminArgs;
use crate::commands::show;

/// Subcommands of `user`.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Adds a user with one access key and no permissions.
    Add(AddArgs),
    /// Lists the users.
    List(AdminArgs),
    /// Shows a user's account, groups, policies and keys.
    Show(NameArgs),
    /// Accepts a disabled user's keys again.
    Enable(NameArgs),
    /// Refuses a user's keys and sessions.
    Disable(NameArgs),
    /// Removes a user and its keys. Its account keeps its buckets and objects.
    Remove(NameArgs),
    /// Lists the accounts.
    Accounts(AdminArgs),
}

/// Flags of `user add`.
#[derive(Debug, Args)]
pub struct AddArgs {
    /// User name.
    name: String,
    #[command(flatten)]
    key: KeyFlags,
    /// Creates a separate account, to whose resources the user has full access.
    #[arg(long, conflicts_with = "account")]
    new_account: bool,
    /// Name of the new account in ACLs and listings [default: the user name].
    #[arg(long, value_name = "TEXT", requires = "new_account")]
    display_name: Option<String>,
    /// Address by which ACLs can name the new account.
    #[arg(long, value_name = "ADDRESS", requires = "new_account")]
    email: Option<String>,
    /// Adds the user to an existing account [default: the root account].
    #[arg(long, value_name = "ID")]
    account: Option<String>,
    /// Gives the user full access to the resources of --account.
    #[arg(long, requires = "account")]
    owner: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs `enfilade user`.
pub(crate) async fn run(command: UserCommand) -> Result<()> {
    match command {
        UserCommand::Add(args) => add(args).await,
        UserCommand::List(args) => show(&args, "users", |users: &Vec<User>| list(users)).await,
        UserCommand::Show(args) => show(&args.admin, &item("users", &args.name), details).await,
        UserCommand::Enable(args) => apply(&args, "users", "user", "enable").await,
        UserCommand::Disable(args) => apply(&args, "users", "user", "disable").await,
        UserCommand::Remove(args) => apply(&args, "users", "user", "remove").await,
        UserCommand::Accounts(args) => {
            let row = |a: &Account| [a.id.clone(), a.display_name.clone(), joined(&a.email)];
            let render = |all: &Vec<Account>| table(["ID", "NAME", "EMAIL"], all.iter().map(row));
            show(&args, "accounts", render).await
        }
    }
}

async fn add(args: AddArgs) -> Result<()> {
    let AddArgs {
        name,
        key,
        new_account,
        display_name,
        email,
        account,
        owner,
        admin,
    } = args;
    let (access_key, secret_key) = key.read()?;
    let body = AddUser {
        name,
        access_key,
        secret_key,
        account,
        owner,
        new_account,
        display_name,
        email,
    };
    post(&admin, "users", &body, |new: &IssuedKey| {
        let next = match new_account || owner {
            true => format!("The user owns account {}.", new.account),
            false => format!(
                "Grant access with `enfilade policy attach POLICY --user {}`.",
                new.user
            ),
        };
        format!(
            "user {} added as {}\n{}{next}\n",
            new.user,
            new.arn,
            key::issued(new)
        )
    })
    .await
}

fn account(user: &User) -> String {
    format!(
        "{}{}",
        user.account,
        if user.owns_account { " (owner)" } else { "" }
    )
}

fn list(users: &[User]) -> String {
    let row = |user: &User| {
        let User {
            name,
            enabled,
            groups,
            policies,
            ..
        } = user;
        [
            name.clone(),
            state(*enabled),
            account(user),
            joined(groups),
            joined(policies),
        ]
    };
    table(
        ["USER", "STATE", "ACCOUNT", "GROUPS", "POLICIES"],
        users.iter().map(row),
    )
}

fn details(user: &User) -> String {
    let rows = [
        ("State", state(user.enabled)),
        ("ARN", user.arn.clone()),
        ("Account", account(user)),
        ("Created", user.created.clone()),
        ("Groups", joined(&user.groups)),
        ("Policies", joined(&user.policies)),
    ];
    let rows = rows
        .into_iter()
        .map(|(label, value)| [label.to_owned(), value]);
    format!(
        "{}\n{}",
        table(["User", &user.name], rows),
        key::list(&user.keys)
    )
}
