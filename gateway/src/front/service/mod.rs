//! The gateway as a server: S3 over HTTP/1.1 and HTTP/2.

mod alive;
mod answer;
mod arriving;
mod batch;
mod error_fields;
mod layer;
mod metrics;
mod notes;
mod resets;
mod server;
mod spelling;
#[cfg(test)]
mod tests;

use std::future::Future;
use std::net::IpAddr;
use std::sync::Arc;

use enfilade_crypto::keyring::Keyring;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::connections::Acceptor;
use enfilade_meta::descriptors::Port;
use enfilade_meta::env::Env;
use enfilade_net::Listener;
use enfilade_storage_node::api::Nodes;
use futures::future::BoxFuture;
use tokio::io::DuplexStream;

use crate::front::access::AccessObserver;
use crate::front::request::IgnoredHeader;
use crate::front::response::ResponseMemory;
use crate::front::s3::{Backend, S3Settings};
use crate::front::search::{self, Requester, SearchError, SearchRequest, SearchResults};
use crate::front::select::Selects;
use crate::front::throttle::Throttle;
use crate::jobs::extractor::Extractor;
use crate::jobs::{JobMetrics, JobRunner, Pacer};
use crate::path::DataPath;
use crate::path::settings::{PathSettings, ViewSettings};
use crate::path::view::View;
use crate::store::Store;
use crate::store::identity::Identities;
use crate::store::kms::Kms;
use crate::store::qos::Qos;
use crate::store::quota::Enforcer;
use crate::store::remotes::Remotes;
use crate::store::root_user::RootUser;
use crate::store::tier::transfers::Transfers;
use crate::tasks::registry;
pub(crate) use alive::LateStatus;
use layer::Layer;
use metrics::Metrics;
use server::Server;
use tokio_util::sync::CancellationToken;

/// All settings of a gateway.
#[derive(Debug, Clone)]
pub struct GatewaySettings {
    /// Settings of the S3 API.
    pub s3: S3Settings,
    /// Settings of the data path.
    pub path: PathSettings,
    /// Settings of the cluster view.
    pub view: ViewSettings,
}

impl GatewaySettings {
    /// Default settings with these root credentials.
    pub fn new(root: RootUser) -> Self {
        Self {
            s3: S3Settings::new(root),
            path: PathSettings::default(),
            view: ViewSettings::default(),
        }
    }
}

/// An error from [`Gateway::new`].
#[derive(Debug, thiserror::Error)]
pub enum GatewayError {
    /// Metric registration failed because two gateways share a registry.
    #[error("failed to register the gateway's metrics")]
    Metrics(#[from] prometheus::Error),
}

/// The client of a request, as a request extension: its connection, or a trusted proxy's word.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Client {
    /// The address of the other end.
    pub(crate) peer: Option<IpAddr>,
    /// Whether the connection uses TLS.
    pub(crate) secure: bool,
    /// Whether that is known to be TLS 1.3. Otherwise it counts as 1.2.
    pub(crate) is_tls_1_3: bool,
}

impl Client {
    pub(crate) const fn new(peer: Option<IpAddr>, secure: bool) -> Self {
        Self {
            peer,
            secure,
            is_tls_1_3: false,
        }
    }
}

/// The S3 endpoint of a cluster. Stateless, so any number may serve the same cluster.
#[derive(Clone)]
pub struct Gateway {
    layer: Layer,
    backend: Backend,
    metrics: Metrics,
    job_metrics: JobMetrics,
    pacer: Pacer,
}

impl Gateway {
    /// Creates a gateway with an empty keyring; see [`Gateway::with_keys`].
    ///
    /// # Errors
    /// When the registry already holds a gateway's metrics.
    pub fn new(
        settings: GatewaySettings,
        env: Env,
        metadata: Arc<dyn MetadataClient>,
        nodes: Arc<dyn Nodes>,
        registry: &prometheus::Registry,
    ) -> Result<Self, GatewayError> {
        let kms = Kms::embedded(Keyring::default());
        Self::with_keys(settings, env, metadata, nodes, registry, kms)
    }

