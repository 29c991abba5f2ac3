//! `enfilade meta move-inline`: moves inline objects into volumes.

use clap::Args;
use enfilade_admin::model::inline::InlineMoveRequest;
use enfilade_host::parse;

use crate::cluster::job;
use crate::commands::client;
use crate::{AdminArgs, Running};

/// Flags of `meta move-inline`.
#[derive(Debug, Clone, Args)]
pub struct MoveInlineArgs {
    /// Moves only the objects of this bucket [default: all buckets].
    #[arg(value_parser = parse::bucket)]
    bucket: Option<String>,
    /// Minimum age in days; 0 selects every age [default: the cluster setting, or 30 if it is off].
    #[arg(long, value_name = "DAYS")]
    days: Option<u32>,
    /// Waits for the job, and exits with 1 unless it succeeded.
    #[arg(long)]
    wait: bool,
    /// Only counts the objects and bytes that would move.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Runs `enfilade meta move-inline`.
pub fn run(args: MoveInlineArgs) -> Running {
    Box::pin(async move {
        let request = InlineMoveRequest {
            bucket: args.bucket.clone(),
            days: args.days,
            dry_run: args.dry_run,
        };
        let started = client(&args.admin)?.post("inline-moves", &request).await?;
        job::follow(&args.admin, started, args.wait).await
    })
}
