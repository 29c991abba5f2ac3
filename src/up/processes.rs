//! An embedded cluster with one process per enclosure. The parent process runs a stateless gateway
//! and never restarts a child automatically.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use async_trait::async_trait;
use enfilade_admin::join::join;
use enfilade_admin::keyring::Custodian;
use enfilade_admin::{EnclosureError, Enclosures, model};
use enfilade_gateway::Gateway;
use enfilade_host::files::{self, Secrecy};
use enfilade_host::run_file::{ProcessState, RunEnclosure};
use enfilade_host::settings::tls::TlsConfig;
use enfilade_host::settings::{
    AdminConfig, Capacity, DriveConfig, DrivesConfig, MetaAddress, MetaConfig, NodeConfig, Role,
};
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::root::Addresses;
use enfilade_meta::api::root::RootView;
use enfilade_meta::env::Env;
use enfilade_placement::EnclosureId;

use super::{METADATA_PAUSE, METADATA_TIMEOUT, first_view};
use crate::role::drives::DeferredNodes;
use crate::role::floor;
use crate::role::gateway;
use crate::role::meta::{self, OPEN_VOLUMES};
use crate::up::Startup;
use crate::up::args::UpArgs;
use crate::up::bootstrap::{ClusterSetup, is_removed};
use crate::up::children::{Children, Stop};
use crate::up::description::Member;
use crate::up::ports;
use crate::up::restore;

/// The processes of a cluster.
pub(crate) struct Processes {
    env: Env,
    args: UpArgs,
    children: Arc<Children>,
    metadata: OnceLock<Arc<dyn MetadataClient>>,
    /// The lock serializes operations on enclosures.
    setup: tokio::sync::Mutex<ClusterSetup>,
}

impl Processes {
    /// Starts all enclosures, and returns once the cluster accepts writes.
    pub(super) async fn start(
        startup: &Startup,
        setup: ClusterSetup,
    ) -> Result<(Arc<Self>, Gateway)> {
        setup.check_metadata()?;
        setup.format_new()?;
        let configs = configure(&setup, &startup.args, &startup.env)?;
        let described = setup.description.members.iter().zip(&configs);
        let enclosures = described.map(|(member, config)| entry(&setup, member, config));
        let run = setup.run_file(enclosures.collect::<Result<_>>()?);
        run.write(&setup.layout)?;
        let transport = startup.admin.transport.clone();
        let children = Children::new(setup.layout.clone(), transport, run)?;
        let many = Arc::new(Self {
            env: startup.env.clone(),
            args: startup.args.clone(),
            children: Arc::clone(startup.children.get_or_init(|| Arc::new(children))),
            metadata: OnceLock::new(),
            setup: tokio::sync::Mutex::new(setup),
        });
        let gateway = many.begin(startup, &configs).await?;
        // Cannot fail: this is the only `set`.
        let _ = startup
            .admin
            .enclosures
            .set(Arc::clone(&many) as Arc<dyn Enclosures>);
        Ok((many, gateway))
    }

    async fn begin(&self, startup: &Startup, configs: &[NodeConfig]) -> Result<Gateway> {
        let mut setup = self.setup.lock().await;
        let mut ids: Vec<u32> = setup
            .description
            .members
            .iter()
            .map(|m| m.id.get())
            .collect();
        for id in &ids {
            self.children.spawn(*id)?;
        }
        if !setup.description.born {
            self.bootstrap(&setup, configs).await?;
        }
        let replicas = replicas(configs);
        let addresses = replicas
            .into_iter()
            .map(|replica| (replica.enclosure, replica.address));
        let life = setup.description.incarnation;
        let peers = startup.admin.transport.peers(life, addresses)?;
        peers.prefer_configured();
        let metadata: Arc<dyn MetadataClient> = meta::remote_client(peers, self.env.clone());
        let _ = startup.admin.metadata.set(Arc::clone(&metadata));
        let _ = self.metadata.set(Arc::clone(&metadata));
        let answered = self.await_metadata(metadata.as_ref(), &ids).await;
        let view = answered.map_err(|error| setup.with_restore_steps(error))?;
        floor::reach(&startup.admin, metadata.as_ref(), &self.env, view, &[]).await;
        startup.follow_transport();
        let removed = self
            .register_new(&setup, metadata.as_ref(), configs)
            .await?;
        ids.retain(|id| !removed.contains(&EnclosureId::new(*id)));
        self.forget_all(&mut setup, removed).await?;
        let fresh = !setup.description.born;
        let waits = ids.iter().map(|id| self.children.wait_ready(*id));
        let mut missing = Vec::new();
        for (id, ready) in ids.iter().zip(futures::future::join_all(waits).await) {
            match ready {
                // An existing cluster starts without enclosures that fail.
                Err(error) if !fresh => {
                    tracing::error!(
                        id,
                        error = format!("{error:#}"),
                        "enclosure failed to start; continuing without it"
                    );
                    missing.push(EnclosureId::new(*id));
                }
                other => other?,
            }
        }
        self.forget_removed(&mut setup, metadata.as_ref(), missing)
            .await?;
        setup.all_joined()?;
        let gateway = self.start_gateway(startup, metadata, fresh).await?;
        if fresh {
            super::first_volumes::wait_spread(&gateway, &setup.description).await;
        }
        Ok(gateway)
    }

