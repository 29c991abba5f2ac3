//! `enfilade plan`: estimates the data movement that a change would cause.

use std::fmt::Write as _;

use super::drive::resolve;
use anyhow::Result;
use clap::{Args, Subcommand};
use enfilade_admin::model::{MoveRequest, MoveResponse, Plan, PlanSide};
use enfilade_admin::status::durability;
use enfilade_host::plural::counted;
use enfilade_placement::units::ByteSize;
use enfilade_placement::{ChainId, EnclosureId};

use super::rebalance::time;
use crate::AdminArgs;
use crate::commands::{client, print};

/// Subcommands of `plan`.
#[derive(Debug, Subcommand)]
pub enum PlanCommand {
    /// Simulates adding an enclosure.
    Add(PlanAddArgs),
    /// Simulates draining drives or enclosures together.
    Drain(PlanDrainArgs),
    /// Simulates the permanent loss of a drive or an enclosure.
    Fail(PlanSubjectArgs),
    /// Shows what blocks the removal of a drive or an enclosure, and what draining it would move.
    Remove(PlanSubjectArgs),
}

/// Flags of `plan add`.
#[derive(Debug, Clone, Args)]
pub struct PlanAddArgs {
    /// Number of drives in the new enclosure.
    #[arg(long, value_name = "N", default_value_t = 24)]
    pub drives: u32,
    /// Capacity of each drive [default: that of the largest existing drive].
    #[arg(long, value_name = "SIZE")]
    pub capacity: Option<ByteSize>,
    /// Chain to append the enclosure to [default: the shortest].
    #[arg(long, value_name = "ID")]
    pub chain: Option<ChainId>,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Flags of `plan drain`.
#[derive(Debug, Clone, Args)]
pub struct PlanDrainArgs {
    /// Enclosures to drain.
    #[arg(value_name = "ID", required_unless_present_any = ["named", "drives"])]
    pub enclosures: Vec<EnclosureId>,
    /// Enclosure to drain; may be repeated.
    #[arg(long = "enclosure", value_name = "ID")]
    pub named: Vec<EnclosureId>,
    /// UUID or serial number of a drive to drain; may be repeated.
    #[arg(long = "drive", value_name = "DRIVE")]
    pub drives: Vec<String>,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Flags of `plan fail` and `plan remove`.
#[derive(Debug, Clone, Args)]
pub struct PlanSubjectArgs {
    /// UUID or serial number of the drive.
    #[arg(long, value_name = "DRIVE", required_unless_present = "enclosure")]
    pub drive: Option<String>,
    /// Enclosure id.
    #[arg(long, value_name = "ID", conflicts_with = "drive")]
    pub enclosure: Option<EnclosureId>,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Runs `enfilade plan`.
pub(crate) async fn run(command: &PlanCommand) -> Result<()> {
    let (path, args, request) = match command {
        PlanCommand::Add(args) => {
            let request = MoveRequest {
                drives: Some(args.drives),
                capacity: args.capacity.map(ByteSize::get),
                chain: args.chain.map(|chain| chain.get()),
                ..MoveRequest::default()
            };
            ("plan/add", &args.admin, request)
        }
        PlanCommand::Drain(args) => {
            let drives = resolve(&args.admin, &args.drives).await?;
            let enclosures = args.enclosures.iter().chain(&args.named);
            let request = MoveRequest {
                enclosures: enclosures.map(|id| id.get()).collect(),
                drive_ids: drives.iter().map(ToString::to_string).collect(),
                ..MoveRequest::default()
            };
            ("plan/drain", &args.admin, request)
        }
        PlanCommand::Fail(args) | PlanCommand::Remove(args) => {
            let drive = resolve(&args.admin, args.drive.as_slice()).await?;
            let request = MoveRequest {
                drive: drive.first().map(ToString::to_string),
                enclosure: args.enclosure.map(|id| id.get()),
                ..MoveRequest::default()
            };
            let path = match command {
                PlanCommand::Fail(_) => "plan/fail",
                _ => "plan/remove",
            };
            (path, &args.admin, request)
        }
    };
    let response: MoveResponse = client(args)?.post(path, &request).await?;
    let plan = response.plan.unwrap_or_default();
    print(args, &plan, || format_plan(&plan))
}

/// Formats a plan as text.
pub(crate) fn format_plan(plan: &Plan) -> String {
    let mut text = String::new();
    let mut line = |name: &str, value: String| {
        let _ = writeln!(text, "{name:<22} {value}");
    };
    let (before, after) = (&plan.before, &plan.after);
    for (name, value) in outcome(before, after) {
        line(name, value);
    }
    line("moves", plan.moves.to_string());
    let (total, rebuilt) = (bytes(plan.bytes), bytes(plan.rebuilt_bytes));
    line("bytes", format!("{total} ({rebuilt} rebuilt)"));
    line("lower bound", bytes(plan.bound_bytes));
    line(
        "time",
        plan.seconds
            .map_or("unknown (no rate measured yet)".to_owned(), |seconds| {
                format!("{} at {}/s", time(seconds), bytes(plan.rate))
            }),
    );
    line("volumes to seal", plan.seals.to_string());
    let sides = |name: &str, of: fn(&PlanSide) -> usize| {
        (
            name.to_owned(),
            format!("{} before, {} after", of(&plan.before), of(&plan.after)),
        )
    };
    for (name, value) in [
        sides("enclosure violations", |side| side.enclosure_violations),
        sides("chain violations", |side| side.chain_violations),
        sides("lost with 1 enclosure", |side| side.one_enclosure_loses),
    ] {
        line(&name, value);
    }
    let percent = |millionths: u64| format!("{}.{} %", millionths / 10_000, millionths / 1000 % 10);
    line(
        "drive utilization",
        format!(
            "{} to {} before, {} to {} after",
            percent(plan.before.emptiest),
            percent(plan.before.fullest),
            percent(plan.after.emptiest),
            percent(plan.after.fullest)
        ),
    );
    line(
        "durability before",
        durability::describe(&before.durability),
    );
    line("durability after", durability::describe(&after.durability));
    for limit in &after.durability.limited_by {
        line("durability limited by", limit.clone());
    }
    for (name, value) in objections(plan) {
        line(name, value);
    }
    text
}

fn bytes(bytes: u64) -> String {
    ByteSize::bytes(bytes).to_string()
}

/// The lines on usable space and tolerance.
fn outcome(before: &PlanSide, after: &PlanSide) -> Vec<(&'static str, String)> {
    let usable = format!(
        "{} before, {} after",
        bytes(before.usable),
        bytes(after.usable)
    );
    let mut lines = vec![("usable space", usable)];
    if after.stranded > after.usable / 20 {
        lines.push((
            "stranded after",
            format!("{} of free raw space", bytes(after.stranded)),
        ));
    }
    if let Some((before, after)) = before.survives.zip(after.survives) {
        lines.push(("may lose before", before.to_string()));
        lines.push(("may lose after", after.to_string()));
    }
    lines
}

/// The lines on what speaks against a plan.
fn objections(plan: &Plan) -> Vec<(&'static str, String)> {
    let refusals = plan.refusals.iter().cloned();
    let mut lines = Vec::from_iter(refusals.map(|refusal| ("WOULD BE REFUSED", refusal)));
    if plan.unplaced > 0 {
        lines.push(("NO TARGET DRIVE", counted(plan.unplaced, "shard", "shards")));
    }
    if plan.overflow_bytes > 0 {
        lines.push(("OVER CAPACITY", bytes(plan.overflow_bytes)));
    }
    lines.extend(plan.unplaced_cause.clone().map(|cause| ("cause", cause)));
    if plan.unreadable > 0 {
        lines.push(("UNREADABLE", counted(plan.unreadable, "volume", "volumes")));
    }
    lines
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(Debug, clap::Parser)]
    struct Line {
        #[command(subcommand)]
        command: PlanCommand,
    }

    #[test]
    fn a_plan_of_drains_names_one_or_several_and_not_nothing() {
        let named = |words: &str| {
            let line = Line::try_parse_from(format!("plan {words}").split(' '));
            let Ok(PlanCommand::Drain(args)) = line.map(|line| line.command) else {
                return None;
            };
            Some((args.enclosures.len() + args.named.len(), args.drives.len()))
        };
        let uuid = enfilade_placement::DriveId::new(7);
        assert_eq!(named("drain 2 5 7"), Some((3, 0)));
        assert_eq!(named("drain --enclosure 2"), Some((1, 0)));
        assert_eq!(named(&format!("drain --drive {uuid} 3")), Some((1, 1)));
        assert_eq!(named("drain"), None);
    }
}
