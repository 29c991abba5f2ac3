//! `enfilade memory`: prints the bounds on one process's memory and open files.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use enfilade_host::limits::{Deployment, LimitOverrides, Limits, named_value};
use enfilade_host::memory::sum;
use enfilade_host::settings::NodeConfig;

use super::commands::say;

/// Flags of `memory`.
#[derive(Debug, Clone, Args)]
pub struct MemoryArgs {
    /// Number of drives that the process serves.
    #[arg(long, value_name = "N", default_value_t = 24)]
    pub drives: u32,
    /// Number of concurrent clients.
    #[arg(long, value_name = "N", default_value_t = 512)]
    pub clients: u32,
    /// Uses the limits in this node configuration instead of the defaults.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Sets a limit, such as `memory=1GiB`; see docs/reference/settings.md.
    #[arg(long = "limit", value_name = "NAME=VALUE", value_parser = named_value)]
    #[arg(conflicts_with = "config")]
    pub limits: Vec<(String, String)>,
    /// Prints JSON.
    #[arg(long)]
    pub json: bool,
}

/// Prints the bounds for a process with every role.
///
/// # Errors
/// When the configuration is invalid, or the output cannot be written.
pub(crate) fn run(args: &MemoryArgs) -> Result<()> {
    let limits = match &args.config {
        Some(path) => NodeConfig::load(path)?.limits()?,
        None => Limits::new(&LimitOverrides::of_flags(&args.limits), Deployment::Alone)?,
    };
    let sum = sum(&limits, args.drives, args.clients);
    if args.json {
        return say(&format!("{}\n", serde_json::to_string_pretty(&sum)?));
    }
    say(&sum.text())
}
