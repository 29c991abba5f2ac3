//! `enfilade node`, the process of one enclosure. It starts the configured roles in order and stops
//! them in reverse. It never creates a cluster (PROTOCOLS 10).

mod claim;
pub(crate) mod known_replicas;
mod registration;
mod secrets;
mod systemd;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use enfilade_cluster::server::{Replica, StartError};
use enfilade_cluster::settings::Settings;
use enfilade_gateway::Gateway;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::root::{Addresses, RootView};
use enfilade_meta::client::remote;
use enfilade_meta::env::Env;
use enfilade_meta::wire::Peers;
use enfilade_meta::workers::Supervisor;
use enfilade_net::Listener;
use enfilade_placement::{EnclosureId, Incarnation};
use enfilade_recovery::catalog;

pub(crate) use self::secrets::HostFacts;
use crate::role::owner::Owner;
use crate::role::{floor, privacy};

use crate::role::drives::{self, DeferredNodes, DriveSources, Node};
use crate::role::extraction::{ExtractionWorker, Reader};
use crate::role::gateway::{self, S3Server};
use crate::role::identity::Identity;
use crate::role::incarnation;
use crate::role::meta::{self, Bootstrapper, Meta};
use enfilade_recovery::{Loader, Scheduler};

use enfilade_admin::NoEnclosures;
use enfilade_admin::api::routes::Admin;
use enfilade_admin::keyring::Custodian;
use enfilade_admin::model::directory::ProcessRole;
use enfilade_admin::server::{AdminServer, bind};
use enfilade_host::limits::{Deployment, Limits};
use enfilade_host::lock::FolderLock;
use enfilade_host::settings::NodeConfig;
use enfilade_host::signals::{StopReason, StopSignals};
use enfilade_host::transport::Transport;
use enfilade_host::{files, os};

/// How long to retry a port that an exiting process may still hold.
const BIND_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay between retries.
const PAUSE: Duration = Duration::from_millis(200);

/// The timeout of one metadata request while the cluster may not exist yet.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The interval between checks of the cluster's incarnation.
const INCARNATION_POLL: Duration = Duration::from_secs(10);

/// How long a starting process waits for the master keys before it serves without them.
const KEYRING_TIMEOUT: Duration = Duration::from_secs(5);

/// Flags of `node`.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct NodeArgs {
    /// Configuration file (TOML); ENFILADE_NODE_* variables override its entries.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Exits when standard input closes; for use by a supervising process.
    #[arg(long, hide = true)]
    pub(crate) supervised: bool,
}

/// Runs the process until a stop signal arrives.
///
/// # Errors
/// When it cannot start, misses a restore, or loses its enclosure id to another node.
pub(crate) async fn run(args: NodeArgs) -> Result<()> {
    let signals = StopSignals::listen(args.supervised)?;
    let config = NodeConfig::load(&args.config)?;
    os::raise_file_limit()?;
    if let Some(owner) = Owner::of(&config) {
        owner.assume()?;
    }
    os::restrict_new_files();
    privacy::close(privacy::folders(&config));
    let host = HostFacts::gather(&config, &args)?;
    let (drives, cluster) = (
        catalog::drive_folders(&config),
        config.read_token()?.cluster,
    );
    let explain = |error: anyhow::Error| {
        let cause = error.downcast_ref::<StartError>();
        let needs_restore = cause.is_some_and(|cause| cause.is_corruption() || cause.is_set_back());
        match needs_restore && !args.supervised {
            true => {
                catalog::with_restore_steps(error, &drives, cluster, ("--config", &args.config))
            }
            false => error,
        }
    };
    let file = (!args.supervised).then_some(std::path::absolute(&args.config)?);
    let sources = config.node.as_ref().map(|node| drives::sources(node, file));
    let served = serve(config, sources, host, signals).await;
    served.map_err(explain)
}

/// The source of a process's stop signal.
pub(crate) trait Stop {
    /// Waits for a request to stop.
    async fn requested(&mut self) -> StopReason;

