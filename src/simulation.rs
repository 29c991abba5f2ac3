//! The entry points through which the simulation runs what `enfilade node` and
//! `enfilade meta restore` do, and starts what no request can.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use enfilade_gateway::jobs::{self, JobSpec};
use enfilade_host::settings::NodeConfig;
use enfilade_host::signals::StopReason;
use enfilade_host::transport::Transport;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::root::RootView;
use enfilade_meta::env::Env;
use enfilade_placement::{ClusterId, VolumeId};
use enfilade_recovery::offline::Saved;
use enfilade_storage_node::agent::DriveSpec;
use enfilade_storage_node::api::Nodes;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::role::drives::{DeferredNodes, DriveSources};
use crate::role::identity::Identity;
use crate::role::process::{self, Stop};
use crate::role::{meta, restore};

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
    process::serve(config, Some(drives), process::HostFacts::default(), stop).await
}

fn replacing(cluster: ClusterId) -> restore::Options<'static> {
    restore::Options {
        replace: Some(cluster),
        ..restore::Options::default()
    }
}

/// Replaces the metadata of a stopped node by the changes that it has saved on some drives.
///
/// # Errors
/// When the command would fail.
pub async fn roll_forward(config: &NodeConfig, drives: &[std::path::PathBuf]) -> Result<()> {
    let (cluster, from) = (config.read_token()?.cluster, Saved::Changes(None, None));
    restore::node((from, drives), config, replacing(cluster))
        .await
        .map(drop)
}

/// Replaces the metadata of a stopped node by a backup.
///
/// # Errors
/// When the command would fail.
pub async fn restore(backup: &Path, config: &NodeConfig) -> Result<()> {
    let cluster = config.read_token()?.cluster;
    restore::node((Saved::Full(backup), &[]), config, replacing(cluster))
        .await
        .map(drop)
}

/// A client of the metadata of a process's cluster.
///
/// # Errors
/// When the process's files cannot be read.
pub fn metadata(config: &NodeConfig) -> Result<Arc<dyn MetadataClient>> {
    let token = config.read_token()?;
    let incarnation = Identity::read(config, &token)?.incarnation;
    let replicas = config.metadata.iter();
    let replicas = replicas.map(|replica| (replica.enclosure, replica.address.clone()));
    let peers = meta::peers(&token, incarnation, replicas)?;
    Ok(meta::remote_client(peers, Env::real()))
}

/// Clients of the data ports of the enclosures in `view`.
///
/// # Errors
/// When the process's token cannot be read.
pub fn nodes(config: &NodeConfig, view: Arc<RootView>) -> Result<impl Nodes + use<>> {
    let transport = Transport::ephemeral(config.read_token()?);
    let nodes = DeferredNodes::default();
    nodes.follow(watch::channel(view).1, &transport, None);
    Ok(nodes)
}

/// Starts a merge in the cluster of a process, which would wait for many sparse volumes. Returns
/// the id of the job.
///
/// # Errors
/// When the root group does not accept the job.
pub async fn merge(config: &NodeConfig, volumes: BTreeSet<VolumeId>) -> Result<String> {
    let (metadata, env) = (metadata(config)?, Env::real());
    let job = jobs::submit(metadata.as_ref(), &env, JobSpec::Merge { volumes }).await?;
    Ok(jobs::submitted_name(job))
}
