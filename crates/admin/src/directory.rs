//! The directory of all processes of the cluster, and requests to all of them.
//!
//! The topology has the admin address of every enclosure, but no gateways and no TLS settings. Each
//! process therefore announces itself to the *registrars*: the processes that hold a replica of the
//! root group. They keep the announcements in memory, and the others fetch them on demand.

mod announcements;
#[cfg(test)]
mod tests;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Once, Weak};
use std::time::Duration;

use anyhow::Result;
use enfilade_meta::api::root::RootView;
use enfilade_meta::env::Env;
use enfilade_meta::workers::Supervisor;
use enfilade_placement::{ChainId, Enclosure, EnclosureId, Topology};
use futures::StreamExt as _;
use futures::future::join_all;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

pub(crate) use self::announcements::AnnouncementError;
use self::announcements::Announcements;
use crate::api::routes::{Admin, Starting};
use crate::client::AdminClient;
use crate::model::directory::{AgedAnnouncement, Announcement, Https, ProcessRole};
use crate::status::ports::IN_FLIGHT;

/// The internal route of the announcements.
const ROUTE: &str = "directory";

/// The interval between announcements of a process that the topology does not list.
const GATEWAY_PERIOD: Duration = Duration::from_secs(10);

/// The interval for an enclosure. It is longer because only its TLS settings are news.
const ENCLOSURE_PERIOD: Duration = Duration::from_secs(60);

/// The delay before a failed announcement is repeated.
const RETRY_PERIOD: Duration = Duration::from_secs(5);

/// The interval between checks for new registrars.
const POLL: Duration = Duration::from_millis(500);

/// The minimum pause between fetches, which limits the work that anonymous requests can cause.
const FETCH_PAUSE: Duration = Duration::from_secs(2);

/// The time that one process has to respond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The time that all processes together have to respond.
const FAN_OUT_TIMEOUT: Duration = Duration::from_secs(6);

/// A process of the cluster, running or not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The admin address, `host:port`. Only a single-process `up` may have a wildcard address.
    pub address: String,
    pub role: ProcessRole,
    /// The enclosure and its chain, if the role is [`ProcessRole::Enclosure`].
    pub enclosure: Option<(EnclosureId, ChainId)>,
    /// `None` if the process has not announced itself recently.
    pub https: Option<Https>,
}

/// The responses of the other processes to one request.
pub(crate) struct Responses<T> {
    pub(crate) received: Vec<T>,
    /// The admin addresses of the processes that failed, timed out or lack the route.
    pub(crate) silent: Vec<String>,
}

/// This process's part of the directory.
pub struct Directory {
    admin: Weak<Admin>,
    env: Env,
    /// `None` until the process has started.
    own: Mutex<Option<Announcement>>,
    announcements: Mutex<Announcements>,
    /// The end of the last fetch. Locked during a fetch, so that concurrent requests share it.
    fetched: tokio::sync::Mutex<Option<Duration>>,
    workers: Supervisor,
}

impl Directory {
    /// Creates an empty directory.
    pub(super) fn new(admin: Weak<Admin>) -> Self {
        let env = Env::real();
        Self {
            admin,
            workers: Supervisor::new(Arc::clone(&env.clock), CancellationToken::new()),
            env,
            own: Mutex::default(),
            announcements: Mutex::default(),
            fetched: tokio::sync::Mutex::default(),
        }
    }

    /// Starts to announce this process under its admin address.
    pub fn enter(&self, address: String, role: ProcessRole) {
        *self.own.lock() = Some(Announcement {
            address,
            role,
            https: Https::Off,
            time_ms: 0,
            stopped: false,
        });
        let (admin, env) = (self.admin.clone(), self.env.clone());
        self.workers.spawn("admin_directory", move || {
            keep_announcing(admin.clone(), env.clone())
        });
    }

    /// Withdraws a gateway-only process, so that its absence raises no alert. An enclosure stays
    /// listed until it is removed.
    pub async fn leave(&self) {
        match self.own.lock().as_mut() {
            Some(own) if own.role == ProcessRole::Gateway => own.stopped = true,
            _ => return,
        }
        if let (Some(admin), Some(own)) = (self.admin.upgrade(), self.own()) {
            let registrars = self.registrars(&admin.monitor.view());
            join_all(registrars.iter().map(|to| announce(&admin, to, &own))).await;
        }
    }

