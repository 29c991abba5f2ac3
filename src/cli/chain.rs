//! `enfilade chain`: records how chains are cabled.

use anyhow::Result;
use clap::{Args, Subcommand};
use enfilade_placement::ChainId;

use super::AdminArgs;
use super::commands::{client, print};
use crate::admin::model::{MoveRequest, MoveResponse};

/// Subcommands of `chain`.
#[derive(Debug, Subcommand)]
pub(crate) enum ChainCommand {
    /// Records that a chain is cabled as a ring, so a single cut isolates no enclosure.
    Close(ChainArgs),
    /// Records that a chain is not a ring, so volumes are placed to survive a cut.
    Open(ChainArgs),
}

/// Flags of `chain close` and `chain open`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ChainArgs {
    /// Chain id.
    pub(crate) id: ChainId,
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

/// Runs `enfilade chain`.
pub(crate) async fn run(command: &ChainCommand) -> Result<()> {
    let (args, verb, now) = match command {
        ChainCommand::Close(args) => (args, "close", "a ring"),
        ChainCommand::Open(args) => (args, "open", "open"),
    };
    let (path, request) = (format!("chains/{}/{verb}", args.id), MoveRequest::default());
    let response: MoveResponse = client(&args.admin)?.post(&path, &request).await?;
    print(&args.admin, &response, || {
        format!("chain {} is {now}\n", args.id)
    })
}
