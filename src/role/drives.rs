//! The `node` role: serves drives to gateways and other nodes.

use std::convert::Infallible;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use enfilade_host::hardware::service::{self, Request};
use enfilade_host::limits::Limits;
use enfilade_host::settings::{DriveConfig, DrivesConfig, NodeConfig};
use enfilade_host::transport::Transport;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::restore::FIRST_LIFE;
use enfilade_meta::api::root::RootView;
use enfilade_meta::env::Env;
use enfilade_net::Listener;
use enfilade_placement::units::ByteSize;
use enfilade_placement::{ClusterId, DriveId, EnclosureId, Generation, Incarnation};
use enfilade_storage_node::agent::{Agent, Condition, DriveSpec, Shelf};
use enfilade_storage_node::api::{Nodes, ShardClient};
use enfilade_storage_node::client::remote::{self, RemoteNodes};
use enfilade_storage_node::drive::file::{FileDrive, file_system_of};
use enfilade_storage_node::drive::superblock::Superblock;
use enfilade_storage_node::host::Host;
use enfilade_storage_node::server::http::HttpServer;
use enfilade_storage_node::server::{Identity, StorageNode};
use enfilade_storage_node::settings::Settings;
use prometheus::Registry;
use tokio::sync::watch;

/// The interval between looks at the configuration file.
const CONFIG_POLL: Duration = Duration::from_secs(1);

/// A running storage node: its service, its agent and, for remote clients, its HTTP server.
pub(crate) struct Node {
    service: Arc<StorageNode>,
    agent: Agent,
    server: Option<HttpServer>,
    drives: usize,
    config: Option<PathBuf>,
}

/// Creates the resources that all drives of a process share, and registers their metrics.
///
/// # Errors
/// When the metrics are already registered.
pub(crate) fn host(env: &Env, registry: &Registry, limits: &Limits) -> Result<Host> {
    let host = Host::new(env.clone(), limits.node.clone());
    host.metrics()
        .register(registry)
        .context("cannot register drive metrics")?;
    Ok(host)
}

/// The identity of an enclosure's storage node.
pub(crate) const fn identity(
    cluster: ClusterId,
    incarnation: Incarnation,
    enclosure: EnclosureId,
) -> Identity {
    Identity {
        cluster,
        incarnation,
        enclosure,
    }
}

/// Where a node finds its drives.
pub(crate) struct DriveSources {
    /// The configured drives.
    pub(crate) specs: Vec<DriveSpec>,
    /// The folder in which further drives are discovered.
    pub(crate) shelf: Option<Shelf>,
    /// The configuration file, to which drives may be added while the node runs.
    pub(crate) config: Option<PathBuf>,
}

/// The drive sources of a node configuration.
pub(crate) fn sources(config: &DrivesConfig, file: Option<PathBuf>) -> DriveSources {
    let spec = |(slot, drive): (u32, &DriveConfig)| {
        let capacity = drive.capacity.map(|capacity| capacity.0);
        DriveSpec::folder(drive.uuid, slot, drive.folder.clone(), capacity)
    };
    let shelf = |folder: &PathBuf| Shelf {
        folder: folder.clone(),
        capacity: config.shelf_capacity.map(|capacity| capacity.0),
    };
    DriveSources {
        specs: (0..).zip(&config.drives).map(spec).collect(),
        shelf: config.shelf.as_ref().map(shelf),
        config: file,
    }
}

/// Formats an empty folder as a drive. Does nothing if it already is that drive of that cluster.
///
/// # Errors
/// When the folder contains something else, or cannot be written.
pub(crate) fn format(folder: &Path, drive: DriveId, cluster: ClusterId) -> Result<()> {
    // Not bound to a file system: an embedded cluster may be copied as a whole.
    format_on(folder, drive, cluster, 0)
}

fn format_on(folder: &Path, drive: DriveId, cluster: ClusterId, file_system: u128) -> Result<()> {
    let what = || format!("formatting {} as a drive failed", folder.display());
    if let Ok((_, found)) = FileDrive::open(folder, drive) {
        ensure!(
            found.cluster == cluster,
            "{} belongs to another cluster",
            folder.display()
        );
        return Ok(());
    }
    let superblock = Superblock {
        revision: 1,
        cluster,
        // The node records the current incarnation when it attaches the drive.
        incarnation: FIRST_LIFE,
        drive,
        file_system,
        generation: Generation::default(),
        pending: None,
    };
    FileDrive::format(folder, &superblock).with_context(what)?;
    Ok(())
}

