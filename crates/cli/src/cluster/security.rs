//! `enfilade security`: the settings on which all processes must agree.

mod render;

use std::io::{IsTerminal as _, Read as _, stdin};
use std::path::PathBuf;
use std::str::FromStr;

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{ArgGroup, Args, Subcommand};
use enfilade_admin::client::AdminClient;
use enfilade_admin::model::security::{
    Forced, RootPasswordChange, RotateAuthority, SecurityChange, SecurityState, SetCertificate,
    SetRootPassword, SetVault,
};
use enfilade_crypto::tls::files::CertificateFiles;
use enfilade_host::credentials::RootCredentials;
use enfilade_host::settings::kms::VaultFlags;
use enfilade_host::{files, parse};
use enfilade_meta::env::Env;
use serde::Serialize;
use serde_json::json;

use super::{discloses_token, follow};
use crate::AdminArgs;
use crate::commands::{client, print, show, warn};

/// The word that empties a setting.
const NONE: &str = "none";

/// The most bytes that are read as a password.
const PASSWORD_BYTES_MAX: u64 = 4096;

/// Subcommands of `security`.
#[derive(Debug, Subcommand)]
pub enum SecurityCommand {
    /// Shows the settings, and the clients that still use plaintext or open metrics.
    Show(AdminArgs),
    /// Changes the given settings on all processes. Each list replaces the previous one.
    Set(SetArgs),
    /// Prints the cluster's certificate authority as a PEM file, with the settings of S3 clients.
    Ca(AdminArgs),
    /// Replaces the certificate authority, after an overlap in which clients get the new one.
    ///
    /// Repeating it during the overlap keeps the new authority, and changes only the time.
    RotateCa {
        /// Time for which the present authority stays in use; 0 ends it at once.
        #[arg(long, value_name = "TIME", default_value = "30d", value_parser = overlap)]
        overlap: u64,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Makes all processes serve your certificate for the names that it covers.
    Certificate(CertificateArgs),
    /// Makes all processes use the transit keys of a Vault or OpenBao server.
    Vault(VaultArgs),
    /// Changes the root password on all processes. It reads the new one from standard input.
    RootPassword(PasswordArgs),
    /// Ends plaintext and open metrics for other hosts, which an upgraded cluster still serves.
    Close {
        /// Proceeds even if clients outside the named networks use them, or a process is down.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

/// Flags of `security set`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("settings").required(true).multiple(true)))]
pub struct SetArgs {
    /// Addresses or networks that are served in plaintext, besides loopback; or `none`.
    #[arg(long, value_name = "CIDR", value_delimiter = ',', group = "settings")]
    plaintext_from: Option<Vec<String>>,
    /// Addresses or networks of the proxies whose X-Forwarded-For and -Proto count; or `none`.
    #[arg(long, value_name = "CIDR", value_delimiter = ',', group = "settings")]
    trusted_proxy: Option<Vec<String>>,
    /// Base domain for virtual-hosted-style requests (BUCKET.HOST); or `none`.
    #[arg(long, value_name = "HOST", group = "settings")]
    domain: Option<String>,
    /// Further names or addresses for the certificate of every process, such as a shared DNS name;
    /// or `none`.
    #[arg(long, value_name = "HOST", value_delimiter = ',', group = "settings")]
    name: Option<Vec<String>>,
    /// Whether every process keeps an audit log.
    #[arg(long, group = "settings", value_parser = on_or_off())]
    audit: Option<bool>,
    #[command(flatten)]
    admin: AdminArgs,
}

fn on_or_off() -> impl TypedValueParser<Value = bool> {
    PossibleValuesParser::new(["on", "off"]).map(|it| it.eq_ignore_ascii_case("on"))
}

/// Flags of `security certificate`.
#[derive(Debug, Args)]
pub struct CertificateArgs {
    /// PEM file with the certificate, followed by its issuers.
    #[arg(
        long,
        value_name = "FILE",
        requires = "key",
        required_unless_present = "remove"
    )]
    cert: Option<PathBuf>,
    /// PEM file with its private key.
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Returns to the certificates from the cluster's authority.
    #[arg(long, conflicts_with_all = ["cert", "key"])]
    remove: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Flags of `security vault`.
#[derive(Debug, Args)]
#[command(mut_arg("vault_address", |it| it.required_unless_present("remove")))]
#[command(mut_arg("vault_token_file", |it| it.help(TOKEN_HELP)))]
pub struct VaultArgs {
    #[command(flatten)]
    vault: VaultFlags,
    /// Stops using Vault.
    #[arg(long, conflicts_with = "vault_address")]
    remove: bool,
    /// Removes or replaces a Vault, although objects with its keys may become unreadable, or drops
    /// its --vault-key.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

const TOKEN_HELP: &str = "File with the Vault token [default: the variable VAULT_TOKEN]";

/// Flags of `security root-password`.
#[derive(Debug, Args)]
pub struct PasswordArgs {
    /// Generates the password, and prints it.
    #[arg(long)]
    generate: bool,
    /// Proceeds without enclosures that do not respond. They get the password when they return.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

fn overlap(text: &str) -> Result<u64, String> {
    match text {
        "0" | "0s" => Ok(0),
        _ => parse::seconds(text),
    }
}

/// Runs `enfilade security`.
pub(crate) async fn run(command: &SecurityCommand) -> Result<()> {
    match command {
        SecurityCommand::Show(admin) => show(admin, "security", render::state).await,
        SecurityCommand::Ca(admin) => show(admin, "ca", render::authorities).await,
        SecurityCommand::Set(args) => set(args).await,
        SecurityCommand::RotateCa { overlap, admin } => {
            let request = RotateAuthority {
                overlap_seconds: *overlap,
            };
            let state = post(&client(admin)?, "security/rotate-ca", &request).await?;
            print(admin, &state, || render::rotation(&state))
        }
        SecurityCommand::Certificate(args) => certificate(args).await,
        SecurityCommand::Vault(args) => vault(args).await,
        SecurityCommand::RootPassword(args) => root_password(args).await,
        SecurityCommand::Close { force, admin } => {
            let request = Forced { force: *force };
            let state = post(&client(admin)?, "security/close", &request).await?;
            print(admin, &state, || render::closed(&state))
        }
    }
}

async fn post(client: &AdminClient, path: &str, body: &impl Serialize) -> Result<SecurityState> {
    let state: SecurityState = client.post(path, body).await?;
    let late = |address| format!("the process at {address} applies the change when it responds");
    warn(&Vec::from_iter(state.silent.iter().map(late)));
    Ok(state)
}

/// A client for a request with a secret, which even a network that allows plaintext must not see.
fn private_client(admin: &AdminArgs) -> Result<AdminClient> {
    let client = client(admin)?;
    ensure!(
        !discloses_token(client.url()),
        "this secret is not sent over plain HTTP; run the command on a node without --admin, or \
         use an https:// admin URL"
    );
    Ok(client)
}

fn list<T: FromStr<Err: std::fmt::Display>>(
    flag: &str,
    words: Option<&Vec<String>>,
) -> Result<Option<Vec<T>>> {
    let parse = |word: &String| {
        word.trim()
            .parse()
            .map_err(|cause| anyhow!("{flag}: {cause}"))
    };
    match words.map(Vec::as_slice) {
        Some([word]) if word.eq_ignore_ascii_case(NONE) => Ok(Some(Vec::new())),
        words => words
            .map(|words| words.iter().map(parse).collect())
            .transpose(),
    }
}

async fn set(args: &SetArgs) -> Result<()> {
    let domain = |domain: &String| match domain.eq_ignore_ascii_case(NONE) {
        true => String::new(),
        false => domain.clone(),
    };
    let request = SecurityChange {
        plaintext_from: list("--plaintext-from", args.plaintext_from.as_ref())?,
        trusted_proxies: list("--trusted-proxy", args.trusted_proxy.as_ref())?,
        domain: args.domain.as_ref().map(domain),
        names: list("--name", args.name.as_ref())?,
        audit: args.audit,
    };
    let state = post(&client(&args.admin)?, "security", &request).await?;
    print(&args.admin, &state, || render::state(&state))
}

async fn certificate(args: &CertificateArgs) -> Result<()> {
    let state = match args.cert.as_ref().zip(args.key.as_ref()) {
        Some((cert, key)) => {
            let pair = CertificateFiles::load(cert, key)?.pair();
            let request = SetCertificate {
                chain: pair.chain,
                secret_key: pair.key,
            };
            post(
                &private_client(&args.admin)?,
                "security/certificate",
                &request,
            )
            .await?
        }
        None => {
            post(
                &client(&args.admin)?,
                "security/certificate/remove",
                &json!({}),
            )
            .await?
        }
    };
    print(&args.admin, &state, || render::state(&state))
}

async fn vault(args: &VaultArgs) -> Result<()> {
    let force = args.force;
    let state = match args.vault.config() {
        Some(config) => {
            let request = SetVault {
                token: config.read_token()?,
                ca_pem: config.read_ca()?,
                address: config.address,
                mount: config.mount,
                key: config.key,
                proxy: config.proxy,
                force,
            };
            post(&private_client(&args.admin)?, "security/vault", &request).await?
        }
        None => {
            post(
                &client(&args.admin)?,
                "security/vault/remove",
                &Forced { force },
            )
            .await?
        }
    };
    print(&args.admin, &state, || render::state(&state))
}

fn read_password() -> Result<String> {
    ensure!(
        !stdin().is_terminal(),
        "a typed password would stay on the screen; redirect standard input from a file, or pass \
         --generate"
    );
    let mut bytes = Vec::new();
    let read = stdin()
        .lock()
        .take(PASSWORD_BYTES_MAX)
        .read_to_end(&mut bytes);
    read.context("cannot read the password from standard input")?;
    let text = files::decode(&bytes).context("the password on standard input is not text")?;
    Ok(text.trim().to_owned())
}

async fn root_password(args: &PasswordArgs) -> Result<()> {
    let password = match args.generate {
        true => RootCredentials::generate(&Env::real()).password,
        false => read_password()?,
    };
    let client = private_client(&args.admin)?;
    let request = SetRootPassword {
        password: password.clone(),
        force: args.force,
    };
    let begun: RootPasswordChange = client.post("security/root-password", &request).await?;
    let root = RootCredentials::new(begun.user, password)?;
    // Printed before the wait, because the change goes on even if this command ends.
    let shown = args.generate.then_some(&root.password);
    print(
        &args.admin,
        &json!({"user": root.user, "password": shown}),
        || shown.map_or_default(|password| format!("{password}\n")),
    )?;
    let progress = follow(&client.signed_with(&root), begun.progress).await?;
    let late = |name| format!("{name} did not respond, and gets the password when it returns");
    warn(&Vec::from_iter(progress.skipped.iter().map(late)));
    eprintln!(
        "the password of {} is changed, and its sessions have ended",
        root.user
    );
    Ok(())
}