    /// Called when the shutdown begins.
    fn begin(self);
}

impl Stop for StopSignals {
    async fn requested(&mut self) -> StopReason {
        self.stop().await
    }

    fn begin(self) {
        systemd::extend_stop_timeout();
        self.arm_forced_exit();
    }
}

/// Starts the roles, and stops them on request or after a fatal error.
pub(crate) async fn serve(
    config: NodeConfig,
    drives: Option<DriveSources>,
    host: HostFacts,
    mut stop: impl Stop,
) -> Result<()> {
    let mut process = tokio::select! {
        started = Process::start(config, host) => started?,
        _ = stop.requested() => return Ok(()),
    };
    let mut joined = tokio::select! {
        joined = process.join(drives) => joined,
        why = stop.requested() => {
            tracing::info!(?why, "shutting down before joining the cluster");
            Ok(())
        }
    };
    let mut why = StopReason::ParentExited;
    if joined.is_ok() && process.is_ready() {
        tokio::select! {
            told = stop.requested() => {
                why = told;
                tracing::info!(?why, "shutting down");
            }
            life = process.outlived() => joined = Err(StaleIncarnation(life).into()),
            error = process.admin.transport.rejected(&process.peers) => joined = Err(error),
            error = process.follow_topology() => joined = Err(error),
            never = Node::follow_config(process.node.as_ref()) => match never {},
        }
    }
    stop.begin();
    process.admin.events.close().await;
    if joined.is_ok() {
        process.admin.directory.leave().await;
    }
    if let Some(node) = process
        .node
        .as_ref()
        .filter(|_| why != StopReason::ParentExited)
    {
        // The rest of the cluster keeps running, so take open volumes out of service (PROTOCOLS
        // 14).
        node.leave().await;
    }
    let (config, identity) = (process.config.clone(), process.identity.clone());
    process.stop().await;
    let outlived = joined.as_ref().err();
    let outlived = outlived.and_then(|error| error.downcast_ref::<StaleIncarnation>());
    if let Some(StaleIncarnation(life)) = outlived {
        // Persist the new incarnation, so that the old one can never resume on its own.
        identity.advance(&config, *life)?;
    }
    joined
}

/// The error of a process that missed a restore.
#[derive(Debug, thiserror::Error)]
#[error(
    "the cluster was restored from a backup and is now in incarnation {0}; restart this process to \
     rejoin it"
)]
struct StaleIncarnation(Incarnation);

/// The components of a process; each is `None` until it has started.
struct Process {
    config: NodeConfig,
    limits: Limits,
    /// Whether the parent registers the enclosure, so that chain positions follow ids.
    supervised: bool,
    /// The paths that extractors must not reach.
    private: Vec<PathBuf>,
    env: Env,
    custodian: Arc<Custodian>,
    /// The workers that follow the transport mode and the keyring.
    workers: Vec<Supervisor>,
    identity: Identity,
    admin: Arc<Admin>,
    metadata: Arc<dyn MetadataClient>,
    meta: Option<Meta>,
    /// For a metadata service that cannot start before the enclosure has an id.
    meta_socket: Option<Listener>,
    peers: Arc<Peers>,
    node: Option<Node>,
    backups: Option<Scheduler>,
    loader: Option<Loader>,
    shard_socket: Option<Listener>,
    s3_socket: Option<Listener>,
    s3: Option<S3Server>,
    extraction: Option<ExtractionWorker>,
    admin_server: Option<AdminServer>,
    _lock: FolderLock,
}