    /// Builds the gateway, and waits until it can serve. It keeps master keys only in memory.
    async fn start_gateway(
        &self,
        startup: &Startup,
        metadata: Arc<dyn MetadataClient>,
        fresh: bool,
    ) -> Result<Gateway> {
        let custodian = Custodian::open(&startup.admin, &self.env, None).await?;
        let nodes = Arc::new(DeferredNodes::default());
        let gateway = gateway::build(
            &startup.admin,
            self.env.clone(),
            metadata,
            Arc::clone(&nodes) as _,
            &startup.limits,
        )?;
        gateway.ignore_headers(&startup.args.ignored_headers);
        nodes.follow(gateway.view().changes(), &startup.admin.transport, None);
        let _ = startup.admin.nodes.set(nodes);
        let keyring = startup.follow_keyring(&custodian);
        tokio::join!(gateway::wait_ready(&gateway, fresh), keyring).0?;
        Ok(gateway)
    }

    /// Waits until the metadata service has a quorum.
    async fn await_metadata(&self, metadata: &dyn MetadataClient, ids: &[u32]) -> Result<RootView> {
        let all_ended = async {
            while ids
                .iter()
                .any(|id| self.children.is_alive(*id) == Some(true))
            {
                self.env.clock.sleep(METADATA_PAUSE).await;
            }
        };
        tokio::select! {
            Ok(view) = first_view(metadata, &self.env) => return Ok(view),
            () = all_ended => {}
            () = self.env.clock.sleep(METADATA_TIMEOUT) => {}
        }
        bail!("the metadata service has no quorum; see the enclosure logs above")
    }

    /// Drops missing enclosures that were removed from the cluster just before a crash, and so are
    /// still in the description.
    async fn forget_removed(
        &self,
        setup: &mut ClusterSetup,
        metadata: &dyn MetadataClient,
        mut missing: Vec<EnclosureId>,
    ) -> Result<()> {
        if missing.is_empty() {
            return Ok(());
        }
        // If the request fails, the next start checks again.
        if let Ok(view) = metadata.watch(0, Duration::ZERO).await {
            missing.retain(|id| !view.topology.enclosures.contains_key(id));
            self.forget_all(setup, missing).await?;
        }
        Ok(())
    }

    async fn forget_all(&self, setup: &mut ClusterSetup, removed: Vec<EnclosureId>) -> Result<()> {
        for id in removed {
            tracing::info!(%id, "stopping an enclosure that was removed from the cluster");
            setup.forget(id)?;
            self.children.stop(id.get(), Stop::Ask).await;
            self.children.forget(id.get())?;
        }
        Ok(())
    }

    /// Registers the enclosures that have not joined or whose addresses changed; their processes
    /// wait for this. Registration is sequential, so that chain positions follow ids. Returns the
    /// enclosures that turn out to have been removed.
    async fn register_new(
        &self,
        setup: &ClusterSetup,
        metadata: &dyn MetadataClient,
        configs: &[NodeConfig],
    ) -> Result<Vec<EnclosureId>> {
        let mut removed = Vec::new();
        // A restored cluster may lack enclosures that joined after the backup.
        let known = metadata.watch(0, Duration::ZERO).await?.topology.enclosures;
        for (member, config) in setup.description.members.iter().zip(configs) {
            let [shard, meta, admin] = config.addresses()?;
            let current = known.get(&member.id).is_some_and(|one| {
                [&one.shard_address, &one.meta_address, &one.admin_address]
                    == [&shard, &meta, &admin]
            });
            if !member.joined || !current {
                let addresses = Addresses { shard, meta, admin };
                let (id, chain) = (Some(member.id), member.chain);
                match join(metadata, &self.env, id, chain, addresses).await {
                    Err(error) if is_removed(&error) => removed.push(member.id),
                    joined => drop(joined?),
                }
            }
        }
        Ok(removed)
    }

