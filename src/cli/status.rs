//! `enfilade status`: prints the health of the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Args;

use super::commands::{client, print};
use super::{AdminArgs, render};
use crate::admin::model;
use crate::admin::model::directory::ProcessVersion;
use crate::admin::status::word;

/// A running process responds within this time, even if it is partitioned from the others.
const STATUS_TIMEOUT: Duration = Duration::from_secs(20);

/// Flags of `status`.
#[derive(Debug, Clone, Args)]
pub(crate) struct StatusArgs {
    /// Exits with status 1 unless the cluster is healthy.
    #[arg(long)]
    pub(crate) check: bool,
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

/// Runs `enfilade status`.
pub(crate) async fn run(args: &StatusArgs) -> Result<()> {
    let (client, url) = (client(&args.admin)?, &args.admin.admin);
    let asked = tokio::time::timeout(STATUS_TIMEOUT, client.get("status")).await;
    let status: model::Status = asked.with_context(|| {
        format!("request to the admin API at {url} timed out: try another node with --admin")
    })??;
    print(&args.admin, &status, || {
        render::status(&status) + &versions(&status.processes)
    })?;
    ensure!(status.healthy || !args.check, "the cluster is not healthy");
    Ok(())
}

/// One row for each build, with the processes that run it.
fn versions(processes: &[ProcessVersion]) -> String {
    let mut builds: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for one in processes {
        let build = match (&one.version, &one.commit) {
            (Some(version), Some(commit)) => format!("{version} ({commit})"),
            _ => "unknown: not responding, or 0.1.0".to_owned(),
        };
        builds.entry(build).or_default().push(match one.enclosure {
            Some(id) => format!("enclosure {id}"),
            None => format!("{} {}", word(one.role), one.address),
        });
    }
    if builds.is_empty() {
        return String::new();
    }
    let mut rows = vec![vec!["VERSION".to_owned(), "PROCESSES".to_owned()]];
    for (build, names) in builds {
        rows.push(vec![build, names.join(", ")]);
    }
    format!("\n{}", render::table(&rows))
}