    /// Creates a gateway and starts its background workers. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// As for [`Gateway::new`].
    pub fn with_keys(
        settings: GatewaySettings,
        env: Env,
        metadata: Arc<dyn MetadataClient>,
        nodes: Arc<dyn Nodes>,
        registry: &prometheus::Registry,
        kms: Kms,
    ) -> Result<Self, GatewayError> {
        let gateway = Self::assemble(settings, env, metadata, nodes, registry, kms)?;
        gateway.backend.remotes.start_checks();
        Ok(gateway)
    }

    /// Like [`Gateway::with_keys`], for a process that serves no S3 and only calls
    /// [`Gateway::run_extraction`] or [`Gateway::search`]. It checks no remotes, and registers only
    /// the metrics of jobs.
    ///
    /// # Errors
    /// As for [`Gateway::new`].
    pub fn without_listener(
        settings: GatewaySettings,
        env: Env,
        metadata: Arc<dyn MetadataClient>,
        nodes: Arc<dyn Nodes>,
        registry: &prometheus::Registry,
        kms: Kms,
    ) -> Result<Self, GatewayError> {
        let unexported = prometheus::Registry::new();
        let mut gateway = Self::assemble(settings, env, metadata, nodes, &unexported, kms)?;
        gateway.job_metrics = JobMetrics::new(registry)?;
        Ok(gateway)
    }

    fn assemble(
        settings: GatewaySettings,
        env: Env,
        metadata: Arc<dyn MetadataClient>,
        nodes: Arc<dyn Nodes>,
        registry: &prometheus::Registry,
        kms: Kms,
    ) -> Result<Self, GatewayError> {
        let s3 = settings.s3;
        let metrics = Metrics::new(registry)?;
        let view = View::start(settings.view, env.clone(), Arc::clone(&metadata));
        let selects = Arc::new(Selects::new(&settings.path, registry)?);
        let responses = Arc::new(ResponseMemory::new(&settings.path, Arc::clone(&env.clock)));
        let transfers = Arc::new(Transfers::new(&settings.path));
        let path = DataPath::new(
            settings.path,
            env.clone(),
            Arc::clone(&metadata),
            nodes,
            Arc::clone(&view),
        );
        path.metrics().register(registry)?;
        let identities = Identities::new(s3.root.clone(), kms.keyring().clone());
        let remotes = Remotes::new(
            env.clone(),
            Arc::clone(&view),
            Arc::clone(&metadata),
            kms.keyring().clone(),
            registry,
        )?;
        let store = Store {
            qos: Qos::start(&env, &view, &metadata, s3.connections_max, registry)?,
            region: s3.region.as_str().into(),
            env,
            metadata,
            view,
            path: Arc::new(path),
            kms,
            identities: Arc::new(identities),
            configs: Arc::default(),
            remotes,
            transfers,
            quotas: Arc::new(Enforcer::new(registry)?),
        };
        let backend = Backend {
            store,
            settings: Arc::new(s3),
            ignored_headers: Arc::default(),
            accesses: Arc::default(),
            lookaheads: Arc::default(),
            throttle: Arc::new(Throttle::of_requests()),
            selects,
            responses,
        };
        let pacer = Pacer::default();
        let layer = Layer::new(&backend, metrics.clone(), pacer.clone());
        Ok(Self {
            layer,
            backend,
            metrics,
            job_metrics: JobMetrics::new(registry)?,
            pacer,
        })
    }

    /// Takes part in the cluster's jobs until the runner is stopped or dropped. `name` identifies
    /// this gateway in leases. Must be called within a tokio runtime.
    pub fn run_jobs(&self, name: &str) -> JobRunner {
        self.runner(name, None)
    }

    /// Like [`Gateway::run_jobs`], for the jobs of extraction, which that runner leaves alone.
    pub fn run_extraction(&self, name: &str, extractor: Extractor) -> JobRunner {
        self.runner(name, Some(extractor))
    }

