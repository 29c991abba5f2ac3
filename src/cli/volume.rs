//! `enfilade volume`: lists volumes and the ledger.

use anyhow::Result;
use clap::Subcommand;

use super::commands::show;
use super::{AdminArgs, render};
use crate::admin::model;

/// Shows volumes.
#[derive(Debug, Subcommand)]
pub(crate) enum VolumeCommand {
    /// Lists all volumes.
    List(AdminArgs),
    /// Lists the fragments that are known to be missing or corrupt, but for shards that are missing
    /// as a whole: `volume list` has those.
    Ledger(AdminArgs),
}

/// `enfilade volume ...`.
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