impl Process {
    /// Locks the folder, binds the ports, and starts the components that need no cluster.
    async fn start(config: NodeConfig, host: HostFacts) -> Result<Self> {
        let (env, supervised) = (Env::real(), host.supervised);
        let limits = limits_of(&config, supervised)?;
        limits.apply_to_process();
        let (configured, overrides) = host.read(&config)?;
        files::make_folder(&config.folder)?;
        let lock = FolderLock::acquire(&config.folder.join("lock"))?;
        let identity = Identity::read(&config, &configured.token)?;
        let transport = Transport::open(&config.folder, configured)?;
        if let Some(meta) = &config.meta {
            // Complete a restore that was interrupted in its last step.
            incarnation::begin(&meta.folder, identity.incarnation)?;
        }
        // Before binding: peers that start at the same time would otherwise wait for this process
        // to respond.
        let (identity, peers) =
            adopt_incarnation(&config, identity, &transport, supervised).await?;
        let admin_socket = take("the admin API", Some(config.admin.listen)).await?;
        let mut meta_socket = take("metadata", config.meta.as_ref().map(|m| m.listen)).await?;
        let shard_socket = take("fragments", config.node.as_ref().map(|n| n.listen)).await?;
        let s3_socket = take("S3", config.gateway.as_ref().map(|g| g.listen)).await?;

        let admin = super::open_admin(&config.folder, transport, overrides)?;
        if let Some(meta) = &config.meta {
            admin.local.add_metadata(&meta.folder);
        }
        // These cannot fail: each is the only `set`.
        let _ = admin.enclosures.set(Arc::new(NoEnclosures));
        let parts = (&config, &limits);
        let meta = start_meta(parts, &identity, &peers, &env, &mut meta_socket).await?;
        let metadata = match &meta {
            Some(meta) => meta.client(),
            None => meta::remote_client(Arc::clone(&peers), env.clone()),
        };
        let _ = admin.metadata.set(Arc::clone(&metadata));
        let custodian = Custodian::open(&admin, &env, Some(config.folder.clone())).await?;
        admin.security.unseal();
        if let Some(meta) = &meta {
            meta.report_to(&admin);
            let birth = Bootstrapper::new(meta.service(), &identity);
            let _ = admin.birth.set(Arc::new(birth));
        }
        let admin_server =
            admin_socket.map(|socket| AdminServer::start(socket, Arc::clone(&admin)));
        Ok(Self {
            config,
            limits,
            supervised,
            private: host.private,
            env,
            custodian,
            workers: Vec::new(),
            identity,
            admin,
            metadata,
            meta,
            meta_socket,
            peers,
            node: None,
            backups: None,
            loader: None,
            shard_socket,
            s3_socket,
            s3: None,
            extraction: None,
            admin_server,
            _lock: lock,
        })
    }

    /// Waits for the cluster, registers the enclosure, and starts the remaining components.
    async fn join(&mut self, drives: Option<DriveSources>) -> Result<()> {
        let view = self.await_cluster().await?;
        let unheard = self.identity.enclosure.filter(|_| self.meta.is_none());
        let metadata = self.metadata.as_ref();
        floor::reach(&self.admin, metadata, &self.env, view, unheard.as_slice()).await;
        if self.config.node.is_some() || self.config.meta.is_some() {
            let id = self.register().await?;
            self.identity.enclosure = Some(id);
            if self.meta.is_none() {
                // Start the metadata service without replicas, so that it can receive one.
                let (parts, peers) = ((&self.config, &self.limits), &self.peers);
                let (env, socket) = (&self.env, &mut self.meta_socket);
                self.meta = start_meta(parts, &self.identity, peers, env, socket).await?;
            }
            self.identity.meta |= self.meta.is_some();
            if Identity::of(&self.config.folder)?.as_ref() != Some(&self.identity) {
                self.identity.write(&self.config.folder)?;
            }
            super::marker::complete(&self.config.folder)?;
            self.custodian.add_enclosure(id, self.config.folder.clone());
            self.workers.push(self.admin.follow_transport(Some(id)));
            self.start_node(id, drives).await?;
            let nodes = Vec::from_iter(self.node.as_ref().map(|node| Arc::clone(node.service())));
            let replica = self.meta.as_ref().map(Meta::for_restore);
            self.loader = Some(Loader::start(self.admin.connector(), id, replica, nodes));
        } else {
            super::marker::complete(&self.config.folder)?;
            self.workers.push(self.admin.follow_transport(None));
        }
        self.custodian.settle(KEYRING_TIMEOUT).await;
        self.workers.push(self.custodian.start());
        self.admin.settle().await;
        privacy::close_tiers(&self.admin);
        let gateway = self.start_gateway().await?;
        self.start_extraction(gateway);
        let role = match self.config.node.is_some() || self.config.meta.is_some() {
            true => ProcessRole::Enclosure,
            false => ProcessRole::Gateway,
        };
        let address = self.addresses()?.admin;
        self.admin
            .events
            .open(&self.config.folder, self.identity.enclosure, &address)
            .await;
        self.admin.directory.enter(address, role);
        // Logged first: `up` prints its banner as soon as every process reports readiness.
        tracing::info!(
            enclosure = self.identity.enclosure.map(EnclosureId::get),
            configured_drives = self.node.as_ref().map(Node::drive_count),
            "node is running"
        );
        let _ = self.admin.ready.set(());
        Ok(())
    }

