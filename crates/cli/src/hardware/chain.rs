//! `enfilade chain`: records how chains are cabled.

use anyhow::Result;
use clap::{Args, Subcommand};
use enfilade_admin::model::service::EnclosureList;
use enfilade_admin::model::{MoveRequest, MoveResponse};
use enfilade_placement::ChainId;

use crate::AdminArgs;
use crate::commands::{client, print};

/// Subcommands of `chain`.
#[derive(Debug, Subcommand)]
pub enum ChainCommand {
    /// Records that a chain is cabled as a ring, so a single cut isolates no enclosure.
    Close(ChainArgs),
    /// Records that a chain is not a ring, so volumes are placed to survive a cut.
    Open(ChainArgs),
    /// Corrects the positions in a chain, and moves enclosures into it from other chains.
    Order(OrderArgs),
}

/// Flags of `chain close` and `chain open`.
#[derive(Debug, Clone, Args)]
pub struct ChainArgs {
    /// Chain id.
    pub id: ChainId,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Flags of `chain order`.
#[derive(Debug, Clone, Args)]
pub struct OrderArgs {
    #[command(flatten)]
    pub chain: ChainArgs,
    /// All enclosures of the chain, from its head.
    #[arg(value_name = "ENCLOSURE", required = true)]
    pub enclosures: Vec<u32>,
}

/// Runs `enfilade chain`.
pub(crate) async fn run(command: &ChainCommand) -> Result<()> {
    let (args, verb, now) = match command {
        ChainCommand::Close(args) => (args, "close", "a ring"),
        ChainCommand::Open(args) => (args, "open", "open"),
        ChainCommand::Order(args) => return order(args).await,
    };
    let (path, request) = (format!("chains/{}/{verb}", args.id), MoveRequest::default());
    let response: MoveResponse = client(&args.admin)?.post(&path, &request).await?;
    print(&args.admin, &response, || {
        format!("chain {} is {now}\n", args.id)
    })
}

async fn order(OrderArgs { chain, enclosures }: &OrderArgs) -> Result<()> {
    let order = Vec::from_iter(enclosures.iter().map(ToString::to_string)).join(" - ");
    let (path, enclosures) = (format!("chains/{}/order", chain.id), enclosures.clone());
    let response: MoveResponse = client(&chain.admin)?
        .post(&path, &EnclosureList { enclosures })
        .await?;
    print(&chain.admin, &response, || {
        format!("chain {} is {order}\n", chain.id)
    })
}
