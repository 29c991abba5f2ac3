//! `enfilade enclosure`: lists enclosures and manages their life cycle.

use anyhow::{Result, ensure};
use clap::{Args, Subcommand};
use enfilade_admin::model::service::{EnclosureList, StopVerdict};
use enfilade_admin::model::{self, MoveRequest, MoveResponse};
use enfilade_host::parse::seconds;
use enfilade_placement::{ChainId, EnclosureId};

use super::maintenance::{DrainArgs, drain, named, remove};
use super::plan;
use crate::commands::{client, print, show};
use crate::{AdminArgs, render};

/// Subcommands of `enclosure`.
#[derive(Debug, Subcommand)]
pub enum EnclosureCommand {
    /// Lists enclosures and their processes.
    List(AdminArgs),
    /// Adds an enclosure to a running embedded cluster.
    Add(EnclosureAddArgs),
    /// Moves all data off enclosures so that they can be removed.
    Drain(DrainEnclosureArgs),
    /// Marks a down enclosure as out and rebuilds its data elsewhere.
    Out(EnclosureOutArgs),
    /// Prevents an enclosure from being marked out during planned downtime.
    Maintenance(MaintenanceArgs),
    /// Exits with status 1 if stopping enclosures would cause an outage.
    ///
    /// Enclosures that are down or in maintenance count as stopped.
    OkToStop(OkToStopArgs),
    /// Permanently removes an empty enclosure from the cluster.
    Remove(RemoveEnclosureArgs),
    /// Restarts the process of an enclosure (`up --processes`).
    Start(EnclosureStartArgs),
    /// Stops the process of an enclosure (`up --processes`).
    Stop(EnclosureStopArgs),
}

