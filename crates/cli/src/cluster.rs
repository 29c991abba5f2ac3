//! `enfilade cluster`: manages the tokens, mutual TLS and clock of a cluster.

pub(crate) mod costs;
pub(crate) mod events;
pub(crate) mod job;
pub(crate) mod monitoring;
pub(crate) mod security;
pub(crate) mod settings;
pub(crate) mod status;
pub(crate) mod support;
pub(crate) mod top;
pub(crate) mod upgrade;
pub(crate) mod verdict;

use std::io::{IsTerminal as _, stderr};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Result, ensure};
use clap::{Args, Subcommand};
use enfilade_admin::client::AdminClient;
use enfilade_admin::model;
use enfilade_admin::model::join::{IssuedJoinToken, JoinTokenInfo, JoinTokenRequest};
use enfilade_crypto::tls::peer::Mode;
use enfilade_host::parse::seconds;
use enfilade_host::settings::tls::is_exposed;
use enfilade_host::transport::policy::Progress;
use serde_json::json;
use tokio::time::Instant;

use super::AdminArgs;
use super::commands::{client, print, show};
use crate::Running;

/// The interval between two requests for the progress of a change.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The command gives up when a change makes no progress for this long; the change itself goes on.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The time without progress after which a command says what it waits for.
const STALL_NOTICE: Duration = Duration::from_secs(5);

/// The subcommands of `cluster` that call the admin API.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Prints or rotates the cluster's secret token, or prints a join token.
    Token(TokenArgs),
    /// Switches mutual TLS between the processes on or off, without downtime.
    #[command(subcommand)]
    Tls(TlsCommand),
    /// Lets expiry and retention follow a clock that has jumped ahead. Check the date first.
    ///
    /// A cluster with one metadata replica asks for this after a jump of over an hour, or a stop of
    /// over four days. All that is due at the new time is then erased.
    ConfirmClock(AdminArgs),
}

/// Flags of `cluster token`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct TokenArgs {
    #[command(subcommand)]
    command: Option<TokenCommand>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Subcommands of `cluster token`.
#[derive(Debug, Subcommand)]
enum TokenCommand {
    /// Replaces the token in all processes without downtime, and prints the new one.
    Rotate(ChangeArgs),
    /// Prints a token for `enfilade join`.
    ///
    /// It is sent only over https or loopback.
    Join(JoinTokenArgs),
    /// Lists the join tokens that have not expired, and the hosts that have used them.
    List(AdminArgs),
    /// Revokes a join token. Hosts that have joined stay.
    Revoke(RevokeArgs),
}

/// Flags of `cluster token revoke`.
#[derive(Debug, Args)]
struct RevokeArgs {
    /// Id of the token, from `cluster token list`.
    #[arg(value_parser = token_id)]
    id: String,
    #[command(flatten)]
    admin: AdminArgs,
}

fn token_id(text: &str) -> Result<String, &'static str> {
    let is_id = text.len() == 12 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let id = is_id.then(|| text.to_ascii_lowercase());
    id.ok_or("an id has 12 hexadecimal digits; see `enfilade cluster token list`")
}

