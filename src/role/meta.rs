//! The `meta` role: hosts metadata replicas and serves them to other processes.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use async_trait::async_trait;
use enfilade_admin::api::routes;
use enfilade_admin::model;
use enfilade_cluster::server::{MetadataService, Replica};
use enfilade_cluster::settings::Settings;
use enfilade_crypto::tls::peer::{Mode, PeerTls};
use enfilade_host::credentials::Token;
use enfilade_host::transport::peers_with;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::root::BootstrapParams;
use enfilade_meta::call::{Answer, Call};
use enfilade_meta::client::in_process::{self, LocalService};
use enfilade_meta::client::{ClientSettings, remote};
use enfilade_meta::env::Env;
use enfilade_meta::wire::Peers;
use enfilade_net::Listener;
use enfilade_placement::{ClusterId, EnclosureId, Incarnation, PartitionId, Profile};
use tokio::task::JoinHandle;

use crate::role::identity;

/// The default of `open_volumes`, with which their number follows the number of drives.
pub(crate) const OPEN_VOLUMES: u32 = enfilade_meta::api::root::AUTOMATIC_OPEN_VOLUMES;

/// A running metadata service.
pub(crate) struct Meta {
    service: MetadataService,
    server: Option<JoinHandle<std::io::Result<()>>>,
}

/// A peer table with a fixed token, for a short task. It uses TLS where the peer supports it.
///
/// # Errors
/// When the token's credential is not a valid header value.
pub(crate) fn peers(
    token: &Token,
    life: Incarnation,
    addresses: impl IntoIterator<Item = (EnclosureId, String)>,
) -> Result<Arc<Peers>> {
    let tls = PeerTls::new(&token.credential, Mode::Unknown)?;
    peers_with(token, tls, life, addresses)
}

/// A client for a process without replicas.
pub(crate) fn remote_client(peers: Arc<Peers>, env: Env) -> Arc<dyn MetadataClient> {
    remote::shared(peers, env, ClientSettings::default())
}

impl Meta {
    /// Resumes the replicas in the configured folder, and serves them if there is a listener. Never
    /// creates a cluster.
    ///
    /// # Errors
    /// When the folder cannot be used.
    pub(crate) async fn start(
        settings: Settings,
        replica: Replica,
        peers: Arc<Peers>,
        env: Env,
        listener: Option<Listener>,
    ) -> Result<Self> {
        let service = MetadataService::start(settings, replica, peers, env).await?;
        let server = listener.map(|listener| {
            let service = service.clone();
            tokio::spawn(async move { service.serve(listener).await })
        });
        Ok(Self { service, server })
    }

    pub(crate) fn for_restore(&self) -> enfilade_recovery::Replica {
        enfilade_recovery::Replica {
            service: self.service().clone(),
            folder: self.service().folder().to_owned(),
        }
    }

    /// The service.
    pub(crate) fn service(&self) -> &MetadataService {
        &self.service
    }

    /// Lets `status` report a replica that is older than its saved changes.
    pub(crate) fn report_to(&self, admin: &routes::Admin) {
        let service = self.service.clone();
        let _ = admin
            .replica_fault
            .set(Box::new(move || service.set_back()));
    }

    /// An in-process client of these replicas.
    pub(crate) fn client(&self) -> Arc<dyn MetadataClient> {
        in_process::shared(Box::new(self.service.clone()))
    }

    /// Whether this process holds a replica of the root group.
    pub(crate) async fn holds_root(&self) -> bool {
        holds_root(&self.service).await
    }

    /// Stops the replicas and their server.
    pub(crate) async fn stop(self) {
        self.service.shutdown().await;
        let Some(server) = self.server else { return };
        match server.await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::error!(%error, "metadata server failed"),
            Err(error) => tracing::error!(%error, "metadata server task aborted"),
        }
    }
}

async fn holds_root(service: &MetadataService) -> bool {
    let Ok(Answer::Groups(groups)) = LocalService::call(service, &Call::Groups).await else {
        return false;
    };
    let mut groups = groups.iter();
    groups.any(|one| one.group == PartitionId::ROOT && one.applied > 0)
}

/// Bootstraps a cluster on this process's replicas, at the request of `up` or `cluster init`
/// (PROTOCOLS 10).
pub(crate) struct Bootstrapper {
    service: MetadataService,
    cluster: ClusterId,
    /// Whether this process has been a member of the cluster.
    member: bool,
}

impl Bootstrapper {
    pub(crate) fn new(service: &MetadataService, identity: &identity::Identity) -> Self {
        Self {
            service: service.clone(),
            cluster: identity.cluster,
            member: identity.meta,
        }
    }
}

#[async_trait]
impl routes::Bootstrapper for Bootstrapper {
    async fn begin(&self, birth: model::BootstrapRequest) -> Result<()> {
        // Empty metadata would disown every shard on the drives.
        ensure!(
            !self.member || holds_root(&self.service).await,
            "cannot create the cluster: it exists already, and this node has lost its metadata. \
             Start the other replicas, or restore with `enfilade meta restore --latest`"
        );
        let profile: Profile = birth.profile.parse()?;
        let members: BTreeMap<EnclosureId, String> = birth
            .replicas
            .iter()
            .map(|founder| (EnclosureId::new(founder.id), founder.meta.clone()))
            .collect();
        ensure!(
            members.len() == birth.replicas.len(),
            "a replica is listed twice"
        );
        let birth = BootstrapParams {
            cluster: self.cluster,
            profile,
            volume_target: birth.volume_target,
            open_volumes: birth.open_volumes,
            replicas: birth
                .replicas
                .iter()
                .map(|f| EnclosureId::new(f.id))
                .collect(),
        };
        self.service
            .bootstrap(birth, &members)
            .await
            .context("failed to bootstrap the cluster")
    }
}
