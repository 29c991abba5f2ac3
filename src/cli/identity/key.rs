//! `enfilade key`: users' access keys.

use std::path::Path;

use anyhow::Result;
use clap::{Args, Subcommand};
use enfilade_admin::model::identity::{AddKey, IssuedKey, Key, User};
use serde_json::json;

use super::{NameArgs, apply, item, post, read_text, state, table};
use crate::AdminArgs;
use crate::commands::{client, print};

/// Subcommands of `key`.
#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Gives a user another access key.
    Add(AddArgs),
    /// Lists access keys, without their secrets.
    List(ListArgs),
    /// Disables an access key and gives its user a new one.
    Rotate(KeyArgs),
    /// Accepts a disabled access key again.
    Enable(KeyArgs),
    /// Refuses an access key and the sessions that were requested with it.
    Disable(KeyArgs),
    /// Removes an access key.
    Remove(KeyArgs),
}

/// The credentials of a new key.
#[derive(Debug, Args)]
pub(crate) struct KeyFlags {
    /// Access key id [default: generated].
    #[arg(long, value_name = "KEY")]
    access_key: Option<String>,
    /// Secret key, or - to read it from standard input [default: generated].
    #[arg(long, value_name = "SECRET", allow_hyphen_values = true)]
    secret_key: Option<String>,
}

impl KeyFlags {
    /// The access key and the secret key.
    pub(super) fn read(self) -> Result<(Option<String>, Option<String>)> {
        let secret_key = match self.secret_key {
            Some(dash) if dash == "-" => Some(read_text(Path::new("-"))?.trim().to_owned()),
            given => given,
        };
        Ok((self.access_key, secret_key))
    }
}

/// Flags of `key add`.
#[derive(Debug, Args)]
pub struct AddArgs {
    /// User name.
    user: String,
    #[command(flatten)]
    key: KeyFlags,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Flags of `key list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// User name [default: all users].
    user: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// The arguments of a command on one key.
#[derive(Debug, Args)]
pub struct KeyArgs {
    /// Access key id.
    access_key: String,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs `enfilade key`.
pub(crate) async fn run(command: KeyCommand) -> Result<()> {
    let (
        KeyArgs {
            access_key: name,
            admin,
        },
        verb,
    ) = match command {
        KeyCommand::Add(AddArgs { user, key, admin }) => {
            let (access_key, secret_key) = key.read()?;
            return post(
                &admin,
                "keys",
                &AddKey {
                    user,
                    access_key,
                    secret_key,
                },
                issued,
            )
            .await;
        }
        KeyCommand::List(ListArgs { user, admin }) => {
            let keys = match user {
                Some(user) => {
                    client(&admin)?
                        .get::<User>(&item("users", &user))
                        .await?
                        .keys
                }
                None => client(&admin)?.get("keys").await?,
            };
            return print(&admin, &keys, || list(&keys));
        }
        KeyCommand::Rotate(KeyArgs { access_key, admin }) => {
            let path = format!("{}/rotate", item("keys", &access_key));
            let render = |new: &IssuedKey| format!("key {access_key} disabled\n{}", issued(new));
            return post(&admin, &path, &json!({}), render).await;
        }
        KeyCommand::Enable(args) => (args, "enable"),
        KeyCommand::Disable(args) => (args, "disable"),
        KeyCommand::Remove(args) => (args, "remove"),
    };
    apply(&NameArgs { name, admin }, "keys", "key", verb).await
}

pub(super) fn issued(new: &IssuedKey) -> String {
    format!(
        "Access key  {}\nSecret key  {}\nThe secret key is not shown again.\n",
        new.access_key, new.secret_key
    )
}

pub(super) fn list(keys: &[Key]) -> String {
    let row = |k: &Key| {
        [
            k.access_key.clone(),
            k.user.clone(),
            state(k.enabled),
            k.created.clone(),
        ]
    };
    table(
        ["ACCESS KEY", "USER", "STATE", "CREATED"],
        keys.iter().map(row),
    )
}
