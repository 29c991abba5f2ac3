//! `enfilade key`: users' access keys.

use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use clap::{Args, Subcommand};
use enfilade_admin::model::identity::{AddKey, IssuedKey, Key, User};
use enfilade_host::parse;
use enfilade_meta::env::Env;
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
    /// Disables an access key and gives its user a new one with the same expiry and policy.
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
    /// When the key expires: a time in UTC, or a duration from now such as 30d. Without it, the
    /// key does not expire.
    #[arg(long, value_name = "WHEN", value_parser = expiry)]
    expires: Option<String>,
    /// File with a policy that must allow each request too, or - for standard input.
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Parses a time or a duration from now, into the form of the admin API.
fn expiry(text: &str) -> Result<String, String> {
    /// The end of the year 9999.
    const LATEST: Duration = Duration::from_secs(253_402_300_799);
    let time = parse::time_ms(text)
        .map(Duration::from_millis)
        .or_else(|hint| {
            let lifetime = parse::duration(text).map_err(|cause| format!("{cause}; or {hint}"))?;
            let now = Duration::from_millis(Env::real().clock.wall_ms());
            Ok::<_, String>(now.saturating_add(lifetime))
        })?;
    Ok(humantime::format_rfc3339_seconds(UNIX_EPOCH + time.min(LATEST)).to_string())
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
        KeyCommand::Add(args) => {
            let (access_key, secret_key) = args.key.read()?;
            let new = AddKey {
                user: args.user,
                access_key,
                secret_key,
                expires: args.expires,
                policy: args.policy.as_deref().map(read_text).transpose()?,
            };
            return post(&args.admin, "keys", &new, issued).await;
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
            match k.expired && k.enabled {
                true => "expired".to_owned(),
                false => state(k.enabled),
            },
            k.created.clone(),
            k.expires.clone().unwrap_or_else(|| "-".to_owned()),
            if k.policy.is_some() { "own" } else { "-" }.to_owned(),
        ]
    };
    table(
        [
            "ACCESS KEY",
            "USER",
            "STATE",
            "CREATED",
            "EXPIRES",
            "POLICY",
        ],
        keys.iter().map(row),
    )
}