    /// Asks the first replica to bootstrap the cluster (PROTOCOLS 10).
    async fn bootstrap(&self, setup: &ClusterSetup, configs: &[NodeConfig]) -> Result<()> {
        let metas = setup
            .description
            .members
            .iter()
            .filter(|member| member.meta);
        let metas: Vec<u32> = metas.map(|member| member.id.get()).collect();
        let waits = metas.iter().map(|id| self.children.wait_for(*id, "live"));
        futures::future::try_join_all(waits).await?;
        let first = metas
            .first()
            .context("no enclosure holds metadata replicas")?;
        let founder = |replica: MetaAddress| model::InitialReplica {
            id: replica.enclosure.get(),
            meta: replica.address,
        };
        let birth = model::BootstrapRequest {
            profile: setup.description.profile.to_string(),
            volume_target: setup.volume_target.get(),
            open_volumes: OPEN_VOLUMES,
            replicas: replicas(configs)
                .into_iter()
                .filter(|replica| metas.contains(&replica.enclosure.get()))
                .map(founder)
                .collect(),
            plaintext_peers: true,
        };
        let born = self
            .children
            .client(*first)?
            .post::<serde_json::Value>("birth", &birth)
            .await;
        born.map(drop).context("failed to bootstrap the cluster")
    }

    fn metadata(&self) -> Result<&dyn MetadataClient> {
        self.metadata
            .get()
            .map(AsRef::as_ref)
            .context("the cluster is starting")
    }

    /// A summary of the cluster for the ready line.
    pub(crate) fn shape(&self) -> String {
        let run = self.children.run();
        let all = run.enclosures.len();
        let running = run
            .enclosures
            .iter()
            .filter(|e| e.state == ProcessState::Running)
            .count();
        if running == all {
            format!("{all} enclosures, each in a process of its own")
        } else {
            format!("{running} of {all} enclosures, each in a process of its own")
        }
    }

    /// Stops all processes.
    pub(crate) async fn stop(&self) {
        self.children.stop_all().await;
    }

    async fn grow(&self, new: &model::AddEnclosure) -> Result<model::EnclosureResponse> {
        let mut setup = self.setup.lock().await;
        let member = setup.describe_new(new.drives, new.chain, &self.env)?;
        restore::apply_incarnation(&setup.layout, &setup.description)?;
        let configs = configure(&setup, &self.args, &self.env)?;
        let config = configs
            .last()
            .context("the new enclosure has no configuration")?;
        self.children.register(entry(&setup, &member, config)?)?;
        let id = member.id.get();
        let pid = self.children.spawn(id)?;
        self.register_new(&setup, self.metadata()?, &configs)
            .await?;
        self.children.wait_ready(id).await?;
        setup.all_joined()?;
        Ok(model::EnclosureResponse {
            id,
            state: ProcessState::Running,
            pid: Some(pid),
        })
    }
}

/// The metadata addresses, which are the same in every configuration.
fn replicas(configs: &[NodeConfig]) -> Vec<MetaAddress> {
    configs
        .first()
        .map(|config| config.metadata.clone())
        .unwrap_or_default()
}

fn entry(setup: &ClusterSetup, member: &Member, config: &NodeConfig) -> Result<RunEnclosure> {
    let [shard_address, meta_address, admin] = config.addresses()?;
    Ok(RunEnclosure {
        admin,
        meta_address,
        shard_address,
        ..setup.run_enclosure(member)
    })
}

/// The admin, node and metadata addresses of an enclosure: chosen once, then kept in its
/// configuration.
fn sockets(path: &Path, env: &Env) -> Result<(SocketAddr, SocketAddr, SocketAddr)> {
    if !path.exists() {
        let free = ports::free(3, env)?;
        return Ok((free[0], free[1], free[2]));
    }
    let kept = NodeConfig::load_file(path)?;
    let node = kept
        .node
        .context("the enclosure's node.toml lacks node.listen")?;
    let meta = match &kept.meta {
        Some(meta) => meta.listen,
        None => ports::free(1, env)?[0],
    };
    for address in [kept.admin.listen, node.listen, meta] {
        ports::reserve(address.port());
    }
    Ok((kept.admin.listen, node.listen, meta))
}

