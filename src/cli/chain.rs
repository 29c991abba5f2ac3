//! `enfilade chain`: records how chains are cabled.

use anyhow::Result;
use clap::{Args, Subcommand};
use enfilade_placement::ChainId;

use super::AdminArgs;
use super::commands::{client, print};
use crate::admin::model::{MoveRequest, MoveResponse};

/// `enfilade chain ...`.
#[derive(Debug, Subcommand)]
pub(crate) enum ChainCommand {
    /// The chain is cabled as a ring: one cut strands nothing of it.
    Close(ChainArgs),
    /// The chain is no ring any more: volumes are spread so that they survive its cut.
    Open(ChainArgs),
}

/// Flags of `chain close` and `chain open`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ChainArgs {
    /// The chain.
    pub(crate) id: ChainId,
    /// Where to ask.
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

/// `enfilade chain ...`.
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
