//! The `gateway` role: the S3 server.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use enfilade_admin::api::routes::Admin;
use enfilade_gateway::kms::Kms;
use enfilade_gateway::{Gateway, GatewaySettings};
use enfilade_host::limits::Limits;
use enfilade_host::settings::kms::KmsConfig;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::env::{self, Env};
use enfilade_meta::workers::Supervisor;
use enfilade_net::Listener;
use enfilade_storage_node::api::Nodes;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// A metadata service without a leader after this time lacks a quorum.
const VIEW_TIMEOUT: Duration = Duration::from_secs(60);

/// The interval at which the Vault token is read again.
const TOKEN_PERIOD: Duration = Duration::from_secs(2);

/// The key management service of a gateway.
pub(crate) struct KeyService {
    kms: Kms,
    _workers: Supervisor,
}

impl KeyService {
    /// Sets up Vault if it is configured, and renews its token and follows its file until dropped.
    ///
    /// # Errors
    /// When a setting is invalid.
    pub(crate) fn start(config: Option<KmsConfig>, admin: &Admin, env: &Env) -> Result<Self> {
        let keyring = admin.keyring.clone();
        let workers = Supervisor::new(Arc::clone(&env.clock), CancellationToken::new());
        let kms = match &config {
            Some(config) => Kms::vault(keyring, config.load()?),
            None => Kms::embedded(keyring),
        };
        kms.register(&admin.registry)?;
        let _ = admin.kms.set(kms.clone());
        if config.is_some() {
            let (kms, env) = (kms.clone(), env.clone());
            workers.spawn("vault_renewal", move || {
                let (kms, env) = (kms.clone(), env.clone());
                async move { kms.renew_vault_token(&*env.clock).await }
            });
        }
        if let Some(config) = config.filter(|config| config.token_file.is_some()) {
            let (kms, env) = (kms.clone(), env.clone());
            workers.spawn("vault_token", move || {
                follow_token(config.clone(), kms.clone(), env.clone())
            });
        }
        Ok(Self {
            kms,
            _workers: workers,
        })
    }

    /// A handle on the service.
    pub(crate) fn kms(&self) -> Kms {
        self.kms.clone()
    }
}

async fn follow_token(config: KmsConfig, kms: Kms, env: Env) {
    let mut failing = false;
    loop {
        env.clock.sleep(TOKEN_PERIOD).await;
        let config = config.clone();
        let read = env::spawn_blocking(move || config.read_token()).await;
        let read = read.map_err(anyhow::Error::from).flatten();
        match read.map(|token| kms.set_vault_token(token)) {
            Err(error) if !std::mem::replace(&mut failing, true) => {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "keeping the previous Vault token"
                );
            }
            read => failing = read.is_err(),
        }
    }
}

/// Builds the gateway. It has no view of the cluster yet.
///
/// # Errors
/// When the credentials are invalid.
pub(crate) fn build(
    admin: &Admin,
    keys: &KeyService,
    domain: Option<&String>,
    env: Env,
    metadata: Arc<dyn MetadataClient>,
    nodes: Arc<dyn Nodes>,
    limits: &Limits,
) -> Result<Gateway> {
    let credentials = &admin.credentials;
    let mut settings = GatewaySettings::new(&credentials.user, &credentials.password);
    settings.path = limits.path.clone();
    settings.view = limits.view.clone();
    settings.s3.trusted_proxies = admin.proxies.get().cloned().unwrap_or_default();
    settings.s3.domains.extend(domain.cloned());
    let gateway = Gateway::with_keys(
        settings,
        env,
        metadata,
        nodes,
        &admin.registry,
        keys.kms.clone(),
    )
    .context("cannot start the gateway")?;
    if !admin.access.open_metrics {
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
    /// Starts serving on `listener`, over TLS if the process has a certificate.
    pub(crate) fn start(gateway: Gateway, listener: Listener, admin: &Admin) -> Self {
        if let Ok(address) = listener.local_addr() {
            let _ = admin.s3.set(address);
        }
        gateway.observe(admin.activity.clone());
        let (gateway, name) = (Arc::new(gateway), name_of(&listener));
        if let Some(log) = admin.audit.get() {
            gateway.observe(log.observer(&name));
        }
        let _ = admin.gateway.set(Arc::downgrade(&gateway));
        let _ = admin.remotes.set(Arc::downgrade(gateway.remotes()));
        let certificate = admin.transport.certificate();
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let jobs = gateway.run_jobs(&name);
        let task = tokio::spawn(async move {
            let stopped = async {
                stopped.cancelled().await;
                jobs.stop().await;
            };
            match certificate {
                Some(tls) => gateway.serve_tls(listener, tls, stopped).await,
                None => gateway.serve(listener, stopped).await,
            }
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