/// Writes the configurations of all enclosures.
fn configure(setup: &ClusterSetup, args: &UpArgs, env: &Env) -> Result<Vec<NodeConfig>> {
    let members = setup.description.members.iter();
    let sockets = members.map(|member| sockets(&setup.layout.node_config(member.id), env));
    let sockets = sockets.collect::<Result<Vec<_>>>()?;
    let metas = setup.description.members.iter().zip(&sockets);
    // Every enclosure runs the metadata service, because replicas can move to any of them.
    let metadata: Vec<MetaAddress> = metas
        .map(|(member, (_, _, meta))| MetaAddress {
            enclosure: member.id,
            address: meta.to_string(),
        })
        .collect();
    let audit = args.audit.settings()?;
    // Enclosures unwrap the keys of the encrypted objects whose fields they extract.
    let mut kms = args.vault.config();
    if let Some(kms) = &mut kms {
        kms.anchor(&std::env::current_dir().context("cannot read the current directory")?);
    }
    let mut configs = Vec::new();
    for (member, (admin, node, meta)) in setup.description.members.iter().zip(sockets) {
        let shelf_capacity = setup.shelf(member).capacity.map(Capacity);
        let drives = setup.drives(member).into_iter().map(|drive| DriveConfig {
            // Relative to the configuration, so that the whole folder can be moved.
            folder: PathBuf::from("drives").join(drive.slot.to_string()),
            uuid: drive.id,
            capacity: drive.capacity.map(Capacity),
        });
        let config = NodeConfig {
            folder: PathBuf::from("."),
            roles: BTreeSet::from([Role::Node, Role::Meta]),
            chain: member.chain,
            enclosure: Some(member.id),
            metadata: metadata.clone(),
            token_file: Some(PathBuf::from("../../token")),
            token: None,
            credentials_file: Some(PathBuf::from("../../credentials")),
            admin: AdminConfig::with_access(admin, args.access),
            meta: Some(MetaConfig {
                listen: meta,
                advertise: None,
                folder: PathBuf::from("meta"),
                capacity: setup.meta_capacity.map(Capacity),
                reserve: None,
            }),
            node: Some(DrivesConfig {
                listen: node,
                advertise: None,
                drives: drives.collect(),
                shelf: Some(PathBuf::from("drives")),
                shelf_capacity,
            }),
            gateway: None,
            tls: TlsConfig::from(&args.tls).for_child(),
            plaintext_from: Vec::new(),
            trusted_proxies: args.trusted_proxies.clone(),
            kms: kms.clone(),
            extractor: setup.extractors.extractor.clone(),
            extractors: setup.extractors.extractors.clone(),
            audit: audit.as_ref().map(|audit| audit.for_child(member.id)),
            backup: setup.backup,
            limits: setup.limits.clone(),
        };
        let path = setup.layout.node_config(member.id);
        files::replace(&path, config.text()?.as_bytes(), Secrecy::Public)?;
        configs.push(config);
    }
    Ok(configs)
}

#[async_trait]
impl Enclosures for Processes {
    fn processes(&self) -> Vec<model::Process> {
        let process = |enclosure: RunEnclosure| model::Process {
            id: enclosure.id,
            pid: enclosure.pid,
            state: enclosure.state,
        };
        self.children
            .run()
            .enclosures
            .into_iter()
            .map(process)
            .collect()
    }

    async fn start(&self, id: u32) -> Result<model::EnclosureResponse, EnclosureError> {
        let _one_at_a_time = self.setup.lock().await;
        match self.children.is_alive(id) {
            None => return Err(EnclosureError::NotFound(id)),
            Some(true) => {
                return Err(EnclosureError::Conflict(format!(
                    "enclosure {id} is already running"
                )));
            }
            Some(false) => {}
        }
        let pid = self.children.spawn(id)?;
        self.children.wait_ready(id).await?;
        Ok(model::EnclosureResponse {
            id,
            state: ProcessState::Running,
            pid: Some(pid),
        })
    }

    async fn stop(
        &self,
        id: u32,
        how: model::StopEnclosure,
    ) -> Result<model::EnclosureResponse, EnclosureError> {
        // Not under the lock: an enclosure that hangs during start-up must be stoppable.
        match self.children.is_alive(id) {
            None => return Err(EnclosureError::NotFound(id)),
            Some(false) => {
                return Err(EnclosureError::Conflict(format!(
                    "enclosure {id} is not running"
                )));
            }
            Some(true) => {}
        }
        self.children
            .stop(id, if how.kill { Stop::Kill } else { Stop::Ask })
            .await;
        Ok(model::EnclosureResponse {
            id,
            state: ProcessState::Stopped,
            pid: None,
        })
    }

    async fn add(
        &self,
        new: model::AddEnclosure,
    ) -> Result<model::EnclosureResponse, EnclosureError> {
        Ok(self.grow(&new).await?)
    }

    async fn forget(&self, id: u32) -> Result<(), EnclosureError> {
        let mut setup = self.setup.lock().await;
        setup.forget(EnclosureId::new(id))?;
        self.children.stop(id, Stop::Ask).await;
        Ok(self.children.forget(id)?)
    }
}
