//! An embedded cluster in one process: one metadata replica, and a node for each enclosure.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use anyhow::{Context as _, Result};
use async_trait::async_trait;
use enfilade_admin::api::routes::Admin;
use enfilade_admin::join::join;
use enfilade_admin::keyring::Custodian;
use enfilade_admin::local::LocalDrives;
use enfilade_admin::{EnclosureError, Enclosures, model};
use enfilade_cluster::server::MetadataService;
use enfilade_cluster::server::Replica;
use enfilade_cluster::settings::Settings;
use enfilade_gateway::Gateway;
use enfilade_host::files;
use enfilade_host::run_file::{ProcessState, RunEnclosure};
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::root::{Addresses, BootstrapParams};
use enfilade_meta::env::Env;
use enfilade_placement::EnclosureId;
use enfilade_recovery::catalog;
use enfilade_storage_node::api::Nodes;
use enfilade_storage_node::client::in_process::LocalNodes;
use enfilade_storage_node::host::Host;
use parking_lot::Mutex;

use crate::role::drives::{self, DriveSources, EmbeddedDrive, Node};
use crate::role::floor;
use crate::role::gateway;
use crate::role::meta::{self, Meta, OPEN_VOLUMES};
use crate::up::bootstrap::{ClusterSetup, is_removed};
use crate::up::description::Member;
use crate::up::{KEYRING_TIMEOUT, Startup, slow_drives};
use enfilade_recovery::{Loader, Replicas, Scheduler};

/// The enclosure whose folder holds the metadata.
const META: EnclosureId = EnclosureId::new(1);

/// A cluster in this process.
pub(crate) struct OneProcess {
    env: Env,
    metadata: Arc<dyn MetadataClient>,
    host: Host,
    local: LocalNodes,
    local_drives: Arc<LocalDrives>,
    custodian: Arc<Custodian>,
    admin: Weak<Admin>,
    meta: Mutex<Option<Meta>>,
    loader: Mutex<Option<Loader>>,
    nodes: Mutex<BTreeMap<EnclosureId, (Node, Scheduler)>>,
    setup: tokio::sync::Mutex<ClusterSetup>,
}

impl OneProcess {
    /// Bootstraps or resumes the cluster, and returns once it accepts writes.
    pub(super) async fn start(
        startup: &Startup,
        setup: ClusterSetup,
    ) -> Result<(Arc<Self>, Gateway)> {
        let env = &startup.env;
        setup.check_metadata()?;
        let started = start_meta(startup, &setup).await;
        let started = started.map_err(|error| setup.with_restore_steps(error))?;
        started.report_to(&startup.admin);
        let metadata = started.client();
        // Cannot fail: this is the only `set`.
        let _ = startup.admin.metadata.set(Arc::clone(&metadata));
        let host = drives::host(env, &startup.admin.registry, &startup.limits)?;
        let one = Arc::new(Self {
            env: env.clone(),
            metadata: Arc::clone(&metadata),
            host,
            local: LocalNodes::default(),
            local_drives: Arc::clone(&startup.admin.local),
            custodian: Custodian::open(&startup.admin, env, None).await?,
            admin: Arc::downgrade(&startup.admin),
            meta: Mutex::new(Some(started)),
            loader: Mutex::default(),
            nodes: Mutex::default(),
            setup: tokio::sync::Mutex::new(setup),
        });
        let begun = one.begin(startup).await;
        let gateway = match begun {
            Ok(gateway) => gateway,
            Err(error) => {
                one.stop().await;
                return Err(error);
            }
        };
        let _ = startup
            .admin
            .enclosures
            .set(Arc::clone(&one) as Arc<dyn Enclosures>);
        Ok((one, gateway))
    }

