//! `enfilade status`: prints the health of the cluster.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use enfilade_admin::model;

use crate::commands::{client, print};
use crate::{AdminArgs, render};

/// A running process responds within this time, even if it is partitioned from the others.
const STATUS_TIMEOUT: Duration = Duration::from_secs(20);

/// Flags of `status`.
#[derive(Debug, Clone, Args)]
pub struct StatusArgs {
    /// Exits with status 1 unless the cluster is healthy.
    #[arg(long)]
    pub check: bool,
    /// Lists every finding, enclosure and partition, not only the causes and the faulty ones.
    #[arg(long)]
    pub all: bool,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Runs `enfilade status`.
pub(crate) async fn run(args: &StatusArgs) -> Result<()> {
    let (client, url) = (client(&args.admin)?, &args.admin.admin);
    let asked = tokio::time::timeout(STATUS_TIMEOUT, client.get("status")).await;
    let status: model::Status = asked.with_context(|| {
        format!("request to the admin API at {url} timed out: try another node with --admin")
    })??;
    print(&args.admin, &status, || render::status(&status, args.all))?;
    ensure!(status.healthy || !args.check, "the cluster is not healthy");
    Ok(())
}
