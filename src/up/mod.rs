//! An embedded cluster in one folder: `enfilade up`.

pub(crate) mod args;
mod banner;
pub(crate) mod bootstrap;
pub(crate) mod children;
mod copies;
pub(crate) mod description;
mod first_volumes;
mod one_process;
mod origin;
mod plan;
mod ports;
mod prepare;
mod processes;
pub(crate) mod restore;
mod secrets;
pub(crate) mod slow_drives;

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, Result};
use enfilade_admin::api::routes::Admin;
use enfilade_admin::keyring::Custodian;
use enfilade_admin::model::directory::ProcessRole;
use enfilade_admin::server::AdminServer;
use enfilade_gateway::Gateway;
use enfilade_host::limits::{Deployment, LimitOverrides, Limits};
use enfilade_host::settings::extractor::{self, Extractors};
use enfilade_host::settings::tls::TlsConfig;
use enfilade_host::signals::StopSignals;
use enfilade_host::{layout, lock, os, telemetry};
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::root::RootView;
use enfilade_meta::env::Env;
use enfilade_meta::workers::Supervisor;
use parking_lot::Mutex;

use crate::role::extraction::{ExtractionWorker, Reader};
use crate::role::gateway::S3Server;
use crate::role::privacy;
use crate::up::args::UpArgs;
use crate::up::banner::Banner;
use crate::up::prepare::{PreparedFolder, prepare};

/// How long the start waits for an active master key before it serves without one.
const KEYRING_TIMEOUT: Duration = Duration::from_secs(20);

/// The start fails if the metadata service has no quorum after this time.
const METADATA_TIMEOUT: Duration = Duration::from_secs(90);

/// The pause between two checks for that quorum.
const METADATA_PAUSE: Duration = Duration::from_millis(200);

/// Runs a cluster until a stop signal arrives.
///
/// # Errors
/// When the cluster cannot start. Later failures are logged and shown by `status`.
pub(crate) async fn run(args: UpArgs) -> Result<()> {
    let mut signals = StopSignals::listen(false)?;
    let given = LimitOverrides::of_flags(&args.limits);
    let limits = |form| Limits::new(&given, form)?.with_device(args.meta_capacity, None);
    // Invalid limits are refused before anything is created.
    let embedded = limits(Deployment::Embedded)?;
    let limit = os::raise_file_limit()?;
    let env = Env::real();
    // So are invalid certificates and Vault settings.
    let overrides = secrets::overrides(&args)?;
    os::restrict_new_files();
    let extractors = extractor::load(&args.data.join(layout::CONFIG))?;
    let prepared = prepare(&args, &env).await?;
    let limits = match prepared.description.processes {
        true => limits(Deployment::Parent(prepared.description.members.len() as u64))?,
        false => embedded,
    };
    limits.apply_to_process();
    anyhow::ensure!(
        args.drive_write_rate.is_none() || !prepared.description.processes,
        "--drive-write-rate needs a single-process cluster, but {} was created with --processes",
        args.data.display()
    );
    tracing::debug!(files = limit, data = %args.data.display(), "locked the data folder");
    for warning in plan::warnings(&prepared.description) {
        tracing::warn!("{warning}");
    }
    privacy::close(vec![prepared.layout.enclosures()]);
    let admin = secrets::open_admin(&args, &prepared, overrides)?;
    if let Some(id) = &prepared.copy {
        // Cannot fail: this is the only `set`.
        let _ = admin.copy.set(id.clone());
    }
    let startup = Startup {
        args,
        limits,
        env,
        admin,
        extractors,
        workers: Mutex::default(),
        children: OnceLock::new(),
        lock: OnceLock::new(),
    };
    let started = tokio::select! {
        started = start(&startup, prepared) => started.map(Some),
        _ = signals.stop() => Ok(None),
    };
    let Ok(Some(mut cluster)) = started else {
        // Children that outlive this process would make the next start fail.
        if let Some(children) = startup.children.get() {
            signals.arm_forced_exit();
            children.stop_all().await;
        }
        return started.map(drop);
    };
    telemetry::announce(cluster.banner.clone());
    let why = signals.stop().await;
    tracing::info!(?why, "shutting down");
    signals.arm_forced_exit();
    startup.admin.events.close().await;
    cluster.stop(&startup).await;
    Ok(())
}

/// The inputs shared by the single- and multi-process forms.
struct Startup {
    args: UpArgs,
    limits: Limits,
    env: Env,
    admin: Arc<Admin>,
    extractors: Extractors,
    /// The workers that follow the transport mode and the keyring.
    workers: Mutex<Vec<Supervisor>>,
    /// Set before the first child process starts.
    children: OnceLock<Arc<children::Children>>,
    /// Declared last, so that the folder stays locked until everything else is dropped.
    lock: OnceLock<lock::FolderLock>,
}

impl Startup {
    /// Follows the cluster's transport mode and token. The metadata service must be running.
    fn follow_transport(&self) {
        let follower = self.admin.follow_transport(None);
        self.workers.lock().push(follower);
    }

    /// Makes this process known under its admin address, and ready.
    async fn announce(&self, address: String) {
        self.admin
            .events
            .open(&self.args.data, None, &address)
            .await;
        self.admin.directory.enter(address, ProcessRole::Up);
        // Cannot fail: this is the only `set`.
        let _ = self.admin.ready.set(());
    }

    /// Extracts metadata in this process, which the workers know by its S3 address.
    fn start_extraction(&self, s3: SocketAddr, gateway: &Gateway) -> ExtractionWorker {
        let key = TlsConfig::from(&self.args.tls).key;
        let private = [self.args.data.clone()].into_iter().chain(key).collect();
        let external = (self.extractors.clone(), private);
        let reader = Reader::Shared(Box::new(gateway.clone()));
        ExtractionWorker::start(&self.admin, &self.env, s3.to_string(), reader, external)
    }