    fn runner(&self, name: &str, extractor: Option<Extractor>) -> JobRunner {
        let (metrics, pacer) = (self.job_metrics.clone(), self.pacer.clone());
        let store = self.backend.store.clone();
        JobRunner::start(store, registry::handler, metrics, pacer, name, extractor)
    }

    /// Returns the next page of the objects that match a search, and that the caller may read.
    ///
    /// # Errors
    /// When the request is invalid, the caller may not list the keys, or the cluster is
    /// unavailable.
    pub async fn search(
        &self,
        requester: Requester,
        request: &SearchRequest,
    ) -> Result<SearchResults, SearchError> {
        self.search_boxed(requester, request).await
    }

    /// Boxed like [`Self::accept`].
    fn search_boxed<'a>(
        &'a self,
        requester: Requester,
        request: &'a SearchRequest,
    ) -> BoxFuture<'a, Result<SearchResults, SearchError>> {
        Box::pin(search::page(&self.backend, requester, request))
    }

    /// The JSON body for a page of `request`. It holds the page's memory until it has been sent.
    ///
    /// # Errors
    /// When the gateway has no memory left for it.
    pub fn search_response(
        &self,
        page: SearchResults,
        request: &SearchRequest,
    ) -> Result<s3s::Body, SearchError> {
        search::response(&self.backend, page, request)
    }

    /// Adds an observer, which receives the record of every request that arrives from now on.
    pub fn observe(&self, observer: Arc<dyn AccessObserver>) {
        self.layer.observe(observer);
    }

    /// Sets the unknown request headers that are dropped instead of refused, from now on.
    pub fn ignore_headers(&self, headers: &[IgnoredHeader]) {
        let headers = Arc::new(headers.to_vec());
        self.backend.ignored_headers.store(headers);
    }

    /// Labels the QoS metrics of users with their names. By default they share one label, because
    /// metrics may be public. Call it right after creating the gateway.
    pub fn name_users_in_metrics(&self) {
        self.backend.qos.name_users_in_metrics();
    }

    /// The view of the cluster that requests act on.
    pub fn view(&self) -> &Arc<View> {
        &self.backend.view
    }

    /// The gateway's clients of the remotes.
    pub fn remotes(&self) -> &Arc<Remotes> {
        &self.backend.remotes
    }

    /// The data path.
    pub fn path(&self) -> &Arc<DataPath> {
        &self.backend.path
    }

    /// Serves until `shutdown` completes, then stops accepting connections and gives in-flight
    /// requests [`S3Settings::drain_time`] to finish.
    pub async fn serve(&self, listener: impl Into<Listener>, shutdown: impl Future<Output = ()>) {
        let stop = CancellationToken::new();
        let mut serving = self.accept(listener.into(), stop.clone());
        tokio::select! {
            biased;
            () = shutdown => stop.cancel(),
            () = &mut serving => return,
        }
        serving.await;
    }

    /// Serves HTTP/1.1 on an in-memory connection until it closes, for a client that reached
    /// another port of this process. Policies see `peer` as the source address and `secure` as the
    /// use of TLS. The caller bounds the number of such connections.
    pub fn serve_local(
        &self,
        stream: DuplexStream,
        peer: Option<IpAddr>,
        secure: bool,
    ) -> BoxFuture<'static, ()> {
        server::serve_local(self.layer.clone(), stream, Client::new(peer, secure))
    }

    /// Neither generic nor `async`, so that the server is compiled here and not in each caller.
    fn accept(&self, listener: Listener, stop: CancellationToken) -> BoxFuture<'_, ()> {
        let settings = &self.backend.settings;
        let (max, clock) = (
            settings.connections_max,
            Arc::clone(&self.backend.env.clock),
        );
        let acceptor = Acceptor::new(listener, Port::S3, max, settings.head_time, clock);
        let server = Server::new(self.layer.clone(), settings);
        let handler = move |connection, watcher| {
            let (server, open) = (server.clone(), self.metrics.connection());
            async move {
                server.serve(connection, watcher).await;
                drop(open);
            }
        };
        Box::pin(acceptor.serve(stop.cancelled_owned(), settings.drain_time, handler))
    }
}
