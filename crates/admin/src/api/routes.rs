//! The router, and the state that its handlers share.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use axum::Router;
use axum::middleware::from_fn_with_state;
use enfilade_crypto::Keyring;
use enfilade_gateway::identity::Identities;
use enfilade_gateway::remotes::Remotes;
use enfilade_gateway::throttle::Throttle;
use enfilade_gateway::{Gateway, GatewaySettings};
use enfilade_host::activity::Activity;
use enfilade_host::security::Security;
use enfilade_host::settings::access::AdminAccess;
use enfilade_host::transport::Transport;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::client::documents::DocumentCache;
use enfilade_meta::env::{Clock, Env};
use enfilade_recovery::online::Holdings;
use enfilade_recovery::{Connector, Services};
use enfilade_storage_node::api::Nodes;
use prometheus::Registry;

use super::error::AdminError;
use super::table::ROUTES;
use super::{auth, health};
use crate::backups::AdminPorts;
use crate::backups::changes::Restorable;
use crate::console::proxy::Proxy;
use crate::console::sessions::Sessions;
use crate::directory::Directory;
use crate::events::EventLog;
use crate::keyring::{self, Custodian};
use crate::local::LocalDrives;
use crate::monitor::Monitor;
use crate::signature::ReplayGuard;
use crate::status::census::Census;
use crate::status::inspect::Inspector;
use crate::traffic::TrafficRecorder;
use crate::{Enclosures, model};

/// The prefix of all routes that require authentication.
pub(super) const PREFIX: &str = "/admin/v1";

/// Stands for Vault among the remotes. No remote can have this name.
pub(super) const VAULT: &str = "(vault)";

/// The state of the admin API. The server starts first, and the process fills in each `OnceLock` as
/// the service becomes available.
pub struct Admin {
    /// The cluster's token, the mode of mutual TLS, and the root user.
    pub transport: Transport,
    /// The certificates, the rules for clients, the audit log and Vault.
    pub security: Security,
    /// The cluster's master keys.
    pub keyring: Keyring,
    /// Stores and distributes the master keys.
    pub custodian: OnceLock<Arc<Custodian>>,
    /// The metrics of this process.
    pub registry: Registry,
    /// The metadata client.
    pub metadata: OnceLock<Arc<dyn MetadataClient>>,
    /// The clients of the storage nodes.
    pub nodes: OnceLock<Arc<dyn Nodes>>,
    /// Control over enclosure processes.
    pub enclosures: OnceLock<Arc<dyn Enclosures>>,
    /// Set if this process can bootstrap a cluster.
    pub birth: OnceLock<Arc<dyn Bootstrapper>>,
    /// The fault of this process's metadata replicas, which may leave no leader to report it.
    pub replica_fault: OnceLock<Box<dyn Fn() -> Option<String> + Send + Sync>>,
    /// The last error of a starting process that waits for the metadata service.
    pub awaited: parking_lot::Mutex<Option<String>>,
    /// The listen address of this process's gateway.
    pub s3: OnceLock<std::net::SocketAddr>,
    /// This process's gateway, while it serves.
    pub gateway: OnceLock<Weak<Gateway>>,
    /// The remotes as this process's gateway sees them.
    pub remotes: OnceLock<Weak<Remotes>>,
    /// The id of this copy, if the cluster's folder was copied from another.
    pub copy: OnceLock<String>,
    /// Set when startup is complete.
    pub ready: OnceLock<()>,
    /// The drives that this process serves.
    pub local: Arc<LocalDrives>,
    /// The history that this process records.
    pub events: EventLog,
    /// The processes of the cluster.
    pub directory: Directory,
    /// The requests of this process's gateway.
    pub activity: Arc<Activity>,
    pub(crate) traffic: TrafficRecorder,
    pub(crate) inspector: Inspector,
    pub(crate) census: Census,
    pub(crate) monitor: Monitor,
    pub access: AdminAccess,
    pub(super) identities: Identities,
    pub(super) replays: ReplayGuard,
    pub(super) throttle: Throttle,
    /// This process's sources for a restore that is under way.
    pub(crate) holdings: Arc<parking_lot::Mutex<Option<Holdings>>>,
    pub(crate) restorable: parking_lot::Mutex<Restorable>,
    /// The clock of `throttle` and `restorable`.
    pub(crate) clock: Arc<dyn Clock>,
    pub(super) sessions: Sessions,
    pub(super) nas_contacts: super::buckets::nas_servers::Contacts,
    pub(super) s3_proxy: Proxy,
    /// Held while the cluster's settings are read and applied, so that older ones never follow.
    pub(crate) following: tokio::sync::Mutex<()>,
    /// Admits one change of the root password, since the process keeps only one offer.
    pub(super) password_change: tokio::sync::Mutex<()>,
    /// Queues this process's edits of identities, which would otherwise only conflict and retry.
    pub(super) identity_edits: tokio::sync::Mutex<()>,
    /// Admits one import of identities, whose large body is read before it is authenticated.
    pub(super) identity_import: tokio::sync::Mutex<()>,
    /// Serves the searches of a process that does not have the gateway role.
    pub(super) search_gateway: tokio::sync::OnceCell<Arc<Gateway>>,
    documents: OnceLock<Arc<DocumentCache>>,
}

/// A process that can bootstrap a cluster (PROTOCOLS 10).
#[async_trait::async_trait]
pub trait Bootstrapper: Send + Sync + 'static {
    /// Bootstraps the cluster. Repeating the same request succeeds.
    async fn begin(&self, birth: model::BootstrapRequest) -> anyhow::Result<()>;
}