    fn addresses(&self) -> Result<Addresses> {
        let [shard, meta, admin] = self.config.addresses()?;
        Ok(Addresses { shard, meta, admin })
    }

    /// Whether this process holds a replica of the root group, and a client that reaches the root
    /// leader. The local client would call this process if another with its number leads.
    async fn root_client(&self) -> (bool, Arc<dyn MetadataClient>) {
        match &self.meta {
            Some(meta) if meta.holds_root().await => (true, Arc::clone(&self.metadata)),
            _ => {
                let peers = Arc::clone(&self.peers);
                (false, meta::remote_client(peers, self.env.clone()))
            }
        }
    }

    /// Keeps the saved replica addresses current. Returns when this node's enclosure has been
    /// removed, or another node has joined under its number: two nodes claimed a free number at
    /// once, or this one was replaced while it was partitioned.
    async fn follow_topology(&self) -> anyhow::Error {
        let (false, Ok(own)) = (self.supervised, self.addresses()) else {
            return std::future::pending().await;
        };
        let is_enclosure = self.config.node.is_some() || self.config.meta.is_some();
        let id = self.identity.enclosure.filter(|_| is_enclosure);
        let mut revision = 0;
        let mut recorder = known_replicas::Recorder::default();
        loop {
            if let Ok(view) = self.metadata.watch_shared(revision, INCARNATION_POLL).await {
                revision = view.revision;
                match id.map(|id| view.topology.enclosures.get(&id).ok_or(id)) {
                    Some(Err(id)) => return claim::removal(id),
                    Some(Ok(holder)) if !claim::is_at(holder, &own) => {
                        return claim::refusal(holder);
                    }
                    _ => {}
                }
                if let Err(error) = recorder.update(&self.config, &view, id) {
                    tracing::warn!(%error, "failed to save the replica addresses");
                }
            }
            self.env.clock.sleep(PAUSE).await;
        }
    }

    async fn start_node(&mut self, id: EnclosureId, drives: Option<DriveSources>) -> Result<()> {
        let (Some(sources), Some(socket)) = (drives, self.shard_socket.take()) else {
            return Ok(());
        };
        if let Some(file) = &sources.config {
            self.admin.local.config.get_or_init(|| file.clone());
        }
        let host = drives::host(&self.env, &self.admin.registry, &self.limits)?;
        let identity = drives::identity(self.identity.cluster, self.identity.incarnation, id);
        let remote = Some((socket, &self.admin.transport));
        let nodes = Arc::new(DeferredNodes::default());
        let others = Arc::clone(&nodes) as _;
        let node = Node::start(&host, identity, &self.metadata, others, sources, remote).await?;
        nodes.follow(node.view(), &self.admin.transport, Some(&node));
        let _ = self.admin.nodes.set(nodes);
        self.admin.local.add(node.service());
        let replicas = self.meta.as_ref().map(|meta| enfilade_recovery::Replicas {
            connector: self.admin.connector(),
            service: meta.service().clone(),
            is_shared: false,
        });
        self.backups = Some(Scheduler::start(
            node.service(),
            &node.view(),
            &self.metadata,
            self.config.backup,
            replicas,
        ));
        self.node = Some(node);
        Ok(())
    }

