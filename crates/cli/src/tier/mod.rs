//! `enfilade tier`: tiers, and the data on them.

mod audit;
mod moves;
pub(crate) mod rules;
mod settings;

use anyhow::{Result, ensure};
use clap::Subcommand;
use enfilade_admin::model::remotes::{Claim, ClaimRequest, RemoteState};
use enfilade_host::plural::counted;

pub(crate) use self::settings::TierArgs;
use super::AdminArgs;
use super::commands::{client, print, show};
use super::identity::item;
use super::remote::{self, AddArgs, NameArgs, RemoveArgs, UpdateArgs};

const PATH: &str = "tiers";

/// Subcommands of `tier`.
#[derive(Debug, Subcommand)]
pub enum TierCommand {
    /// Adds a tier after testing a write, a read and a delete. Its name is the S3 storage class of
    /// the objects that migrate to it.
    Add {
        #[command(flatten)]
        args: AddArgs,
        #[command(flatten)]
        settings: TierArgs,
    },
    /// Lists the tiers with their state and usage.
    List(AdminArgs),
    /// Shows a tier.
    Show(NameArgs),
    /// Changes the address, credentials or settings of a tier.
    Update {
        #[command(flatten)]
        args: UpdateArgs,
        #[command(flatten)]
        settings: TierArgs,
    },
    /// Removes a tier that holds no copies and that no rule uses.
    Remove(RemoveArgs),
    /// Makes this cluster the only one that writes to a tier and deletes from it.
    ///
    /// Run `tier recover` first. Deletions and changes that were made before the claim never reach
    /// the tier. If the former owner still runs, it can then only read, and this cluster may delete
    /// copies that it needs.
    Claim {
        #[command(flatten)]
        target: NameArgs,
        /// Writes the tier's marker again, if it was deleted and the copies are still there.
        #[arg(long)]
        restore_marker: bool,
    },
    /// Copies objects to a tier, and keeps their local data.
    Premigrate(moves::MigrateArgs),
    /// Copies objects to a tier, and frees their local data.
    Migrate(moves::MigrateArgs),
    /// Brings migrated objects back to the cluster's drives.
    Recall(moves::RecallArgs),
    /// Finds missing, changed and unreferenced copies on a tier. Exits with 1 on findings.
    Audit(audit::AuditArgs),
    /// Recreates or updates the buckets and objects that a tier describes, without writing to it.
    Recover(audit::RecoverArgs),
    #[command(flatten)]
    Rules(rules::RulesCommand),
}

/// Runs `enfilade tier`.
pub(crate) async fn run(command: TierCommand) -> Result<()> {
    match command {
        TierCommand::Add { args, settings } => remote::add(PATH, &args, &settings).await,
        TierCommand::List(args) => {
            show(&args, PATH, |all: &Vec<_>| remote::format_tiers(all)).await
        }
        TierCommand::Show(args) => remote::describe(PATH, &args).await,
        TierCommand::Update { args, settings } => remote::update(PATH, &args, &settings).await,
        TierCommand::Remove(args) => remote::remove(PATH, &args).await,
        TierCommand::Claim {
            target,
            restore_marker,
        } => claim(&target, &ClaimRequest { restore_marker }).await,
        TierCommand::Premigrate(args) => moves::premigrate(args).await,
        TierCommand::Migrate(args) => moves::migrate(args).await,
        TierCommand::Recall(args) => moves::recall(args).await,
        TierCommand::Audit(args) => audit::audit(args).await,
        TierCommand::Recover(args) => audit::recover(args).await,
        TierCommand::Rules(command) => rules::run(&command).await,
    }
}

async fn claim(NameArgs { name, admin }: &NameArgs, request: &ClaimRequest) -> Result<()> {
    let path = format!("{}/claim", item(PATH, name));
    let claim: Claim = client(admin)?.post(&path, request).await?;
    print(admin, &claim, || {
        let text = remote::format_change(&claim.tier, "claimed");
        match claim.discarded {
            0 => text,
            count => format!(
                "{text}discarded {} from before the claim; the copies stay on the tier, and \
                 `enfilade tier audit {name}` reports them\n",
                counted(count, "queued deletion", "queued deletions")
            ),
        }
    })?;
    ensure!(
        !matches!(claim.tier.state, RemoteState::ReadOnly | RemoteState::Down),
        "cannot confirm the claim of tier {name}; see `enfilade tier show {name}`"
    );
    Ok(())
}