impl Admin {
    /// Creates the state with no services attached. Must be called within a tokio runtime.
    pub fn new(transport: Transport, security: Security, registry: Registry) -> Arc<Self> {
        let (keyring, access) = (security.kms.keyring().clone(), security.overrides.access);
        let identities = Identities::new(transport.root().clone(), keyring.clone());
        Arc::new_cyclic(|admin| Self {
            local: Arc::default(),
            events: EventLog::default(),
            directory: Directory::new(admin.clone()),
            activity: Arc::new(Activity::new(Env::real().clock)),
            traffic: TrafficRecorder::start(admin.clone()),
            inspector: Inspector::new(&transport),
            census: Census::default(),
            nas_contacts: Default::default(),
            monitor: Monitor::start(admin.clone()),
            security,
            following: tokio::sync::Mutex::default(),
            password_change: tokio::sync::Mutex::default(),
            transport,
            keyring,
            custodian: OnceLock::new(),
            copy: OnceLock::new(),
            access,
            identities,
            replays: ReplayGuard::new(&Env::real()),
            throttle: Throttle::of_requests(),
            clock: Env::real().clock,
            sessions: Sessions::new(Env::real()),
            s3_proxy: Proxy::default(),
            holdings: Arc::default(),
            restorable: parking_lot::Mutex::default(),
            identity_edits: tokio::sync::Mutex::default(),
            identity_import: tokio::sync::Mutex::default(),
            search_gateway: tokio::sync::OnceCell::new(),
            documents: OnceLock::new(),
            registry,
            metadata: OnceLock::new(),
            nodes: OnceLock::new(),
            enclosures: OnceLock::new(),
            birth: OnceLock::new(),
            replica_fault: OnceLock::new(),
            awaited: parking_lot::Mutex::default(),
            s3: OnceLock::new(),
            gateway: OnceLock::new(),
            remotes: OnceLock::new(),
            ready: OnceLock::new(),
        })
    }

    /// The settings of a gateway in this process.
    pub fn gateway_settings(&self) -> GatewaySettings {
        let mut settings = GatewaySettings::new(self.transport.root().clone());
        settings.s3.ingress = self.security.ingress.clone();
        settings
    }

    /// The metadata client.
    ///
    /// # Errors
    /// When the process has not connected to the metadata service yet.
    pub fn metadata(&self) -> Result<&Arc<dyn MetadataClient>, Starting> {
        self.metadata.get().ok_or(Starting)
    }

    /// This process's copy of the cluster's documents.
    ///
    /// # Errors
    /// As for [`Self::metadata`].
    pub fn documents(&self) -> Result<&DocumentCache, Starting> {
        self.shared_documents().map(|cache| &**cache)
    }

    fn shared_documents(&self) -> Result<&Arc<DocumentCache>, Starting> {
        let metadata = self.metadata()?;
        let new = || Arc::new(DocumentCache::new(Arc::clone(metadata)));
        Ok(self.documents.get_or_init(new))
    }

    /// The clients that backups and restores use.
    pub(crate) fn services(&self) -> Result<Services, Starting> {
        Ok(Services {
            exported_key: keyring::newest_exported(&self.documents()?.current()),
            enclosures: self.local.enclosures(),
            holdings: Arc::clone(&self.holdings),
            peers: Arc::new(AdminPorts(self.transport.clone())),
            metadata: Arc::clone(self.metadata()?),
            documents: Arc::clone(self.shared_documents()?),
            nodes: self.nodes.get().cloned(),
            keyring: self.keyring.clone(),
        })
    }

    /// Like [`Self::services`], for workers that start before the clients exist.
    pub fn connector(self: &Arc<Self>) -> Connector {
        let admin = Arc::downgrade(self);
        Arc::new(move || admin.upgrade()?.services().ok())
    }

    /// The last error of each remote that is failing for this process's gateway, by name, and
    /// that of [`VAULT`].
    pub(crate) fn remote_faults(&self) -> BTreeMap<String, String> {
        let remotes = self.remotes.get().and_then(Weak::upgrade);
        let mut faults = remotes.map(|remotes| remotes.faults()).unwrap_or_default();
        let vault = self.security.kms.vault_fault();
        faults.extend(vault.map(|fault| (VAULT.to_owned(), fault)));
        faults
    }

    /// The enclosure processes that this process supervises.
    pub fn processes(&self) -> Vec<model::Process> {
        self.enclosures
            .get()
            .map(|enclosures| enclosures.processes())
            .unwrap_or_default()
    }
}

/// A request needs a service that this process has not started yet.
#[derive(Debug, thiserror::Error)]
#[error("the process is starting; retry shortly")]
pub struct Starting;

/// A group of routes.
pub(super) type Routes = Router<Arc<Admin>>;

/// Builds the router for the admin API, the health probes and the metrics.
pub(crate) fn router(admin: Arc<Admin>) -> Router {
    let resources = ROUTES.iter().fold(Routes::new(), |routes, route| {
        routes.route(&route.path, route.handler.clone())
    });
    health::routes()
        .merge(super::console::routes())
        .merge(super::cluster::directory::discovery_routes())
        .merge(super::cluster::join::enrolment_routes())
        .merge(super::buckets::nas_servers::epoch_routes())
        .nest(PREFIX, resources)
        .fallback(unknown_route)
        .method_not_allowed_fallback(unknown_route)
        // Added last so that it also covers the fallbacks: 401 comes before 404.
        .layer(from_fn_with_state(Arc::clone(&admin), auth::authenticate))
        .layer(from_fn_with_state(Arc::clone(&admin), super::audit::record))
        .with_state(admin)
}

async fn unknown_route() -> AdminError {
    AdminError::unknown_route()
}