impl Node {
    /// Attaches the drives, and returns once each is served or has failed. With `remote`, also
    /// serves them to other processes.
    ///
    /// # Errors
    /// When the listener cannot be used.
    pub(crate) async fn start(
        host: &Host,
        identity: Identity,
        metadata: &Arc<dyn MetadataClient>,
        nodes: Arc<dyn Nodes>,
        sources: DriveSources,
        remote: Option<(Listener, &Transport)>,
    ) -> Result<Self> {
        let service = StorageNode::new(host.clone(), identity, Arc::clone(metadata));
        let (server, transport) = match remote {
            None => (None, None),
            Some((listener, transport)) => {
                let tls = transport.tls().clone();
                let server = HttpServer::start_tls(listener, Arc::clone(&service), tls);
                (
                    Some(server.context("cannot start the shard server")?),
                    Some(shard_transport(transport)),
                )
            }
        };
        let DriveSources {
            specs,
            shelf,
            config,
        } = sources;
        let count = specs.len();
        let (node, metadata) = (Arc::clone(&service), Arc::clone(metadata));
        let mut agent = Agent::start_with_shelf(node, metadata, nodes, specs, shelf);
        if let Some(transport) = transport {
            agent.monitor_data_port(transport);
        }
        agent.ready().await;
        for (drive, condition) in agent.conditions() {
            if let Some(reason) = obstacle(&condition) {
                tracing::error!(%drive, state = ?condition.state, reason, "cannot serve a drive");
            }
        }
        Ok(Self {
            service,
            agent,
            server,
            drives: count,
            config,
        })
    }

    /// Serves the drives that are added to the configuration file, and has those removed from it
    /// that another enclosure serves now. Other changes need a restart.
    pub(crate) async fn follow_config(node: Option<&Self>) -> Infallible {
        let Some((node, file)) = node.and_then(|node| Some((node, node.config.as_ref()?))) else {
            std::future::pending::<!>().await
        };
        let (mut seen, mut listed) = (None, Vec::new());
        loop {
            tokio::time::sleep(CONFIG_POLL).await;
            for drive in listed.iter().filter(|drive| node.has_moved(**drive)) {
                if let Err(error) = service::ask(&Request::Moved(*drive)).await {
                    tracing::debug!(%drive, %error, "cannot release a drive; will retry");
                }
            }
            let version = file
                .metadata()
                .ok()
                .map(|it| (it.ino(), it.modified().ok()));
            if std::mem::replace(&mut seen, version) == version {
                continue;
            }
            match NodeConfig::load(file) {
                Ok(config) => {
                    let specs = config.node.iter().flat_map(|it| sources(it, None).specs);
                    specs.for_each(|spec| node.agent.add_drive(spec));
                    let drives = config.node.iter().flat_map(|it| &it.drives);
                    listed = drives.map(|drive| drive.uuid).collect();
                }
                Err(error) => {
                    let error = format!("{error:#}");
                    tracing::warn!(error, "cannot reread the configuration; keeping the drives");
                }
            }
        }
    }

    fn has_moved(&self, drive: DriveId) -> bool {
        let (view, own) = (self.view(), self.service.identity().enclosure);
        let known = view.borrow().topology.drives.get(&drive).cloned();
        known.is_some_and(|known| known.enclosure != own && known.state.is_served())
    }

    pub(crate) fn service(&self) -> &Arc<StorageNode> {
        &self.service
    }

    /// The agent's view of the root state.
    pub(crate) fn view(&self) -> watch::Receiver<Arc<RootView>> {
        self.agent.view()
    }

    /// The number of configured drives.
    pub(crate) fn drive_count(&self) -> usize {
        self.drives
    }

    /// Takes the node's volumes out of service ahead of a shutdown.
    pub(crate) async fn leave(&self) {
        self.agent.leave().await;
    }

    /// Stops accepting requests, and releases the drives.
    pub(crate) async fn stop(self) {
        if let Some(server) = self.server {
            server.shutdown().await;
        }
        self.agent.shutdown().await;
    }
}

/// Clients of remote nodes, connected late. They need the view of a gateway or an agent, which in
/// turn needs these clients to be constructed.
#[derive(Default)]
pub(crate) struct DeferredNodes(OnceLock<RemoteNodes>);

