//! The `gateway` role: the S3 server.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use enfilade_cluster::api::MetadataClient;
use enfilade_cluster::env::Env;
use enfilade_gateway::{Gateway, GatewaySettings};
use enfilade_storage_node::api::Nodes;
use prometheus::Registry;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::credentials::RootCredentials;
use crate::limits::Limits;

/// A metadata service without a leader after this time lacks a quorum.
const VIEW_TIMEOUT: Duration = Duration::from_secs(60);

/// Builds the gateway. It has no view of the cluster yet.
///
/// # Errors
/// When the credentials are invalid.
pub(crate) fn build(
    credentials: &RootCredentials,
    domain: Option<&String>,
    env: Env,
    metadata: Arc<dyn MetadataClient>,
    nodes: Arc<dyn Nodes>,
    registry: &Registry,
    limits: &Limits,
) -> Result<Gateway> {
    let mut settings = GatewaySettings::new(&credentials.user, &credentials.password);
    settings.path = limits.path.clone();
    settings.view = limits.view.clone();
    settings.s3.domains.extend(domain.cloned());
    Gateway::new(settings, env, metadata, nodes, registry).context("cannot start the gateway")
}

/// Waits until the gateway's view contains an open volume, or shows that the cluster is recovering
/// from a restore and is read-only.
///
/// # Errors
/// When the wait times out.
pub(crate) async fn wait_ready(gateway: &Gateway) -> Result<()> {
    let mut changes = gateway.view().changes();
    let heard = changes.wait_for(|root| root.is_recovering() || !root.volumes.is_empty());
    let heard = timeout(VIEW_TIMEOUT, heard).await;
    let why = "timed out waiting for an open volume: too few drives or metadata replicas are up";
    let heard = heard.context(why)?;
    heard.context("the gateway stopped receiving cluster updates")?;
    Ok(())
}

/// A running S3 server.
pub(crate) struct S3Server {
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl S3Server {
    /// Starts serving on `listener`.
    pub(crate) fn start(gateway: Gateway, listener: TcpListener) -> Self {
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let task = tokio::spawn(async move {
            gateway
                .serve(listener, async move { stopped.cancelled().await })
                .await;
        });
        Self { stop, task }
    }

    /// Stops accepting requests, and drains those in flight.
    pub(crate) async fn stop(self) {
        self.stop.cancel();
        if let Err(error) = self.task.await {
            tracing::error!(%error, "S3 server task aborted");
        }
    }
}
