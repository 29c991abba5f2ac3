//! `enfilade oidc`: trusted OpenID Connect providers.

use std::path::PathBuf;

use anyhow::Result;
use clap::{Args, Subcommand};
use enfilade_admin::model::identity::{AddOidcProvider, ClientAuth, OidcProvider};

use super::{NameArgs, apply, joined, post, read_text, table};
use crate::AdminArgs;
use crate::commands::show;

const PROVIDERS: &str = "oidc-providers";

/// Subcommands of `oidc`.
#[derive(Debug, Subcommand)]
pub enum OidcCommand {
    /// Registers a provider, which the trust policies of roles can then name.
    Add(AddArgs),
    /// Lists the providers.
    List(AdminArgs),
    /// Removes a provider and ends the sessions that came from it.
    Remove(NameArgs),
}

/// Flags of `oidc add`.
#[derive(Debug, Args)]
pub struct AddArgs {
    /// Provider name.
    name: String,
    /// Issuer, exactly as in the iss claim of its tokens.
    #[arg(long, value_name = "URL")]
    issuer: String,
    /// Accepted aud claim; can be repeated.
    #[arg(long = "audience", value_name = "CLIENT_ID", required = true)]
    audiences: Vec<String>,
    /// JSON Web Key Set with the provider's public keys [default: discovered from the issuer].
    #[arg(long, value_name = "FILE", conflicts_with = "jwks_url")]
    jwks: Option<PathBuf>,
    /// Address of the key set, if it is not on the issuer's host.
    #[arg(long, value_name = "URL")]
    jwks_url: Option<String>,
    /// Offers sign-in to the console, with the first of these roles that trusts the user.
    #[arg(long = "console-role", value_name = "ROLE")]
    console_roles: Vec<String>,
    /// Scope that the console asks for besides openid, profile and email; repeatable.
    #[arg(
        long = "console-scope",
        value_name = "SCOPE",
        requires = "console_roles"
    )]
    console_scopes: Vec<String>,
    /// File with the client secret of the first audience, if the provider requires one.
    #[arg(long, value_name = "FILE", requires = "console_roles")]
    console_secret_file: Option<PathBuf>,
    /// How to send that secret [default: post, unless discovery lists basic and not post].
    #[arg(long, value_name = "METHOD", requires = "console_secret_file")]
    console_auth: Option<ClientAuth>,
    /// HTTP proxy for the requests to the provider, such as http://proxy:3128.
    #[arg(long, value_name = "URL")]
    proxy: Option<String>,
    /// Replaces an existing provider.
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs `enfilade oidc`.
pub(crate) async fn run(command: OidcCommand) -> Result<()> {
    match command {
        OidcCommand::Add(AddArgs {
            name,
            issuer,
            audiences,
            jwks,
            jwks_url,
            console_roles,
            console_scopes,
            console_secret_file,
            console_auth,
            proxy,
            replace,
            admin,
        }) => {
            let secret = console_secret_file.as_deref().map(read_text).transpose()?;
            let secret = secret.map(|it| it.trim_start_matches('\u{feff}').trim().to_owned());
            let jwks = jwks.as_deref().map(read_text).transpose()?;
            let body = AddOidcProvider {
                name,
                issuer,
                audiences,
                jwks,
                jwks_url,
                console_roles,
                console_scopes,
                console_secret: secret,
                console_auth,
                proxy,
                replace,
            };
            let render =
                |new: &OidcProvider| format!("provider {} stored as {}\n", new.name, new.arn);
            post(&admin, PROVIDERS, &body, render).await
        }
        OidcCommand::List(args) => {
            let row = |p: &OidcProvider| {
                [
                    p.name.clone(),
                    p.issuer.clone(),
                    joined(&p.audiences),
                    p.arn.clone(),
                ]
            };
            let header = ["PROVIDER", "ISSUER", "AUDIENCES", "ARN"];
            let render = |all: &Vec<OidcProvider>| table(header, all.iter().map(row));
            show(&args, PROVIDERS, render).await
        }
        OidcCommand::Remove(args) => apply(&args, PROVIDERS, "provider", "remove").await,
    }
}
