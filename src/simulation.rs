//! The entry points through which the simulation runs what `enfilade node` and
//! `enfilade meta restore` do.

use std::path::Path;

use anyhow::Result;
use enfilade_host::settings::NodeConfig;
use enfilade_host::signals::StopReason;
use enfilade_storage_node::agent::DriveSpec;
use tokio_util::sync::CancellationToken;

use crate::role::drives::DriveSources;
use crate::role::process::{self, Stop};
use crate::role::restore;

impl Stop for CancellationToken {
    async fn requested(&mut self) -> StopReason {
        self.cancelled().await;
        StopReason::Terminated
    }

    fn begin(self) {}
}

/// Runs a process on these drives. Cancelling `stop` is its SIGTERM.
///
/// # Errors
/// When the process exits with an error.
pub async fn node(
    config: NodeConfig,
    specs: Vec<DriveSpec>,
    stop: CancellationToken,
) -> Result<()> {
    let drives = DriveSources {
        specs,
        shelf: None,
        config: None,
    };
    process::serve(config, Some(drives), false, stop).await
}

/// Replaces the metadata of a stopped node by the changes that it has saved on some drives.
///
/// # Errors
/// When the command would fail.
pub async fn roll_forward(config: &NodeConfig, drives: &[std::path::PathBuf]) -> Result<()> {
    let (cluster, from) = (
        config.read_token()?.cluster,
        restore::Saved::Changes(None, u64::MAX),
    );
    restore::node((from, drives), config, Some(cluster))
        .await
        .map(drop)
}

/// Replaces the metadata of a stopped node by a backup.
///
/// # Errors
/// When the command would fail.
pub async fn restore(backup: &Path, config: &NodeConfig) -> Result<()> {
    let cluster = config.read_token()?.cluster;
    restore::node((restore::Saved::Full(backup), &[]), config, Some(cluster))
        .await
        .map(drop)
}
