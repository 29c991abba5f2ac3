//! `enfilade cluster`: bootstraps a cluster and prints its join token.

use std::path::PathBuf;

use anyhow::Result;
use clap::{Args, Subcommand};

use super::AdminArgs;
use super::commands::show;
use crate::admin::model;
use crate::credentials::Token;

/// Creates clusters, and lets enclosures join them.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Creates a cluster out of processes that run and wait to be born.
    Init(InitArgs),
    /// Prints the token with which a node joins. It is a secret.
    Token(AdminArgs),
}

/// Flags of `cluster init`.
#[derive(Debug, Clone, Args)]
pub(crate) struct InitArgs {
    /// Description of the cluster to be (TOML).
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Prints JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

/// Runs `enfilade cluster`.
pub(crate) async fn run(command: ClusterCommand) -> Result<()> {
    match command {
        ClusterCommand::Init(args) => crate::role::init::run(args).await,
        ClusterCommand::Token(args) => token(&args).await,
    }
}

/// `enfilade cluster token`.
async fn token(args: &AdminArgs) -> Result<()> {
    show(args, "token", |token: &model::TokenText| {
        format!("{}\n", token.token)
    })
    .await
}
