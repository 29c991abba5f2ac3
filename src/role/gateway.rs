//! The `gateway` role: the S3 server.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use enfilade_admin::api::routes::Admin;
use enfilade_gateway::Gateway;
use enfilade_host::limits::Limits;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::env::Env;
use enfilade_net::Listener;
use enfilade_storage_node::api::Nodes;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// A metadata service without a leader after this time lacks a quorum.
const VIEW_TIMEOUT: Duration = Duration::from_secs(60);

/// Builds the gateway. It has no view of the cluster yet.
///
/// # Errors
/// When its metrics are registered already.
pub(crate) fn build(
    admin: &Admin,
    env: Env,
    metadata: Arc<dyn MetadataClient>,
    nodes: Arc<dyn Nodes>,
    limits: &Limits,
) -> Result<Gateway> {
    let mut settings = admin.gateway_settings();
    settings.path = limits.path.clone();
    settings.view = limits.view.clone();
    let gateway = Gateway::with_keys(
        settings,
        env,
        metadata,
        nodes,
        &admin.registry,
        admin.security.kms.clone(),
    )
    .context("cannot start the gateway")?;
    if admin.access.names_users() {
        gateway.name_users_in_metrics();
    }
    Ok(gateway)
}

/// Waits until the gateway has a view of the cluster. That of a `fresh` cluster must contain an
/// open volume; an existing one may be full or recovering, and still serves reads.
///
/// # Errors
/// When the wait times out.
pub(crate) async fn wait_ready(gateway: &Gateway, fresh: bool) -> Result<()> {
    let mut changes = gateway.view().changes();
    let heard = changes.wait_for(|root| match fresh {
        true => root.is_recovering() || !root.volumes.is_empty(),
        false => root.profile.is_some(),
    });
    let heard = timeout(VIEW_TIMEOUT, heard).await;
    let why = match fresh {
        true => {
            "timed out waiting for an open volume: too few drives or metadata replicas are up, \
                 or the drives are more than 90 % full"
        }
        false => "timed out waiting for the cluster's state: too few metadata replicas are up",
    };
    let heard = heard.context(why)?;
    heard.context("the gateway stopped receiving cluster updates")?;
    Ok(())
}

/// The name of this gateway in the leases of jobs.
fn name_of(listener: &Listener) -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    match listener.local_addr() {
        Ok(address) if !address.ip().is_unspecified() => address.to_string(),
        address => format!("{}:{}", host.trim(), address.map_or(0, |one| one.port())),
    }
}

/// A running S3 server, with the jobs of its gateway.
pub(crate) struct S3Server {
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl S3Server {
    /// Starts serving on `listener`.
    pub(crate) fn start(gateway: Gateway, listener: Listener, admin: &Admin) -> Self {
        if let Ok(address) = listener.local_addr() {
            let _ = admin.s3.set(address);
        }
        gateway.observe(admin.activity.clone());
        let (gateway, name) = (Arc::new(gateway), name_of(&listener));
        gateway.observe(admin.security.audit.observer(&name));
        let _ = admin.gateway.set(Arc::downgrade(&gateway));
        let _ = admin.remotes.set(Arc::downgrade(gateway.remotes()));
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let jobs = gateway.run_jobs(&name);
        let task = tokio::spawn(async move {
            let stopped = async {
                stopped.cancelled().await;
                jobs.stop().await;
            };
            gateway.serve(listener, stopped).await;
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