    async fn begin(&self, startup: &Startup) -> Result<Gateway> {
        let mut setup = self.setup.lock().await;
        setup.format_new()?;
        let metadata = self.metadata.as_ref();
        let view = super::first_view(metadata, &self.env).await?;
        let members = setup.description.members.iter().map(|member| member.id);
        let unheard = Vec::from_iter(members.filter(|id| *id != META));
        floor::reach(&startup.admin, metadata, &self.env, view, &unheard).await;
        startup.follow_transport();
        // Join sequentially, so that chain positions follow enclosure ids.
        let mut removed = Vec::new();
        for member in &setup.description.members {
            match self.join(&setup, member).await {
                Ok(()) => {}
                // The enclosure was removed, but a crash kept that out of `cluster.toml`.
                Err(error) if is_removed(&error) => removed.push(member.id),
                Err(error) => return Err(error),
            }
        }
        for id in removed {
            setup.forget(id)?;
        }
        let members = setup.description.members.iter();
        let starts = members.map(|member| self.start_node(&setup, member));
        futures::future::try_join_all(starts).await?;
        let nodes = Vec::from_iter(
            self.nodes
                .lock()
                .values()
                .map(|(node, _)| Arc::clone(node.service())),
        );
        let replica = self.meta.lock().as_ref().map(Meta::for_restore);
        let connector = startup.admin.connector();
        *self.loader.lock() = Some(Loader::start(connector, META, replica, nodes));
        let fresh = !setup.description.born;
        setup.all_joined()?;
        let nodes: Arc<dyn Nodes> = Arc::new(self.local.clone());
        // Cannot fail: this is the only `set`.
        let _ = startup.admin.nodes.set(Arc::clone(&nodes));
        let gateway = gateway::build(
            &startup.admin,
            self.env.clone(),
            Arc::clone(&self.metadata),
            slow_drives::limit(nodes, startup.args.drive_write_rate, &self.env),
            &startup.limits,
        )?;
        gateway.ignore_headers(&startup.args.ignored_headers);
        let keyring = startup.follow_keyring(&self.custodian);
        tokio::join!(gateway::wait_ready(&gateway, fresh), keyring).0?;
        if fresh {
            super::first_volumes::wait_spread(&gateway, &setup.description).await;
        }
        write_run_file(&setup)?;
        Ok(gateway)
    }

    fn service(&self) -> Option<MetadataService> {
        self.meta.lock().as_ref().map(|meta| meta.service().clone())
    }

    /// Registers an enclosure with the metadata service.
    async fn join(&self, setup: &ClusterSetup, member: &Member) -> Result<()> {
        let (id, chain) = (Some(member.id), member.chain);
        let addresses = Addresses {
            admin: setup.admin.to_string(),
            ..Addresses::default()
        };
        join(self.metadata.as_ref(), &self.env, id, chain, addresses)
            .await
            .map(drop)
    }

    /// Serves the drives of an enclosure that has joined.
    async fn start_node(&self, setup: &ClusterSetup, member: &Member) -> Result<()> {
        let id = member.id;
        let identity = drives::identity(setup.token.cluster, setup.description.incarnation, id);
        let specs = setup
            .drives(member)
            .into_iter()
            .map(EmbeddedDrive::spec)
            .collect();
        let nodes = Arc::new(self.local.clone());
        let sources = DriveSources {
            config: None,
            specs,
            shelf: Some(setup.shelf(member)),
        };
        let node = Node::start(&self.host, identity, &self.metadata, nodes, sources, None).await?;
        self.custodian.add_enclosure(id, setup.layout.enclosure(id));
        self.local.insert(node.service());
        self.local_drives.add(node.service());
        let replicas = self.service().zip(self.admin.upgrade());
        let replicas = replicas.map(|(service, admin)| Replicas {
            connector: admin.connector(),
            service,
            is_shared: true,
        });
        let backups = Scheduler::start(
            node.service(),
            &node.view(),
            &self.metadata,
            setup.backup,
            replicas,
        );
        self.nodes.lock().insert(id, (node, backups));
        Ok(())
    }

    /// A summary of the cluster for the ready line.
    pub(crate) fn shape(&self) -> String {
        let nodes = self.nodes.lock();
        let drives: usize = nodes.values().map(|(node, _)| node.drive_count()).sum();
        format!(
            "{} enclosures with {drives} drives in one process",
            nodes.len()
        )
    }