/// Flags of `cluster token join`.
#[derive(Debug, Args)]
struct JoinTokenArgs {
    /// Lifetime of the token, such as `10m`; at most a week [default: 1h].
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    valid_for: Option<u64>,
    /// Number of hosts that may join with it [default: 1000].
    #[arg(long, value_name = "N")]
    uses: Option<u32>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Subcommands of `cluster tls`.
#[derive(Debug, Subcommand)]
pub enum TlsCommand {
    /// Makes all processes use mutual TLS and refuse plaintext from each other.
    Enable(ChangeArgs),
    /// Makes all processes talk to each other in plaintext.
    Disable(ChangeArgs),
    /// Shows the mode, and the progress of a change of the mode or the token.
    Status(AdminArgs),
}

/// Flags of the commands that change all processes.
#[derive(Debug, Args)]
pub struct ChangeArgs {
    /// Proceeds without enclosures that do not respond.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs `enfilade cluster`.
pub fn run(command: ClusterCommand) -> Running {
    Box::pin(async move {
        match command {
            ClusterCommand::Token(args) => match args.command {
                None => token(&args.admin).await,
                Some(TokenCommand::Rotate(args)) => rotate(&args).await,
                Some(TokenCommand::Join(args)) => join_token(&args).await,
                Some(TokenCommand::List(args)) => show(&args, "token/join", join_tokens).await,
                Some(TokenCommand::Revoke(args)) => revoke(&args).await,
            },
            ClusterCommand::Tls(TlsCommand::Enable(args)) => switch_tls(&args, true).await,
            ClusterCommand::Tls(TlsCommand::Disable(args)) => switch_tls(&args, false).await,
            ClusterCommand::Tls(TlsCommand::Status(args)) => show(&args, "tls", describe).await,
            ClusterCommand::ConfirmClock(args) => confirm_clock(&args).await,
        }
    })
}

async fn confirm_clock(args: &AdminArgs) -> Result<()> {
    let reply: serde_json::Value = client(args)?.post("clock/confirm", &json!({})).await?;
    print(args, &reply, || {
        "expiry and retention follow the clock again within seconds\n".to_owned()
    })
}

async fn token(args: &AdminArgs) -> Result<()> {
    show(args, "token", |token: &model::TokenText| {
        format!("{}\n", token.token)
    })
    .await
}

async fn join_token(args: &JoinTokenArgs) -> Result<()> {
    let client = client(&args.admin)?;
    ensure!(
        !discloses_token(client.url()),
        "a join token is not sent over plain HTTP; run the command on a node without --admin, or \
         use an https:// admin URL"
    );
    let request = JoinTokenRequest {
        valid_seconds: args.valid_for,
        uses: args.uses,
    };
    let issued: IssuedJoinToken = client.post("token/join", &request).await?;
    print(&args.admin, &issued, || {
        if stderr().is_terminal() {
            let id = &issued.id;
            eprintln!("`enfilade cluster token revoke {id}` revokes this token");
        }
        format!("{}\n", issued.token)
    })
}

#[expect(clippy::ptr_arg, reason = "it renders the type of the response")]
fn join_tokens(tokens: &Vec<JoinTokenInfo>) -> String {
    let mut rows = vec![
        ["ID", "EXPIRES", "USES", "USED BY"]
            .map(str::to_owned)
            .to_vec(),
    ];
    rows.extend(tokens.iter().map(|token| {
        let expires = UNIX_EPOCH + Duration::from_millis(token.expires_ms);
        vec![
            token.id.clone(),
            humantime::format_rfc3339_seconds(expires).to_string(),
            format!("{} of {}", token.used_by.len(), token.uses),
            token.used_by.join(", "),
        ]
    }));
    crate::render::table(&rows)
}

async fn revoke(args: &RevokeArgs) -> Result<()> {
    let path = format!("token/join/{}/revoke", args.id);
    let token: JoinTokenInfo = client(&args.admin)?.post(&path, &json!({})).await?;
    print(&args.admin, &token, || {
        format!("join token {} is revoked\n", token.id)
    })
}

async fn rotate(args: &ChangeArgs) -> Result<()> {
    let progress = change(args, "token/rotate", &json!({ "force": args.force })).await?;
    for name in &progress.skipped {
        eprintln!("{name} did not respond: configure the new token before starting it again");
    }
    if discloses_token(&args.admin.admin) {
        eprintln!(
            "the token was rotated, but the new one is not sent over plain HTTP; run `enfilade \
             cluster token` with an https:// admin URL, or on a node"
        );
        return Ok(());
    }
    token(&args.admin).await
}

/// Whether the network could read a token that is fetched from `url`, which would undo a rotation.
fn discloses_token(url: &str) -> bool {
    url.parse().is_ok_and(|uri| is_exposed(&uri))
}

async fn switch_tls(args: &ChangeArgs, enabled: bool) -> Result<()> {
    let request = json!({ "enabled": enabled, "force": args.force });
    let progress = change(args, "tls", &request).await?;
    print(&args.admin, &progress, || {
        let advice = "If the token has crossed an untrusted network in plaintext, replace it with \
                      `enfilade cluster token rotate`.\n";
        describe(&progress) + if enabled { advice } else { "" }
    })
}

/// Begins or resumes a change, and waits for its end.
async fn change(args: &ChangeArgs, path: &str, request: &serde_json::Value) -> Result<Progress> {
    let client = client(&args.admin)?;
    follow(&client, client.post(path, request).await?).await
}

/// Waits for the end of a change.
async fn follow(client: &AdminClient, mut progress: Progress) -> Result<Progress> {
    let (mut changed, mut has_told) = (Instant::now(), false);
    while let Some(phase) = progress.phase {
        if changed.elapsed() > STALL_NOTICE && !std::mem::replace(&mut has_told, true) {
            let names = progress.waiting_for.join(", ");
            eprintln!("the change is not complete yet: waiting for {names}");
        }
        ensure!(
            changed.elapsed() < STALL_TIMEOUT,
            "the phase '{phase}' is still waiting for {}. The change continues when they respond; \
             start them, or repeat the command with --force",
            progress.waiting_for.join(", ")
        );
        tokio::time::sleep(POLL_INTERVAL).await;
        let next: Progress = client.get("tls").await?;
        if next != progress {
            (progress, changed) = (next, Instant::now());
        }
    }
    Ok(progress)
}

fn describe(progress: &Progress) -> String {
    let mode = match progress.mode {
        Mode::Off | Mode::Unknown => "off",
        Mode::Enabled => "enabled; plaintext is still accepted",
        Mode::Required => "required",
    };
    let mut lines = vec![format!("mutual TLS: {mode}")];
    lines.extend(progress.phase.map(|phase| format!("in progress: {phase}")));
    for (label, names) in [
        ("waiting for", &progress.waiting_for),
        ("skipped by the latest change", &progress.skipped),
    ] {
        if !names.is_empty() {
            lines.push(format!("{label}: {}", names.join(", ")));
        }
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_token_is_fetched_only_over_https_or_loopback() {
        assert!(discloses_token("http://node1.example:9001"));
        assert!(!discloses_token("https://node1.example:9001"));
        assert!(!discloses_token("http://127.0.0.1:9001"));
    }
}
