//! `enfilade cluster`: the subcommands that create a cluster.

use anyhow::Result;
use clap::Subcommand;
use enfilade_cli::cluster;

use crate::deploy::create::{self, CreateArgs};
use crate::role::init::{self, InitArgs};

/// Subcommands of `cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Sets up this host as the first enclosure of a new cluster, and starts its node.
    Create(CreateArgs),
    /// Bootstraps a cluster from running nodes that do not belong to one yet.
    Init(InitArgs),
    #[command(flatten)]
    Admin(cluster::ClusterCommand),
}

/// Runs `enfilade cluster`.
pub(crate) async fn run(command: ClusterCommand) -> Result<()> {
    match command {
        ClusterCommand::Create(args) => create::run(args).await,
        ClusterCommand::Init(args) => init::run(args).await,
        ClusterCommand::Admin(command) => cluster::run(command).await,
    }
}