    /// Stops nodes, then metadata.
    pub(crate) async fn stop(&self) {
        *self.loader.lock() = None;
        let nodes = std::mem::take(&mut *self.nodes.lock());
        futures::future::join_all(nodes.into_values().map(stop_node)).await;
        let meta = self.meta.lock().take();
        if let Some(meta) = meta {
            meta.stop().await;
        }
        let setup = self.setup.lock().await;
        let stopped = setup
            .description
            .members
            .iter()
            .map(|member| setup.run_enclosure(member));
        if let Err(error) = setup.run_file(stopped.collect()).write(&setup.layout) {
            tracing::error!(
                error = format!("{error:#}"),
                "failed to record the shutdown in run.json"
            );
        }
    }

    async fn grow(&self, new: &model::AddEnclosure) -> Result<model::EnclosureResponse> {
        let mut setup = self.setup.lock().await;
        let member = setup.describe_new(new.drives, new.chain, &self.env)?;
        self.join(&setup, &member).await?;
        self.start_node(&setup, &member).await?;
        setup.all_joined()?;
        self.custodian.settle(KEYRING_TIMEOUT).await;
        write_run_file(&setup)?;
        let (state, pid) = (ProcessState::Running, Some(std::process::id()));
        Ok(model::EnclosureResponse {
            id: member.id.get(),
            state,
            pid,
        })
    }
}

async fn stop_node((node, backups): (Node, Scheduler)) {
    backups.stop().await;
    node.stop().await;
}

/// Starts the single metadata replica, and bootstraps it if the cluster is new.
async fn start_meta(startup: &Startup, setup: &ClusterSetup) -> Result<Meta> {
    let folder = setup.layout.meta(META);
    files::make_folder(&folder)?;
    let peers = meta::peers(&setup.token, setup.description.incarnation, [])?;
    let replica = Replica {
        id: META,
        address: String::new(),
    };
    let settings = Settings {
        dir: folder,
        backups: catalog::stores_of(&setup.description.drive_folders(&setup.layout)),
        ..startup.limits.meta.clone()
    };
    let started = Meta::start(settings, replica, peers, startup.env.clone(), None).await?;
    if !setup.description.born {
        let birth = BootstrapParams {
            cluster: setup.token.cluster,
            profile: setup.description.profile,
            volume_target: setup.volume_target.get(),
            open_volumes: OPEN_VOLUMES,
            replicas: vec![META],
        };
        let born = started.service().bootstrap(birth, &BTreeMap::new()).await;
        born.context("failed to bootstrap the cluster")?;
    }
    Ok(started)
}

fn write_run_file(setup: &ClusterSetup) -> Result<()> {
    let ours = |member: &Member| {
        let mut enclosure: RunEnclosure = setup.run_enclosure(member);
        enclosure.pid = Some(std::process::id());
        enclosure.started = enfilade_host::os::process_start(std::process::id());
        enclosure.state = ProcessState::Running;
        enclosure
    };
    let enclosures = setup.description.members.iter().map(ours).collect();
    setup.run_file(enclosures).write(&setup.layout)
}

fn unsupported(what: &str) -> EnclosureError {
    EnclosureError::Unsupported(format!(
        "an individual enclosure cannot be {what} in a single-process cluster; use `up --processes`"
    ))
}

#[async_trait]
impl Enclosures for OneProcess {
    fn processes(&self) -> Vec<model::Process> {
        // There are no child processes to report.
        Vec::new()
    }

    async fn start(&self, _: u32) -> Result<model::EnclosureResponse, EnclosureError> {
        Err(unsupported("started"))
    }

    async fn stop(
        &self,
        _: u32,
        _: model::StopEnclosure,
    ) -> Result<model::EnclosureResponse, EnclosureError> {
        Err(unsupported("stopped"))
    }

    async fn add(
        &self,
        new: model::AddEnclosure,
    ) -> Result<model::EnclosureResponse, EnclosureError> {
        Ok(self.grow(&new).await?)
    }

    async fn forget(&self, id: u32) -> Result<(), EnclosureError> {
        let id = EnclosureId::new(id);
        let mut setup = self.setup.lock().await;
        setup.forget(id)?;
        self.custodian.remove_enclosure(id);
        let node = self.nodes.lock().remove(&id);
        if let Some(node) = node {
            self.local.remove(id);
            stop_node(node).await;
        }
        Ok(write_run_file(&setup)?)
    }
}
