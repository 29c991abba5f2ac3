//! The steps of draining and removal that drives and enclosures share.

use std::fmt::Display;

use anyhow::Result;
use clap::Args;
use enfilade_admin::model::{MoveRequest, MoveResponse};

use super::plan;
use crate::AdminArgs;
use crate::commands::{client, print};

/// Flags of `drive drain` and `enclosure drain`.
#[derive(Debug, Clone, Args)]
pub struct DrainArgs {
    /// Cancels the drain. Shards that have already moved stay where they are.
    #[arg(long)]
    pub(crate) undo: bool,
    /// Drains even without enough space, or if unreadable objects, or after one more failure of an
    /// enclosure any objects, may be lost. A smaller loss of tolerance is shown, and needs no flag.
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub admin: AdminArgs,
}

pub(crate) async fn drain(request: MoveRequest, what: &str, how: &DrainArgs) -> Result<()> {
    let request = MoveRequest {
        undo: how.undo,
        force: how.force,
        ..request
    };
    let response: MoveResponse = client(&how.admin)?.post("moves/drain", &request).await?;
    print(&how.admin, &response, || match &response.plan {
        Some(plan) => format!("draining {what}\n{}", plan::format_plan(plan)),
        None => format!("drain cancelled for {what}\n"),
    })
}

/// Formats a list such as "enclosure 2, enclosure 5".
pub(crate) fn named(kind: &str, ids: &[impl Display]) -> String {
    let ids = ids.iter().map(|id| format!("{kind} {id}"));
    ids.collect::<Vec<_>>().join(", ")
}

pub(crate) async fn remove(args: &AdminArgs, path: &str, what: &str) -> Result<()> {
    let response: MoveResponse = client(args)?.post(path, &MoveRequest::default()).await?;
    print(args, &response, || {
        format!("{what} is permanently removed\n")
    })
}