impl DeferredNodes {
    /// Starts resolving node addresses through `view`. `own`, the node of this process, is called
    /// directly.
    pub(crate) fn follow(
        &self,
        view: watch::Receiver<Arc<RootView>>,
        transport: &Transport,
        own: Option<&Node>,
    ) {
        let nodes = RemoteNodes::new(shard_transport(transport), view);
        let _ = self.0.set(match own {
            Some(own) => nodes.with_own(own.service()),
            None => nodes,
        });
    }
}

/// The transport to the data ports of other nodes.
fn shard_transport(transport: &Transport) -> remote::Transport {
    remote::Transport::with_tls(transport.tls(), &Settings::default())
}

impl Nodes for DeferredNodes {
    fn node(&self, enclosure: EnclosureId) -> Option<Arc<dyn ShardClient>> {
        self.0.get()?.node(enclosure)
    }
}

/// Formats an empty folder as a new drive, bound to the file system that it is on.
///
/// # Errors
/// When the folder is not empty, or cannot be written.
pub(crate) fn format_new(folder: &Path, cluster: ClusterId) -> Result<DriveId> {
    let drive = DriveId::new(Env::real().random.next_u128());
    // A folder that does not exist yet will be on the file system of its nearest ancestor.
    let there = folder.ancestors().find(|folder| folder.exists());
    let file_system = there.map_or(0, file_system_of);
    format_on(folder, drive, cluster, file_system)?;
    enfilade_host::files::close_folder(folder);
    Ok(drive)
}

/// A drive of an embedded cluster, as its node opens it.
pub(crate) struct EmbeddedDrive {
    /// The position in the enclosure.
    pub(crate) slot: u32,
    pub(crate) folder: PathBuf,
    pub(crate) id: DriveId,
    pub(crate) capacity: Option<ByteSize>,
}

impl EmbeddedDrive {
    /// The specification from which the node opens the drive.
    pub(crate) fn spec(self) -> DriveSpec {
        DriveSpec::folder(self.id, self.slot, self.folder, self.capacity)
    }
}

/// The reason that a drive is not served. A full or slow drive has a reason too, but is served.
fn obstacle(condition: &Condition) -> Option<&str> {
    let reason = condition.reason.as_deref();
    reason.filter(|_| !condition.state.is_served())
}

#[cfg(test)]
mod tests {
    use enfilade_placement::DriveState;

    use super::*;

    #[test]
    fn a_drive_that_serves_reads_is_no_error_at_start_up() {
        for (state, expected) in [
            (DriveState::Full, None),
            (DriveState::Slow, None),
            (DriveState::Returned, None),
            (DriveState::Failing, Some("why")),
            (DriveState::Gone, Some("why")),
            (DriveState::Foreign, Some("why")),
        ] {
            let condition = Condition {
                state,
                reason: Some("why".to_owned()),
                twice: false,
                capacity: 0,
                used: 0,
            };
            assert_eq!(obstacle(&condition), expected, "{state:?}");
        }
    }

    #[test]
    fn a_folder_is_formatted_once_and_never_over_something_else() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("drive");
        let (drive, cluster) = (DriveId::new(1), ClusterId::new(1));
        format(&path, drive, cluster).unwrap();
        format(&path, drive, cluster).unwrap();
        assert!(format(&path, drive, ClusterId::new(2)).is_err());
        assert!(format(&path, DriveId::new(2), cluster).is_err());
        let (_, superblock) = FileDrive::open(&path, drive).unwrap();
        assert_eq!(
            (superblock.cluster, superblock.incarnation),
            (cluster, FIRST_LIFE)
        );
        std::fs::write(folder.path().join("photo"), b"mine").unwrap();
        let error = format(folder.path(), drive, cluster).unwrap_err();
        assert!(format!("{error:#}").contains("formatting"), "{error:#}");
    }

    #[test]
    fn a_drive_is_formatted_anew_only_when_it_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("drive");
        let cluster = ClusterId::new(1);
        let first = format_new(&path, cluster).unwrap();
        assert!(format_new(&path, cluster).is_err());
        assert!(FileDrive::wipe(&path, DriveId::new(1)).is_err());
        FileDrive::wipe(&path, first).unwrap();
        let second = format_new(&path, cluster).unwrap();
        assert_eq!(FileDrive::look(&path).unwrap().drive, second);
    }
}
