//! `enfilade policy`: identity policies and their decisions.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use clap::{ArgGroup, Args, Subcommand};
use enfilade_admin::model::identity::{AddPolicy, Explain, Explanation, Holder, Policy};
use enfilade_host::limits::named_value;

use super::{NameArgs, apply, document, item, joined, post, read_text, table};
use crate::AdminArgs;
use crate::commands::show;
use crate::commands::warn;

/// Subcommands of `policy`.
#[derive(Debug, Subcommand)]
pub enum PolicyCommand {
    /// Validates and stores a policy in AWS's JSON language.
    Add(AddArgs),
    /// Lists the policies and where they are attached.
    List(AdminArgs),
    /// Prints a policy.
    Show(NameArgs),
    /// Attaches a policy to a user, group or role.
    Attach(HolderArgs),
    /// Detaches a policy from a user, group or role.
    Detach(HolderArgs),
    /// Removes a policy that is not attached.
    Remove(NameArgs),
    /// Names the statement that allows or denies a request. Ignores ACLs and public access blocks.
    Explain(ExplainArgs),
}

/// Flags of `policy add`.
#[derive(Debug, Args)]
pub struct AddArgs {
    /// Policy name.
    name: String,
    /// JSON file, or - for standard input.
    file: PathBuf,
    /// Replaces an existing policy, wherever it is attached.
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Flags of `policy attach` and `policy detach`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("holder").required(true))]
pub struct HolderArgs {
    /// Policy name.
    policy: String,
    /// A user.
    #[arg(long, value_name = "NAME", group = "holder")]
    user: Option<String>,
    /// A group.
    #[arg(long, value_name = "NAME", group = "holder")]
    group: Option<String>,
    /// A role.
    #[arg(long, value_name = "NAME", group = "holder")]
    role: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Flags of `policy explain`.
#[derive(Debug, Args)]
pub struct ExplainArgs {
    /// User name, root or anonymous.
    user: String,
    /// Action, such as s3:GetObject.
    action: String,
    /// ARN, BUCKET or BUCKET/KEY.
    resource: String,
    /// Sets a condition key, such as aws:SourceIp=10.0.0.7; can be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = named_value)]
    context: Vec<(String, String)>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs `enfilade policy`.
pub(crate) async fn run(command: PolicyCommand) -> Result<()> {
    match command {
        PolicyCommand::Add(AddArgs {
            name,
            file,
            replace,
            admin,
        }) => {
            let body = AddPolicy {
                name,
                document: read_text(&file)?,
                replace,
            };
            let render = |policy: &Policy| {
                warn(policy.warning.as_slice());
                format!("policy {} stored\n", policy.name)
            };
            post(&admin, "policies", &body, render).await
        }
        PolicyCommand::List(args) => {
            let row = |policy: &Policy| {
                let kind = if policy.built_in {
                    "built-in"
                } else {
                    "custom"
                };
                [
                    policy.name.clone(),
                    kind.to_owned(),
                    joined(&policy.attached_to),
                ]
            };
            let header = ["POLICY", "TYPE", "ATTACHED TO"];
            show(&args, "policies", |all: &Vec<Policy>| {
                table(header, all.iter().map(row))
            })
            .await
        }
        PolicyCommand::Show(NameArgs { name, admin }) => {
            show(&admin, &item("policies", &name), |p: &Policy| {
                document(&p.document)
            })
            .await
        }
        PolicyCommand::Attach(args) => change(args, "attach").await,
        PolicyCommand::Detach(args) => change(args, "detach").await,
        PolicyCommand::Remove(args) => apply(&args, "policies", "policy", "remove").await,
        PolicyCommand::Explain(args) => explain(args).await,
    }
}

async fn change(args: HolderArgs, verb: &str) -> Result<()> {
    let HolderArgs {
        policy,
        user,
        group,
        role,
        admin,
    } = args;
    let holder = user
        .map(Holder::User)
        .or(group.map(Holder::Group))
        .or(role.map(Holder::Role));
    let holder = holder.context("pass --user, --group or --role")?;
    let path = format!("{}/{verb}", item("policies", &policy));
    let render = |held: &Vec<String>| format!("policies of {holder}: {}\n", joined(held));
    post(&admin, &path, &holder, render).await
}

async fn explain(args: ExplainArgs) -> Result<()> {
    let ExplainArgs {
        user,
        action,
        resource,
        context: pairs,
        admin,
    } = args;
    let mut context = BTreeMap::<String, Vec<String>>::new();
    for (key, value) in pairs {
        context.entry(key).or_default().push(value);
    }
    let query = Explain {
        user,
        action,
        resource,
        context,
    };
    post(&admin, "explain", &query, |answer: &Explanation| {
        let verdict = if answer.allowed { "Allow" } else { "Deny" };
        let Explain { user, action, .. } = &query;
        let resource = answer.resource.escape_debug();
        format!(
            "{verdict}: {action} on {resource} for {user}: {}\n",
            answer.reason
        )
    })
    .await
}