/// Flags of `enclosure add`.
#[derive(Debug, Clone, Args)]
pub struct EnclosureAddArgs {
    /// Number of drives [default: as in the cluster's initial enclosures].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=256))]
    pub drives: Option<u32>,
    /// Chain to append the enclosure to [default: the shortest].
    #[arg(long, value_name = "ID")]
    pub chain: Option<ChainId>,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Flags of `enclosure start`.
#[derive(Debug, Clone, Args)]
pub struct EnclosureStartArgs {
    /// Enclosure id.
    pub id: EnclosureId,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Flags of `enclosure out`.
#[derive(Debug, Clone, Args)]
pub struct EnclosureOutArgs {
    /// Enclosure id.
    pub id: EnclosureId,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Flags of `enclosure stop`.
#[derive(Debug, Clone, Args)]
pub struct EnclosureStopArgs {
    /// Enclosure id.
    pub id: EnclosureId,
    /// Sends SIGKILL instead of SIGTERM.
    #[arg(long)]
    pub kill: bool,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Flags of `enclosure drain`.
#[derive(Debug, Clone, Args)]
pub struct DrainEnclosureArgs {
    /// Enclosures to drain.
    #[arg(value_name = "ID", required = true)]
    pub ids: Vec<EnclosureId>,
    #[command(flatten)]
    pub how: DrainArgs,
}

/// Flags of `enclosure ok-to-stop`.
#[derive(Debug, Clone, Args)]
pub struct OkToStopArgs {
    /// Enclosures that would stop together.
    #[arg(value_name = "ID", required = true)]
    pub ids: Vec<EnclosureId>,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Flags of `enclosure remove`.
#[derive(Debug, Clone, Args)]
pub struct RemoveEnclosureArgs {
    /// Enclosure id.
    pub id: EnclosureId,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Flags of `enclosure maintenance`.
#[derive(Debug, Clone, Args)]
pub struct MaintenanceArgs {
    /// Enclosure id.
    pub id: EnclosureId,
    /// Duration, such as `90s`, `30m` or `1h30m`; at most a week.
    #[arg(
        long = "for",
        value_name = "TIME",
        value_parser = seconds,
        required_unless_present = "end"
    )]
    pub seconds: Option<u64>,
    /// Ends the maintenance.
    #[arg(long, conflicts_with = "seconds")]
    pub end: bool,
    /// Proceeds even if stopping the enclosure would cause an outage.
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Runs `enfilade enclosure`.
pub(crate) async fn run(command: &EnclosureCommand) -> Result<()> {
    match command {
        EnclosureCommand::List(args) => {
            let render = |all: &Vec<model::Enclosure>| render::enclosures(all);
            show(args, "enclosures", render).await
        }
        EnclosureCommand::Add(args) => add(args).await,
        EnclosureCommand::Drain(args) => drain_enclosures(args).await,
        EnclosureCommand::Out(args) => out(args).await,
        EnclosureCommand::Maintenance(args) => maintenance(args).await,
        EnclosureCommand::OkToStop(args) => ok_to_stop(args).await,
        EnclosureCommand::Remove(args) => remove_enclosure(args).await,
        EnclosureCommand::Start(args) => start(args).await,
        EnclosureCommand::Stop(args) => stop(args).await,
    }
}

async fn add(args: &EnclosureAddArgs) -> Result<()> {
    let chain = args.chain.map(|chain| chain.get());
    let body = model::AddEnclosure {
        drives: args.drives,
        chain,
    };
    let acted = client(&args.admin)?.post("enclosures", &body).await?;
    print_acted(&args.admin, &acted, "has joined")
}

async fn start(args: &EnclosureStartArgs) -> Result<()> {
    let path = format!("enclosures/{}/start", args.id);
    let acted = client(&args.admin)?
        .post(&path, &serde_json::json!({}))
        .await?;
    print_acted(&args.admin, &acted, "is running")
}

async fn stop(args: &EnclosureStopArgs) -> Result<()> {
    let path = format!("enclosures/{}/stop", args.id);
    let body = model::StopEnclosure { kill: args.kill };
    let acted = client(&args.admin)?.post(&path, &body).await?;
    print_acted(&args.admin, &acted, "has stopped")
}

fn print_acted(args: &AdminArgs, acted: &model::EnclosureResponse, what: &str) -> Result<()> {
    let pid = acted
        .pid
        .map(|pid| format!(" (pid {pid})"))
        .unwrap_or_default();
    print(args, acted, || {
        format!("enclosure {} {what}{pid}\n", acted.id)
    })
}

async fn out(args: &EnclosureOutArgs) -> Result<()> {
    let path = format!("enclosures/{}/out", args.id);
    let response: MoveResponse = client(&args.admin)?
        .post(&path, &MoveRequest::default())
        .await?;
    print(&args.admin, &response, || {
        let plan = response.plan.clone().unwrap_or_default();
        format!(
            "enclosure {} is marked out\n{}",
            args.id,
            plan::format_plan(&plan)
        )
    })
}

async fn drain_enclosures(args: &DrainEnclosureArgs) -> Result<()> {
    let request = MoveRequest {
        enclosures: args.ids.iter().map(|id| id.get()).collect(),
        ..MoveRequest::default()
    };
    drain(request, &named("enclosure", &args.ids), &args.how).await
}

async fn maintenance(args: &MaintenanceArgs) -> Result<()> {
    let request = MoveRequest {
        undo: args.end,
        force: args.force,
        for_seconds: args.seconds,
        ..MoveRequest::default()
    };
    let path = format!("enclosures/{}/maintenance", args.id);
    let response: MoveResponse = client(&args.admin)?.post(&path, &request).await?;
    print(&args.admin, &response, || match args.seconds {
        Some(seconds) => format!(
            "enclosure {} is under maintenance for {} minutes\n",
            args.id,
            seconds.div_ceil(60)
        ),
        None => format!("maintenance of enclosure {} has ended\n", args.id),
    })
}

async fn ok_to_stop(args: &OkToStopArgs) -> Result<()> {
    let enclosures = args.ids.iter().map(|id| id.get()).collect();
    let verdict: StopVerdict = client(&args.admin)?
        .post("plan/stop", &EnclosureList { enclosures })
        .await?;
    let names = named("enclosure", &args.ids);
    print(&args.admin, &verdict, || {
        let warnings = verdict
            .warnings
            .iter()
            .map(|one| format!("warning: {one}\n"));
        warnings
            .chain(verdict.ok.then(|| format!("ok to stop {names}\n")))
            .collect()
    })?;
    ensure!(
        verdict.ok,
        "not ok to stop {names}: {}",
        verdict.reasons.join("; ")
    );
    Ok(())
}

async fn remove_enclosure(args: &RemoveEnclosureArgs) -> Result<()> {
    let path = format!("enclosures/{}/remove", args.id);
    remove(&args.admin, &path, &format!("enclosure {}", args.id)).await
}
