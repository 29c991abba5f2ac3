//! The part of the `node` role that extracts fields from objects.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use enfilade_admin::api::routes::Admin;
use enfilade_formats::{Limits as SandboxLimits, Sandbox};
use enfilade_gateway::Gateway;
use enfilade_gateway::extraction::{self, Extractor};
use enfilade_host::limits::Limits;
use enfilade_host::settings::extractor::{Extractors, missing_program};
use enfilade_meta::env::Env;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::role::privacy;

/// The interval between looks at the documents that the process has cached.
const POLL: Duration = Duration::from_millis(500);

/// The most sealed volumes that a gateway without a listener caches: about 1 MiB.
const VOLUMES_MAX: usize = 4096;

/// The gateway through which a process reads objects.
pub(crate) enum Reader {
    /// The one that serves S3.
    Shared(Box<Gateway>),
    /// One without a listener, which is built on first use.
    Own(Box<Limits>),
}

/// The worker that runs the jobs of extraction. It costs nothing until a bucket uses them.
pub(crate) struct ExtractionWorker {
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl ExtractionWorker {
    /// Starts the worker. `name` identifies the process in the leases of jobs. External
    /// extractors are kept from the paths in `private`.
    pub(crate) fn start(
        admin: &Arc<Admin>,
        env: &Env,
        name: String,
        reader: Reader,
        (extractors, private): (Extractors, Vec<PathBuf>),
    ) -> Self {
        // They were checked when the file was read.
        let programs = extractors.programs().unwrap_or_default();
        let external = extractors.extractor;
        let all = external
            .iter()
            .chain(programs.iter().map(|it| &it.external));
        for program in all.filter_map(missing_program) {
            tracing::warn!(
                ?program,
                "an external extractor is not an executable file, so its objects will get no \
                 fields; install it, or correct its `command`"
            );
        }
        if (external.is_some() || !programs.is_empty()) && !enfilade_formats::can_hide_files() {
            tracing::warn!(
                "this kernel has no Landlock, so external extractors can read the node's keys and \
                 drives; use Linux 5.13 or later, with `landlock` in its `lsm` parameter"
            );
        }
        let (admin, env, stop) = (Arc::clone(admin), env.clone(), CancellationToken::new());
        let stopped = stop.clone();
        let task = tokio::spawn(async move {
            let used = stopped.run_until_cancelled(until_used(&admin, &env));
            if used.await.is_none() {
                return;
            }
            let gateway = match reader.into_gateway(&admin, env) {
                Ok(gateway) => gateway,
                Err(error) => {
                    tracing::error!(error = format!("{error:#}"), "failed to start extraction");
                    return;
                }
            };
            let sandbox = Sandbox::new(SandboxLimits::extraction())
                .hiding(move || privacy::hidden(&admin, &private));
            let extractor = Extractor::new(sandbox, external).with_programs(programs);
            let jobs = gateway.run_extraction(&name, extractor);
            stopped.cancelled().await;
            jobs.stop().await;
        });
        Self { stop, task }
    }

    /// Releases the leases, so that other nodes continue at once.
    pub(crate) async fn stop(self) {
        self.stop.cancel();
        if let Err(error) = self.task.await {
            tracing::error!(%error, "extraction task aborted");
        }
    }
}

/// The follower of the transport mode keeps the cache current, so this sends no request.
async fn until_used(admin: &Admin, env: &Env) {
    let mut revision = 0;
    loop {
        if let Ok(cache) = admin.documents() {
            let documents = cache.current();
            if documents.revision() != revision && extraction::is_used(&documents) {
                return;
            }
            revision = documents.revision();
        }
        env.clock.sleep(POLL).await;
    }
}

impl Reader {
    fn into_gateway(self, admin: &Admin, env: Env) -> Result<Gateway> {
        let limits = match self {
            Self::Shared(gateway) => return Ok(*gateway),
            Self::Own(limits) => *limits,
        };
        let services = admin
            .metadata
            .get()
            .cloned()
            .zip(admin.nodes.get().cloned());
        let (metadata, nodes) = services.context("the node has not started")?;
        let (mut settings, kms) = (admin.gateway_settings(), admin.security.kms.clone());
        (settings.path, settings.view) = (limits.path, limits.view);
        settings.path.read_budget = extraction::READ_BUDGET;
        settings.view.volumes_max = settings.view.volumes_max.min(VOLUMES_MAX);
        Gateway::without_listener(settings, env, metadata, nodes, &admin.registry, kms)
            .context("cannot start the reader of objects")
    }
}
