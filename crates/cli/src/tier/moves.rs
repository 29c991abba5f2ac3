//! `enfilade tier premigrate`, `migrate` and `recall`.

use anyhow::{Error, Result};
use clap::Args;
use enfilade_admin::model::tier_moves::TierMoveRequest;
use enfilade_admin::model::tiering::Prefix;
use enfilade_gateway::jobs::MoveAction;

use super::rules;
use crate::AdminArgs;
use crate::cluster::{costs, job};
use crate::commands::client;

/// Flags of `tier premigrate` and `tier migrate`.
#[derive(Debug, Args)]
pub struct MigrateArgs {
    /// The tier; optional if there is only one.
    #[arg(long, value_name = "TIER")]
    to: Option<String>,
    #[command(flatten)]
    selection: Selection,
}

/// Flags of `tier recall`.
#[derive(Debug, Args)]
pub struct RecallArgs {
    /// Only versions that have a copy on this tier [default: any].
    #[arg(long, value_name = "TIER", alias = "to")]
    from: Option<String>,
    /// Also delete the copies on the tier, unless a rule requires them.
    #[arg(long)]
    drop_remote: bool,
    #[command(flatten)]
    selection: Selection,
}

#[derive(Debug, Args)]
struct Selection {
    /// The objects to move, with all their versions.
    #[arg(value_name = "BUCKET[/PREFIX]")]
    objects: String,
    /// Only the current versions that match this expression, as in `enfilade search`.
    #[arg(long = "where", value_name = "EXPRESSION")]
    expression: Option<String>,
    /// Wait for the job, and fail if an object could not be moved.
    #[arg(long)]
    wait: bool,
    /// Only show the objects and bytes that would move, and what providers would bill.
    #[arg(long)]
    dry_run: bool,
    /// Pause the job before it would cost more than this, in the currency of the tiers' prices.
    #[arg(long, value_name = "AMOUNT", value_parser = costs::amount)]
    budget: Option<u64>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs `enfilade tier premigrate`.
pub(super) async fn premigrate(args: MigrateArgs) -> Result<()> {
    let request = args.selection.request(MoveAction::Premigrate, args.to)?;
    args.selection.start(&request).await
}

/// Runs `enfilade tier migrate`.
pub(super) async fn migrate(args: MigrateArgs) -> Result<()> {
    let request = args.selection.request(MoveAction::Migrate, args.to)?;
    args.selection.start(&request).await
}

/// Runs `enfilade tier recall`.
pub(super) async fn recall(args: RecallArgs) -> Result<()> {
    let request = TierMoveRequest {
        drop_remote: args.drop_remote,
        ..args.selection.request(MoveAction::Recall, args.from)?
    };
    args.selection.start(&request).await
}

impl Selection {
    fn request(&self, action: MoveAction, tier: Option<String>) -> Result<TierMoveRequest> {
        let Prefix { bucket, prefix } = rules::prefix(&self.objects).map_err(Error::msg)?;
        Ok(TierMoveRequest {
            action,
            bucket,
            prefix,
            expression: self.expression.clone(),
            tier,
            drop_remote: false,
            dry_run: self.dry_run,
            budget_micros: self.budget,
        })
    }

    async fn start(&self, request: &TierMoveRequest) -> Result<()> {
        let started = client(&self.admin)?.post("tier-moves", request).await?;
        job::follow(&self.admin, started, self.wait).await
    }
}
