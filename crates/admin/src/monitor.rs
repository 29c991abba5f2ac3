//! Background work of the admin API: follows the root state for readiness, refreshes the status
//! that `/metrics` exports, and starts the workers for restores, devices and events.

use std::sync::{Arc, Weak};
use std::time::Duration;

use enfilade_gateway::settings::ViewSettings;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::root::RootView;
use enfilade_meta::env::Env;
use enfilade_meta::workers::Supervisor;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::api::routes::Admin;
use crate::model::Status;
use crate::model::quotas::Quota;
use crate::workers::{merges, predicted, restore_check};
use crate::{events, hardware};

/// How long a readiness request waits for a confirmation when the last one is too old.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);

/// The shortest time between two refreshes of the exported status.
const STATUS_PERIOD: Duration = Duration::from_secs(10);

/// The pause after a refresh is at least this many times its duration: it reads every volume.
const PAUSE_FACTOR: u32 = 5;

/// The capacity is not sampled for this time after a start, while nodes still measure their drives.
const SETTLING: Duration = Duration::from_secs(15 * 60);

/// The latest root state and status, refreshed by supervised background workers.
pub(super) struct Monitor {
    env: Env,
    /// A gateway refuses requests by the same rule.
    settings: ViewSettings,
    state: Mutex<State>,
    _workers: Supervisor,
}

#[derive(Default)]
struct State {
    view: Arc<RootView>,
    /// The send time of the last request that a quorum confirmed.
    confirmed: Option<Duration>,
    status: Option<Arc<Status>>,
    quotas: Vec<Quota>,
}

impl Monitor {
    /// Starts the workers, which are aborted when `admin` is dropped.
    pub(super) fn start(admin: Weak<Admin>) -> Self {
        let env = Env::real();
        let workers = Supervisor::new(Arc::clone(&env.clock), CancellationToken::new());
        let on = (&admin, &env);
        workers.spawn("admin_readiness", worker(on, follow));
        workers.spawn("restore_check", worker(on, restore_check::run));
        workers.spawn("admin_status", worker(on, export));
        workers.spawn("devices", worker(on, hardware::local::follow));
        workers.spawn("predicted_drains", worker(on, predicted::run));
        workers.spawn("volume_merges", worker(on, merges::run));
        workers.spawn("webhook_urls", worker(on, crate::workers::webhooks::run));
        workers.spawn("events", worker(on, events::follow));
        Self {
            env,
            settings: ViewSettings::default(),
            state: Mutex::default(),
            _workers: workers,
        }
    }

    /// The root state as last received, however old.
    pub(super) fn view(&self) -> Arc<RootView> {
        Arc::clone(&self.state.lock().view)
    }

    /// Whether a quorum confirmed the root state within the lease.
    pub(super) fn is_confirmed(&self) -> bool {
        let (now, confirmed) = (self.env.clock.now(), self.state.lock().confirmed);
        confirmed.is_some_and(|at| now.saturating_sub(at) <= self.settings.lease)
    }

    /// Like [`Self::is_confirmed`], but retries once before it returns false.
    pub(super) async fn confirm(&self, metadata: &dyn MetadataClient) -> bool {
        if !self.is_confirmed() {
            let asked = self.ask(metadata);
            let _ = tokio::time::timeout(CONFIRM_TIMEOUT, asked).await;
        }
        self.is_confirmed()
    }

    async fn ask(&self, metadata: &dyn MetadataClient) {
        let sent = self.env.clock.now();
        if let Ok(view) = metadata.watch_shared(0, Duration::ZERO).await {
            let mut state = self.state.lock();
            state.confirmed = state.confirmed.max(Some(sent));
            state.view = view;
        }
    }

    /// The status that `/metrics` exports.
    pub(super) fn status(&self) -> Option<Arc<Status>> {
        self.state.lock().status.clone()
    }

    /// The quotas that `/metrics` exports. They are exported only together with the status.
    pub(super) fn quotas(&self) -> Vec<Quota> {
        let state = self.state.lock();
        let quotas = state.status.as_ref().map(|_| state.quotas.clone());
        quotas.unwrap_or_default()
    }

    /// Sets the quotas that `/metrics` exports.
    pub(super) fn set_quotas(&self, quotas: Vec<Quota>) {
        self.state.lock().quotas = quotas;
    }

    /// Sets the status that `/metrics` exports.
    pub(super) fn set_status(&self, status: Option<Status>) {
        let nines = status.as_ref().map_or(0.0, |one| one.durability.nines);
        enfilade_cluster::metrics::metrics().durability.set(nines);
        self.state.lock().status = status.map(Arc::new);
    }
}

async fn follow(admin: Weak<Admin>, env: Env) {
    let poll = ViewSettings::default().poll;
    loop {
        if let Some(admin) = admin.upgrade().filter(|one| one.ready.get().is_some())
            && let Some(metadata) = admin.metadata.get()
        {
            admin.monitor.ask(metadata.as_ref()).await;
        }
        env.clock.sleep(poll).await;
    }
}

fn worker<W>(
    (admin, env): (&Weak<Admin>, &Env),
    run: fn(Weak<Admin>, Env) -> W,
) -> impl Fn() -> W + use<W> {
    let (admin, env) = (admin.clone(), env.clone());
    move || run(admin.clone(), env.clone())
}

async fn export(admin: Weak<Admin>, env: Env) {
    let mut due = Duration::ZERO;
    let settled = env.clock.now() + SETTLING;
    loop {
        let began = env.clock.now();
        if let Some(admin) = admin.upgrade() {
            if !admin.exports_status() {
                admin.monitor.set_status(None);
                due = Duration::ZERO;
            } else if began >= due {
                let status = admin.status().await;
                let took = env.clock.now().saturating_sub(began);
                if began >= settled
                    && let Err(error) = admin.record_capacity(&status, env.clock.wall_ms()).await
                {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "failed to record the capacity"
                    );
                }
                due = began + STATUS_PERIOD.max(took * PAUSE_FACTOR);
            }
        }
        env.clock.sleep(Duration::from_millis(500)).await;
    }
}
