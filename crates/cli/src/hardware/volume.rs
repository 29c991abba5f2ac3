//! `enfilade volume`: lists volumes and the ledger.

use anyhow::Result;
use clap::Subcommand;
use enfilade_admin::model;

use crate::commands::show;
use crate::{AdminArgs, render};

/// Subcommands of `volume`.
#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// Lists all volumes.
    List(AdminArgs),
    /// Lists fragments known to be missing or corrupt. For entirely missing shards, see `volume
    /// list`.
    Ledger(AdminArgs),
}

/// Runs `enfilade volume`.
pub(crate) async fn run(command: &VolumeCommand) -> Result<()> {
    match command {
        VolumeCommand::List(args) => {
            show(args, "volumes", |volumes: &Vec<model::Volume>| {
                render::volumes(volumes)
            })
            .await
        }
        VolumeCommand::Ledger(args) => {
            show(args, "ledger", |rows: &Vec<model::Fault>| {
                render::ledger(rows)
            })
            .await
        }
    }
}