    /// Waits for an active master key, and then follows the keyring.
    async fn follow_keyring(&self, custodian: &Arc<Custodian>) {
        custodian.settle(KEYRING_TIMEOUT).await;
        for warning in custodian.warnings() {
            tracing::warn!("{warning}");
        }
        self.workers.lock().push(custodian.start());
    }
}

/// A started cluster.
struct RunningCluster {
    banner: String,
    s3: Option<S3Server>,
    /// `None` if the enclosures have their own processes.
    extraction: Option<ExtractionWorker>,
    admin: Option<AdminServer>,
    backend: Backend,
}

/// The storage and metadata services behind the gateway.
enum Backend {
    One(Arc<one_process::OneProcess>),
    Many(Arc<processes::Processes>),
}

impl Backend {
    /// The address of this process in the directory. Child processes listen on loopback, so whoever
    /// reaches them reaches a wildcard `admin` address there too.
    fn listed_address(&self, mut admin: SocketAddr) -> SocketAddr {
        if matches!(self, Self::Many(_)) && admin.ip().is_unspecified() {
            admin.set_ip(match admin {
                SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
                SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
            });
        }
        admin
    }
}

async fn start(startup: &Startup, prepared: PreparedFolder) -> Result<RunningCluster> {
    let PreparedFolder {
        lock,
        s3,
        admin: admin_socket,
        credential_source,
        ..
    } = prepared;
    startup.lock.get_or_init(|| lock);
    let credentials_file = prepared.layout.credentials();
    let setup = bootstrap::ClusterSetup {
        volume_target: startup
            .args
            .volume_target
            .unwrap_or(bootstrap::VOLUME_TARGET),
        meta_capacity: startup.args.meta_capacity,
        limits: LimitOverrides::of_flags(&startup.args.limits),
        backup: startup.args.backups.into(),
        extractors: startup.extractors.clone(),
        layout: prepared.layout,
        description: prepared.description,
        token: prepared.token,
        s3: s3.local_addr().context("cannot read the S3 address")?,
        admin: admin_socket
            .local_addr()
            .context("cannot read the admin API address")?,
    };
    let (s3_address, admin_address) = (setup.s3, setup.admin);
    let admin = AdminServer::start(admin_socket, Arc::clone(&startup.admin));
    let (backend, gateway, shape) = if setup.description.processes {
        let (many, gateway) = processes::Processes::start(startup, setup).await?;
        let shape = many.shape();
        (Backend::Many(many), gateway, shape)
    } else {
        let (one, gateway) = one_process::OneProcess::start(startup, setup).await?;
        let shape = one.shape();
        (Backend::One(one), gateway, shape)
    };
    disown(&startup.admin, &gateway).await?;
    startup.admin.settle().await;
    privacy::close_tiers(&startup.admin);
    let extraction =
        matches!(backend, Backend::One(_)).then(|| startup.start_extraction(s3_address, &gateway));
    let s3 = S3Server::start(gateway, s3, &startup.admin);
    let listed = backend.listed_address(admin_address).to_string();
    startup.announce(listed).await;
    let banner = Banner {
        credentials: &startup.admin.transport.root_credentials(),
        source: credential_source,
        credentials_file: std::path::absolute(&credentials_file).unwrap_or(credentials_file),
        program: std::env::current_exe().unwrap_or_else(|_| "enfilade".into()),
        s3: s3_address,
        admin: admin_address,
        certificate: (startup.admin.security.overrides.certificate.as_ref())
            .map(|files| files.certificate_file().to_owned()),
        shape,
    };
    Ok(RunningCluster {
        banner: banner.to_string(),
        s3: Some(s3),
        extraction,
        admin: Some(admin),
        backend,
    })
}

/// Waits for the first response of the metadata service, for up to [`METADATA_TIMEOUT`].
async fn first_view(metadata: &dyn MetadataClient, env: &Env) -> Result<RootView> {
    let end = env.clock.now() + METADATA_TIMEOUT;
    loop {
        match metadata.watch(0, Duration::ZERO).await {
            Err(_) if env.clock.now() < end => env.clock.sleep(METADATA_PAUSE).await,
            answer => return answer.context("the metadata service does not respond"),
        }
    }
}

/// Ends a copy's ownership of the tiers of its original, and its replication, and separates their
/// identifiers. It must precede the gateway's requests and jobs.
async fn disown(admin: &Admin, gateway: &Gateway) -> Result<()> {
    if admin.copy.get().is_none() {
        return Ok(());
    }
    let view = gateway.view();
    let record = async {
        // A restore may load the partitions for hours, so its end skips the identifiers.
        match view.refresh().await?.is_recovering() {
            true => admin.disown_copy().await?,
            false => admin.record_copy().await?,
        }
        view.refresh().await?;
        anyhow::Ok(())
    };
    let result = record.await;
    result.context("cannot record that the cluster is a copy")
}

impl RunningCluster {
    /// Stops the gateway, then the nodes, then the metadata service.
    async fn stop(&mut self, startup: &Startup) {
        if let Some(extraction) = self.extraction.take() {
            extraction.stop().await;
        }
        if let Some(s3) = self.s3.take() {
            s3.stop().await;
        }
        startup.workers.lock().clear();
        match &self.backend {
            Backend::One(one) => one.stop().await,
            Backend::Many(many) => many.stop().await,
        }
        if let Some(admin) = self.admin.take() {
            admin.stop().await;
        }
    }
}