    async fn start_gateway(&mut self) -> Result<Option<Gateway>> {
        let (Some(config), Some(socket)) = (&self.config.gateway, self.s3_socket.take()) else {
            return Ok(None);
        };
        let nodes = Arc::new(DeferredNodes::default());
        let gateway = gateway::build(
            &self.admin,
            self.env.clone(),
            Arc::clone(&self.metadata),
            Arc::clone(&nodes) as _,
            &self.limits,
        )?;
        gateway.ignore_headers(&config.ignored_headers);
        let (view, own) = (gateway.view().changes(), self.node.as_ref());
        nodes.follow(view, &self.admin.transport, own);
        // No effect if the `node` role has already set them.
        let _ = self.admin.nodes.set(nodes);
        self.s3 = Some(S3Server::start(gateway.clone(), socket, &self.admin));
        Ok(Some(gateway))
    }

    fn start_extraction(&mut self, gateway: Option<Gateway>) {
        let Some(id) = self.identity.enclosure.filter(|_| self.node.is_some()) else {
            return;
        };
        let reader = match gateway {
            Some(gateway) => Reader::Shared(Box::new(gateway)),
            None => Reader::Own(Box::new(self.limits.clone())),
        };
        let (name, external) = (format!("enclosure {id}"), self.config.all_extractors());
        let worker = ExtractionWorker::start(
            &self.admin,
            &self.env,
            name,
            reader,
            (external, self.private.clone()),
        );
        self.extraction = Some(worker);
    }

    /// Waits until the metadata service responds; the cluster may not be bootstrapped yet.
    async fn await_cluster(&self) -> Result<RootView> {
        let mut told = false;
        loop {
            match self.root_client().await.1.watch(0, REQUEST_TIMEOUT).await {
                Ok(view) if view.cluster == self.identity.cluster => {
                    let entered = |id| {
                        view.topology.enclosures.contains_key(&id)
                            && self.config.agrees_with(&view.topology, id)
                    };
                    if !self.supervised || self.identity.enclosure.is_some_and(entered) {
                        return Ok(view);
                    }
                }
                Ok(view) if view.revision > 0 => {
                    bail!(
                        "the metadata service belongs to cluster {}, which does not match the \
                         token",
                        view.cluster
                    )
                }
                Ok(_) => {}
                Err(enfilade_meta::api::error::MetadataError::Forbidden(why)) => {
                    if let Some(life) = newer_incarnation(&self.peers, &self.identity).await {
                        return Err(StaleIncarnation(life).into());
                    }
                    bail!("the metadata service rejected this process: {why}")
                }
                Err(error) => {
                    if !self.supervised {
                        self.admin.transport.check_token(&self.peers).await?;
                    }
                    *self.admin.awaited.lock() = Some(error.to_string());
                    if !told {
                        let known = self.peers.known().into_iter();
                        let replicas =
                            Vec::from_iter(known.filter_map(|id| self.peers.address(id)));
                        tracing::info!(%error, ?replicas, "waiting for the metadata service");
                        told = true;
                    }
                }
            }
            self.env.clock.sleep(PAUSE).await;
        }
    }

    /// Returns when the cluster has entered a new incarnation without this process (PROTOCOLS 9).
    /// For a supervised process, the parent handles restores.
    async fn outlived(&self) -> Incarnation {
        if self.supervised {
            return std::future::pending().await;
        }
        loop {
            self.env.clock.sleep(INCARNATION_POLL).await;
            if let Some(life) = newer_incarnation(&self.peers, &self.identity).await {
                return life;
            }
        }
    }

    fn is_ready(&self) -> bool {
        self.admin.ready.get().is_some()
    }

