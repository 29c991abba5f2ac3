//! `enfilade partition`: lists metadata groups, splits partitions and moves replicas.

use anyhow::Result;
use clap::{Args, Subcommand};
use enfilade_admin::model;
use enfilade_admin::status::group_name;
use enfilade_placement::EnclosureId;

use crate::commands::{client, print, show};
use crate::{AdminArgs, render};

/// Subcommands of `partition`.
#[derive(Debug, Subcommand)]
pub enum PartitionCommand {
    /// Lists metadata groups with their key range, leader, replicas and size.
    List(AdminArgs),
    /// Splits a partition in two while it stays online.
    ///
    /// A split takes seconds, and delays clients by tenths of a second.
    Split(PartitionSplitArgs),
    /// Moves a replica of a group to another enclosure.
    ///
    /// The replica is pinned there until its enclosure is lost or drained. Giving the same
    /// enclosure twice unpins it.
    Move(PartitionMoveArgs),
    /// Sets the maximum number of replicas per group.
    Replicas(PartitionReplicasArgs),
}

/// Flags of `partition split`.
#[derive(Debug, Clone, Args)]
pub struct PartitionSplitArgs {
    /// Partition id.
    pub partition: u32,
    /// First key of the new partition [default: the middle].
    #[arg(long, value_name = "BUCKET/KEY")]
    pub at: Option<String>,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Flags of `partition move`.
#[derive(Debug, Clone, Args)]
pub struct PartitionMoveArgs {
    /// Group id; 0 is the root group.
    pub group: u32,
    /// Source enclosure.
    #[arg(long, value_name = "ENCLOSURE")]
    pub from: EnclosureId,
    /// Target enclosure.
    #[arg(long, value_name = "ENCLOSURE")]
    pub to: EnclosureId,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Flags of `partition replicas`.
#[derive(Debug, Clone, Args)]
pub struct PartitionReplicasArgs {
    /// 1, 3, 5 or 7; 0 follows the erasure code (2m+1).
    pub most: u32,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Runs `enfilade partition`.
pub(crate) async fn run(command: &PartitionCommand) -> Result<()> {
    match command {
        PartitionCommand::List(args) => {
            show(args, "groups", |groups: &Vec<model::Group>| {
                render::groups(groups)
            })
            .await
        }
        PartitionCommand::Split(args) => split(args).await,
        PartitionCommand::Move(args) => move_replica(args).await,
        PartitionCommand::Replicas(args) => set_most(args).await,
    }
}

async fn split(args: &PartitionSplitArgs) -> Result<()> {
    let path = format!("groups/{}/split", args.partition);
    let body = model::SplitPartition {
        at: args.at.clone(),
    };
    let response: model::SplitResponse = client(&args.admin)?.post(&path, &body).await?;
    print(&args.admin, &response, || {
        let model::SplitResponse {
            partition,
            child,
            at,
        } = &response;
        format!("partition {partition} is being split: partition {child} starts at {at}\n")
    })
}

async fn move_replica(args: &PartitionMoveArgs) -> Result<()> {
    let path = format!("groups/{}/move", args.group);
    let body = model::MoveReplica {
        from: args.from.get(),
        to: args.to.get(),
    };
    let response: model::ReplicaMoveResponse = client(&args.admin)?.post(&path, &body).await?;
    print(&args.admin, &response, || {
        let to: Vec<String> = response.to.iter().map(u32::to_string).collect();
        format!(
            "{} is moving to enclosures {}\n",
            group_name(response.group),
            to.join(" ")
        )
    })
}

async fn set_most(args: &PartitionReplicasArgs) -> Result<()> {
    let body = model::SetReplicas { most: args.most };
    let set: model::SetReplicas = client(&args.admin)?.post("groups", &body).await?;
    print(&args.admin, &set, || match set.most {
        0 => "the replica count of groups follows the erasure code (2m+1)\n".to_owned(),
        most => format!("groups have at most {most} replicas\n"),
    })
}
