//! `enfilade cluster`: bootstraps a cluster and prints its join token.

use std::path::PathBuf;

use anyhow::Result;
use clap::{Args, Subcommand};

use super::AdminArgs;
use super::commands::show;
use crate::admin::model;

/// Subcommands of `cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Bootstraps a cluster from running nodes that do not belong to one yet.
    Init(InitArgs),
    /// Prints the secret token that nodes need to join the cluster.
    Token(AdminArgs),
}

/// Flags of `cluster init`.
#[derive(Debug, Clone, Args)]
pub(crate) struct InitArgs {
    /// Description of the new cluster (TOML).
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

async fn token(args: &AdminArgs) -> Result<()> {
    show(args, "token", |token: &model::TokenText| {
        format!("{}\n", token.token)
    })
    .await
}
