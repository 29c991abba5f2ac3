//! `enfilade bucket rollback`: returns a versioned bucket to an earlier time.

use anyhow::Result;
use clap::Args;
use enfilade_admin::model::bucket_settings::RollbackRequest;
use enfilade_host::parse;

use crate::AdminArgs;
use crate::cluster::job;
use crate::commands::client;

/// Flags of `bucket rollback`.
#[derive(Debug, Clone, Args)]
pub struct RollbackArgs {
    /// Bucket name.
    #[arg(value_parser = parse::bucket)]
    name: String,
    /// UTC time to return to, such as 2026-01-31T14:05:00Z.
    #[arg(long, value_name = "TIME")]
    to: String,
    /// Rolls back only the keys with this prefix.
    #[arg(long, value_parser = parse::typed_prefix)]
    prefix: Option<String>,
    /// Only counts the keys that would change, and the bytes that their copies would need.
    #[arg(long)]
    dry_run: bool,
    /// Waits for the job, and exits with 1 unless it succeeded.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) async fn run(args: &RollbackArgs) -> Result<()> {
    let request = RollbackRequest {
        to: args.to.clone(),
        prefix: args.prefix.clone().unwrap_or_default(),
        dry_run: args.dry_run,
    };
    let path = format!("buckets/{}/rollback", args.name);
    let started = client(&args.admin)?.post(&path, &request).await?;
    job::follow(&args.admin, started, args.wait).await
}