    async fn stop(self) {
        if let Some(extraction) = self.extraction {
            extraction.stop().await;
        }
        if let Some(s3) = self.s3 {
            s3.stop().await;
        }
        drop((self.workers, self.loader));
        if let Some(backups) = self.backups {
            backups.stop().await;
        }
        if let Some(node) = self.node {
            node.stop().await;
        }
        if let Some(meta) = self.meta {
            meta.stop().await;
        }
        if let Some(admin) = self.admin_server {
            admin.stop().await;
        }
    }
}

fn limits_of(config: &NodeConfig, supervised: bool) -> Result<Limits> {
    config.limits_as(match supervised {
        true => Deployment::Child,
        false => Deployment::Alone,
    })
}

/// The newest incarnation that a metadata service reports, if it is newer than the local one.
async fn newer_incarnation(peers: &Peers, identity: &Identity) -> Option<Incarnation> {
    let lives = remote::lives(peers, REQUEST_TIMEOUT).await;
    let newest = lives.into_values().max();
    newest.filter(|life| *life > identity.incarnation)
}

/// Adopts the newest incarnation that any reachable metadata service reports (PROTOCOLS 9).
async fn adopt_incarnation(
    config: &NodeConfig,
    identity: Identity,
    transport: &Transport,
    supervised: bool,
) -> Result<(Identity, Arc<Peers>)> {
    let known = match supervised {
        true => known_replicas::Replicas::new(),
        false => known_replicas::recall(config, identity.cluster).await,
    };
    let peers = |life| {
        let mut replicas = known.clone();
        let configured = config.metadata.iter();
        replicas.extend(configured.map(|r| (r.enclosure, r.address.clone())));
        transport.peers(life, replicas)
    };
    let ours = peers(identity.incarnation)?;
    if supervised {
        ours.prefer_configured();
        return Ok((identity, ours));
    }
    transport.check_token(&ours).await?;
    match newer_incarnation(&ours, &identity).await {
        None => Ok((identity, ours)),
        Some(life) => {
            tracing::warn!(incarnation = %life, "cluster restored; quarantining local metadata");
            Ok((identity.advance(config, life)?, peers(life)?))
        }
    }
}

async fn start_meta(
    (config, limits): (&NodeConfig, &Limits),
    identity: &Identity,
    peers: &Arc<Peers>,
    env: &Env,
    socket: &mut Option<Listener>,
) -> Result<Option<Meta>> {
    let (Some(meta), Some(id)) = (&config.meta, identity.enclosure) else {
        return Ok(None);
    };
    let others = peers.known().into_iter().filter(|peer| *peer != id);
    identity.check_meta(&meta.folder, others.count())?;
    files::make_folder(&meta.folder)?;
    let [_, address, _] = config.addresses()?;
    let replica = Replica { id, address };
    let (peers, socket) = (Arc::clone(peers), socket.take());
    let settings = Settings {
        dir: meta.folder.clone(),
        backups: catalog::stores_of(&catalog::drive_folders(config)),
        ..limits.meta.clone()
    };
    let started = Meta::start(settings, replica, peers, env.clone(), socket).await?;
    Ok(Some(started))
}

/// Binds a listener, retrying for up to [`BIND_TIMEOUT`].
async fn take(what: &str, address: Option<SocketAddr>) -> Result<Option<Listener>> {
    let Some(address) = address else {
        return Ok(None);
    };
    let end = tokio::time::Instant::now() + BIND_TIMEOUT;
    loop {
        match bind(what, address).await {
            Ok(socket) => return Ok(Some(socket)),
            Err(error) if tokio::time::Instant::now() >= end => return Err(error),
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use enfilade_meta::testing::pace;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_port_that_becomes_free_in_time_is_taken() {
        pace();
        let first = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = first.local_addr().unwrap();
        let second = tokio::spawn(take("a test", Some(address)));
        tokio::task::yield_now().await;
        drop(first);
        assert_eq!(
            second
                .await
                .unwrap()
                .unwrap()
                .unwrap()
                .local_addr()
                .unwrap(),
            address
        );
        assert!(take("a test", None).await.unwrap().is_none());
    }
}
