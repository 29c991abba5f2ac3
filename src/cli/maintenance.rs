//! The steps of draining and removal that drives and enclosures share.

use std::fmt::Display;

use anyhow::Result;
use clap::Args;

use super::commands::{client, print};
use super::{AdminArgs, plan};
use crate::admin::model::{MoveAnswer, MoveAsk};

/// Flags of every drain.
#[derive(Debug, Clone, Args)]
pub(crate) struct DrainArgs {
    /// Takes it back: what was moved stays where it is now.
    #[arg(long)]
    pub(crate) undo: bool,
    /// Also when the rest has no room for all of it, or is spread less well afterwards.
    #[arg(long)]
    pub(crate) force: bool,
    /// Where to ask.
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

pub(super) async fn drain(ask: MoveAsk, what: &str, how: &DrainArgs) -> Result<()> {
    let ask = MoveAsk {
        undo: how.undo,
        force: how.force,
        ..ask
    };
    let answer: MoveAnswer = client(&how.admin)?.post("moves/drain", &ask).await?;
    print(&how.admin, &answer, || match &answer.plan {
        Some(plan) => format!("to be emptied: {what}\n{}", plan::shown(plan)),
        None => format!("not to be emptied any more: {what}\n"),
    })
}

/// Several of one kind, for people.
pub(super) fn named(kind: &str, ids: &[impl Display]) -> String {
    let ids = ids.iter().map(|id| format!("{kind} {id}"));
    ids.collect::<Vec<_>>().join(", ")
}

pub(super) async fn remove(args: &AdminArgs, path: &str, what: &str) -> Result<()> {
    let answer: MoveAnswer = client(args)?.post(path, &MoveAsk::default()).await?;
    print(args, &answer, || format!("{what} is removed for good\n"))
}