    /// Lists every process once: enclosures by id, then the others by address. During a metadata
    /// outage, the list follows the last known topology.
    ///
    /// # Errors
    /// When this process has not learned the topology yet.
    pub async fn list(&self) -> Result<Vec<Entry>, Starting> {
        let admin = self.admin.upgrade().ok_or(Starting)?;
        admin.monitor.confirm(admin.metadata()?.as_ref()).await;
        let view = admin.monitor.view();
        if view.revision == 0 || self.own().is_none() {
            return Err(Starting);
        }
        self.fetch(&admin, &view).await;
        let announced = self.announcements().into_iter();
        let announced = announced.map(|aged| aged.announcement);
        Ok(entries(&view.topology, announced))
    }

    /// Posts to an internal route of every other process. `body` is called just before each request
    /// is sent.
    ///
    /// # Errors
    /// As for [`Self::list`].
    pub(crate) async fn ask_others<Q: Serialize + Sync, T: DeserializeOwned>(
        &self,
        route: &str,
        body: impl Fn() -> Q,
    ) -> Result<Responses<T>, Starting> {
        let admin = self.admin.upgrade().ok_or(Starting)?;
        let entries = self.list().await?.into_iter();
        let mut silent: BTreeSet<String> = entries.map(|entry| entry.address).collect();
        silent.retain(|address| !self.is_own(address));
        let (admin, body, mut requests) = (&admin, &body, Vec::new());
        for address in silent.clone() {
            requests.push(async move { (post(admin, &address, route, &body()).await, address) });
        }
        let responses = futures::stream::iter(requests).buffer_unordered(IN_FLIGHT);
        let responses = responses.take_until(tokio::time::sleep(FAN_OUT_TIMEOUT));
        let responses: Vec<(Result<T>, String)> = responses.collect().await;
        let mut received = Vec::new();
        for (response, address) in responses {
            if let Ok(response) = response {
                silent.remove(&address);
                received.push(response);
            }
        }
        let silent = silent.into_iter().collect();
        Ok(Responses { received, silent })
    }

    /// Records an announcement that has just arrived.
    ///
    /// # Errors
    /// When its address is malformed, or the directory is full.
    pub(super) fn record(&self, announcement: Announcement) -> Result<(), AnnouncementError> {
        let now = self.env.clock.now();
        self.announcements.lock().renew(announcement, now)
    }

    /// The announcements that have not expired, followed by a new one of this process.
    pub(super) fn announcements(&self) -> Vec<AgedAnnouncement> {
        let mut all = self.announcements.lock().current(self.env.clock.now());
        all.extend(self.own().map(AgedAnnouncement::fresh));
        all
    }

    /// The announcement of this process, dated now.
    fn own(&self) -> Option<Announcement> {
        let admin = self.admin.upgrade()?;
        let ingress = &admin.security.ingress;
        // After an upgrade, Prometheus does not know the cluster's authority yet.
        let is_trusted = match ingress.rules().is_open {
            true => ingress.tls().files().is_some(),
            false => ingress.tls().is_available(),
        };
        let https = match is_trusted {
            _ if admin.transport.requires_tls() => Https::Required,
            true => Https::Optional,
            false => Https::Off,
        };
        let (own, time_ms) = (self.own.lock().clone()?, self.env.clock.wall_ms());
        Some(Announcement {
            https,
            time_ms,
            ..own
        })
    }

    /// The admin address of this process, once it has started.
    pub(crate) fn own_address(&self) -> Option<String> {
        self.own().map(|own| own.address)
    }

    fn is_own(&self, address: &str) -> bool {
        let own = self.own.lock();
        own.as_ref().is_some_and(|own| own.address == address)
    }

    /// The admin addresses of the registrars, except this process.
    fn registrars(&self, view: &RootView) -> Vec<String> {
        let replicas = view.replicas.root.iter();
        replicas
            .filter_map(|id| view.topology.enclosures.get(id))
            .map(|enclosure| enclosure.admin_address.clone())
            .filter(|address| !address.is_empty() && !self.is_own(address))
            .collect()
    }

    /// Adds the announcements of the registrars that respond.
    async fn fetch(&self, admin: &Admin, view: &RootView) {
        let mut fetched = self.fetched.lock().await;
        if fetched.is_some_and(|at| self.env.clock.now() < at + FETCH_PAUSE) {
            return;
        }
        // Also set first, because a client that disconnects cancels this future.
        *fetched = Some(self.env.clock.now());
        let registrars = self.registrars(view);
        let lists = join_all(registrars.iter().map(|from| read(admin, from))).await;
        let now = self.env.clock.now();
        let mut announcements = self.announcements.lock();
        for aged in lists.into_iter().flatten().flatten() {
            if let Err(error) = announcements.insert(aged, now) {
                tracing::debug!(%error, "ignoring an announcement");
            }
        }
        *fetched = Some(now);
    }
}

