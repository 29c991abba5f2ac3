//! `enfilade drive`: lists drives and manages their life cycle.

use anyhow::Result;
use clap::{ArgGroup, Args, Subcommand};
use enfilade_admin::model::classes::{LabelledDrives, SetLabel};
use enfilade_admin::model::{self, MoveRequest, MoveResponse};
use enfilade_host::plural::counted;
use enfilade_placement::DriveId;

use super::maintenance::{DrainArgs, drain, named, remove};
use super::plan;
use crate::Running;
use crate::commands::{client, print, show};
use crate::{AdminArgs, render};

/// The subcommands of `drive` that only call the admin API.
#[derive(Debug, Subcommand)]
pub enum DriveCommand {
    /// Lists drives with their state, space and scrub progress.
    List(AdminArgs),
    /// Labels drives, so that a storage class can be limited to them.
    Label(LabelArgs),
    /// Moves all data off drives so that they can be removed. Unreadable shards are rebuilt.
    Drain(DrainDriveArgs),
    /// Marks a drive as failed and rebuilds its data from other drives, without reading it.
    Fail(FailDriveArgs),
    /// Permanently removes an empty drive from the cluster.
    Remove(RemoveDriveArgs),
}

/// Flags of `drive label`.
#[derive(Debug, Clone, Args)]
#[command(group = ArgGroup::new("which").required(true).multiple(true))]
pub struct LabelArgs {
    /// The label, such as TLC or QLC; `-` removes the label.
    pub label: String,
    /// Drives to label.
    #[arg(value_name = "UUID", group = "which")]
    pub ids: Vec<DriveId>,
    /// Labels all drives that these enclosures have now.
    #[arg(
        long = "enclosure",
        value_name = "ID",
        value_delimiter = ',',
        group = "which"
    )]
    pub enclosures: Vec<u32>,
    /// Proceeds even if a class is left with too few drives.
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Flags of `drive drain`.
#[derive(Debug, Clone, Args)]
pub struct DrainDriveArgs {
    /// Drives to drain.
    #[arg(value_name = "UUID", required = true)]
    pub ids: Vec<DriveId>,
    #[command(flatten)]
    pub how: DrainArgs,
}

/// Flags of `drive fail`.
#[derive(Debug, Clone, Args)]
pub struct FailDriveArgs {
    /// Drive UUID.
    pub id: DriveId,
    /// Proceeds even if volumes are left without redundancy until the rebuild finishes.
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Flags of `drive remove`.
#[derive(Debug, Clone, Args)]
pub struct RemoveDriveArgs {
    /// Drive UUID.
    pub id: DriveId,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Runs `enfilade drive`.
pub fn run(command: DriveCommand) -> Running {
    Box::pin(async move {
        match &command {
            DriveCommand::List(args) => {
                let render = |all: &Vec<model::Drive>| render::drives(all);
                show(args, "drives", render).await
            }
            DriveCommand::Label(args) => label(args).await,
            DriveCommand::Drain(args) => drain_drives(args).await,
            DriveCommand::Fail(args) => fail_drive(args).await,
            DriveCommand::Remove(args) => remove_drive(args).await,
        }
    })
}

async fn label(args: &LabelArgs) -> Result<()> {
    let request = SetLabel {
        label: Some(args.label.clone()).filter(|label| label != "-"),
        drives: args.ids.clone(),
        enclosures: args.enclosures.clone(),
        force: args.force,
    };
    let done: LabelledDrives = client(&args.admin)?.post("labels", &request).await?;
    print(&args.admin, &done, || {
        let drives = counted(done.drives.len(), "drive has", "drives have");
        let mut text = match &done.label {
            Some(label) => format!("{drives} the label {label}\n"),
            None => format!("{drives} no label\n"),
        };
        text.extend(done.warnings.iter().map(|one| format!("warning: {one}\n")));
        text
    })
}

async fn drain_drives(args: &DrainDriveArgs) -> Result<()> {
    let request = MoveRequest {
        drive_ids: args.ids.iter().map(ToString::to_string).collect(),
        ..MoveRequest::default()
    };
    drain(request, &named("drive", &args.ids), &args.how).await
}

async fn fail_drive(args: &FailDriveArgs) -> Result<()> {
    let request = MoveRequest {
        force: args.force,
        ..MoveRequest::default()
    };
    let path = format!("drives/{}/fail", args.id);
    let response: MoveResponse = client(&args.admin)?.post(&path, &request).await?;
    print(&args.admin, &response, || {
        let plan = response.plan.clone().unwrap_or_default();
        format!(
            "drive {} is marked failed\n{}",
            args.id,
            plan::format_plan(&plan)
        )
    })
}

async fn remove_drive(args: &RemoveDriveArgs) -> Result<()> {
    let (path, what) = (
        format!("drives/{}/remove", args.id),
        format!("drive {}", args.id),
    );
    remove(&args.admin, &path, &what).await
}