/// Combines the topology with announcements. Of two announcements of an address, the later counts.
fn entries(topology: &Topology, announced: impl IntoIterator<Item = Announcement>) -> Vec<Entry> {
    let announced = announced.into_iter().map(|one| (one.address.clone(), one));
    let mut announced: BTreeMap<String, Announcement> = announced.collect();
    // An enclosure may have taken over the address of one that failed and is not yet removed.
    let mut by_address: BTreeMap<&str, &Enclosure> = BTreeMap::new();
    for one in topology.enclosures.values() {
        let holder = by_address.entry(&one.admin_address).or_insert(one);
        if one.state <= holder.state {
            *holder = one;
        }
    }
    by_address.remove("");
    let mut entries = Vec::new();
    for one in by_address.into_values() {
        let embedded = one.shard_address.is_empty() && one.meta_address.is_empty();
        entries.push(Entry {
            address: one.admin_address.clone(),
            role: match embedded {
                true => ProcessRole::Up,
                false => ProcessRole::Enclosure,
            },
            enclosure: (!embedded).then_some((one.id, one.chain)),
            https: announced.remove(&one.admin_address).map(|own| own.https),
        });
    }
    entries.sort_by_key(|entry| entry.enclosure);
    // An enclosure that the topology lacks has been removed, even if its process still runs.
    let others = announced.into_values();
    let others = others.filter(|one| one.role != ProcessRole::Enclosure && !one.stopped);
    entries.extend(others.map(|one| Entry {
        address: one.address,
        role: one.role,
        enclosure: None,
        https: Some(one.https),
    }));
    entries
}

async fn keep_announcing(admin: Weak<Admin>, env: Env) {
    let mut due: BTreeMap<String, Duration> = BTreeMap::new();
    let mut announced = None;
    loop {
        if let Some(admin) = admin.upgrade()
            && let Some(own) = admin.directory.own()
        {
            let now = env.clock.now();
            let is_same = announced.replace(own.https) == Some(own.https);
            due.retain(|_, at| is_same && *at > now);
            let mut registrars = admin.directory.registrars(&admin.monitor.view());
            registrars.retain(|address| !due.contains_key(address));
            let sent = join_all(registrars.iter().map(|to| announce(&admin, to, &own))).await;
            for (address, accepted) in registrars.into_iter().zip(sent) {
                let period = match own.role {
                    _ if !accepted => RETRY_PERIOD,
                    ProcessRole::Enclosure => ENCLOSURE_PERIOD,
                    ProcessRole::Gateway | ProcessRole::Up => GATEWAY_PERIOD,
                };
                due.insert(address, now + period);
            }
        }
        env.clock.sleep(POLL).await;
    }
}

/// Returns whether the registrar accepted the announcement.
async fn announce(admin: &Admin, registrar: &str, own: &Announcement) -> bool {
    if !is_meaningful_to(registrar, own) {
        static WARNING: Once = Once::new();
        WARNING.call_once(|| {
            tracing::warn!(
                address = own.address,
                "service discovery omits this gateway, because its admin address is on loopback; \
                 set admin.listen or admin.advertise to an address that other hosts can reach"
            );
        });
        return false;
    }
    let sent: Result<serde_json::Value> = post(admin, registrar, ROUTE, own).await;
    if let Err(error) = &sent {
        tracing::debug!(%error, registrar, "failed to announce this process");
    }
    sent.is_ok()
}

/// On another host, the loopback address of a gateway would lead to the wrong process.
fn is_meaningful_to(registrar: &str, own: &Announcement) -> bool {
    let is_loopback = |address: &str| {
        let socket = address.parse::<SocketAddr>();
        address.starts_with("localhost:") || socket.is_ok_and(|socket| socket.ip().is_loopback())
    };
    own.role != ProcessRole::Gateway || !is_loopback(&own.address) || is_loopback(registrar)
}

async fn read(admin: &Admin, registrar: &str) -> Result<Vec<AgedAnnouncement>> {
    let client = AdminClient::peer(registrar, &admin.transport, false)?;
    timeout(REQUEST_TIMEOUT, client.get(ROUTE)).await?
}

async fn post<T: DeserializeOwned>(
    admin: &Admin,
    address: &str,
    route: &str,
    body: &impl Serialize,
) -> Result<T> {
    let client = AdminClient::peer(address, &admin.transport, false)?;
    timeout(REQUEST_TIMEOUT, client.post(route, body)).await?
}
